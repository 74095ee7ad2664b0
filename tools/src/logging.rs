//! Logging to standard error. The default level is `warn`, or `info` for a broker; `-v` raises it.

use std::io::IsTerminal;

use quire_base::log_queue;
use quire_command::output;
use tracing_subscriber::EnvFilter;

use crate::args::{Cli, Command};

/// Starts logging at the level that `RUST_LOG` or the command line selects.
pub fn start(cli: &Cli) {
    if matches!(cli.command, Command::Broker(_) | Command::Dev(_)) {
        log_queue::start();
    }

    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default_level(cli)));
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
    // quinn_udp warns of datagrams to a stopped broker, which has findings of its own.
    match cli.common.verbose {
        0 if is_broker => "info,openraft=off,object_store=warn,quinn_udp=error",
        // Also log when a warning or an error is resolved.
        0 if matches!(cli.command, Command::Dev(_)) => {
            "warn,openraft=off,quinn_udp=error,quire_broker::findings=info"
        }
        // Commands report retries, failures and a key in several partitions themselves.
        0 => "warn,openraft=off,quire_client::retries=off,quire_client::keys=error",
        1 if is_broker => "debug,quinn=info,h2=info,rustls=info,openraft=warn",
        1 => "info,openraft=off",
        2 => "debug,quinn=info,h2=info,rustls=info,openraft=info",
        _ => "trace",
    }
}
