//! Sends the outstanding letters of a dead-letter topic back to their origins: the page, its form and the change.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use maud::{Html, html};
use quire_client::{Client, ConsumeError, Replay, Speed};
use quire_command::failure::Failure;
use quire_command::group::outstanding::OutstandingLetters;
use quire_command::interface::{Interface, OVERWRITE_KEYS_LABEL};
use quire_command::offset_list::OffsetList;
use quire_command::output::{counted, thousands};
use quire_command::replay::progress::SendProgress;
use quire_command::replay::to_origin::{Action, OriginSender};
use quire_command::{advice, connect};
use quire_protocol::CollectBTree;
use serde::{Deserialize, Serialize};

use super::changes::DRY_RUN_TIMEOUT;
use super::job::{self, Destination};
use super::selection;
use crate::address;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::params::Params;
use crate::view::{self, Page, PageError, Section};

pub const ORIGINS_SHOWN_MAX: usize = 50;

#[derive(Deserialize)]
pub struct Query {
    topic: String,
}

#[derive(Serialize, Deserialize)]
pub struct ToOrigin {
    topic: String,
    #[serde(default)]
    overwrite_keys: bool,
    /// The id of the topic that the preview has read.
    #[serde(default)]
    topic_id: String,
    /// The offsets at which the preview has stopped. Later letters stay outstanding.
    #[serde(default)]
    until: String,
}

pub async fn page(
    State(context): State<Arc<Context>>,
    Params(Query { topic }): Params<Query>,
) -> Result<Page, PageError> {
    let letters = count(&context, &topic).await?;
    let title = html! { "Dead letters of " a href=(address::topic(&topic)) { (view::text(&topic)) } };
    let body = html! {
        (view::heading(title, html! {}))
        (panel(&context, &topic, letters.as_ref()))
        (command(&context, &topic).flag("--dry-run", true))
    };
    Ok(Page::new(Section::Replay, &format!("Dead letters of {topic}"), body))
}

/// Returns `None` if no letter is outstanding.
pub async fn count(context: &Context, topic: &str) -> Result<Option<OutstandingLetters>, Failure> {
    let admin = context.client.admin();
    let described = admin.describe_topic_at_leaders(topic).await;
    let described = described.map_err(|error| connect::existing_topic_failure(topic, error))?;
    Ok(OutstandingLetters::of_topic(&admin, &described).await)
}

pub fn panel(context: &Context, topic: &str, letters: Option<&OutstandingLetters>) -> Html {
    let fields = html! {
        (super::hidden_fields(&[("topic", topic)]))
        .toolbar {
            button { "Send back…" }
            label.check { input type="checkbox" name="overwrite_keys" value="true"; (OVERWRITE_KEYS_LABEL) }
        }
    };
    let content = html! {
        @if let Some(letters) = letters {
            p { (view::text(&letters.finding().what)) "." }
            p.muted { "Each outstanding letter, of any age, returns to the partition that it came from." }
            (change::form::<ToOrigin>(context, fields))
        } @else {
            p { "No dead letter is outstanding." }
        }
    };
    view::panel("Send dead letters back to their origin", html! { .padded { (content) } })
}

impl Change for ToOrigin {
    const PATH: &'static str = "/changes/send-dead-letters-back";
    const PREVIEW_TIMEOUT: Duration = DRY_RUN_TIMEOUT.saturating_mul(2);

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let progress = SendProgress::read(&context.client, &self.topic).await?;
        let mut replay = open(&context.client, &self.topic, &progress, OffsetList::default()).await?;
        self.topic_id = progress.topic_id().to_string();
        self.until = OffsetList(
            replay.ranges().iter().map(|(partition, range)| (*partition, range.end)).collect_map(),
        )
        .to_string();

        let outstanding = progress.outstanding();
        let mut sender =
            OriginSender::new(&context.client, progress, Action::Send, true, self.overwrite_keys)
                .made_in(Interface::Console);
        let dry_run = async {
            while let Some(record) = replay.next().await {
                if !matches!(record, Err(ConsumeError::UnreadableBatch { .. })) {
                    sender.enqueue(&record?).await?;
                }
                tokio::task::coop::consume_budget().await;
            }
            Ok(())
        };
        tokio::time::timeout(DRY_RUN_TIMEOUT, dry_run).await.unwrap_or_else(|_| {
            Err(Failure::failed(format!("the dry run took more than {} s", DRY_RUN_TIMEOUT.as_secs())).hint(
                format!("use the command line: {}", advice!("replay {} --to-origin --dry-run", self.topic)),
            ))
        })?;

        Ok(Preview {
            title: format!("Send the dead letters of {} back?", self.topic),
            effect: html! {
                (describe_origins(&sender))
                @if let unread @ 1.. = outstanding.saturating_sub(sender.records()) {
                    p.muted {
                        "The dry run found no letter at " (counted(unread, "outstanding offset"))
                        ". Transactions and unreadable batches cause this."
                    }
                }
            },
            command: Some(command(context, &self.topic).flag("--overwrite-keys", self.overwrite_keys)),
            confirmation: match sender.sent() {
                0 => Confirmation::NothingToDo,
                _ if self.overwrite_keys => Confirmation::Destructive("Send back"),
                _ => Confirmation::Normal("Send back"),
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let mut progress = SendProgress::read(&context.client, &self.topic).await?;
        if progress.topic_id().to_string() != self.topic_id {
            return Err(Failure::failed("nothing was sent: the topic was created again since the preview")
                .hint("preview it again"));
        }
        let until = self.until.parse().map_err(Failure::usage)?;
        let replay = open(&context.client, &self.topic, &progress, until).await?;
        progress.begin(replay.ranges()).await?;

        let sender = OriginSender::new(&context.client, progress, Action::Send, false, self.overwrite_keys)
            .made_in(Interface::Console);
        let rest = command(context, &self.topic).flag("--overwrite-keys", self.overwrite_keys);
        let title = format!("Send the dead letters of {} back", self.topic);
        context.jobs.start(Section::Replay, title, move |job| async move {
            job::run(&job, replay, Destination::Origin(Box::new(sender)), |_| rest).await
        })
    }
}

fn command(context: &Context, topic: &str) -> CommandLine {
    CommandLine::new(&context.options.choice, "replay").argument(topic).flag("--to-origin", true)
}

/// Starts a replay of the outstanding letters. If `until` has offsets, it reads only their partitions.
async fn open(
    client: &Client,
    topic: &str,
    progress: &SendProgress,
    until: OffsetList,
) -> Result<Replay, Failure> {
    let is_outstanding = progress.filter();
    let mut builder = client.replay().topic(topic).speed(Speed::FlatOut);
    builder = builder.filter(move |record| std::future::ready(is_outstanding(&record)));
    let mut starts = progress.start_offsets();
    if !until.0.is_empty() {
        starts = until
            .0
            .iter()
            .filter_map(|(partition, end)| Some((*partition, *starts.get(partition)?.min(end))))
            .collect_map();
        builder = builder.partitions(Vec::from_iter(until.0.keys().copied())).end_offsets(until.0);
    }
    Ok(selection::open(builder.start_offsets(starts)).await?.0)
}

fn describe_origins(sender: &OriginSender) -> Html {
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
        p {
            strong { (sender.summary()) "." }
            " Every group of the origin receives them again. They stay in this topic, but are no longer outstanding."
        }
        @if !origins.is_empty() { (view::table("Origins", &columns, rows)) }
        @if origins.len() > ORIGINS_SHOWN_MAX {
            p.muted { "The table shows " (ORIGINS_SHOWN_MAX) " of " (thousands(origins.len() as u64)) " origins." }
        }
        @if let Some(skipped) = sender.describe_skipped() { p.notice.warning { "The dry run " (skipped) "." } }
        @if let Some(unconfirmed) = sender.describe_unconfirmed() { p.notice.warning { (unconfirmed) "." } }
        @if let Some(repeats) = sender.describe_untrusted_repeats() { p { (repeats) "." } }
    }
}
