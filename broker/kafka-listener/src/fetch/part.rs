//! One partition of a fetch: checks that this broker can serve it, and reads its batches.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kafka_protocol::messages::fetch_request::FetchPartition;
use quire_base::tasks::blocking;
use quire_handlers::authorized::{AuthorizedTopic, ReadablePartition, ToConsume};
use quire_handlers::group_gaps::GapOutcome;
use quire_handlers::reading::{ArchiveCursor, ColdRead, FrameReader, ReadAheadState, ReadOutcome};
use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::batch::{BatchHeader, Compactable, narrow_bridge};
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{BrokerId, CollectBTree, Offset, TopicPartition, limits};
use quire_shard::error::RequestError;

use super::offsets_view::OffsetsView;
use super::state::FetchState;
use crate::addresses::NewLeader;
use crate::client::Client;
use crate::errors::{self, RequestKind};
use crate::partitions;

/// State shared by the partitions of one fetch.
pub(super) struct FetchContext<'a, 'b> {
    pub(super) client: &'a Client,
    pub(super) client_id: &'b str,
    pub(super) state: &'b mut FetchState,
    /// The client's rack; empty if it names none.
    pub(super) rack: &'b str,
    pub(super) isolation: IsolationLevel,
    /// The bytes of batches read so far, and the client's limit for them.
    pub(super) bytes: usize,
    pub(super) bytes_max: usize,
    /// The bytes of `__consumer_offsets` converted so far; each batch counts in its longer form.
    pub(super) converted: usize,
    /// Whether the response takes no more batches.
    pub(super) is_full: bool,
    /// The memory of reads from the archive, or of one disk read, which is the response's last. Its holder must not wait for more.
    pub(super) cold_read: Option<ColdRead<'a>>,
}

/// One partition of a Fetch response.
pub(super) struct PartitionRead<'a> {
    pub(super) index: i32,
    /// The topic that the client may read; `None` once the partition has an error.
    topic: Option<AuthorizedTopic<'a, ToConsume>>,
    known_epoch: i32,
    /// Where the next read starts.
    next: i64,
    bytes_max: usize,
    pub(super) error: i16,
    pub(super) new_leader: Option<NewLeader>,
    /// The preferred read replica, in the client's rack.
    pub(super) preferred: Option<BrokerId>,
    /// One of the next two offsets, depending on the isolation level.
    readable_end: i64,
    pub(super) high_watermark: i64,
    pub(super) last_stable_offset: i64,
    pub(super) log_start: i64,
    pub(super) batches: Vec<Bytes>,
    pub(super) len: usize,
    /// The aborted transactions among the batches, which the client skips.
    pub(super) aborted: AbortedTransactions,
    /// Whether the response has null for that list. Kafka sends null for an existing partition, except after a committed read.
    pub(super) is_aborted_null: bool,
    /// The connection's cursor for the partition. It is here during the fetch, because a request may name a partition twice.
    cursor: ArchiveCursor,
    /// The download from the archive that the last read lacked.
    pub(super) download: Option<BoxFuture<'static, ()>>,
    /// Whether the client fetches so rarely that the cursor's blocks were released.
    was_cursor_expired: bool,
    /// Whether any of the batches come from the archive.
    has_archived: bool,
    /// The log start, if the read begins there in place of a deleted offset.
    resumed_at: Option<Offset>,
}

impl<'a> PartitionRead<'a> {
    pub(super) fn new(topic: Result<AuthorizedTopic<'a, ToConsume>, i16>, request: &FetchPartition) -> Self {
        PartitionRead {
            index: request.partition,
            topic: topic.ok(),
            known_epoch: request.current_leader_epoch,
            next: request.fetch_offset,
            bytes_max: usize::try_from(request.partition_max_bytes).unwrap_or(0),
            error: topic.err().unwrap_or(errors::NONE),
            new_leader: None,
            preferred: None,
            readable_end: -1,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start: -1,
            batches: Vec::new(),
            len: 0,
            aborted: AbortedTransactions::default(),
            is_aborted_null: false,
            cursor: ArchiveCursor::default(),
            download: None,
            was_cursor_expired: false,
            has_archived: false,
            resumed_at: None,
        }
    }

    pub(super) fn topic_partition(&self) -> Option<TopicPartition> {
        self.topic.map(|topic| partitions::topic_partition(topic.id(), self.index))
    }

    /// Returns the partition's id if a fetch from this offset has nothing to report until the partition changes.
    pub(super) fn idle_at(&self, fetch_offset: i64) -> Option<TopicPartition> {
        let is_idle = fetch_offset == self.readable_end && self.len == 0 && !self.must_respond_now();
        if is_idle { self.topic_partition() } else { None }
    }

    /// Whether the response must be sent without delay.
    pub(super) fn must_respond_now(&self) -> bool {
        self.topic.is_none() || self.preferred.is_some()
    }

    /// Returns the bytes counted for `min_bytes`: the partition's whole limit if not all records fit.
    pub(super) fn available_bytes(&self) -> usize {
        if self.next < self.readable_end && self.download.is_none() {
            self.len.max(self.bytes_max)
        } else {
            self.len
        }
    }

    /// Whether the response waits for this download although it has other records. A slow client would otherwise never get the block.
    pub(super) fn is_download_overdue(&self) -> bool {
        self.was_cursor_expired && self.download.is_some() && self.batches.is_empty()
    }

    /// Keeps the cursor and its downloads for the next fetch.
    pub(super) fn store_cursor(&mut self, state: &mut FetchState) {
        if self.cursor.is_started()
            && let Some(id) = self.topic_partition()
        {
            state.cursors.insert(id, std::mem::take(&mut self.cursor));
        }
    }

    /// Refreshes the partition's offsets, and reads new batches as far as they fit.
    pub(super) async fn refresh_and_read(&mut self, fetch: &mut FetchContext<'a, '_>) {
        let Some((topic, id)) = self.topic.zip(self.topic_partition()) else { return };
        self.download = None;
        let mut checked = self.check_readable(fetch, topic, id);
        if matches!(checked, Err(errors::OFFSET_OUT_OF_RANGE)) && (0..self.log_start).contains(&self.next) {
            checked = Box::pin(self.resume_at_log_start(fetch, topic, id)).await;
        }
        let outcome = match checked {
            Ok(partition) if self.preferred.is_none() && self.next < self.readable_end && !fetch.is_full => {
                let from = Offset(self.next as u64);
                let tombstones_to = partition.tombstones_to();
                if from < tombstones_to {
                    let gaps = fetch.state.gaps.entry(id).or_default();
                    if gaps.misses_tombstones(from, tombstones_to) {
                        Box::pin(gaps.report_tombstones(
                            &fetch.client.caller,
                            Some(fetch.client_id),
                            &partition,
                            from,
                        ))
                        .await;
                    }
                }

                let mut reading = FrameReader::new(partition, fetch.isolation);
                reading.ahead = fetch.state.ahead.remove(&id).unwrap_or_default();
                reading.cursor =
                    fetch.state.cursors.remove(&id).unwrap_or_else(|| std::mem::take(&mut self.cursor));
                self.was_cursor_expired |= reading.cursor.is_expired();
                let outcome = match topic.is_offsets_topic {
                    // Boxed, to keep the future of every other fetch small.
                    true => Box::pin(self.read_converted(fetch, &mut reading)).await,
                    false => self.read_batches(fetch, &mut reading).await,
                }
                .map_err(error_code);
                if !self.batches.is_empty()
                    && let Some(log_start) = self.resumed_at.take()
                {
                    Box::pin(self.remove_deleted_records(log_start)).await;
                }

                // Retention has passed the position during the read. The next fetch finds that gap, and reports it.
                let is_overtaken = outcome == Err(errors::OFFSET_OUT_OF_RANGE)
                    && reading.partition.log_start().0 as i64 > self.next;
                self.cursor = reading.cursor;
                if !matches!(reading.ahead, ReadAheadState::Off) {
                    fetch.state.ahead.insert(id, reading.ahead);
                }
                if is_overtaken { Ok(()) } else { outcome }
            }
            looked => looked.map(drop),
        };
        self.is_aborted_null = fetch.isolation == IsolationLevel::ReadUncommitted;
        if let Err(error) = outcome {
            self.topic = None;
            // Batches already read are sent without the error. The client's next fetch gets it.
            if self.batches.is_empty() {
                (self.error, self.new_leader) = (error, fetch.client.new_leader_hint(id, error));
                (self.log_start, self.last_stable_offset, self.high_watermark) = (-1, -1, -1);
                self.is_aborted_null = error != errors::UNKNOWN_TOPIC_OR_PARTITION;
            }
        }
    }

    /// Moves a group's consumer from a deleted offset to the log start. Clients accept batches beyond their offset, as after a compaction.
    async fn resume_at_log_start(
        &mut self,
        fetch: &mut FetchContext<'a, '_>,
        topic: AuthorizedTopic<'a, ToConsume>,
        id: TopicPartition,
    ) -> Result<ReadablePartition<'a>, i16> {
        let partition = topic.local_replica(id.partition).map_err(error_code)?;
        let gaps = fetch.state.gaps.entry(id).or_default();
        match gaps
            .report_deleted(&fetch.client.caller, Some(fetch.client_id), &partition, Offset(self.next as u64))
            .await
        {
            GapOutcome::OutOfRange => Err(errors::OFFSET_OUT_OF_RANGE),
            GapOutcome::Unknown => Err(errors::NOT_LEADER_OR_FOLLOWER),
            GapOutcome::Resumes { log_start } => {
                self.next = log_start.0 as i64;
                self.resumed_at = Some(log_start);
                // If more records were deleted meanwhile, the client's next fetch reports them.
                self.check_readable(fetch, topic, id).map_err(|error| match error {
                    errors::OFFSET_OUT_OF_RANGE => errors::NOT_LEADER_OR_FOLLOWER,
                    other => other,
                })
            }
        }
    }

    /// A trim can end within a batch. The client discards only the records below its own offset, so it would process deleted ones.
    async fn remove_deleted_records(&mut self, log_start: Offset) {
        let first = self.batches[0].clone();
        let kept = blocking(move || {
            let header = BatchHeader::parse(&first).ok().filter(|header| header.base_offset < log_start)?;
            let deleted = log_start.since(header.base_offset);
            Compactable::open(&header, &first)
                .ok()?
                .retain(None, |record| u64::from(record.offset_delta) >= deleted)
        });
        if let Some(kept) = kept.await {
            self.len = self.len - self.batches[0].len() + kept.len();
            self.batches[0] = kept.into();
        }
    }

    fn check_readable(
        &mut self,
        fetch: &mut FetchContext<'_, '_>,
        topic: AuthorizedTopic<'a, ToConsume>,
        id: TopicPartition,
    ) -> Result<ReadablePartition<'a>, i16> {
        fetch.client.check_leader_known(id).map_err(error_code)?;
        let partition = topic.local_replica(id.partition).map_err(error_code)?;
        fetch.state.watch_partition(&partition);
        let is_leading = partition.is_leader();
        // The high watermark is read last, so that it is not below the last stable offset.
        let (log_start, stable) = partition.readable_range(IsolationLevel::ReadCommitted);
        (self.log_start, self.last_stable_offset) = (log_start.0 as i64, stable.0 as i64);
        self.high_watermark = partition.readable_end(IsolationLevel::ReadUncommitted).max(stable).0 as i64;
        self.readable_end = match fetch.isolation {
            IsolationLevel::ReadUncommitted => self.high_watermark,
            IsolationLevel::ReadCommitted => self.last_stable_offset,
        };
        // Only a client with a rack is ever directed to a follower. Any other has missed a leader change.
        if (!is_leading && fetch.rack.is_empty()) || partition.is_closed() {
            return Err(errors::NOT_LEADER_OR_FOLLOWER);
        }
        partition.check_readable().map_err(error_code)?;
        partitions::check_epoch(&partition, self.known_epoch)?;
        partition.check_not_lost(Offset(self.next.max(0) as u64)).map_err(error_code)?;
        let log_end = partition.log_end().0 as i64;
        let is_beyond_log = self.next > log_end;
        if is_leading {
            // Kafka's leaders never answer a fetch with OFFSET_NOT_AVAILABLE, and kafka-go does not retry that code.
            if is_beyond_log && partition.check_end_known().is_err() {
                return Err(errors::NOT_LEADER_OR_FOLLOWER);
            }
        } else if self.next > self.high_watermark
            && !(is_beyond_log && self.may_report_out_of_range(fetch, id))
        {
            return Err(errors::OFFSET_NOT_AVAILABLE);
        }
        // An offset above the high watermark is valid, though not readable yet: it was acknowledged with `acks=1`, or the leader is new.
        if !(self.log_start..=log_end).contains(&self.next) {
            return Err(errors::OFFSET_OUT_OF_RANGE);
        }
        // Only the leader converts the offsets topic, because it coordinates the groups in it.
        if topic.is_offsets_topic {
            return if is_leading { Ok(partition) } else { Err(errors::NOT_LEADER_OR_FOLLOWER) };
        }
        if is_leading && self.batches.is_empty() && self.next <= self.high_watermark {
            self.preferred = replica_in_rack(fetch, id);
        }
        Ok(partition)
    }

    /// Whether this broker follows another, and may report an offset as out of range. A client that still treats it as the leader
    /// would reset its position, so the client must have the current leader epoch, or this replica must have all committed records.
    fn may_report_out_of_range(&self, fetch: &FetchContext<'_, '_>, id: TopicPartition) -> bool {
        let context = &fetch.client.caller.context;
        let own = context.identity.broker;
        context.image().partition(id).is_some_and(|partition| {
            partition.leader.is_some_and(|leader| leader != own)
                && (self.known_epoch >= 0 || partition.in_sync.contains(&own))
        })
    }

    async fn read_batches(
        &mut self,
        fetch: &mut FetchContext<'a, '_>,
        reading: &mut FrameReader<'a>,
    ) -> Result<(), RequestError> {
        while self.next < self.readable_end && !fetch.is_full {
            let from = Offset(self.next as u64);
            let response_room = fetch.bytes_max.saturating_sub(fetch.bytes);
            let room = self.bytes_max.saturating_sub(self.len).min(response_room);
            // A read verifies at least one batch. Skip it if another batch as long as the last would not fit.
            if self.batches.last().is_some_and(|last| last.len() > room) {
                break;
            }
            reading.is_holding_memory = fetch.cold_read.is_some();
            let (read, is_archived) = match reading.read(from, room).await? {
                ReadOutcome::Archived(read) => (read, true),
                ReadOutcome::Local(read) if !self.has_archived || read.aborted.is_empty() => (read, false),
                // Archived abort markers are not listed, and a client might match one with a later transaction that is.
                ReadOutcome::Local(_) => {
                    fetch.is_full = true;
                    break;
                }
                ReadOutcome::NoMemory => break,
                ReadOutcome::Downloading(download) => {
                    self.download = Some(download);
                    break;
                }
            };
            // Only the response's first batch may exceed the requested limits.
            let least = read.slice.bytes.saturating_sub(frame::HEADER_LEN);
            if least > room && fetch.bytes > 0 {
                fetch.is_full = least > response_room;
                break;
            }
            if !add_aborted(&mut self.aborted, &read.aborted, from..read.slice.next_offset) {
                fetch.is_full = true;
                break;
            }
            self.advance_to(read.slice.next_offset, fetch.isolation);
            if self.has_archived && read.slice.bytes > 0 {
                self.pop_empty_batch(fetch);
            }
            // The next download may take longer than the fetch. An empty batch at the end moves the client past aborted records.
            let end = Offset(if is_archived { self.next } else { self.readable_end } as u64);
            let before = self.len;
            read.slice.frames.into_iter().for_each(|frames| self.push_batches(frames, end));
            if self.len > before {
                self.has_archived |= is_archived;
                fetch.bytes += self.len - before;
                fetch.is_full = (read.memory.is_some() && !is_archived)
                    || fetch.bytes >= fetch.bytes_max.min(limits::KAFKA_FETCH_BYTES_MAX);
                match &mut fetch.cold_read {
                    Some(held) => held.add(read.memory),
                    none => *none = read.memory,
                }
            } else if read.slice.next_offset == from {
                break;
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Like [`Self::read_batches`], for `__consumer_offsets`. The conversion copies, so it has a lower limit.
    async fn read_converted(
        &mut self,
        fetch: &mut FetchContext<'a, '_>,
        reading: &mut FrameReader<'a>,
    ) -> Result<(), RequestError> {
        let mut view = OffsetsView::new(fetch.client);
        while self.next < self.readable_end && !fetch.is_full {
            let room = limits::KAFKA_CONVERTED_BYTES_MAX.saturating_sub(fetch.converted);
            reading.is_holding_memory = fetch.cold_read.is_some();
            let ReadOutcome::Local(read) = reading.read(Offset(self.next as u64), room).await? else { break };
            if read.slice.frames.is_empty() {
                break;
            }
            for (stored, end) in read.slice.frames.into_iter().flat_map(split_batches) {
                let batch = view.convert(&stored, end.0 as i64 >= self.readable_end).await?;
                fetch.converted += stored.len().max(batch.len());
                self.pop_empty_batch(fetch);
                let fits =
                    self.len + batch.len() <= self.bytes_max && fetch.bytes + batch.len() <= fetch.bytes_max;
                fetch.is_full = fetch.converted >= limits::KAFKA_CONVERTED_BYTES_MAX;
                // Only the response's first batch may exceed the requested limits.
                if !fits && fetch.bytes > 0 {
                    return Ok(());
                }
                (self.len, fetch.bytes) = (self.len + batch.len(), fetch.bytes + batch.len());
                self.batches.push(batch);
                // The offsets topic has no transactional batches, so all that is read is stable.
                self.advance_to(end, IsolationLevel::ReadCommitted);
                if fetch.is_full {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Moves past batches that were read. The log may have grown since its offsets were noted.
    fn advance_to(&mut self, next: Offset, isolation: IsolationLevel) {
        self.next = next.0 as i64;
        self.readable_end = self.readable_end.max(self.next);
        self.high_watermark = self.high_watermark.max(self.next);
        if isolation == IsolationLevel::ReadCommitted {
            self.last_stable_offset = self.last_stable_offset.max(self.next);
        }
    }

    /// A batch without records stays only at the end, where it moves the client past the gap.
    fn pop_empty_batch(&mut self, fetch: &mut FetchContext<'_, '_>) {
        if let Some(empty) = self.batches.pop_if(|last| has_no_records(last)) {
            (self.len, fetch.bytes) = (self.len - empty.len(), fetch.bytes - empty.len());
        }
    }

    fn push_batches(&mut self, frames: Bytes, readable_end: Offset) {
        for (batch, end) in split_batches(frames) {
            if should_send_batch(&batch, end, readable_end) {
                self.len += batch.len();
                self.batches.push(batch);
            }
        }
    }
}

/// Adds the aborted transactions of a read of `offsets` to those of a response. Returns `false` if the response must end before
/// this read, because compaction has removed the marker of a listed transaction since. A client skips a listed producer's batches
/// until it sees that marker, so it would drop later commits.
fn add_aborted(listed: &mut AbortedTransactions, read: &AbortedTransactions, offsets: Range<Offset>) -> bool {
    if listed.is_empty() && read.is_empty() {
        return true;
    }
    let read = read.sorted();
    let markers = read.iter().map(|aborted| aborted.marker_offset).collect_set();
    let is_gone = |marker: Offset| offsets.contains(&marker) && !markers.contains(&marker);
    if listed.sorted().iter().any(|aborted| is_gone(aborted.marker_offset)) {
        return false;
    }
    read.into_iter().for_each(|aborted| listed.insert(aborted));
    true
}

/// Strips the frame headers, and returns each batch with the offset after it.
fn split_batches(frames: Bytes) -> impl Iterator<Item = (Bytes, Offset)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        (at < frames.len()).then(|| {
            let header = FrameHeader::parse(&frames[at..]).expect("it was checked when it was read");
            let batch = frames.slice(at + frame::HEADER_LEN..at + header.frame_len());
            at += header.frame_len();
            (if header.is_copied { narrow_bridge(batch) } else { batch }, header.next_offset())
        })
    })
}

/// Compaction leaves empty batches. Old clients advance past one only if nothing follows it, and others need
/// the last one to see the log end. So only the last one is sent.
fn should_send_batch(batch: &[u8], end: Offset, readable_end: Offset) -> bool {
    end >= readable_end || !has_no_records(batch)
}

fn has_no_records(batch: &[u8]) -> bool {
    BatchHeader::parse(batch).is_ok_and(|header| header.record_count == 0)
}

/// Returns an in-sync replica in the client's rack, if this broker is in another rack.
fn replica_in_rack(fetch: &FetchContext<'_, '_>, id: TopicPartition) -> Option<BrokerId> {
    let context = &fetch.client.caller.context;
    if fetch.rack.is_empty() || fetch.rack == context.settings.broker.rack {
        return None;
    }
    let image = context.image();
    let is_near = |id: &BrokerId| {
        image.broker(*id).is_some_and(|broker| broker.rack == fetch.rack)
            && image.is_fully_active(*id)
            && fetch.client.can_reach_broker(&image, *id)
    };
    image.partition(id)?.in_sync.iter().copied().find(is_near)
}

fn error_code(error: RequestError) -> i16 {
    errors::error_code(error.code, RequestKind::Fetch)
}

#[cfg(test)]
mod tests {
    use quire_protocol::batch::{BatchBuilder, Compression, HEADER_LEN, Record};
    use quire_protocol::transaction::AbortedTransaction;
    use quire_protocol::{ProducerId, Timestamp};

    use super::*;

    /// redpanda#7819: frames and aborted ranges came from different states of the log.
    #[test]
    fn a_response_ends_before_a_listed_marker_that_is_gone() {
        let of = |first, marker| -> AbortedTransactions {
            let first_offset = Offset(first);
            let marker_offset = Offset(marker);
            [AbortedTransaction { producer: ProducerId(7), first_offset, marker_offset }]
                .into_iter()
                .collect()
        };
        let mut listed = AbortedTransactions::default();
        let none = AbortedTransactions::default();
        assert!(add_aborted(&mut listed, &of(0, 9), Offset(0)..Offset(3)));
        assert!(add_aborted(&mut listed, &none, Offset(3)..Offset(9)));
        assert!(!add_aborted(&mut listed, &none, Offset(9)..Offset(12)));
        assert!(add_aborted(&mut listed, &of(2, 9), Offset(9)..Offset(12)));
        assert_eq!(listed.sorted(), of(0, 9).sorted(), "a transaction is listed once");
    }

    #[test]
    fn a_batch_without_records_is_sent_at_the_end_of_the_log_only() {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&Record::default(), Timestamp(1)).expect("it fits");
        let mut batch = builder.finish().expect("nothing to compress").to_vec();
        assert!(should_send_batch(&batch, Offset(1), Offset(2)));
        // The header ends with the record count.
        batch[HEADER_LEN - 1] = 0;
        assert!(!should_send_batch(&batch, Offset(1), Offset(2)));
        assert!(should_send_batch(&batch, Offset(2), Offset(2)));
    }
}
