//! Streams one page of records. The plain list is a search without conditions.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use maud::{Html, html};
use quire_client::{Position, Timestamp, TopicDescription};
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::time;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, timeout_at};

use super::matches::{Matches, Order, SortKey};
use super::query::{DELETED_RECORDS, Query, ResolvedRanges, skipped_batches_notice, unreadable_notice};
use super::reading::ReadAs;
use super::scan::Scan;
use super::source::TopicSource;
use super::undecoded::Undecoded;
use crate::address;
use crate::context::Context;
use crate::live::Update;

const ROWS_PER_PAGE: usize = 50;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// The state of a search. It travels with the rows as the stream's cursor, so a reconnect repeats none.
#[derive(Debug, Default, Serialize, Deserialize)]
struct SearchState {
    /// This record and all before it in the order are done.
    after: Option<SortKey>,
    shown: usize,
    records_read: u64,
    undecoded: Undecoded,
    unreadable_batches: u64,
    /// Whether an offset that was read had no record.
    has_gaps: bool,
    /// The earliest timestamp of a row (ms).
    earliest: Option<i64>,
}

/// Sends the rows and the progress, and at the end a summary.
pub async fn run(
    context: &Context,
    name: &str,
    query: &Query,
    updates: &Sender<Update>,
) -> Result<(), Failure> {
    let mut source = TopicSource::new(context, name, query.reading());
    let topic = source.describe().await?;
    let selection = query.check(topic.partitions.len())?;
    let resumed = query.cursor.as_deref().and_then(|cursor| serde_json::from_str(cursor).ok());
    let mut state = resumed.unwrap_or(SearchState { after: selection.after, ..SearchState::default() });
    // The index skips the records that an order by time depends on.
    if state.after.is_none_or(|key| key.time.is_none()) {
        source.indexed_key = indexed_key(context, &source, &topic, query).await;
    }
    source.unreadable_batches.store(state.unreadable_batches, Relaxed);

    let partitions = selection.partitions(&topic);
    let ResolvedRanges { ranges, held, has_deleted } = selection.resolve(&source, &topic).await?;
    let lacks_partitions = ranges.len() < partitions.len();
    let covers_topic = ranges.len() == topic.partitions.len();
    let scope = match (&partitions[..], ranges.len()) {
        ([only], 1) => format!("partition {}", only.partition),
        (all, count) if all.len() == count => format!("all {}", counted(count as u64, "partition")),
        (all, count) => format!("{} of {}", thousands(count as u64), counted(all.len() as u64, "partition")),
    };
    let is_by_time =
        state.after.map_or(partitions.len() > 1 && source.indexed_key.is_none(), |key| key.time.is_some());
    let mut scan = Scan::new(&source, &selection.filter, ranges, query.order(), is_by_time);
    if let Some(after) = state.after {
        scan.skip_to(after).await?;
    }
    if source.indexed_key.is_some() {
        scan.start_with_everything();
    }
    let has_more = send_rows(&source, &mut scan, &mut state, updates).await?;

    let compares_content = selection.filter.reads_key() || selection.filter.reads_value();
    let is_incomplete = has_deleted
        || lacks_partitions
        || state.unreadable_batches > 0
        || (compares_content && state.undecoded.records > 0);
    let may_hide_records = !source.reading.is_uncommitted() && (state.has_gaps || !held.is_empty());
    let has_late_rows =
        state.earliest.zip(selection.start_time()).is_some_and(|(earliest, from)| Timestamp(earliest) < from);
    let ends_at_midnight = matches!(selection.until, Position::Timestamp(until) if until.0 % DAY_MS == 0);
    let status = html! {
        @if query.is_search() {
            p {
                strong { "Found " (counted(state.shown as u64, "record")) } (query.describe_filter()) ". "
                @if source.indexed_key.is_some() { "Searched the key index of " }
                @else { "Read " (counted(state.records_read, "record")) " in " }
                (scope) ", " (selection.describe_range()) @if selection.after.is_some() { ", after the previous page" } ". "
                @if has_more { "The search stopped at a full page; “" (page_names(query).1) "” continues it." }
                @else if !held.is_empty() { "The search stopped at an open transaction." }
                @else if is_incomplete { "The search may have missed records." }
                @else { "The search is complete." }
            }
            @if state.shown == 0 { (render_advice(query)) }
        } @else if state.shown > 0 {
            p { "This page shows " strong { (counted(state.shown as u64, "record")) } " of " (scope) ", newest first." }
        } @else {
            @let kind = html! { @if selection.after.is_some() { "older " } @if may_hide_records { "committed " } "records" };
            @if covers_topic && held.is_empty() { p { "The topic has no " (kind) "." } }
            @else { p { "No " (kind) " can be read in " (scope) "." } }
        }
        @if ends_at_midnight {
            p.muted { "A date means its midnight in UTC. To include the day in Until, give the next date." }
        }
        @if has_late_rows {
            p.notice {
                "Some records are older than From, because they arrived late: From selects each partition's first record of that time, \
                 and all records after it. To see only a range of time, give Until a time too."
            }
        }
        @if state.has_gaps { (explain_gaps(query)) }
        (held.notice(name, &query.uncommitted_address(name)))
        @if has_deleted { p.notice.warning { (DELETED_RECORDS) } }
        (state.undecoded)
        (unreadable_notice(&partitions))
        (skipped_batches_notice(state.unreadable_batches))
    };
    let order = match (is_by_time, partitions.len()) {
        (true, _) => {
            "Ordered by time. A record with an earlier time than its predecessor keeps its place in its partition."
        }
        (false, 1) => "Ordered by offset.",
        (false, _) => "Ordered by partition and offset.",
    };
    let pager = render_pager(name, query, order, state.after.filter(|_| has_more));
    drop(
        updates
            .send(Update::new("pager", html! { @if state.shown > 0 || query.after.is_some() { (pager) } }))
            .await,
    );
    drop(updates.send(Update::new("status", status)).await);
    Ok(())
}

/// Returns the query's key if the key index can find it. The index has the stored keys of committed records.
async fn indexed_key<'a>(
    context: &Context,
    source: &TopicSource<'_>,
    topic: &TopicDescription,
    query: &'a Query,
) -> Option<&'a str> {
    let is_indexed = topic.config.get("key.index.enable").is_some_and(|value| value == "true");
    let key = query.key.as_deref().filter(|_| is_indexed && !source.reading.is_uncommitted())?;
    let is_stored_as_text = match query.key_as {
        Some(format) => format == ReadAs::Stored,
        None => !context.options.decoder.is_active() || source.has_indexed(key).await,
    };
    is_stored_as_text.then_some(key)
}

/// Names the likely mistakes of a search that found nothing.
fn render_advice(query: &Query) -> Html {
    html! {
        @if query.field.is_some() {
            p.muted {
                "Only JSON and decoded records have fields, and a path starts at the top: " code { "user.name=ann" } ", "
                code { "items[0].price>9.5" } ", " code { "note~late && key:id=7" } "."
            }
        }
        @if [&query.key, &query.header, &query.text].iter().any(|it| it.is_some()) {
            p.muted {
                "A search compares the stored bytes or the decoded text, so case and spaces must match. \
                 A record's page adds spaces to JSON, and decodes escapes such as \\u00e9."
            }
        }
    }
}

fn explain_gaps(query: &Query) -> Html {
    html! {
        p.muted {
            "Some offsets have no row: those of transactions' markers"
            @if !query.reading().is_uncommitted() { ", of aborted records" } " or of records that compaction removed."
        }
    }
}

/// Scans until the page is full. Returns whether further records may match.
async fn send_rows(
    source: &TopicSource<'_>,
    scan: &mut Scan<'_, TopicSource<'_>>,
    state: &mut SearchState,
    updates: &Sender<Update>,
) -> Result<bool, Failure> {
    let mut has_dropped_rows = false;
    let mut next_report = Instant::now() + PROGRESS_INTERVAL;
    while state.shown < ROWS_PER_PAGE && scan.unread_offsets() > 0 {
        let (in_slice, total) = (AtomicU64::new(0), state.records_read.saturating_add(scan.unread_offsets()));
        let mut slice = Box::pin(scan.read_slice(ROWS_PER_PAGE - state.shown, time::now(), &in_slice));
        let matches = loop {
            if let Ok(matches) = timeout_at(next_report, &mut slice).await {
                break matches?;
            }
            next_report = Instant::now() + PROGRESS_INTERVAL;
            let read = state.records_read.saturating_add(in_slice.load(Relaxed));
            drop(updates.send(Update::new("status", render_progress(read, total))).await);
        };
        has_dropped_rows = matches.matched > matches.rows.len() as u64;
        state.advance(&matches);
        drop(slice);
        state.has_gaps |= source.indexed_key.is_none() && matches.has_gaps;
        state.unreadable_batches = source.unreadable_batches.load(Relaxed);
        let cursor = serde_json::to_string(&*state).expect("the state has only numbers");
        drop(updates.send(Update::new("rows", matches.render_rows(source).await?).with_cursor(cursor)).await);
    }
    Ok(has_dropped_rows || scan.unread_offsets() > 0)
}

impl SearchState {
    fn advance(&mut self, matches: &Matches) {
        self.shown += matches.rows.len();
        self.earliest = matches.rows.iter().map(|(_, row)| row.timestamp.0).chain(self.earliest).min();
        self.undecoded.add(&matches.undecoded);
        self.records_read = self.records_read.saturating_add(matches.records_read);
        // A full page ends at its last row, because the slice may have further matches.
        let last_row = matches.rows.last().map(|row| row.0).filter(|_| self.shown >= ROWS_PER_PAGE);
        self.after = last_row.or(matches.last).or(self.after);
    }
}

/// `total` counts offsets, and compaction may have removed some of their records.
fn render_progress(read: u64, total: u64) -> Html {
    html! {
        p { "Read " (thousands(read)) " of at most " (counted(total, "record")) "." }
        progress value=(read) max=(total) aria-label="Progress" {}
    }
}

/// Returns the labels of the links to the first page and to the next.
fn page_names(query: &Query) -> (&'static str, &'static str) {
    match query.order() {
        Order::NewestFirst => ("Newest", "Older"),
        Order::OldestFirst => ("Oldest", "Newer"),
    }
}

fn render_pager(name: &str, query: &Query, order: &str, next: Option<SortKey>) -> Html {
    let (to_first, to_next) = page_names(query);
    let address = |after| address::with_query(&address::topic(name), &Query { after, ..query.clone() });
    html! {
        .pager {
            span { (to_first) " first. " (order) }
            @if query.after.is_some() { a.button href=(address(None)) { (to_first) } }
            @if let Some(key) = next { a.button href=(address(Some(key.to_string()))) rel="next" data-key="n" { (to_next) } }
        }
    }
}
