//! Calls a consumer's public methods in any order, across rebalances, and checks each commit against a model of the application.
//! The test plays the background task and the fetchers, so a seed repeats a run exactly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use proptest::prelude::*;
use quire_protocol::{Offset, PartitionIndex};
use tokio::sync::mpsc;

use super::commits::Offsets;
use super::task::{Command, Event};
use super::tests::test_consumer;
use super::{GroupConsumer, RecordAcks};
use crate::consumer::ConsumedRecord;
use crate::fixtures::{partition_to_read, test_partition};
use crate::metadata::tests::led_by;

const PARTITIONS: u32 = 2;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn no_commit_passes_an_unprocessed_record(
        is_manual: bool,
        has_acks: bool,
        steps in prop::collection::vec(any_step(), 1..60),
    ) {
        // The runtime never runs, so neither do the real fetchers.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let _context = runtime.enter();

        let mut run = Run::new(is_manual, has_acks);
        for step in steps {
            run.apply(step);
            run.check_commits();
        }
        run.check_that_the_lag_ends();
    }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Next,
    NextBatch(usize),
    /// Polls a timed batch once, and drops the call. The batch stays open unless it is full or a rebalance ends it.
    NextBatchWithin(usize),
    PauseAll(bool),
    /// Acknowledges one of the outstanding records.
    Ack(usize),
    /// Seeks by a distance from the position.
    Seek(u32, i64),
    Pause(u32),
    Resume(u32),
    Commit,
    /// Commits the offset that is this far before the position.
    CommitOffset(u32, u64),
    CommitIntervalPasses,
    /// Revokes the partition, or assigns it if the member lacks it.
    Rebalance(u32),
    Fence,
    Leave,
    Drop,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => Just(Step::Next),
        4 => (1..9_usize).prop_map(Step::NextBatch),
        6 => (1..50_usize).prop_map(Step::NextBatchWithin),
        1 => prop::bool::weighted(0.3).prop_map(Step::PauseAll),
        8 => any::<usize>().prop_map(Step::Ack),
        4 => (0..PARTITIONS, -6..3_i64).prop_map(|(index, distance)| Step::Seek(index, distance)),
        1 => (0..PARTITIONS).prop_map(Step::Pause),
        2 => (0..PARTITIONS).prop_map(Step::Resume),
        2 => Just(Step::Commit),
        1 => (0..PARTITIONS, 0..4_u64).prop_map(|(index, back)| Step::CommitOffset(index, back)),
        3 => Just(Step::CommitIntervalPasses),
        2 => (0..PARTITIONS).prop_map(Step::Rebalance),
        2 => prop_oneof![Just(Step::Fence), Just(Step::Leave), Just(Step::Drop)],
    ]
}

/// The log ends here. Every third offset has no record, as after compaction or at a transaction's marker.
const LOG_END: u64 = 30;

fn has_record(offset: u64) -> bool {
    offset % 3 != 2
}

/// The application's view of an assigned partition.
#[derive(Debug, Default)]
struct ModelPartition {
    position: u64,
    last_delivered: u64,
    /// Delivered records that the application has not reported as processed.
    unprocessed: BTreeSet<u64>,
    /// Delivered records for which the application has not requested a commit.
    unrequested: BTreeSet<u64>,
    is_paused: bool,
}

impl ModelPartition {
    fn next_record(&self) -> u64 {
        self.position + u64::from(!has_record(self.position))
    }
}

struct Run {
    is_manual: bool,
    acks: Option<RecordAcks>,
    consumer: GroupConsumer,
    events: mpsc::UnboundedSender<Event>,
    commands: mpsc::UnboundedReceiver<Command>,
    assigned: BTreeMap<u32, ModelPartition>,
    outstanding: Vec<ConsumedRecord>,
    committed: [u64; PARTITIONS as usize],
}

impl Run {
    fn new(is_manual: bool, has_acks: bool) -> Run {
        let mut run = Run {
            is_manual,
            acks: has_acks.then(RecordAcks::new),
            consumer: test_consumer(is_manual),
            events: mpsc::unbounded_channel().0,
            commands: mpsc::unbounded_channel().1,
            assigned: BTreeMap::new(),
            outstanding: Vec::new(),
            committed: Default::default(),
        };
        run.replace_consumer(drop);
        run
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Next | Step::NextBatch(_) | Step::NextBatchWithin(_) => _ = self.poll(step),
            Step::PauseAll(true) => self.consumer.pause_all(),
            Step::PauseAll(false) => self.consumer.resume_all(),
            Step::Ack(choice) => self.ack(choice),
            Step::Seek(index, distance) => self.seek(index, distance),
            Step::Pause(index) => self.set_paused(index, true),
            Step::Resume(index) => self.set_paused(index, false),
            Step::Commit => {
                self.finish_current_records();
                for partition in self.assigned.values_mut() {
                    partition.unrequested.clone_from(&partition.unprocessed);
                }
                self.consumer.commit();
            }
            Step::CommitOffset(index, back) => self.commit_offset(index, back),
            Step::CommitIntervalPasses => {
                let past = tokio::time::Instant::now() - Duration::from_secs(10);
                self.consumer.commit_timer.due.as_mut().reset(past);
            }
            Step::Rebalance(index) if self.assigned.contains_key(&index) => {
                self.send(Event::Release(0, [test_partition(index)].into()));
                self.assigned.entry(index).and_modify(|partition| partition.is_paused = true);
                self.poll(Step::Next);
                self.assigned.remove(&index);
            }
            Step::Rebalance(index) => self.assign(index),
            Step::Fence => {
                self.send(Event::Lose(self.assigned.keys().copied().map(test_partition).collect()));
                self.assigned.clear();
                (0..PARTITIONS).for_each(|index| self.assign(index));
            }
            Step::Leave => self.replace_consumer(|consumer| _ = consumer.leave().now_or_never()),
            Step::Drop => self.replace_consumer(drop),
        }
    }

    /// Requests records, and returns how many there were.
    fn poll(&mut self, request: Step) -> usize {
        for id in self.consumer.assigned.ids() {
            self.consumer.assigned.fetch_to(id, LOG_END, |delta| has_record(delta.into()));
        }
        self.finish_current_records();

        let polled = match request {
            Step::NextBatch(records_max) => self.consumer.next_batch(records_max).now_or_never(),
            Step::NextBatchWithin(records_max) => {
                self.consumer.next_batch_within(records_max, Duration::MAX).now_or_never()
            }
            _ => self.consumer.next().map(|next| next.map(|record| vec![record])).now_or_never(),
        };
        let records = polled.transpose().expect("nothing fails").unwrap_or_default();
        self.check_commits();

        for record in &records {
            let partition = self.assigned.get_mut(&record.partition.0).expect("the partition is assigned");
            assert!(
                !partition.is_paused && !self.consumer.is_paused,
                "{record:?} is from a paused or revoked partition"
            );
            assert_eq!(record.offset.0, partition.next_record());
            partition.last_delivered = record.offset.0;
            partition.position = record.offset.0 + 1;
            partition.unprocessed.insert(record.offset.0);
            partition.unrequested.insert(record.offset.0);
        }
        self.outstanding.extend_from_slice(&records);
        records.len()
    }

    fn finish_current_records(&mut self) {
        if self.acks.is_none() {
            self.assigned.values_mut().for_each(|partition| partition.unprocessed.clear());
        }
    }

    fn ack(&mut self, choice: usize) {
        let Some(acks) = &self.acks else { return };
        let Some(at) = choice.checked_rem(self.outstanding.len()) else { return };
        let record = self.outstanding.swap_remove(at);
        acks.ack(&record);
        if let Some(partition) = self.assigned.get_mut(&record.partition.0) {
            partition.unprocessed.remove(&record.offset.0);
        }
    }

    fn seek(&mut self, index: u32, distance: i64) {
        let Some(partition) = self.assigned.get_mut(&index) else { return };
        let target = partition.position.saturating_add_signed(distance).min(LOG_END - 2);
        assert!(self.consumer.seek("t", PartitionIndex(index), Offset(target)));
        partition.position = target;
        partition.unprocessed.retain(|offset| *offset < target);
        partition.unrequested.retain(|offset| *offset < target);

        // The application skips these records, and never acknowledges them.
        if self.acks.is_some() && target > partition.last_delivered {
            partition.unprocessed.clear();
            partition.unrequested.clear();
            self.outstanding.retain(|record| record.partition.0 != index);
        }
    }

    fn set_paused(&mut self, index: u32, is_paused: bool) {
        let call = if is_paused { GroupConsumer::pause } else { GroupConsumer::resume };
        assert_eq!(call(&mut self.consumer, "t", PartitionIndex(index)), self.assigned.contains_key(&index));
        self.assigned.entry(index).and_modify(|partition| partition.is_paused = is_paused);
    }

    fn commit_offset(&mut self, index: u32, back: u64) {
        let Some(partition) = self.assigned.get_mut(&index) else { return };
        let chosen = partition.position.saturating_sub(back);
        partition.unprocessed.retain(|offset| *offset >= chosen);
        partition.unrequested.retain(|offset| *offset >= chosen);
        let commit = self.consumer.commit_offsets([("t", PartitionIndex(index), Offset(chosen))]);
        assert_eq!(commit.now_or_never(), None, "the commit waits for the coordinator");
    }

    fn assign(&mut self, index: u32) {
        let position = self.committed[index as usize];
        let topic = Arc::new(led_by(7, &[None, None]));
        self.send(Event::Take(0, vec![partition_to_read(&topic, index, position)]));
        self.assigned.insert(index, ModelPartition { position, ..ModelPartition::default() });
        self.poll(Step::Next);
    }

    /// Ends the consumer, and starts the next member with the same [`RecordAcks`].
    fn replace_consumer(&mut self, end: impl FnOnce(GroupConsumer)) {
        end(std::mem::replace(&mut self.consumer, test_consumer(self.is_manual)));
        self.check_commits();
        self.assigned.clear();

        let (sender, receiver) = mpsc::unbounded_channel();
        self.consumer.commands = Some(sender);
        self.commands = receiver;
        (self.events, self.consumer.events) = mpsc::unbounded_channel();
        self.consumer.acks.clone_from(&self.acks);
        (0..PARTITIONS).for_each(|index| self.consumer.assigned.remove(test_partition(index)));
        (0..PARTITIONS).for_each(|index| self.assign(index));
    }

    fn send(&self, event: Event) {
        self.events.send(event).expect("the consumer exists");
    }

    fn check_commits(&mut self) {
        while let Ok(command) = self.commands.try_recv() {
            if let Command::Commit(offsets, _)
            | Command::Released(_, _, offsets)
            | Command::Leave(offsets, _) = command
            {
                self.check_commit(offsets);
            }
        }
    }

    fn check_commit(&mut self, offsets: Offsets) {
        for (id, reached) in offsets {
            let partition = self.assigned.get(&id.partition.0).expect("the partition is assigned");
            let committed = &mut self.committed[id.partition.0 as usize];
            let offset = reached.offset.0;
            assert!(offset <= partition.next_record(), "{offset} passes the position of {partition:?}");

            let open = if self.is_manual { &partition.unrequested } else { &partition.unprocessed };
            assert!(open.range(..offset).next().is_none(), "{offset} passes a record of {partition:?}");
            *committed = offset.max(*committed);
        }
    }

    /// Without this check, a consumer that never commits would pass.
    fn check_that_the_lag_ends(&mut self) {
        (0..PARTITIONS).for_each(|index| self.set_paused(index, false));
        self.consumer.resume_all();
        while self.poll(Step::NextBatch(100)) > 0 {}
        (0..self.outstanding.len()).for_each(|_| self.ack(0));
        self.apply(Step::Commit);
        self.check_commits();

        for index in self.assigned.keys() {
            assert_eq!(self.committed[*index as usize], LOG_END, "partition {index}");
        }
    }
}
