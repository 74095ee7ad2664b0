//! Streams the records that arrive.
//!
//! The tail polls the ends of the partitions and counts new records by their offsets. In a busy topic without a filter, it reads
//! only those that it shows. Its count is then an upper bound, because markers and aborted records take offsets too.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use maud::{Html, html};
use quire_client::Position;
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::topic::partitions::has_known_offsets;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::Sender;

use super::RowLimiter;
use super::held_back::HeldBack;
use super::matches::{MatchReader, Order};
use super::query::{Query, skipped_batches_notice, unreadable_notice};
use super::source::{OffsetRange, TopicSource, count_offsets};
use super::undecoded::Undecoded;
use crate::context::Context;
use crate::live::Update;
use crate::view;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// A filter skips the older part of a longer backlog, so that the tail stays current.
const BACKLOG_RECORDS_MAX: u64 = 1_000_000;
/// A poll with at most this many new offsets reads them all, so that its count is exact.
const COUNTED_OFFSETS_MAX: u64 = 200;
/// The cursor becomes part of an address, so it holds the offsets of this many partitions at most.
const CURSOR_PARTITIONS_MAX: usize = 200;

/// The state of a tail. It travels with the updates as the stream's cursor, so the counts continue after a pause.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct TailState {
    topic_id: Vec<u8>,
    ends: Ends,
    arrived: u64,
    /// Offsets that were skipped without applying the filter.
    unread: u64,
    matched: u64,
    shown: u64,
    unreadable_batches: u64,
    undecoded: Undecoded,
    /// Whether a pause could not be counted, because a partition was unavailable at its start or end.
    is_undercounted: bool,
}

/// The offsets up to which records are counted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
enum Ends {
    #[default]
    NotStarted,
    /// One for each selected partition; `None` until the partition has been available.
    Each(Vec<Option<u64>>),
    /// The sum over all partitions, if each is known. It is enough to count the records of a pause, but not to read them.
    Sum(Option<u64>),
}

/// Sends rows and counts until the stream is closed. Shows a failure of the cluster, and tries again.
pub async fn run(
    context: &Context,
    name: &str,
    query: &Query,
    updates: &Sender<Update>,
) -> Result<(), Failure> {
    let resumed = query.cursor.as_deref().and_then(|cursor| serde_json::from_str(cursor).ok());
    let mut tail = Tail {
        source: TopicSource::new(context, name, query.reading()),
        query,
        state: resumed.unwrap_or_default(),
        limiter: RowLimiter::default(),
    };
    let mut sent_status = String::new();
    loop {
        let started = Instant::now();
        let (rows, status) = tail.poll().await.unwrap_or_else(|failure| (None, view::failure(&failure)));
        if let Some(rows) = rows {
            drop(updates.send(Update::new("rows", rows).with_cursor(tail.state.cursor())).await);
        }
        let status_text = status.clone().into_string();
        if sent_status != status_text {
            sent_status = status_text;
            drop(updates.send(Update::new("status", status).with_cursor(tail.state.cursor())).await);
        }
        // A topic with thousands of partitions is polled less often.
        tokio::time::sleep((2 * started.elapsed()).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX)).await;
    }
}

struct Tail<'a> {
    source: TopicSource<'a>,
    query: &'a Query,
    state: TailState,
    limiter: RowLimiter,
}

impl Tail<'_> {
    /// Returns the new rows, if any, and the status. A failure leaves the state unchanged.
    async fn poll(&mut self) -> Result<(Option<Html>, Html), Failure> {
        let topic = self.source.describe().await?;
        let selection = self.query.check(topic.partitions.len())?;
        let partitions = selection.partitions(&topic);
        let mut ends: Vec<_> = partitions
            .iter()
            .map(|it| (it.partition.0, has_known_offsets(it).then_some(it.high_watermark.0)))
            .collect();
        let held = self.stop_at_open_transactions(&mut ends).await?;
        let mut state = self.state.clone();
        let arrived = state.advance(topic.id.as_bytes(), &ends);

        let (filter, rows_max) = (&selection.filter, self.limiter.available(Instant::now()));
        let is_sampled = filter.is_empty() && count_offsets(&arrived) > COUNTED_OFFSETS_MAX;
        let ranges =
            keep_newest(arrived.clone(), if is_sampled { rows_max as u64 } else { BACKLOG_RECORDS_MAX });
        state.unread += count_offsets(&arrived) - count_offsets(&ranges);
        let (source, progress) = (&self.source, &AtomicU64::new(0));
        let reader = MatchReader {
            source,
            filter,
            order: Order::NewestFirst,
            time_min: Some(i64::MIN),
            rows_max,
            matches_max: u64::MAX,
            records_max: u64::MAX,
            progress,
        };
        source.unreadable_batches.store(0, Relaxed);
        let offsets_read = count_offsets(&ranges);
        let matches = reader.read(ranges).await?;
        if source.unreadable_batches.load(Relaxed) == 0 {
            // Markers and aborted records take offsets too.
            state.arrived -= offsets_read.saturating_sub(matches.records_read);
        }
        state.unreadable_batches += source.unreadable_batches.load(Relaxed);
        let rows = matches.render_rows(source).await?;
        state.undecoded.add(&matches.undecoded);
        state.matched += matches.matched;
        state.shown += self.limiter.admit(matches.rows.len(), Instant::now()) as u64;
        self.state = state;
        let held = held.notice(&topic.name, &self.query.uncommitted_address(&topic.name));
        let status = html! { (self.state.describe(self.query)) (held) (unreadable_notice(&partitions)) };
        Ok(((!matches.rows.is_empty()).then_some(rows), status))
    }

    /// Lowers each high watermark that has moved to the last stable offset, so that held back records are
    /// read later. Returns the partitions that have such records.
    async fn stop_at_open_transactions(&self, ends: &mut [(u32, Option<u64>)]) -> Result<HeldBack, Failure> {
        let known = |index: usize| match &self.state.ends {
            Ends::Each(known) => known.get(index).copied().flatten(),
            Ends::NotStarted | Ends::Sum(_) => None,
        };
        let moved: Vec<_> =
            (0..ends.len()).filter(|at| ends[*at].1.is_some() && ends[*at].1 != known(*at)).collect();
        let ranges: Vec<_> =
            moved.iter().map(|at| OffsetRange { partition: ends[*at].0, start: 0, end: 0 }).collect();
        let found = self.source.find(&ranges, Position::End).await?;
        moved.into_iter().zip(&found).for_each(|(at, found)| ends[at].1 = Some(found.offset.0));
        Ok(HeldBack::at_ends(&found))
    }
}

impl TailState {
    /// Counts the records up to `ends`, each a partition with its last stable offset. Returns those that can be read.
    fn advance(&mut self, topic_id: &[u8], ends: &[(u32, Option<u64>)]) -> Vec<OffsetRange> {
        let current = || ends.iter().map(|end| end.1).collect::<Vec<_>>();
        let mut known = match std::mem::take(&mut self.ends) {
            Ends::NotStarted => current(),
            // The topic was deleted and created again.
            _ if self.topic_id != topic_id => Vec::new(),
            Ends::Each(known) => known,
            Ends::Sum(before) => {
                let missed = before
                    .zip(current().into_iter().sum::<Option<u64>>())
                    .map(|(before, now)| now.saturating_sub(before));
                self.is_undercounted |= missed.is_none();
                self.arrived += missed.unwrap_or(0);
                self.unread += missed.unwrap_or(0);
                current()
            }
        };
        // All records of an added partition are new.
        known.resize(ends.len(), Some(0));
        let mut ranges = Vec::new();
        for (known, &(partition, end)) in known.iter_mut().zip(ends) {
            ranges.extend(
                known.zip(end).filter(|(start, end)| start < end).map(|(start, end)| OffsetRange {
                    partition,
                    start,
                    end,
                }),
            );
            // A new leader can report an older high watermark at first.
            *known = end.max(*known);
        }
        (self.ends, self.topic_id) = (Ends::Each(known), topic_id.to_vec());
        self.arrived += count_offsets(&ranges);
        ranges
    }

    fn cursor(&self) -> String {
        let mut state = self.clone();
        if let Ends::Each(ends) = &self.ends
            && ends.len() > CURSOR_PARTITIONS_MAX
        {
            state.ends = Ends::Sum(ends.iter().copied().sum());
        }
        serde_json::to_string(&state).expect("the state has only numbers")
    }

    fn describe(&self, query: &Query) -> Html {
        let left_out = if query.is_search() { self.matched } else { self.arrived }.saturating_sub(self.shown);
        html! {
            p {
                @if self.arrived == 0 {
                    "Waiting for new records" (query.describe_filter()) "."
                } @else {
                    strong { @if self.unread > 0 { "At most " } (counted(self.arrived, "record")) " arrived" }
                    @if query.is_search() { ", " (thousands(self.matched)) (query.describe_filter()) }
                    ": " (thousands(self.shown)) " shown, "
                    @if self.unread > 0 && !query.is_search() { "at most " } (thousands(left_out)) " left out."
                    @if left_out > 0 { " The tail shows at most " (RowLimiter::ROWS_PER_SECOND) " rows a second." }
                    @if query.is_search() && self.unread > 0 { " To catch up, the filter skipped " (counted(self.unread, "offset")) "." }
                }
                @if self.is_undercounted { " The records of one pause are not counted, because a partition was unavailable." }
            }
            (self.undecoded)
            (skipped_batches_notice(self.unreadable_batches))
        }
    }
}

/// Shortens `ranges` to their newest `offsets_max` offsets in all. Busy partitions cannot crowd out quiet ones.
fn keep_newest(mut ranges: Vec<OffsetRange>, mut offsets_max: u64) -> Vec<OffsetRange> {
    ranges.sort_by_key(OffsetRange::count);
    for (ranges_left, range) in (1..=ranges.len() as u64).rev().zip(&mut ranges) {
        let taken = range.count().min(offsets_max.div_ceil(ranges_left));
        range.start = range.end - taken;
        offsets_max -= taken;
    }
    ranges.retain(|range| range.count() > 0);
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(partition: u32, start: u64, end: u64) -> OffsetRange {
        OffsetRange { partition, start, end }
    }

    fn after_pause(state: &TailState) -> TailState {
        serde_json::from_str(&state.cursor()).expect("a cursor")
    }

    #[test]
    fn each_record_is_counted_once_through_outages_pauses_and_changes_of_the_topic() {
        let mut state = TailState::default();
        assert_eq!(state.advance(b"a", &[(0, Some(10)), (1, None)]), []);
        assert_eq!(state.advance(b"a", &[(0, None), (1, Some(7))]), []);
        assert_eq!(state.advance(b"a", &[(0, Some(9)), (1, Some(8))]), [range(1, 7, 8)]);
        state = after_pause(&state);
        assert_eq!(
            state.advance(b"a", &[(0, Some(12)), (1, Some(8)), (2, Some(3))]),
            [range(0, 10, 12), range(2, 0, 3)]
        );
        assert_eq!(state.advance(b"b", &[(0, Some(4))]), [range(0, 0, 4)]);
        assert_eq!(state.arrived, 10);
    }

    #[test]
    fn a_short_cursor_counts_a_pause_in_ten_thousand_partitions() {
        let ends = |end| (0..10_000).map(|partition| (partition, end)).collect::<Vec<_>>();
        let mut state = TailState::default();
        state.advance(b"a", &ends(Some(5)));
        assert!(state.cursor().len() < 200);
        state = after_pause(&state);
        assert_eq!(state.advance(b"a", &ends(Some(8))), []);
        assert_eq!((state.arrived, state.unread, state.is_undercounted), (30_000, 30_000, false));
        state = after_pause(&state);
        state.advance(b"a", &ends(None));
        assert!(state.is_undercounted);
    }

    #[test]
    fn skipped_batches_are_still_reported_after_a_pause() {
        let state = after_pause(&TailState { unreadable_batches: 2, ..TailState::default() });
        let query = crate::params::parse("").expect("an empty query");
        assert!(state.describe(&query).into_string().contains("malformed records were skipped: 2"));
    }

    #[test]
    fn offsets_that_were_not_read_make_the_counts_upper_bounds() {
        let text = TailState { arrived: 300, unread: 250, shown: 50, ..TailState::default() }
            .describe(&Query::default())
            .into_string();
        assert!(
            text.contains("At most 300 records arrived</strong>: 50 shown, at most 250 left out."),
            "{text}"
        );
    }

    #[test]
    fn partitions_share_the_rows() {
        let arrived = vec![range(0, 0, 1000), range(1, 5, 7), range(2, 0, 500)];
        assert_eq!(
            keep_newest(arrived.clone(), 50),
            [range(1, 5, 7), range(2, 476, 500), range(0, 976, 1000)]
        );
        assert_eq!(keep_newest(arrived.clone(), 2), [range(1, 6, 7), range(2, 499, 500)]);
        assert_eq!(count_offsets(&keep_newest(arrived, 9999)), 1502);
    }
}
