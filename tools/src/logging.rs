//! Logging to standard error. The default level is `warn`, or `info` for a broker; `-v` raises it.

use std::io::IsTerminal;

use quire_base::log_queue;
use quire_command::output;
use tracing_subscriber::EnvFilter;

use crate::args::{Cli, Command};

/// `RUST_LOG` also selects `quire_shard` by this target, because released settings name it so.
const SHARD_ALIAS: &str = "quire_broker::shard";

/// Starts logging at the level that `RUST_LOG` or the command line selects.
pub fn start(cli: &Cli) {
    if matches!(cli.command, Command::Broker(_) | Command::Dev(_)) {
        log_queue::start();
    }

    let chosen = std::env::var(EnvFilter::DEFAULT_ENV)
        .ok()
        .and_then(|text| EnvFilter::try_new(with_aliases(&text)).ok());
    let filter = chosen.unwrap_or_else(|| EnvFilter::new(default_level(cli)));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| log_queue::Stderr)
        .with_ansi(std::io::stderr().is_terminal() && output::Palette::stderr() != output::Palette::PLAIN);
    // This fails only if a subscriber is already installed, which is then kept.
    let _ = match &cli.command {
        Command::Broker(args) if args.log_json => builder.json().try_init(),
        _ => builder.with_target(cli.common.verbose > 0).try_init(),
    };
}

fn default_level(cli: &Cli) -> &'static str {
    let is_broker = matches!(cli.command, Command::Broker(_));
    match cli.common.verbose {
        0 if is_broker => "info,openraft=off,object_store=warn",
        // Also log when a warning or an error is resolved.
        0 if matches!(cli.command, Command::Dev(_)) => "warn,openraft=off,quire_broker::findings=info",
        // Commands report retries and failures themselves.
        0 => "warn,openraft=off,quire_client::retries=off",
        1 if is_broker => "debug,quinn=info,h2=info,rustls=info,openraft=warn",
        1 => "info,openraft=off",
        2 => "debug,quinn=info,h2=info,rustls=info,openraft=info",
        _ => "trace",
    }
}

/// Repeats each directive that matches [`SHARD_ALIAS`] for the real target.
fn with_aliases(directives: &str) -> String {
    let mut split: Vec<_> = directives
        .split(',')
        .map(|text| text.split_at(text.find(['=', '[']).unwrap_or(text.len())))
        .collect();
    // The last directive for a target wins, so the more specific ones and the user's own come later.
    split.sort_by_key(|(target, _)| target.len());
    let mut added = String::new();
    for (target, level) in split.into_iter().filter(|(target, _)| target.starts_with("quire_broker")) {
        if let Some(module) =
            target.strip_prefix(SHARD_ALIAS).or(SHARD_ALIAS.starts_with(target).then_some(""))
        {
            added += &format!("quire_shard{module}{level},");
        }
    }
    added + directives
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn targets_of_the_broker_select_its_shards() {
        for (directives, expected) in [
            ("quire_broker=debug", true),
            ("quire_broker", true),
            ("info,quire_broker::shard::leading=debug", true),
            ("quire_broker::shard=debug,quire_broker=info", true),
            ("quire_broker::shard=info,quire_broker=debug", false),
            ("quire_shard=info,quire_broker=debug", false),
            ("quire_broker::shard::following=debug", false),
            ("quire_broker::raft=debug", false),
        ] {
            let subscriber = tracing_subscriber::fmt().with_env_filter(with_aliases(directives)).finish();
            let is_enabled = || tracing::enabled!(target: "quire_shard::leading", Level::DEBUG);
            assert_eq!(tracing::subscriber::with_default(subscriber, is_enabled), expected, "{directives}");
        }
    }
}
