//! `quire group pause` and `resume`, and the wait for the members of a running group.

use std::time::Duration;

use clap::Args;
use quire_client::{Client, GroupChange};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::group::group_failure;
use quire_command::group::running::describe_wait;
use quire_command::output::{self, one_line, shell_command};
use quire_command::time;
use serde_json::json;
use tokio::time::Instant;

use crate::waiting::Waiting;

/// Members normally respond within two heartbeats, so none is named before this time.
const QUIET_TIME: Duration = Duration::from_secs(8);

/// A group to pause or resume.
#[derive(Debug, Args)]
pub struct PauseArgs {
    /// Its name
    group: String,
    #[command(flatten)]
    wait: WaitArg,
    #[command(flatten)]
    output: JsonArg,
}

/// How long to wait for a group's members.
#[derive(Debug, Args)]
pub(super) struct WaitArg {
    /// Stop waiting for the members after this long, and exit with 1; the change continues
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration, default_value = "6m")]
    timeout: Duration,
}

pub(super) async fn pause(client: &Client, args: &PauseArgs) -> Result<(), Failure> {
    let change =
        client.admin().pause_group(&args.group).await.map_err(|error| group_failure(&args.group, error))?;
    args.wait.for_members(&args.group, &change).await?;
    print(args, true, "is paused: its members stay, and get no records")?;
    output::note(&format!("next: {}", shell_command("quire group resume", &args.group, "")));
    Ok(())
}

pub(super) async fn resume(client: &Client, args: &PauseArgs) -> Result<(), Failure> {
    let (admin, failure) = (client.admin(), |error| group_failure(&args.group, error));
    let before = admin.group_report(&args.group).await.map_err(failure)?;
    let change = admin.resume_group(&args.group).await.map_err(failure)?;
    args.wait.for_members(&args.group, &change).await?;
    let outcome = match (before.pause, before.pending_change) {
        (Some(_), _) => "continues",
        (None, Some(change)) if change.is_revoking => "was not paused; its unfinished reset is called off",
        (None, _) => "was not paused",
    };
    print(args, false, outcome)
}

fn print(args: &PauseArgs, is_paused: bool, outcome: &str) -> Result<(), Failure> {
    match args.output.json {
        true => output::print_json(&json!({ "name": args.group, "paused": is_paused })),
        false => output::print(&format!("group {} {outcome}\n", one_line(&args.group))),
    }
}

impl WaitArg {
    /// Returns when every member has followed the change.
    pub(super) async fn for_members(&self, group: &str, change: &GroupChange) -> Result<(), Failure> {
        let (began, mut waiting) = (Instant::now(), Waiting::new(Some(self.timeout)));
        while let Some(report) = waiting.retry(async || change.unfinished().await).await? {
            let is_slow = began.elapsed() >= QUIET_TIME.min(self.timeout);
            let reason = match report.pending_change.as_ref().filter(|_| is_slow) {
                Some(pending) => describe_wait(&report.description, pending, !report.pending.is_empty()),
                None => "the members follow at their next heartbeat".to_owned(),
            };
            waiting.pause(&reason).await.map_err(|failure| {
                failure.hint(format!(
                    "the change continues: {}",
                    shell_command("quire group explain", group, "")
                ))
            })?;
        }
        Ok(())
    }
}
