//! `quire group pause` and `resume`, and the wait for the members of a running group.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use quire_client::{Client, GroupChange, GroupReport};
use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::group::explain::Snapshot;
use quire_command::group::running::{Step, StepTimer, describe_pause, describe_wait, find_unmoved};
use quire_command::group::{group_failure, group_failure_with_nearest, snapshot, warnings};
use quire_command::output::{self, one_line};
use quire_command::signals::StopSignals;
use quire_command::time;
use serde_json::json;
use tokio::time::Instant;

use crate::question;
use crate::waiting::Waiting;

/// A group to pause or resume.
#[derive(Debug, Args)]
pub struct PauseArgs {
    /// Its name
    group: String,
    #[command(flatten)]
    wait: WaitArg,
    /// Do not ask if the group may then repeat or skip records; a script needs this in that case
    #[arg(short, long)]
    yes: bool,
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
    let report = describe(client, &args.group).await?;
    note_if_empty(&report);
    let progress = client.admin().group_progress(&report.description).await?;
    let before = Snapshot::new(report, progress, time::now());
    question::accept_warnings(&warnings::before_pause(&before), args.yes, "nothing changed")?;

    let change =
        client.admin().pause_group(&args.group).await.map_err(|error| group_failure(&args.group, error))?;
    args.wait.for_members(&args.group, &change).await?;

    match &before.pause {
        Some(pause) => print(args, true, &format!("has been {}", describe_pause(pause)))?,
        None => print(args, true, "is paused: its members stay, and get no records")?,
    }
    // The pause has succeeded, even if the coordinator fails now.
    if let Ok(paused) = snapshot(client, &args.group).await {
        warnings::after_pause(&before, &paused).iter().for_each(|note| output::note(note));
    }
    output::note(&format!("next: {}", advice!("group resume {}", args.group)));
    Ok(())
}

pub(super) async fn resume(client: &Client, args: &PauseArgs) -> Result<(), Failure> {
    let before = describe(client, &args.group).await?;
    let warnings = warnings::before_resume(&before.description, before.pause.as_ref());
    question::accept_warnings(&warnings, args.yes, "nothing changed")?;

    let change =
        client.admin().resume_group(&args.group).await.map_err(|error| group_failure(&args.group, error))?;
    if before.pause.is_none() && before.pending_change.is_some_and(|change| change.has_reset()) {
        output::note(match describe(client, &args.group).await?.last_reset == before.last_reset {
            true => "the unfinished reset is cancelled",
            false => "the reset was not cancelled, because it has written its offsets meanwhile",
        });
    }
    args.wait.for_members(&args.group, &change).await?;
    if before.pause.is_some()
        && let Some(what) = find_unmoved(&client.admin(), &args.group, &BTreeSet::new()).await
    {
        output::note(&format!("warning: {what}"));
    }
    print(args, false, if before.pause.is_some() { "continues" } else { "was not paused" })
}

/// A group without members may have consumers that only commit to it, and those follow no change.
pub(super) fn note_if_empty(report: &GroupReport) {
    if report.description.members.is_empty() {
        output::note(
            "the group has no members; consumers that assign partitions to themselves are not affected while they run",
        );
    }
}

pub(super) async fn describe(client: &Client, group: &str) -> Result<GroupReport, Failure> {
    match client.admin().group_report(group).await {
        Ok(report) => Ok(report),
        Err(error) => Err(group_failure_with_nearest(client, group, error).await),
    }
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
        let mut signals = StopSignals::listen()?;
        let continues = format!("the change continues: {}", advice!("group explain {}", group));
        let interrupted =
            Failure::Error { exit: Exit::Interrupted, what: "interrupted".to_owned(), hints: Vec::new() };
        tokio::select! {
            result = self.poll(change, &continues) => result,
            () = signals.stop() => Err(interrupted.hint(&continues)),
        }
    }

    async fn poll(&self, change: &GroupChange, continues: &str) -> Result<(), Failure> {
        let began = Instant::now();
        let mut waiting = Waiting::new(Some(self.timeout));
        let mut timer = StepTimer::default();
        while let Some(report) = waiting.retry(async || change.unfinished().await).await? {
            let elapsed = began.elapsed();
            let reason = match &report.pending_change {
                Some(pending) if timer.is_overdue(Step::of(pending), elapsed) || elapsed >= self.timeout => {
                    describe_wait(&report.description, pending, !report.pending.is_empty())
                }
                _ => "the members follow at their next heartbeat".to_owned(),
            };
            waiting.pause(&reason).await.map_err(|failure| failure.hint(continues))?;
        }
        Ok(())
    }
}
