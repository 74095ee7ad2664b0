//! The two changes: replaying a window into a topic, and sending its dead letters back.

use std::sync::Arc;
use std::time::Duration;

use maud::{Markup, html};
use quire_client::{Client, ConsumeError, Timestamp};
use quire_command::failure::Failure;
use quire_command::output::thousands;
use quire_command::replay::copy::{Copy, describe_copy_into_itself};
use quire_command::replay::dry_run::DryRun;
use quire_command::replay::to_origin::OriginSender;
use quire_command::time;
use serde::{Deserialize, Serialize};

use super::job::{self, Destination};
use super::selection::{Pace, Query, Selection, Window};
use super::{TOPIC_LIST, timeline};
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::view::{self, Section};

pub const ORIGINS_SHOWN_MAX: usize = 50;
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub struct IntoTopic {
    topic: String,
    from: String,
    length: String,
    speed: String,
    skip: Option<bool>,
    into: String,
}

#[derive(Serialize, Deserialize)]
pub struct ToOrigin {
    topic: String,
    from: String,
    length: String,
    #[serde(default)]
    overwrite_keys: bool,
}

pub fn into_topic_panel(context: &Context, selection: &Selection) -> Markup {
    let fields = html! {
        (window_fields(selection))
        .toolbar.destination {
            (view::field("Destination", html! { input name="into" list=(TOPIC_LIST) required autocomplete="off" placeholder="An existing topic"; }))
            (Pace::FLAT_OUT.fields())
            button { "Replay into it…" }
        }
    };
    view::panel("Replay into a topic", html! { .padded { (change::form::<IntoTopic>(context, fields)) } })
}

pub fn to_origin_panel(context: &Context, selection: &Selection) -> Markup {
    let fields = html! {
        (window_fields(selection))
        p.muted { "Each dead letter of this window returns to the partition that it came from." }
        .toolbar {
            button { "Send back…" }
            label.check { input type="checkbox" name="overwrite_keys" value="true"; "Also to compacted and key-indexed topics" }
        }
    };
    view::panel(
        "Send dead letters back to their origin",
        html! { .padded { (change::form::<ToOrigin>(context, fields)) } },
    )
}

impl IntoTopic {
    fn selection(&self) -> Result<Selection, Failure> {
        let (topic, from, length) = (self.topic.clone(), self.from.clone(), self.length.clone());
        Query { topic, from, length, speed: self.speed.clone(), skip: self.skip, ..Query::default() }
            .selection(time::now())
    }

    fn command(&self, context: &Context, selection: &Selection) -> CommandLine {
        selection.command(context).option("--into", &self.into)
    }
}

impl Change for IntoTopic {
    const PATH: &'static str = "/changes/replay-into-topic";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let client = &context.client;
        Copy::start(client, &self.into).await?;
        let selection = end_in_the_past(client, self.selection()?).await?;
        Query { from: self.from, length: self.length, .. } = selection.query();
        let (builder, speed) = (selection.builder(client), selection.pace.speed);
        let (records, dry_run) = within_time_limit(async {
            Ok(match selection.pace.gap_max() {
                Some(_) => builder
                    .rehearse()
                    .await
                    .map(|it| (it.records, DryRun::exact(&self.topic, speed, &it).summary()))?,
                None => builder
                    .extent()
                    .await
                    .map(|it| (it.records_max, DryRun::estimated(&self.topic, speed, &it).summary()))?,
            })
        })
        .await?;
        let effect = html! {
            pre { (view::lines(dry_run.trim_end().as_bytes(), usize::MAX)) }
            @if self.into == self.topic { p.notice.warning { (view::text(&describe_copy_into_itself(&self.topic, records))) " in this window." } }
            p.muted { "The copies keep their keys, values and headers. They get new timestamps, and quire.replay.* headers that name their source." }
        };
        Ok(Preview {
            title: format!("Replay {} into {}?", self.topic, self.into),
            effect,
            command: Some(self.command(context, &selection)),
            confirmation: if records == 0 {
                Confirmation::NothingToDo
            } else {
                Confirmation::Normal("Replay")
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let destination = Destination::Topic(Copy::start(&context.client, &self.into).await?);
        let title = format!("Replay {} into {}", self.topic, self.into);
        start_job(context, title, self.selection()?, destination, move |context, rest| {
            self.command(context, rest)
        })
        .await
    }
}

impl ToOrigin {
    fn selection(&self) -> Result<Selection, Failure> {
        let (topic, from, length) = (self.topic.clone(), self.from.clone(), self.length.clone());
        Ok(Selection {
            pace: Pace::FLAT_OUT,
            ..Query { topic, from, length, ..Query::default() }.selection(time::now())?
        })
    }

    fn command(&self, context: &Context, selection: &Selection) -> CommandLine {
        selection.command(context).flag("--to-origin", true).flag("--overwrite-keys", self.overwrite_keys)
    }
}

impl Change for ToOrigin {
    const PATH: &'static str = "/changes/send-dead-letters-back";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let selection = end_in_the_past(&context.client, self.selection()?).await?;
        Query { from: self.from, length: self.length, .. } = selection.query();
        let mut sender = OriginSender::new(&context.client, true, self.overwrite_keys);
        within_time_limit(async {
            let mut replay = selection.builder(&context.client).build().await?;
            while let Some(record) = replay.next().await {
                if !matches!(record, Err(ConsumeError::UnreadableBatch { .. })) {
                    sender.enqueue(&record?).await?;
                }
                tokio::task::coop::consume_budget().await;
            }
            Ok(())
        })
        .await?;
        Ok(Preview {
            title: format!("Send the dead letters of {} back?", self.topic),
            effect: describe_origins(&sender),
            command: Some(self.command(context, &selection)),
            confirmation: match sender.sent() {
                0 => Confirmation::NothingToDo,
                _ if self.overwrite_keys => Confirmation::Destructive("Send back"),
                _ => Confirmation::Normal("Send back"),
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let destination = Destination::Origin(OriginSender::new(&context.client, false, self.overwrite_keys));
        let title = format!("Send the dead letters of {} back", self.topic);
        start_job(context, title, self.selection()?, destination, move |context, rest| {
            self.command(context, rest)
        })
        .await
    }
}

fn window_fields(selection: &Selection) -> Markup {
    let Query { topic, from, length, .. } = selection.query();
    super::hidden_fields(&[("topic", &topic), ("from", &from), ("length", &length)])
}

/// Ends a window that reaches into the future now, unless it has records there. The job and its continuation then leave out
/// records that arrive after the preview, such as the job's own copies or dead letters that fail again.
async fn end_in_the_past(client: &Client, selection: Selection) -> Result<Selection, Failure> {
    let (window, now) = (selection.window, Timestamp(time::now().0 + 1));
    let is_open = window.from < now && now < window.until;
    let rest = if is_open { Window { from: now, ..window } } else { window };
    // This lookup also reports a missing topic.
    let has_rest = timeline::measure(client, &selection.topic, rest).await?.records > 0;
    Ok(if is_open && !has_rest { selection.with_window(Window { until: now, ..window }) } else { selection })
}

async fn within_time_limit<T>(dry_run: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::time::timeout(DRY_RUN_TIMEOUT, dry_run).await.unwrap_or_else(|_| {
        Err(Failure::failed(format!("the dry run took more than {} s", DRY_RUN_TIMEOUT.as_secs()))
            .hint("choose a shorter window, or use quire replay --dry-run"))
    })
}

fn describe_origins(sender: &OriginSender) -> Markup {
    let columns = [
        ("Origin", ""),
        ("Partition", "number"),
        ("To send", "number"),
        ("Refused", "number"),
        ("Reason", "wide"),
    ];
    let mut origins: Vec<_> = sender.origins().collect();
    origins.sort_by_key(|(_, _, summary)| summary.failed == 0);
    let rows = html! {
        @for (topic, partition, summary) in origins.iter().take(ORIGINS_SHOWN_MAX) {
            tr {
                td.clip { (view::line(topic.as_bytes(), 255)) }
                td.number { (partition) }
                td.number { (thousands(summary.sent(true))) }
                td.number.bad[summary.failed > 0] { (thousands(summary.failed)) }
                td.wrap { (view::line(summary.describe_failure().unwrap_or_default().as_bytes(), 400)) }
            }
        }
    };
    html! {
        p { strong { (sender.summary()) "." } " Every group of the origin receives them again. They also stay in this topic, so a second run sends them a second time." }
        @if !origins.is_empty() { (view::table("Origins", &columns, rows)) }
        @if origins.len() > ORIGINS_SHOWN_MAX { p.muted { "The table shows " (ORIGINS_SHOWN_MAX) " of " (thousands(origins.len() as u64)) " origins." } }
        @if let Some(skipped) = sender.describe_skipped() { p.notice.warning { "The dry run " (skipped) "." } }
    }
}

async fn start_job(
    context: &Arc<Context>,
    title: String,
    selection: Selection,
    destination: Destination,
    command: impl FnOnce(&Context, &Selection) -> CommandLine + Send + 'static,
) -> Result<Outcome, Failure> {
    let (replay, shared) = (selection.builder(&context.client).build().await?, context.clone());
    context.jobs.start(Section::Replay, title, move |job| async move {
        job::run(&job, selection, replay, destination, move |rest| command(&shared, rest)).await
    })
}
