//! `quire console`: serves the web console with the user's profile.

use std::net::SocketAddr;

use clap::Args;
use quire_broker::config::listen_address;
use quire_client::Client;
use quire_command::choice::{ClusterChoice, name_in_any_directory};
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Palette};
use quire_command::signals::StopSignals;
use quire_console::{Console, Options};
use serde::Serialize;

/// Serve the web console: health, records, groups, replay and brokers.
#[derive(Debug, Args)]
#[command(after_help = "\
The console uses your profile, so it shows and changes what you may. The printed link signs in one browser; the console then
prints the link for the next one.

The console serves plain HTTP. With an address other than loopback, put it behind a proxy with TLS, or publish a container's
port on loopback only.

Ctrl-C stops it.")]
pub struct ConsoleArgs {
    /// Listen here; port 0 takes any free one [default: 127.0.0.1:9640 or a free port]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
    /// Also serve requests for this host name, such as that of a proxy; can be repeated
    #[arg(long, value_name = "NAME", value_parser = parse_host_name)]
    allow_host: Vec<String>,
    /// Refuse every change
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    output: JsonArg,
}

#[derive(Serialize)]
struct LinkJson<'a> {
    link: &'a str,
}

/// Runs until Ctrl-C or SIGTERM.
///
/// # Errors
/// If the cluster is unreachable or the address is not available.
pub async fn run(choice: &ClusterChoice, args: &ConsoleArgs) -> Result<Exit, Failure> {
    connect::with_client(choice, async |client| {
        let mut stop = StopSignals::listen()?;
        // The default profile may change while the console runs.
        let console = Console::bind(Options {
            listen: args.listen,
            hosts: args.allow_host.clone(),
            is_read_only: args.read_only,
            choice: ClusterChoice {
                profile: choice.name().ok().as_deref().map(name_in_any_directory),
                ..choice.clone()
            },
            local_brokers: None,
        })
        .await?;
        warn_if_exposed(args.listen);
        if args.output.json {
            output::print_json(&LinkJson { link: &console.link() })?;
        } else {
            output::print(&format!("{}\n", console.link()))?;
            output::note("open this link in a browser; it works once     Ctrl-C stops");
        }
        tokio::select! {
            () = serve(console, client.clone()) => {}
            () = stop.stop() => {}
        }
        Ok(Exit::Done)
    })
    .await
}

/// Serves the console, and prints the next link after each sign-in.
pub async fn serve(console: Console, client: Client) {
    let print_link = |link: &str| {
        output::note(&format!(
            "console: a browser signed in; link for the next one: {}",
            Palette::stderr().bold(link)
        ));
    };
    console.serve(client, print_link).await;
}

/// Prints a warning if the console listens on an address other than loopback.
pub(crate) fn warn_if_exposed(listen: Option<SocketAddr>) {
    if let Some(address) = listen.filter(|address| !address.ip().is_loopback()) {
        output::note(&format!(
            "warning: other machines can reach {address}, and the console does not encrypt"
        ));
    }
}

fn parse_host_name(name: &str) -> Result<String, String> {
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    is_name.then(|| name.to_owned()).ok_or_else(|| "expected a host name without scheme and port".to_owned())
}
