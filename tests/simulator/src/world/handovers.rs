//! Planned changes of leader, while a producer without idempotence writes and sends every failed batch again.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::Request;
use quire_engine::controller::partitions::handover::{LeavingPartitions, leaving_partitions};
use quire_engine::producer::UnknownProducerPolicy;
use quire_protocol::batch::BatchHeader;
use quire_protocol::stream::Acks;
use quire_protocol::{BrokerId, PartitionIndex, TopicPartition};
use quire_shard::testing::test_batch;
use quire_shard::{Event, PartitionHandle, ProduceReply, ProduceRequest};
use tokio::sync::mpsc::{self, error::TryRecvError};

use super::World;
use super::operators::topic_name;
use crate::invariants::Violation;

/// The time between two new records.
const TICK: Duration = Duration::from_millis(2);
const STEP_TICKS_MAX: u32 = 2000;
const RESUBMIT_TICKS: u32 = 100;

/// Sends batches of one record to one partition.
struct PlainProducer {
    partition: TopicPartition,
    records: u64,
    is_writing: bool,
    unsent: Vec<u64>,
    in_flight: Vec<(u64, mpsc::Receiver<ProduceReply>)>,
}

/// Drains a partition's leader, and elects it again. Returns how many records the log has too many. Without `names_partitions` the
/// changes are announced as by release 0.2.0.
///
/// # Errors
/// The invariant that did not hold, or the step that did not end.
pub fn count_duplicates(seed: u64, names_partitions: bool) -> Result<u64, String> {
    World::run_script(seed, |world| {
        (0..3).try_for_each(|_| world.add_broker().map(drop))?;
        world.wait_for_voters(3)?;
        world.create_topic(0, 1, 3)?;
        world.wait_in_sync()?;
        let topic = world.image().topic_named(&topic_name(0)).expect("it was created").id;
        let partition = TopicPartition { topic, partition: PartitionIndex(0) };
        let mut producer = PlainProducer {
            partition,
            records: 0,
            is_writing: true,
            unsent: Vec::new(),
            in_flight: Vec::new(),
        };

        let broker = world.image().partition(partition).and_then(|it| it.leader).expect("it is in sync");
        let epoch = world.image().broker(broker).expect("it is registered").epoch;
        world.change_leader_under_load(
            &mut producer,
            &Request::DrainBroker { broker, epoch },
            names_partitions,
        )?;
        world
            .submit_until(&Request::UnfenceBroker { broker, epoch }, |image| image.is_fully_active(broker))?;
        world.wait_in_sync()?;
        let election = Request::ElectPreferred { partitions: vec![partition] };
        world.change_leader_under_load(&mut producer, &election, names_partitions)?;

        producer.is_writing = false;
        world.write_until(&mut producer, "all records are acknowledged", |world, producer, _| {
            let leaders = world.running_leaders(partition).len();
            leaders == 1 && producer.unsent.is_empty() && producer.in_flight.is_empty()
        })?;
        let stored = world.running_leaders(partition)[0].1.reader().end_offset().0;
        Ok(stored.checked_sub(producer.records).expect("no acknowledged record is lost"))
    })
}

impl World {
    /// Announces the request as the active controller does, and then has it decided.
    fn change_leader_under_load(
        &mut self,
        producer: &mut PlainProducer,
        request: &Request,
        names_partitions: bool,
    ) -> Result<(), Violation> {
        self.write_until(producer, "the load is steady", |_, _, ticks| ticks == 50)?;

        let (leader, leaving) =
            leaving_partitions(self.image(), request).pop_first().expect("a leader moves");
        let leaving = Arc::new(if names_partitions { leaving } else { LeavingPartitions::new() });
        let (guard, waiting) = mpsc::channel(1);
        self.send_to_shard(leader, Event::Handover { only: None, leaving, guard })?;
        self.write_until(producer, "the leader is ready", |_, _, _| waiting.is_closed())?;

        self.write_until(producer, "another broker leads", |world, producer, ticks| {
            if ticks.is_multiple_of(RESUBMIT_TICKS) {
                world.submit(request.clone());
            }
            matches!(world.running_leaders(producer.partition)[..], [(broker, _)] if broker != leader)
        })
    }

    /// Runs the producer until `is_done`, which gets the number of ticks so far.
    fn write_until(
        &mut self,
        producer: &mut PlainProducer,
        what: &str,
        mut is_done: impl FnMut(&mut World, &PlainProducer, u32) -> bool,
    ) -> Result<(), Violation> {
        for ticks in 0..STEP_TICKS_MAX {
            if is_done(self, producer, ticks) {
                return Ok(());
            }
            self.send_plain_batches(producer)?;
            self.run_for(TICK)?;
        }
        Err(Violation::NotHealed { what: format!("waited in vain until {what}") })
    }

    fn send_plain_batches(&mut self, producer: &mut PlainProducer) -> Result<(), Violation> {
        for (record, mut replies) in std::mem::take(&mut producer.in_flight) {
            match replies.try_recv() {
                Ok(Ok(_)) => {}
                Ok(Err(_)) | Err(TryRecvError::Disconnected) => producer.unsent.push(record),
                Err(TryRecvError::Empty) => producer.in_flight.push((record, replies)),
            }
        }
        if producer.is_writing {
            producer.unsent.push(producer.records);
            producer.records += 1;
        }

        let Some((broker, handle)) = self.running_leaders(producer.partition).pop() else { return Ok(()) };
        for record in std::mem::take(&mut producer.unsent) {
            let batch = test_batch(&format!("{record:08}"));
            let (reply, replies) = mpsc::channel(2);
            let request = ProduceRequest {
                header: BatchHeader::check(&batch).expect("it was just built"),
                batch: batch[..].into(),
                leader_epoch: handle.leader_epoch(),
                acks: Acks::All,
                unknown_producer: UnknownProducerPolicy::Reject,
                condition: None,
                enlisted: None,
                permit: Default::default(),
                reply: reply.into(),
            };
            producer.in_flight.push((record, replies));
            self.send_to_shard(broker, Event::Produce(producer.partition, request))?;
        }
        Ok(())
    }

    /// Returns the brokers that act as the partition's leader. During a change there can be two, or none.
    fn running_leaders(&self, partition: TopicPartition) -> Vec<(BrokerId, PartitionHandle)> {
        let replicas =
            self.brokers.keys().filter_map(|id| Some((*id, self.partition_handle(*id, partition)?)));
        replicas.filter(|(_, handle)| handle.role().is_leading).collect()
    }
}
