//! Watches the replicas of logs with transactions, and reads their committed records.
//!
//! Every replica is read as its last stable offset moves, and from its start after a restart or a truncation. Another reader begins at
//! random offsets, and so meets logs after their compaction.

use std::time::Duration;

use quire_protocol::{BrokerId, Offset, TopicPartition};
use quire_shard::{Event, PartitionHandle, Task};
use quire_storage::{ReadError, Residency};

use super::super::super::broker::Effect;
use super::super::super::invariants::Violation;
use super::super::super::transactions::batches::{Payload, decode_batches, encode_batch, visible_records};
use super::super::super::transactions::replay::Replay;
use super::super::super::transactions::{LOOP_GROUP, LogKind};
use super::{TransactionEvent, World};

/// Larger than any log here.
const WHOLE_LOG_BYTES: usize = 1024 * 1024;

/// The result of one fetch.
pub(super) struct CommittedRead {
    pub(super) records: Vec<(Offset, Payload)>,
    pub(super) next: Offset,
}

impl World {
    /// Checks a replica that has changed.
    pub(in super::super) fn check_transactions(
        &mut self,
        broker: BrokerId,
        handle: &PartitionHandle,
    ) -> Result<(), Violation> {
        let Some(kind) = self.transaction_log_kind(handle.id()) else { return Ok(()) };
        self.transactions.ledger.read_new_commits(kind, handle, &mut self.coverage)?;
        if kind == LogKind::Records { self.check_replay(broker, handle) } else { Ok(()) }
    }

    /// Drops the replay of a log that this task opens or resets.
    pub(in super::super) fn forget_replaced_replay(
        &mut self,
        broker: BrokerId,
        partition: TopicPartition,
        task: &Task,
    ) {
        let is_reset = matches!(task, Task::Job(job) if job.is_reset());
        if is_reset || matches!(task, Task::Open { .. } | Task::Replace { .. }) {
            self.transactions.replays.remove(&(self.process_id(broker), partition));
        }
    }

    /// Reads from a random replica. Sometimes a leader also appends a record outside any transaction.
    pub(super) fn read_at_random(&mut self) -> Result<(), Violation> {
        let delay = self.transactions.draw_millis(10, 120);
        self.schedule_transaction_event(
            delay + Duration::from_millis(if self.is_healing { 100 } else { 0 }),
            TransactionEvent::Read,
        );
        let partition = self.transactions.rng.pick(&self.transactions.partitions).copied();
        let Some((broker, handle)) = partition.and_then(|id| self.pick_replica(id)) else { return Ok(()) };
        let (start, stable) = (handle.reader().log_start(), handle.reader().last_stable_offset());
        let from = Offset(self.transactions.rng.between(start.0, stable.max(start).0));
        let bytes = 1 << self.transactions.rng.below(14);
        self.read_committed(broker, &handle, from, bytes)?;
        if self.is_healing || !handle.role().is_leading || self.transactions.rng.chance(500) {
            return Ok(());
        }
        let batch = encode_batch(&[self.transactions.new_payload(None)], None);
        self.with_broker(broker, |running, effects| {
            running.produce_without_acks(&handle, batch[..].into());
            effects.push(Effect::Round);
        })
    }

    /// Picks a replica that serves reads.
    pub(super) fn pick_replica(&mut self, partition: TopicPartition) -> Option<(BrokerId, PartitionHandle)> {
        let mut replicas = self.replicas_of(partition);
        replicas.retain(|(id, _)| {
            self.running_broker(*id).is_some_and(|it| !it.is_paused && !it.is_suspect(partition))
        });
        self.transactions
            .rng
            .pick(&replicas)
            .cloned()
            .filter(|_| self.transaction_log_kind(partition).is_some())
    }

    /// The open logs of a partition's replicas.
    pub(super) fn replicas_of(&self, partition: TopicPartition) -> Vec<(BrokerId, PartitionHandle)> {
        let replicas = self.image().partition(partition).into_iter().flat_map(|known| &known.replicas);
        replicas.filter_map(|id| Some((*id, self.partition_handle(*id, partition)?))).collect()
    }

    /// Fetches and checks committed records; `None` if the log cannot be read there.
    pub(super) fn read_committed(
        &mut self,
        broker: BrokerId,
        handle: &PartitionHandle,
        from: Offset,
        bytes: usize,
    ) -> Result<Option<CommittedRead>, Violation> {
        let (reader, partition) = (handle.reader(), handle.id());
        let (from, stable) = (from.max(reader.log_start()), reader.last_stable_offset());
        if from >= stable {
            return Ok(Some(CommittedRead { records: Vec::new(), next: from }));
        }
        let (slice, aborted) = match reader.read_committed(from, bytes, stable, Residency::Any) {
            Ok(read) => read,
            Err(error @ ReadError::Corrupt { .. }) => {
                self.with_broker(broker, |running, effects| {
                    running.events.push(Event::ReadFailed { partition, error });
                    effects.push(Effect::Round);
                })?;
                return Ok(None);
            }
            Err(ReadError::Io { .. }) => return Ok(None),
            Err(error) => return Err(Violation::Unreadable { broker, partition, what: error.to_string() }),
        };
        let next = slice.next_offset;
        let mut records = visible_records(decode_batches(slice), &aborted);
        records.retain(|(offset, _)| *offset >= from);
        let log = (partition, handle.config().cleanup.compacts());
        let checked = self.transactions.ledger.check_read(log, from..next, &records, &mut self.coverage);
        if checked.is_err() {
            self.log(format_args!("broker {broker}: serves {records:?} with {aborted:?}"));
        }
        checked.map(|()| Some(CommittedRead { records, next }))
    }

    /// Whether the ledger has the records of this partition.
    pub(in super::super) fn checks_transactions_in(&self, id: TopicPartition) -> bool {
        self.transaction_log_kind(id) == Some(LogKind::Records)
    }

    /// Returns what transactions store in this log; `None` if nothing, or if an unclean election has ended the checks.
    fn transaction_log_kind(&self, id: TopicPartition) -> Option<LogKind> {
        let partitions = &self.transactions.partitions;
        if partitions.is_empty() || partitions.iter().any(|id| self.invariants.is_loss_accepted(*id)) {
            return None;
        }
        if partitions.contains(&id) {
            Some(LogKind::Records)
        } else if Some(id) == self.coordinator_partition() {
            Some(LogKind::Coordinator)
        } else {
            (Some(id) == self.offsets_partition(LOOP_GROUP)).then_some(LogKind::Offsets)
        }
    }

    fn check_replay(&mut self, broker: BrokerId, handle: &PartitionHandle) -> Result<(), Violation> {
        let (partition, reader) = (handle.id(), handle.reader());
        let key = (self.process_id(broker), partition);
        let mut known = self.transactions.replays.remove(&key);
        self.coverage.transactional_cuts +=
            u64::from(known.take_if(|replay| replay.is_cut(reader)).is_some());
        let mut replay = known.unwrap_or_else(|| Replay::new(reader));
        let now = self.read_clocks(broker);
        let running = self.brokers.get_mut(&broker).and_then(|broker| broker.running.as_mut());
        let producers = running.and_then(|running| running.describe_producers(now, partition));
        // Damage is detected and repaired elsewhere.
        let (Some(producers), Ok(())) = (producers, replay.advance(reader)) else { return Ok(()) };
        let read = self.read_committed(broker, handle, replay.read_to, WHOLE_LOG_BYTES)?;
        replay.read_to = read.map_or(replay.read_to, |read| read.next);
        let checked =
            replay.check_state(reader, &producers).and_then(|()| replay.check_stable_offset(handle));
        self.transactions.replays.insert(key, replay);
        checked.or_else(|(invariant, what)| invariant.fail(format!("{partition} at broker {broker}: {what}")))
    }
}
