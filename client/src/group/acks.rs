//! Tracks records processed out of order. Each partition is committed up to its first unacknowledged record.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, TopicPartition};

use super::commits::Offsets;
use crate::consumer::{ConsumedRecord, ReadPosition};

/// Acknowledges single records of a group, from any task or thread and in any order. Pass it to
/// [`super::GroupConsumerBuilder::commit_acknowledged`]; clones share their state.
///
/// A partition is committed up to its first unacknowledged record. A record that is never acknowledged blocks the partition's
/// commits and holds some memory, so also acknowledge records that you skip.
///
/// Set [`super::GroupConsumerBuilder::drain_timeout`] too. Without it a revoked partition is released at once, and its next owner
/// gets the records that are still being processed here. [`super::GroupConsumerBuilder::workers`] does all this, and also keeps
/// the order of each key.
///
/// ```no_run
/// # async fn run(client: quire_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use std::{sync::Arc, time::Duration};
///
/// let acks = quire_client::RecordAcks::new();
/// let group = client.consumer().group("billing").topics(["flights"]);
/// let mut consumer = group.commit_acknowledged(&acks).drain_timeout(Duration::from_secs(20)).start().await?;
/// let permits = Arc::new(tokio::sync::Semaphore::new(64));
/// loop {
///     let permit = Arc::clone(&permits).acquire_owned().await?;
///     let record = match consumer.next().await {
///         Ok(record) => record,
///         Err(error) if error.is_fatal() => return Err(error.into()),
///         Err(error) => {
///             eprintln!("{error}");
///             continue;
///         }
///     };
///     let acks = acks.clone();
///     tokio::spawn(async move {
///         // … slow processing, in no particular order …
///         acks.ack(&record);
///         drop(permit);
///     });
/// }
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct RecordAcks {
    windows: Arc<Mutex<AckWindows>>,
}

type AckWindows = BTreeMap<(Arc<str>, PartitionIndex), AckWindow>;

/// One partition's delivered records that cannot be committed yet.
#[derive(Debug)]
struct AckWindow {
    id: TopicPartition,
    /// A run of acked records shares one entry at its first offset, so only unacked records add memory.
    records: BTreeMap<Offset, DeliveredRecord>,
    last_delivered: Offset,
    /// The consumer that drains the partition.
    waker: Option<Waker>,
}

#[derive(Debug)]
struct DeliveredRecord {
    /// The position to commit once this record and all earlier ones are acknowledged.
    reached: ReadPosition,
    is_acked: bool,
}

impl RecordAcks {
    /// Creates a tracker without records.
    pub fn new() -> RecordAcks {
        RecordAcks::default()
    }

    /// Marks the record as processed. The next commit includes it once all earlier records of its partition
    /// are acknowledged too. Has no effect if the partition has been revoked meanwhile: the record is then
    /// delivered again, here or to another member.
    pub fn ack(&self, record: &ConsumedRecord) {
        let key = (Arc::clone(&record.topic), record.partition);
        if let Some(window) = self.lock().get_mut(&key) {
            window.ack(record.offset);
            if let Some(waker) = window.waker.take() {
                waker.wake();
            }
        }
    }

    /// Returns how many delivered records are not acknowledged.
    pub fn outstanding(&self) -> usize {
        let is_open = |delivered: &&DeliveredRecord| !delivered.is_acked;
        self.lock().values().map(|window| window.records.values().filter(is_open).count()).sum()
    }

    /// Registers a delivered record, and the position after it.
    pub(super) fn track_delivery(&self, id: TopicPartition, reached: ReadPosition, record: &ConsumedRecord) {
        let mut windows = self.lock();
        let window = windows.entry((Arc::clone(&record.topic), record.partition)).or_insert_with(|| {
            AckWindow { id, records: BTreeMap::new(), last_delivered: record.offset, waker: None }
        });
        window.id = id;
        window.last_delivered = record.offset;
        window.records.insert(record.offset, DeliveredRecord { reached, is_acked: false });
    }

    /// Is ready when all delivered records of the selected partitions are acknowledged.
    pub(super) fn poll_drained(
        &self,
        context: &Context<'_>,
        is_selected: impl Fn(TopicPartition) -> bool,
    ) -> Poll<()> {
        let mut windows = self.lock();
        let mut selected = windows.values_mut().filter(|window| is_selected(window.id));
        match selected.find(|window| window.records.values().any(|delivered| !delivered.is_acked)) {
            Some(window) => {
                window.waker = Some(context.waker().clone());
                Poll::Pending
            }
            None => Poll::Ready(()),
        }
    }

    /// Extends the last pending record over a gap in the log. Returns `false` if no record is pending.
    pub(super) fn extend_over_gap(&self, id: TopicPartition, reached: ReadPosition) -> bool {
        let mut windows = self.lock();
        let window = windows.values_mut().find(|window| window.id == id);
        match window.and_then(|window| window.records.last_entry()) {
            Some(mut last) => {
                last.get_mut().reached = reached;
                true
            }
            None => false,
        }
    }

    /// Takes the positions that have become committable since the last call.
    pub(super) fn take(&self, is_wanted: impl Fn(TopicPartition) -> bool) -> Offsets {
        let mut windows = self.lock();
        let wanted = windows.values_mut().filter(|window| is_wanted(window.id));
        wanted.filter_map(|window| Some((window.id, window.take()?))).collect_map()
    }

    /// Drops a partition's pending records if a seek to `target` passes them all. The application skips them, and sends no acks.
    pub(super) fn skip_if_passed(&self, id: TopicPartition, target: Offset) {
        self.lock().retain(|_, window| window.id != id || target <= window.last_delivered);
    }

    /// Drops a partition's records from `end` on. Earlier records still wait for their acknowledgements.
    pub(super) fn truncate(&self, id: TopicPartition, end: ReadPosition) {
        let mut windows = self.lock();
        let Some(window) = windows.values_mut().find(|window| window.id == id) else { return };
        window.records.split_off(&end.offset);

        // The last entry may be a run of records that crosses the end.
        if let Some(last) = window.records.values_mut().next_back()
            && last.reached.offset > end.offset
        {
            last.reached = end;
        }
    }

    /// Drops a partition's pending records, because they are delivered again.
    pub(super) fn forget_partition(&self, id: TopicPartition) {
        self.lock().retain(|_, window| window.id != id);
    }

    fn lock(&self) -> MutexGuard<'_, AckWindows> {
        // No holder of the lock can panic and leave the state inconsistent.
        lock(&self.windows)
    }
}

impl AckWindow {
    fn ack(&mut self, offset: Offset) {
        let Some(mut reached) = self.records.get(&offset).map(|delivered| delivered.reached) else { return };
        let next = self.records.range((Bound::Excluded(offset), Bound::Unbounded)).next();
        if let Some((next, _)) = next.filter(|(_, next)| next.is_acked) {
            let next = *next;
            reached = self.records.remove(&next).expect("just seen").reached;
        }
        match self.records.range_mut(..offset).next_back() {
            Some((_, before)) if before.is_acked => {
                before.reached = reached;
                self.records.remove(&offset);
            }
            _ => _ = self.records.insert(offset, DeliveredRecord { reached, is_acked: true }),
        }
    }

    fn take(&mut self) -> Option<ReadPosition> {
        let mut reached = None;
        while let Some(first) = self.records.first_entry().filter(|first| first.get().is_acked) {
            reached = Some(first.remove().reached);
        }
        reached
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{test_partition, test_record};

    fn deliver_offsets(acks: &RecordAcks, partition: u32, offsets: &[u64]) {
        for offset in offsets {
            acks.track_delivery(
                test_partition(partition),
                Offset(offset + 1).into(),
                &test_record(partition, *offset),
            );
        }
    }

    fn take_committable_offsets(acks: &RecordAcks) -> Vec<(u32, u64)> {
        acks.take(|_| true).into_iter().map(|(id, reached)| (id.partition.0, reached.offset.0)).collect()
    }

    #[test]
    fn a_partition_is_processed_up_to_its_first_record_that_is_not_acknowledged() {
        let acks = RecordAcks::new();
        deliver_offsets(&acks, 0, &[3, 4, 7]);
        deliver_offsets(&acks, 1, &[0]);
        acks.ack(&test_record(0, 4));
        assert_eq!((take_committable_offsets(&acks), acks.outstanding()), (vec![], 3));
        acks.ack(&test_record(0, 3));
        assert_eq!(take_committable_offsets(&acks), [(0, 5)]);
        acks.ack(&test_record(1, 0));
        acks.ack(&test_record(0, 7));
        assert_eq!(take_committable_offsets(&acks), [(0, 8), (1, 1)]);
        assert_eq!((take_committable_offsets(&acks), acks.outstanding()), (vec![], 0));
    }

    /// Acknowledged records behind it must not be stored one by one.
    #[test]
    fn unacknowledged_record_does_not_make_memory_grow() {
        let acks = RecordAcks::new();
        let all: Vec<u64> = (0..100).collect();
        deliver_offsets(&acks, 0, &all);
        let in_any_order = (1..100).map(|at| at * 37 % 101 % 100).chain(1..100);
        in_any_order.filter(|offset| *offset != 0).for_each(|offset| acks.ack(&test_record(0, offset)));
        let entries = || acks.lock().values().map(|window| window.records.len()).sum::<usize>();
        assert_eq!((entries(), acks.outstanding(), take_committable_offsets(&acks)), (2, 1, vec![]));
        deliver_offsets(&acks, 0, &[100]);
        acks.ack(&test_record(0, 0));
        assert_eq!((take_committable_offsets(&acks), acks.outstanding()), (vec![(0, 100)], 1));
    }

    #[test]
    fn offsets_without_a_record_wait_for_the_record_before_them() {
        let acks = RecordAcks::new();
        assert!(!acks.extend_over_gap(test_partition(0), Offset(3).into()), "nothing is before them");
        deliver_offsets(&acks, 0, &[3]);
        assert!(acks.extend_over_gap(test_partition(0), Offset(9).into()));
        assert_eq!(take_committable_offsets(&acks), []);
        acks.ack(&test_record(0, 3));
        assert_eq!(take_committable_offsets(&acks), [(0, 9)]);
    }

    #[test]
    fn ack_after_revocation_is_ignored() {
        let acks = RecordAcks::new();
        deliver_offsets(&acks, 0, &[3]);
        acks.forget_partition(test_partition(0));
        acks.ack(&test_record(0, 3));
        assert_eq!((take_committable_offsets(&acks), acks.outstanding()), (vec![], 0));
    }
}
