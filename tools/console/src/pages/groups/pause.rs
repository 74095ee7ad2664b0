//! Pauses and resumes a group, and waits for the members of a running one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use maud::html;
use quire_client::GroupChange;
use quire_command::failure::Failure;
use quire_command::group::running::{Step, StepTimer, describe_pause, describe_wait, find_unmoved};
use quire_command::group::{group_failure, snapshot, warnings};
use quire_command::output::counted;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::change::{Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::view;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Serialize, Deserialize)]
pub struct PauseGroup {
    #[serde(default)]
    pub name: String,
    /// Ends the pause instead.
    #[serde(default)]
    pub resume: bool,
}

impl Change for PauseGroup {
    const PATH: &'static str = "/changes/pause-group";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let report = snapshot(&context.client, &self.name).await?;
        let warnings = if self.resume {
            warnings::before_resume(&report.group, report.pause.as_ref())
        } else {
            warnings::before_pause(&report)
        };
        let members = counted(report.group.members.len() as u64, "member");
        let (verb, subcommand) =
            if self.resume { ("Resume", "group resume") } else { ("Pause", "group pause") };
        let effect = match (&report.pause, self.resume) {
            (None, false) => format!(
                "The group has {members}. Members stay in the group, and get no records until it is resumed."
            ),
            (None, true) => "The group is not paused.".to_owned(),
            (Some(pause), false) => format!("The group has been {}.", describe_pause(pause)),
            (Some(pause), true) => format!(
                "The group has been {}. Its members continue at the committed offsets.",
                describe_pause(pause)
            ),
        };
        Ok(Preview {
            title: format!("{verb} group {}?", self.name),
            effect: html! {
                p { (view::text(&effect)) }
                @for warning in &warnings { p.notice.warning { (view::text(warning)) } }
            },
            command: Some(CommandLine::new(&context.options.choice, subcommand).argument(&self.name)),
            confirmation: match report.pause.is_some() == self.resume {
                true => Confirmation::Normal(verb),
                false => Confirmation::NothingToDo,
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let admin = context.client.admin();
        let (change, verb) = match self.resume {
            true => (admin.resume_group(&self.name).await, "Resumed"),
            false => (admin.pause_group(&self.name).await, "Paused"),
        };
        let change = change.map_err(|error| group_failure(&self.name, error))?;
        wait_for_members(
            context,
            &self.name,
            &change,
            &BTreeSet::new(),
            format!("{verb} group {}.", self.name),
        )
        .await
    }
}

/// Returns the message `done` only if every member has followed the change. The group's page follows a change that is overdue.
/// `moved` has the topics of a reset.
pub(super) async fn wait_for_members(
    context: &Context,
    group: &str,
    change: &GroupChange,
    moved: &BTreeSet<&str>,
    done: String,
) -> Result<Outcome, Failure> {
    let began = Instant::now();
    let mut timer = StepTimer::default();
    while let Some(report) = change.unfinished().await? {
        if let Some(pending) = &report.pending_change
            && timer.is_overdue(Step::of(pending), began.elapsed())
        {
            let wait = describe_wait(&report.description, pending, !report.pending.is_empty());
            return Ok(Outcome::warning(format!("The change has not finished: {wait}.")));
        }
        sleep(POLL_INTERVAL).await;
    }

    Ok(match find_unmoved(&context.client.admin(), group, moved).await {
        Some(what) => Outcome::warning(format!("The offsets are written, but {what}.")),
        None => Outcome::done(done),
    })
}
