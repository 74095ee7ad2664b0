//! `quire cluster ready`: paces a rolling restart.

use std::time::{Duration, Instant};

use clap::Args;
use quire_client::{Client, InSyncCheck};
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::{output, time};
use serde_json::json;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long to wait.
#[derive(Debug, Args)]
#[command(after_help = "\
The next broker may stop once every replica is in sync and every voter of the metadata log follows the controller.

Examples:
  quire cluster ready
  quire cluster ready --wait 30m")]
pub struct ReadyArgs {
    /// Wait up to this long for the answer to be yes
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &ReadyArgs) -> Result<Exit, Failure> {
    let InSyncCheck { waiting_for, warnings, .. } =
        wait_in_sync(client, args.wait.unwrap_or_default()).await?;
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

/// Polls until the check passes or `wait` elapses. Retries errors, because the queried broker may restart.
async fn wait_in_sync(client: &Client, wait: Duration) -> Result<InSyncCheck, Failure> {
    let (began, mut noted) = (Instant::now(), None);
    loop {
        let checked = client.admin().check_in_sync().await;
        let why = match &checked {
            Ok(check) => check.waiting_for.clone(),
            Err(error) => error.is_retriable().then(|| error.to_string()),
        };
        let Some(why) = why.filter(|_| began.elapsed() < wait) else { return Ok(checked?) };
        if noted.as_ref() != Some(&why) {
            output::note(&format!("waiting: {why}"));
            noted = Some(why);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
