//! `quire cluster ready`: paces a rolling restart.

use std::time::Duration;

use clap::Args;
use quire_client::{Client, Error, InSyncCheck};
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::{connect, output, time};
use serde_json::json;

use super::addresses;
use crate::retry::Wait;

/// How long to wait.
#[derive(Debug, Args)]
#[command(after_help = "\
The next broker may stop once every replica is in sync and every voter of the metadata log follows the controller.
The command also checks that clients can use the addresses of the broker that was started last.

Examples:
  quire cluster ready
  quire cluster ready --wait 30m")]
pub struct ReadyArgs {
    /// Wait up to this long until the next broker may stop
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    wait: Option<Duration>,
    /// Do not check the advertised addresses, as when you remove a Kafka listener
    #[arg(long)]
    ignore_addresses: bool,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(choice: &ClusterChoice, args: &ReadyArgs) -> Result<Exit, Failure> {
    let mut wait = Wait::new(args.wait);
    let client = wait_connected(choice, &mut wait).await?;
    let checked = wait_in_sync(&client, args, &mut wait).await;
    client.close().await;
    let InSyncCheck { waiting_for, warnings, .. } =
        checked.map_err(|failure| connect::with_profile_hint(choice, failure))?;
    let exit = if waiting_for.is_none() { Exit::Done } else { Exit::Failed };
    if args.output.json {
        let is_ready = waiting_for.is_none();
        output::print_json(
            &json!({ "is_ready": is_ready, "waiting_for": waiting_for, "warnings": warnings }),
        )?;
        return Ok(exit);
    }
    warnings.iter().for_each(|warning| output::note(&format!("warning: {warning}")));
    match waiting_for {
        None => output::print("the next broker may stop\n")?,
        Some(why) => output::print(&format!("no broker may stop yet: {why}\n"))?,
    }
    Ok(exit)
}

/// Retries while no broker is reachable, because the brokers may have just been started.
async fn wait_connected(choice: &ClusterChoice, wait: &mut Wait) -> Result<Client, Failure> {
    let profile = choice.load()?;
    loop {
        let opened = connect::open(choice, &profile).await;
        match &opened {
            Err(Failure::Error { exit: Exit::Unreachable, what, .. }) if wait.pause(what).await => {}
            _ => return opened,
        }
    }
}

/// Polls until the check passes. Retries errors, because the queried broker may restart.
async fn wait_in_sync(client: &Client, args: &ReadyArgs, wait: &mut Wait) -> Result<InSyncCheck, Failure> {
    loop {
        let checked = check(client, args).await;
        let reason = match &checked {
            Ok(check) => check.waiting_for.clone(),
            Err(error) => error.is_retriable().then(|| error.to_string()),
        };
        match reason {
            Some(reason) if wait.pause(&reason).await => {}
            _ => return Ok(checked?),
        }
    }
}

async fn check(client: &Client, args: &ReadyArgs) -> Result<InSyncCheck, Error> {
    let mut checked = client.admin().check_in_sync().await?;
    if checked.waiting_for.is_none() && !args.ignore_addresses {
        let mistake = addresses::find_mistake_of_last_start(&client.admin().cluster_report().await?).await;
        checked.waiting_for = mistake.map(|why| {
            format!("{why}; correct that and restart it, or if it is intended, add --ignore-addresses")
        });
    }
    Ok(checked)
}
