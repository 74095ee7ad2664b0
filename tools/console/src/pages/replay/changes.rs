//! The change that replays a window into a topic.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use maud::{Html, html};
use quire_client::acl::{Operation, ResourceType};
use quire_client::{Client, Offset, PartitionIndex, Position, Replay, Timestamp};
use quire_command::failure::Failure;
use quire_command::interface::{Interface, REPLACE_NEWER_LABEL};
use quire_command::offset_list::OffsetList;
use quire_command::output::{counted, thousands};
use quire_command::replay::copied::CopiedRecords;
use quire_command::replay::copy::{Copy, CopyPartitioner, describe_copy_into_itself};
use quire_command::replay::dry_run::{DryRun, Scope};
use quire_command::replay::newer_values::NewerValues;
use quire_command::{advice, connect, partitioner, time};
use quire_protocol::CollectBTree;
use serde::{Deserialize, Serialize};

use super::job::{self, Destination};
use super::selection::{self, Pace, Query, Selection, Window};
use super::{TOPIC_LIST, timeline};
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::pages::permissions::may;
use crate::pages::records::DELETED_RECORDS;
use crate::view::{self, Section};

/// A search for earlier copies reads so many of each partition's newest records, and as many more as the window has.
const SEARCHED_RECORDS_MIN: u64 = 100_000;
pub const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(30);
/// A timestamp that is less far ahead counts as the present: records keep arriving during a lookup, and clocks differ.
const CLOCK_SKEW_MS: i64 = 5000;
const REPEAT_LABEL: &str = "Also records that were copied before";

#[derive(Serialize, Deserialize)]
pub struct IntoTopic {
    topic: String,
    from: String,
    length: String,
    speed: String,
    skip: Option<bool>,
    into: String,
    /// The name of a [`CopyPartitioner`]. The preview fills it in.
    #[serde(default)]
    partitioner: String,
    /// Whether records are sent although the destination has copies of them.
    #[serde(default)]
    repeat: bool,
    /// Whether records may replace newer values of their keys.
    #[serde(default)]
    overwrite_keys: bool,
    /// The offsets from which the preview has searched the destination for copies; empty if it has not.
    #[serde(default)]
    searched_from: String,
    /// The [`Opened::fingerprint`] of the preview.
    #[serde(default)]
    previewed: String,
    /// The preview's upper bound for the number of records.
    #[serde(default)]
    records_max: Option<u64>,
}

pub fn into_topic_panel(context: &Context, selection: &Selection) -> Html {
    let fields = html! {
        (window_fields(selection))
        .toolbar.destination {
            (view::field("Destination", html! {
                input name="into" list=(TOPIC_LIST) required autocomplete="off" placeholder="An existing topic";
            }))
            (view::field("Partitions", html! { select name="partitioner" {
                option value="" { "Automatic" }
                @for partitioner in CopyPartitioner::value_variants() { option { (partitioner.name()) } }
            } }))
            (Pace::FLAT_OUT.fields())
            label.check { input type="checkbox" name="repeat" value="true"; (REPEAT_LABEL) }
            label.check { input type="checkbox" name="overwrite_keys" value="true"; (REPLACE_NEWER_LABEL) }
            button { "Replay into it…" }
        }
    };
    view::panel("Replay into a topic", html! { .padded { (change::form::<IntoTopic>(context, fields)) } })
}

impl IntoTopic {
    fn selection(&self) -> Result<Selection, Failure> {
        let (topic, from, length) = (self.topic.clone(), self.from.clone(), self.length.clone());
        Query { topic, from, length, speed: self.speed.clone(), skip: self.skip, ..Query::default() }
            .selection(time::now())
    }

    fn add_options(&self, command: CommandLine) -> CommandLine {
        command
            .option("--into", &self.into)
            .option("--partitioner", &self.partitioner)
            .flag("--overwrite-keys", self.overwrite_keys)
    }

    async fn start_copy(&self, client: &Client) -> Result<Copy, Failure> {
        let chosen = Some(self.partitioner.as_str()).filter(|name| !name.is_empty());
        let chosen =
            chosen.map(|name| CopyPartitioner::from_str(name, true)).transpose().map_err(Failure::usage)?;
        let copy = Copy::start(client, &self.into).await?.made_in(Interface::Console);
        copy.partitioned(client, &self.topic, chosen).await
    }

    /// Returns the offsets from which a search of the destination has room for a whole earlier run of `records` records.
    async fn search_start(&self, client: &Client, records: u64) -> Result<OffsetList, Failure> {
        let back = Position::BeforeEnd(records.saturating_add(SEARCHED_RECORDS_MIN));
        let positions = Vec::from_iter(
            timeline::partitions(client, &self.into).await?.into_iter().map(|partition| (partition, back)),
        );
        let starts = client.admin().list_offsets(&self.into, positions).await?;
        Ok(OffsetList(starts.iter().map(|start| (start.partition, start.offset)).collect_map()))
    }

    async fn copied_records(&self, client: &Client) -> Result<CopiedRecords, Failure> {
        if self.searched_from.is_empty() {
            return Ok(CopiedRecords::at_end(client, &self.into).await);
        }
        let since = self.searched_from.parse().map_err(Failure::usage)?;
        let found = CopiedRecords::find(client, &self.into, &since, &self.topic).await;
        found.map_err(|failure| failure.replace_hints(format!("preview it again, or tick “{REPEAT_LABEL}”")))
    }
}

impl Change for IntoTopic {
    const PATH: &'static str = "/changes/replay-into-topic";
    const PREVIEW_TIMEOUT: Duration = DRY_RUN_TIMEOUT.saturating_mul(3);

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let client = &context.client;
        let copy = self.start_copy(client).await?;
        self.partitioner = copy.partitioner().name();
        if !may(context, Operation::Write, ResourceType::Topic, &self.into).await {
            return Err(Failure::failed(format!(
                "you have no permission to produce to topic \"{}\"",
                self.into
            )));
        }
        let selection = end_in_the_past(client, self.selection()?).await?;
        Query { from: self.from, length: self.length, .. } = selection.query();
        let Opened { fingerprint, replay, has_deleted } =
            open(client, &[&self.topic, &self.into], &selection).await?;
        self.previewed = fingerprint;
        replay.ranges().iter().try_for_each(|(partition, _)| copy.check_source_partition(*partition))?;

        let is_searched =
            !self.repeat && may(context, Operation::Read, ResourceType::Topic, &self.into).await;
        self.searched_from = match is_searched {
            true => self.search_start(client, replay.records_max()).await?.to_string(),
            false => String::new(),
        };
        let copied = within_time_limit(self.copied_records(client)).await?;
        let searched = thousands(replay.records_max().saturating_add(SEARCHED_RECORDS_MIN));
        let ranges = replay.ranges().to_vec();
        let offsets = replay.records_max();
        drop(replay);

        // A figure that takes too long is left out, because no estimate of it would be right.
        let (dry_run, skipped) = tokio::join!(
            tokio::time::timeout(DRY_RUN_TIMEOUT, dry_run(client, &selection, &ranges)),
            tokio::time::timeout(DRY_RUN_TIMEOUT, count_skipped(client, &selection, &ranges, copied)),
        );
        let dry_run = dry_run.ok().transpose()?;
        let skipped = skipped.ok().transpose()?;
        let records = dry_run.as_ref().map_or(offsets, DryRun::records);
        self.records_max = Some(records);
        let held = selection.held_back(context).await?;
        let has_key_state = NewerValues::of(client, &self.into, Interface::Console).await?.is_some();
        let effect = html! {
            (selection.held_back_notice(&held))
            @if has_deleted { p.notice.warning { (DELETED_RECORDS) } }
            @if let Some(dry_run) = &dry_run {
                pre { (view::lines(dry_run.summary().trim_end().as_bytes(), usize::MAX)) }
            } @else {
                p { "Counting the records of this window takes too long here. The command counts them with " code { "--dry-run" } "." }
            }
            @if self.into == self.topic {
                p.notice.warning { (view::text(&describe_copy_into_itself(&self.topic, records))) " in this window." }
            }
            p { "Partitions: " @match copy.partitioner().hash() {
                Some(hash) => { "by the key, with " (partitioner::describe(hash)) "." },
                None => "each copy goes to the partition of its original.",
            } }
            @if has_key_state && self.overwrite_keys {
                p.notice.warning { "Each copy becomes its key's latest record, also where the destination has a newer value." }
            } @else if has_key_state {
                p.notice { "The replay reads the destination, and leaves out the records whose keys have newer values there." }
            }
            @if !is_searched {
                p.notice.warning { "The replay does not look for earlier copies, so a second run sends the records a second time." }
            } @else if let Some(skipped @ 1..) = skipped {
                p.notice { "The destination has copies of " (counted(skipped, "record")) " of this window. The replay skips them." }
            } @else if skipped.is_none() {
                p.notice { "The destination has copies from this topic. The replay skips the records that have one." }
            } @else {
                p.muted { "The newest " (searched) " records of each partition of the destination have no copy from this window." }
            }
            p.muted {
                "The copies keep their keys, values and headers. They get new timestamps, \
                 and quire.replay.* headers that name their source."
            }
        };
        Ok(Preview {
            title: format!("Replay {} into {}?", self.topic, self.into),
            effect,
            command: Some(
                self.add_options(selection.command(context))
                    .optional("--skip-copied", is_searched.then_some(&self.searched_from)),
            ),
            confirmation: if records == 0 {
                Confirmation::NothingToDo
            } else if has_key_state && self.overwrite_keys {
                Confirmation::Destructive("Replay")
            } else {
                Confirmation::Normal("Replay")
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let mut copy = self.start_copy(&context.client).await?;
        if !self.searched_from.is_empty() {
            copy.wait_for_earlier_copies().await?;
        }
        let copied = self.copied_records(&context.client).await?;
        copy.continue_search(&copied);
        let newer = match self.overwrite_keys {
            true => None,
            false => NewerValues::of(&context.client, &self.into, Interface::Console).await?.map(Box::new),
        };
        let title = format!("Replay {} into {}", self.topic, self.into);
        let selection = self.selection()?;
        let destination = Destination {
            copy: Box::new(copy),
            copied: Box::new(copied),
            newer,
            window: selection.window,
            records_max: self.records_max,
        };
        let replay =
            open_same(&context.client, &[&self.topic, &self.into], &selection, &self.previewed).await?;
        start_job(context, title, selection, replay, destination, move |command| self.add_options(command))
    }
}

/// Estimates the replay if the ends of the partitions describe it, and else reads its records.
async fn dry_run<'a>(
    client: &Client,
    selection: &'a Selection,
    ranges: &[(PartitionIndex, Range<Offset>)],
) -> Result<DryRun<'a>, Failure> {
    let Selection { topic, window, pace, reading } = selection;
    let builder = selection.builder(client);
    // Offsets do not show skipped silences.
    if pace.gap_max().is_none() {
        let times = window.times();
        let scope = Scope { topic, ranges, times, selected_times: times, isolation: reading.isolation() };
        let extent = builder.extent().await?;
        if scope.is_described_by(client, &extent).await? {
            return Ok(DryRun::estimated(topic, pace.speed, &extent));
        }
    }
    Ok(DryRun::exact(topic, pace.speed, None, &builder.rehearse().await?))
}

/// Counts the records that the replay skips, by the same decisions as the replay.
async fn count_skipped(
    client: &Client,
    selection: &Selection,
    ranges: &[(PartitionIndex, Range<Offset>)],
    mut copied: CopiedRecords,
) -> Result<u64, Failure> {
    if !copied.may_cover(ranges) {
        return Ok(0);
    }
    let mut skipped = 0;
    selection.read_all(client, |record| skipped += u64::from(copied.should_skip(record))).await?;
    Ok(skipped)
}

fn window_fields(selection: &Selection) -> Html {
    let Query { topic, from, length, .. } = selection.query();
    super::hidden_fields(&[("topic", &topic), ("from", &from), ("length", &length)])
}

/// Ends a window that reaches into the future now, unless it has records there. The job and its continuation then leave out
/// records that arrive after the preview, such as the job's own copies.
async fn end_in_the_past(client: &Client, selection: Selection) -> Result<Selection, Failure> {
    let (window, now) = (selection.window, Timestamp(time::now().0 + 1));
    let is_open = window.from < now && now < window.until;
    let rest = if is_open {
        Window { from: Timestamp(now.0 + CLOCK_SKEW_MS).min(window.until), ..window }
    } else {
        window
    };
    // This lookup also reports a missing topic.
    let has_rest = timeline::measure(client, &selection, rest).await?.records > 0;
    Ok(if is_open && !has_rest { selection.with_window(Window { until: now, ..window }) } else { selection })
}

/// A replay whose offsets are fixed.
struct Opened {
    replay: Replay,
    /// The number of those offsets, and the ids of the topics.
    fingerprint: String,
    has_deleted: bool,
}

async fn open(client: &Client, topics: &[&String], selection: &Selection) -> Result<Opened, Failure> {
    let (replay, has_deleted) = selection::open(selection.builder(client)).await?;
    let mut text = replay.records_max().to_string();
    for name in topics {
        let described = client.admin().describe_topic_metadata(name).await;
        text += &format!(".{}", described.map_err(|error| connect::existing_topic_failure(name, error))?.id);
    }
    Ok(Opened { replay, fingerprint: text, has_deleted })
}

/// Opens the replay, unless its records or topics differ from those of the preview.
async fn open_same(
    client: &Client,
    topics: &[&String],
    selection: &Selection,
    previewed: &str,
) -> Result<Opened, Failure> {
    let opened = open(client, topics, selection).await?;
    if opened.fingerprint != previewed {
        let what = "nothing was sent: since the preview, the window's records have changed or a topic was created again";
        return Err(Failure::failed(what)
            .hint("preview it again; if records keep arriving, choose a window that ends earlier"));
    }
    Ok(opened)
}

async fn within_time_limit<T>(dry_run: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::time::timeout(DRY_RUN_TIMEOUT, dry_run).await.unwrap_or_else(|_| {
        Err(Failure::failed(format!("the dry run took more than {} s", DRY_RUN_TIMEOUT.as_secs()))
            .hint(format!("choose a shorter window, or use {}", advice!("replay --dry-run"))))
    })
}

fn start_job(
    context: &Arc<Context>,
    title: String,
    selection: Selection,
    Opened { replay, has_deleted, .. }: Opened,
    destination: Destination,
    add_options: impl FnOnce(CommandLine) -> CommandLine + Send + 'static,
) -> Result<Outcome, Failure> {
    let shared = context.clone();
    context.jobs.start(Section::Replay, title, move |job| async move {
        let held = selection.held_back(&shared).await?.describe();
        let command = |options| add_options(selection.command_with(&shared, options));
        let summary = job::run(&job, replay, destination, command).await?;
        let summary =
            held.into_iter().fold(summary, |summary, held| format!("{summary} {held} They were not sent."));
        if has_deleted { Err(Failure::failed(summary).hint(DELETED_RECORDS)) } else { Ok(summary) }
    })
}
