//! `quire cluster ready`: paces a rolling restart.

use std::time::Duration;

use clap::Args;
use quire_client::{Client, InSyncCheck};
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::{connect, output, time};
use serde_json::json;

use crate::retry::Wait;

/// How long to wait.
#[derive(Debug, Args)]
#[command(after_help = "\
The next broker may stop once every replica is in sync and every voter of the metadata log follows the controller.

Examples:
  quire cluster ready
  quire cluster ready --wait 30m")]
pub struct ReadyArgs {
    /// Wait up to this long until the next broker may stop
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(choice: &ClusterChoice, args: &ReadyArgs) -> Result<Exit, Failure> {
    let mut wait = Wait::new(args.wait);
    let client = wait_connected(choice, &mut wait).await?;
    let checked = wait_in_sync(&client, &mut wait).await;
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
async fn wait_in_sync(client: &Client, wait: &mut Wait) -> Result<InSyncCheck, Failure> {
    loop {
        let checked = client.admin().check_in_sync().await;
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
