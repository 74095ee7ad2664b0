//! Reads the committed records of one key, through the partition's key index.

use std::num::NonZeroU32;
use std::time::Duration;

use quire_base::tasks::spawn_blocking;
use quire_engine::controller::image::Topic;
use quire_protocol::batch::{Header, RecordView};
use quire_protocol::key_hash::KeyHashes;
use quire_protocol::key_layout::Placement;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, TopicPartition, command, limits, sentence};
use quire_shard::PartitionHandle;
use quire_shard::error::RequestError;
use quire_storage::{KeyLookupError, KeyRecords};
use tokio::time::timeout;

use super::access::{self, Operation};
use super::authorized::{AuthorizedPartition, ReadablePartition};
use super::caller::Caller;
use super::leadership;
use super::reading::readable_end;

/// An upper bound of the bytes that a response adds to a record, and to a header.
const FRAMING_BYTES: usize = 48;

/// How long a read waits for a transaction before it fails with a retriable error. Clients log a warning after 2 s, which then names
/// the cause.
const TRANSACTION_WAIT_MAX: Duration = Duration::from_millis(1500);

/// A request for records of one key.
pub struct KeyQuery {
    pub partition: TopicPartition,
    /// The leader epoch in the client's metadata.
    pub leader_epoch: LeaderEpoch,
    /// The encoded [`Placement`] by which the client placed the key, if it did.
    pub partition_count: Option<NonZeroU32>,
    pub key: Vec<u8>,
    /// Where the page starts; `None` asks for the last record.
    pub from: Option<Offset>,
}

/// Records of one key that fit [`limits::KEY_PAGE_BYTES_MAX`], oldest first.
#[derive(Debug, PartialEq, Eq)]
pub struct KeyPage {
    pub records: Vec<RecordView>,
    /// A record after `records` that fits no page. The client consumes it.
    pub large_record: Option<Offset>,
    pub next: Option<Offset>,
}

/// Fails if the caller may not consume the topic, the topic has no key index, or this broker may lack acknowledged records.
pub async fn read_key(caller: &Caller, query: KeyQuery) -> Result<KeyPage, RequestError> {
    access::check_partition(caller, Operation::Read, query.partition)?;
    if query.key.len() > limits::LOOKUP_KEY_BYTES_MAX {
        let length = query.key.len();
        let limit = limits::LOOKUP_KEY_BYTES_MAX;
        return Err(RequestError::invalid(format!("a key of {length} bytes exceeds the limit of {limit}")));
    }
    let handle = caller.context.partitions.leader_replica(query.partition)?;
    ReadablePartition::new(caller, handle).read_key(query).await
}

/// Fails unless the partition has a key index. The error names the command that turns it on.
pub(super) fn check_index_enabled(caller: &Caller, partition: &PartitionHandle) -> Result<(), RequestError> {
    match caller.image().topic(partition.id().topic) {
        Some(topic) if !topic.config.has_key_index => {
            let name = &topic.name;
            let message = sentence!(
                "\"{name}\" has no key index; turn it on with: {}",
                command!("topic alter {} --config key.index.enable=true", name)
            );
            Err(RequestError::new(ErrorCode::NotPossible, message))
        }
        _ if !partition.config().has_key_index => Err(index_starting_error()),
        _ => Ok(()),
    }
}

/// Fails with a retriable error if the client placed a key by facts that may be outdated. `field` is an encoded [`Placement`].
pub(super) fn check_placement(
    caller: &Caller,
    partition: TopicPartition,
    field: Option<NonZeroU32>,
) -> Result<(), RequestError> {
    // The lease is checked before the image is read, so that the image is at least as new as the check.
    let is_current = caller.context.cluster.has_current_metadata();
    let image = caller.image();
    let Some((placement, topic)) = field.map(Placement::decode).zip(image.topic(partition.topic)) else {
        return Ok(());
    };

    let (used, count) = (placement.partitions, topic.partitions.len());
    let message = if used as usize != count {
        format!("the client placed the key among {used} partitions, but the topic has {count}")
    } else if !topic.key_layout().map_or(KeyHashes::NONE, |layout| layout.hashes).contains(placement.hashes) {
        "the client placed the key with a hash that does not fit all of the topic's keys".to_owned()
    } else if !is_current && !placement.hashes.is_empty() && has_other_replicas(caller, topic) {
        // A leader whose batch breaks a hash waits for this broker only until its lease has ended.
        return Err(RequestError::unavailable(
            "the broker has no current metadata from the controller, so the key may have records in another partition",
        ));
    } else {
        return Ok(());
    };
    Err(RequestError::new(ErrorCode::NotLeader, message))
}

/// Whether another broker can append records to the topic.
fn has_other_replicas(caller: &Caller, topic: &Topic) -> bool {
    topic
        .partitions
        .iter()
        .any(|partition| partition.replicas.iter().any(|id| *id != caller.context.identity.broker))
}

impl ReadablePartition<'_> {
    async fn read_key(&self, query: KeyQuery) -> Result<KeyPage, RequestError> {
        check_index_enabled(self.caller, &self.handle)?;
        check_placement(self.caller, self.id(), query.partition_count)?;
        leadership::wait_for_planned_changes(self.caller, &self.handle).await?;
        self.wait_until_stable(&query).await?;

        let KeyQuery { key, from, leader_epoch, .. } = query;
        let look_up = move |handle: &PartitionHandle| {
            let reader = handle.reader();
            let look_up_below = |end: Offset| match from {
                Some(from) => reader.records_of_key(&key, from.min(end)..end, limits::KEY_PAGE_BYTES_MAX),
                None => reader
                    .last_record_of_key(&key, end)
                    .map(|last| KeyRecords { records: last.into_iter().collect(), next: None }),
            };
            look_up_to_current_end(|| readable_end(handle, IsolationLevel::ReadCommitted), look_up_below)
        };
        let found = self.run_lookup(leader_epoch, look_up).await?;
        Ok(cut_page(found, limits::KEY_PAGE_BYTES_MAX))
    }

    /// Waits until the key's acknowledged records are below the last stable offset. A read that ended before one of them would return
    /// an outdated state. Later records are not awaited, so that a series of transactions cannot starve the read.
    async fn wait_until_stable(&self, query: &KeyQuery) -> Result<(), RequestError> {
        let stable_end = || readable_end(&self.handle, IsolationLevel::ReadCommitted);
        let mut changes = self.handle.changes();
        let acknowledged_end = readable_end(&self.handle, IsolationLevel::ReadUncommitted);
        if stable_end() >= acknowledged_end {
            return Ok(());
        }

        let key = query.key.clone();
        let find_last = move |handle: &PartitionHandle| match handle
            .reader()
            .last_record_of_key(&key, acknowledged_end)
        {
            Err(KeyLookupError::Unstable { offset }) => Ok(Some(offset)),
            found => found.map(|last| last.map(|record| record.offset)),
        };
        let Some(offset) = self.run_lookup(query.leader_epoch, find_last).await? else { return Ok(()) };

        let waiting = async { while stable_end() <= offset && changes.changed().await.is_ok() {} };
        let _ = timeout(TRANSACTION_WAIT_MAX, waiting).await;
        if stable_end() > offset { Ok(()) } else { Err(KeyLookupError::Unstable { offset }.into()) }
    }
}

impl<P> AuthorizedPartition<'_, P> {
    /// Runs a lookup on a blocking thread, within the caller's limit of concurrent lookups.
    pub(super) async fn run_lookup<T: Send + 'static>(
        &self,
        client_epoch: LeaderEpoch,
        look_up: impl FnOnce(&PartitionHandle) -> Result<T, KeyLookupError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let permit = self.caller.key_reads.reserve(1).await;
        self.check_current_leader(client_epoch)?;

        let handle = self.handle.clone();
        let running = spawn_blocking(move || {
            // The lookup holds the permit, because it continues if the client disconnects.
            let _permit = permit;
            look_up(&handle)
        });
        match running.await {
            Ok(Ok(found)) => Ok(found),
            Ok(Err(KeyLookupError::Read(error))) => Err(self.handle.read_failed(error).await),
            Ok(Err(KeyLookupError::Disabled)) => Err(index_starting_error()),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(RequestError::new(ErrorCode::Internal, "reading a key was interrupted")),
        }
    }

    /// Fails with a retriable error if another leader may have acknowledged records that this broker does not expose.
    pub(super) fn check_current_leader(&self, client_epoch: LeaderEpoch) -> Result<(), RequestError> {
        leadership::check_confirmed(self.caller, &self.handle)?;
        self.check_end_known()?;
        if client_epoch > self.leader_epoch() {
            let message = format!("this broker has no metadata yet for leader epoch {client_epoch}");
            return Err(RequestError::new(ErrorCode::NotLeader, message));
        }
        Ok(())
    }
}

/// Repeats a lookup that found nothing if the end has moved: a compaction may have replaced the key's record with one beyond the old end.
fn look_up_to_current_end(
    current_end: impl Fn() -> Offset,
    look_up_below: impl Fn(Offset) -> Result<KeyRecords, KeyLookupError>,
) -> Result<KeyRecords, KeyLookupError> {
    let end = current_end();
    let found = look_up_below(end)?;
    match current_end() {
        later if later > end && found.records.is_empty() && found.next.is_none() => look_up_below(later),
        _ => Ok(found),
    }
}

/// The setting has changed, and the shard has not applied that yet.
fn index_starting_error() -> RequestError {
    RequestError::unavailable("the key index is being turned on or off")
}

/// Ends the page before the first record that exceeds `bytes_max`.
fn cut_page(found: KeyRecords, bytes_max: usize) -> KeyPage {
    let KeyRecords { mut records, next } = found;
    let mut bytes = 0;
    let fitting = records.iter().take_while(|record| {
        bytes += response_bytes(record);
        bytes <= bytes_max
    });
    let rest = records.split_off(fitting.count());
    let large_record =
        rest.first().filter(|first| response_bytes(first) > bytes_max).map(|first| first.offset);
    let next = rest.get(usize::from(large_record.is_some())).map(|record| record.offset).or(next);
    KeyPage { records, large_record, next }
}

fn response_bytes(record: &RecordView) -> usize {
    let length = |value: &Option<bytes::Bytes>| value.as_ref().map_or(0, bytes::Bytes::len);
    let header_bytes = |header: &Header| FRAMING_BYTES + header.key.len() + length(&header.value);
    FRAMING_BYTES + length(&record.value) + record.headers.iter().map(header_bytes).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use quire_protocol::Timestamp;

    use super::*;

    /// Cuts records with these value lengths, at the offsets 0, 10, 20 and so on, into a page of 1,000 bytes.
    fn cut(lengths: &[usize], next: Option<u64>) -> (usize, Option<u64>, Option<u64>) {
        let record = |(offset, length): (u64, &usize)| RecordView {
            offset: Offset(10 * offset),
            timestamp: Timestamp(0),
            key: None,
            value: Some(vec![0; *length].into()),
            headers: Vec::new(),
        };
        let records = (0..).zip(lengths).map(record).collect();
        let page = cut_page(KeyRecords { records, next: next.map(Offset) }, 1000);
        (page.records.len(), page.large_record.map(|at| at.0), page.next.map(|at| at.0))
    }

    #[test]
    fn a_record_that_compaction_replaces_during_the_lookup_is_found_in_its_new_place() {
        let end = std::cell::Cell::new(Offset(5));
        let look_up_below = |below: Offset| {
            end.set(Offset(9));
            let offset = Offset(8);
            let timestamp = Timestamp(0);
            let record = RecordView { offset, timestamp, key: None, value: None, headers: Vec::new() };
            Ok(KeyRecords { records: Vec::from_iter((offset < below).then_some(record)), next: None })
        };
        let found = look_up_to_current_end(|| end.get(), look_up_below).expect("no error");
        assert_eq!(found.records.len(), 1);
    }

    #[test]
    fn a_page_ends_before_the_record_that_does_not_fit_and_skips_none() {
        assert_eq!(cut(&[], Some(7)), (0, None, Some(7)));
        assert_eq!(cut(&[400, 400], None), (2, None, None));
        assert_eq!(cut(&[400, 400, 400], Some(99)), (2, None, Some(20)));
        assert_eq!(cut(&[0; 30], None), (20, None, Some(200)), "empty records count too");
        assert_eq!(cut(&[2000], None), (0, Some(0), None));
        assert_eq!(cut(&[1, 2000], Some(99)), (1, Some(10), Some(99)));
        assert_eq!(cut(&[1, 2000, 1], None), (1, Some(10), Some(20)));
    }
}
