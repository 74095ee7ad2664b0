//! Writers that race on one partition: each reads a key's last offset or the end offset, and appends on that condition.
//!
//! They use the client's real retry machine, and share the nodes of the ordinary producers. Some of their attempts are abandoned and
//! reach the leader late, after the retry. Some records with the same keys are sent without a condition.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quire_client::simulation::conditional::{Action, ConditionalProducer, Input};
use quire_client::simulation::simulated_error;
use quire_client::{Backoff, SendIfError};
use quire_engine::Time;
use quire_protocol::batch::{BatchBuilder, Compression, ProducerIdentity, Record};
use quire_protocol::condition::{AppendCondition, ConditionalAttempt};
use quire_protocol::stream::{Ack, Acks, ProduceHeader};
use quire_protocol::topic_config::KEY_INDEX;
use quire_protocol::{BrokerId, LeaderEpoch, Offset, Timestamp, TopicPartition};
use quire_shard::{Event, PartitionHandle};
use quire_storage::{KeyLookupError, ReadError};

use super::super::broker::{Effect, Message};
use super::super::conditions::KeyHistory;
use super::super::invariants::{Value, Violation};
use super::super::network::{Node, StreamEnd, StreamId};
use super::super::rng::Rng;
use super::clients::client_node;
use super::extra_faults::ExtraFault;
use super::{SimEvent, World, broker_node};

const KEYS: [&str; 3] = ["red", "green", "blue"];
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// A writer abandons a stream that is silent for this long.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(10), longest: Duration::from_millis(200) };
/// Writers are numbered from here in the checks that they share with producers.
const FIRST_WRITER_CLIENT: u32 = 50;

/// The writers of a run, who all write to the first partition of the first topic.
#[derive(Debug)]
pub(super) struct Writers {
    all: Vec<Writer>,
    partition: Option<TopicPartition>,
    history: KeyHistory,
    rng: Rng,
}

#[derive(Debug)]
struct Writer {
    machine: ConditionalProducer,
    /// The highest leader epoch seen. Older leaders are ignored.
    leader_epoch: LeaderEpoch,
    /// The current append: its condition and its records.
    append: Option<(AppendCondition, Vec<Value>)>,
    /// The current attempt's stream, and its `first_attempt_at`.
    stream: Option<(StreamId, Option<Offset>)>,
    /// Counts the machine's actions. Only the timer of the last one fires.
    step: u64,
    has_won_after_faults: bool,
    has_stopped: bool,
}

#[derive(Debug)]
pub(super) enum WriterEvent {
    Read(usize),
    Append(usize, AppendCondition),
    Timer {
        writer: usize,
        step: u64,
    },
    /// The batch of an abandoned attempt is sent.
    SendLate(StreamId, Box<Message>),
    /// The leader learns that an attempt was abandoned.
    CloseLate(StreamId),
}

/// Draws the number of a seed's writers. If it has any, the first topic gets a key index.
pub(super) fn draw_writers(seed: u64, topics: &mut [BTreeMap<String, String>]) -> u32 {
    let mut rng = Rng::new(seed ^ 0xc0d1_761e);
    if !rng.chance(250) {
        return 0;
    }
    topics[0].insert(KEY_INDEX.to_owned(), "true".to_owned());
    rng.between(2, 4) as u32
}

impl Writers {
    pub(super) fn new(seed: u64, count: u32) -> Writers {
        let mut rng = Rng::new(seed ^ 0x3717_e125);
        let writer = |_| Writer {
            machine: ConditionalProducer::new(BACKOFF, rng.below(u64::MAX)),
            leader_epoch: LeaderEpoch(0),
            append: None,
            stream: None,
            step: 0,
            has_won_after_faults: false,
            has_stopped: false,
        };
        let all = (0..count).map(writer).collect();
        Writers { all, partition: None, history: KeyHistory::default(), rng }
    }

    /// Returns the writer whose current attempt uses this stream.
    pub(super) fn owner_of(&self, stream: StreamId) -> Option<usize> {
        self.all.iter().position(|writer| writer.stream.is_some_and(|(own, _)| own == stream))
    }

    /// After the faults every writer must win once, and only then stops.
    pub(super) fn why_not_healed(&self) -> Option<String> {
        let writer = self.all.iter().position(|writer| !writer.has_stopped)?;
        Some(format!("writer {writer} has not won since the faults ended"))
    }

    fn pick_key(&mut self) -> Bytes {
        Bytes::from(*self.rng.pick(&KEYS).expect("there are keys"))
    }
}

impl World {
    pub(super) fn start_writers(&mut self) {
        (0..self.writers.all.len()).for_each(|writer| self.schedule_read(writer));
    }

    pub(super) fn on_writer_event(&mut self, event: WriterEvent) -> Result<(), Violation> {
        match event {
            WriterEvent::Read(writer) => return self.read_version(writer),
            WriterEvent::Append(writer, condition) => return self.start_append(writer, condition),
            WriterEvent::Timer { writer, step } if step == self.writers.all[writer].step => {
                let deadline = self.writers.all[writer].machine.deadline();
                let is_due = deadline.is_some_and(|due| Time::ZERO + due <= self.schedule.now());
                return self.feed_writer(writer, if is_due { Input::Tick } else { connection_lost() });
            }
            WriterEvent::Timer { .. } => {}
            WriterEvent::SendLate(stream, batch) => {
                self.send(stream, StreamEnd::Accepter, *batch);
                self.schedule.after(ATTEMPT_TIMEOUT, SimEvent::Writer(WriterEvent::CloseLate(stream)));
            }
            WriterEvent::CloseLate(stream) => self.disconnect(stream, StreamEnd::Opener),
        }
        Ok(())
    }

    pub(super) fn on_writer_message(&mut self, writer: usize, message: Message) -> Result<(), Violation> {
        self.log(format_args!("writer {writer}: receives {message:?}"));
        let input = match message {
            Message::Opened(opened) => Input::Opened(opened),
            Message::Acked(ack) => Input::Acked(ack),
            Message::Conflict(conflict) => Input::Conflict { current: conflict.current },
            Message::Failed(code) => Input::Failed(simulated_error(Some(code))),
            other => unreachable!("a broker does not send a client {other:?}"),
        };
        self.feed_writer(writer, input)
    }

    pub(super) fn on_writer_stream_lost(&mut self, writer: usize) -> Result<(), Violation> {
        self.feed_writer(writer, connection_lost())
    }

    /// Checks the writers' newly committed records.
    pub(super) fn check_conditions(&mut self) -> Result<(), Violation> {
        let Some(partition) = self.checked_partition() else { return Ok(()) };
        self.writers.history.check_commits(&self.invariants, partition)
    }

    /// Returns the writers' partition if its committed records must last.
    fn checked_partition(&self) -> Option<TopicPartition> {
        self.writers.partition.filter(|partition| self.invariants.syncs_before_ack(*partition))
    }

    fn schedule_read(&mut self, writer: usize) {
        let delay = self.writers.rng.latency(Duration::from_millis(2), Duration::from_millis(120));
        self.schedule.after(delay, SimEvent::Writer(WriterEvent::Read(writer)));
    }

    fn writer_node(&self, writer: usize) -> Node {
        client_node(writer as u32 % self.options.clients)
    }

    /// Returns the leader in a random broker's metadata, unless the writer knows of a later one.
    fn find_leader(&mut self, writer: usize) -> Option<(BrokerId, LeaderEpoch)> {
        let asked = self.pick_broker_for_writer();
        let (leader, epoch) =
            self.look_up_leader(self.writer_node(writer), asked, self.writers.partition?)?;
        let known = &mut self.writers.all[writer].leader_epoch;
        *known = epoch.max(*known);
        (epoch == *known).then_some((leader, epoch))
    }

    fn pick_broker_for_writer(&mut self) -> BrokerId {
        *self.writers.rng.pick(&Vec::from_iter(self.brokers.keys().copied())).expect("there are brokers")
    }

    /// Returns a reachable leader that serves reads.
    fn find_settled_leader(&mut self, writer: usize) -> Option<(BrokerId, PartitionHandle)> {
        let (partition, found) = (self.writers.partition?, self.find_leader(writer)?);
        let (leader, epoch) = found;
        let handle = self.partition_handle(leader, partition)?;
        let role = handle.role();
        let is_reachable = self.look_up_leader(self.writer_node(writer), leader, partition) == Some(found);
        (is_reachable && role.is_leading && role.is_settled && role.leader_epoch == epoch)
            .then_some((leader, handle))
    }

    /// Reads the end offset or a key's last offset, and schedules an append on that condition.
    fn read_version(&mut self, writer: usize) -> Result<(), Violation> {
        let topic = World::partitions_of(self.image(), 0);
        self.writers.partition = topic.map(|(topic, _)| World::partition_id(topic, 0));
        let is_offline = self.writers.partition.is_some_and(|id| self.needs_unclean_election(id));
        let own = &mut self.writers.all[writer];
        if self.schedule.now() >= self.sends_until && (own.has_won_after_faults || is_offline) {
            own.has_stopped = true;
            return Ok(());
        }
        let condition = match (self.find_settled_leader(writer), self.writers.rng.below(10)) {
            (None, _) => None,
            (Some((leader, handle)), 0 | 1) => self.send_unconditionally(leader, &handle).map(|()| None)?,
            (Some((_, handle)), 2..=4) => Some(AppendCondition::EndOffset(handle.reader().high_watermark())),
            (Some((leader, handle)), _) => self.read_key(leader, &handle)?,
        };
        match condition {
            Some(condition) => {
                let delay = self.writers.rng.latency(Duration::from_micros(100), Duration::from_millis(60));
                self.schedule.after(delay, SimEvent::Writer(WriterEvent::Append(writer, condition)));
            }
            None => self.schedule_read(writer),
        }
        Ok(())
    }

    /// Looks up a random key's last committed record. Returns the condition that it is still the last.
    fn read_key(
        &mut self,
        leader: BrokerId,
        handle: &PartitionHandle,
    ) -> Result<Option<AppendCondition>, Violation> {
        let (key, reader) = (self.writers.pick_key(), handle.reader());
        let (start, end) = (reader.log_start(), reader.high_watermark());
        let offset = match reader.last_record_of_key(&key, end) {
            Ok(record) => record.map(|record| record.offset),
            Err(KeyLookupError::Read(error @ ReadError::Corrupt { .. })) => {
                self.with_broker(leader, |running, effects| {
                    running.events.push(Event::ReadFailed { partition: handle.id(), error });
                    effects.push(Effect::Round);
                })?;
                return Ok(None);
            }
            Err(_) => return Ok(None),
        };
        if self.checked_partition().is_some() {
            self.writers.history.check_lookup(&key, (start, end), offset)?;
        }
        Ok(Some(AppendCondition::KeyOffset { key, offset }))
    }

    /// Appends keyed records like a Kafka client with `acks=0`.
    fn send_unconditionally(&mut self, leader: BrokerId, handle: &PartitionHandle) -> Result<(), Violation> {
        let (batch, _) = self.build_keyed_batch(None);
        for value in self.invariants.on_batch_sent(&batch) {
            self.invariants.on_completed(self.schedule.now(), value);
            self.invariants.on_failed(value);
        }
        self.with_broker(leader, |running, effects| {
            running.produce_without_acks(handle, batch[..].into());
            effects.push(Effect::Round);
        })
    }

    /// Builds a batch of one or two records. The first has the condition's key.
    fn build_keyed_batch(&mut self, mut condition: Option<AppendCondition>) -> (Bytes, Vec<Value>) {
        let (mut builder, mut values) = (BatchBuilder::new(Compression::None), Vec::new());
        for _ in 0..self.writers.rng.between(1, 2) {
            let key = match &condition {
                Some(AppendCondition::KeyOffset { key, .. }) => key.clone(),
                _ => self.writers.pick_key(),
            };
            let value = Value(self.next_value);
            self.next_value += 1;
            self.invariants.on_write(self.schedule.now(), value);
            self.writers.history.on_send(value, key.clone(), condition.take());
            let mut bytes = value.0.to_le_bytes().to_vec();
            // Some are large, so that they wait for a new segment.
            bytes.resize(if self.writers.rng.chance(30) { 15_000 } else { 8 }, 0);
            let record = Record { key: Some(key), value: Some(bytes.into()), ..Record::default() };
            builder.push(&record, Timestamp(1)).expect("a small record fits");
            values.push(value);
        }
        (builder.finish().expect("nothing to compress").to_vec().into(), values)
    }

    fn start_append(&mut self, writer: usize, condition: AppendCondition) -> Result<(), Violation> {
        let (batch, values) = self.build_keyed_batch(Some(condition.clone()));
        self.log(format_args!("writer {writer}: appends {values:?} if {condition:?}"));
        let records = values.len() as u32;
        self.writers.all[writer].append = Some((condition, values));
        self.feed_writer(writer, Input::Append { batch, records, timeout: DELIVERY_TIMEOUT })
    }

    /// Passes input to a writer's machine, and executes its action.
    fn feed_writer(&mut self, writer: usize, input: Input) -> Result<(), Violation> {
        let (now, own) = (self.schedule.now(), &mut self.writers.all[writer]);
        let Some(action) = own.machine.handle(now.since(Time::ZERO), input) else { return Ok(()) };
        own.step += 1;
        if let Some(due) = own.machine.deadline().map(|due| now.max(Time::ZERO + due)) {
            let due = if action == Action::Pause { due } else { due.min(now + ATTEMPT_TIMEOUT) };
            self.schedule.at(due, SimEvent::Writer(WriterEvent::Timer { writer, step: own.step }));
        }
        if let Some((stream, _)) = own.stream.take_if(|_| !matches!(action, Action::Write(_))) {
            self.disconnect(stream, StreamEnd::Opener);
        }
        match action {
            Action::RequestId => self.request_writer_id(writer),
            Action::Open { producer, first_attempt_at } => {
                self.open_attempt(writer, producer, first_attempt_at)
            }
            Action::Write(batch) => self.write_attempt(writer, batch),
            Action::Pause => Ok(()),
            Action::Done(result) => self.finish_append(writer, result),
        }
    }

    fn request_writer_id(&mut self, writer: usize) -> Result<(), Violation> {
        let (asked, mut given) = (self.pick_broker_for_writer(), None);
        if self.running_broker(asked).is_some_and(|running| !running.is_paused) {
            self.with_broker(asked, |running, effects| given = running.producer_id(effects))?;
        }
        given.map_or(Ok(()), |id| self.invariants.check_producer_id(id))?;
        self.feed_writer(writer, given.map_or_else(connection_lost, Input::ProducerId))
    }

    fn open_attempt(
        &mut self,
        writer: usize,
        producer: ProducerIdentity,
        first_attempt_at: Option<Offset>,
    ) -> Result<(), Violation> {
        let Some(((leader, leader_epoch), partition)) = self.find_leader(writer).zip(self.writers.partition)
        else {
            return self.feed_writer(writer, connection_lost());
        };
        let stream = self.network.open(self.writer_node(writer), broker_node(leader));
        self.writers.all[writer].stream = Some((stream, first_attempt_at));
        self.log(format_args!("writer {writer}: {producer:?} opens at {leader}, {first_attempt_at:?}"));
        let header = ProduceHeader { partition, leader_epoch, acks: Acks::All, producer: Some(producer) };
        self.send(stream, StreamEnd::Accepter, Message::OpenProduce(header));
        Ok(())
    }

    fn write_attempt(&mut self, writer: usize, batch: Bytes) -> Result<(), Violation> {
        self.invariants.on_batch_sent(&batch);
        let own = &mut self.writers.all[writer];
        let (stream, first_attempt_at) = own.stream.expect("it was opened");
        let (condition, _) = own.append.clone().expect("it appends");
        let batch = Message::ConditionalBatch(
            batch,
            ConditionalAttempt { condition, first_attempt_at, partition_count: None },
        );
        if self.is_healing || !self.writers.rng.chance(120) {
            self.send(stream, StreamEnd::Accepter, batch);
            return Ok(());
        }
        own.stream = None;
        self.coverage.abandoned_attempts += 1;
        let delay = self.writers.rng.latency(Duration::ZERO, Duration::from_millis(400));
        self.schedule.after(delay, SimEvent::Writer(WriterEvent::SendLate(stream, Box::new(batch))));
        self.feed_writer(writer, connection_lost())
    }

    fn finish_append(&mut self, writer: usize, result: Result<Ack, SendIfError>) -> Result<(), Violation> {
        self.log(format_args!("writer {writer}: {result:?}"));
        self.schedule_read(writer);
        let (_, values) = self.writers.all[writer].append.take().expect("it appends");
        let partition = self.writers.partition.expect("it was read");
        for (value, delta) in values.iter().zip(0..) {
            self.invariants.on_completed(self.schedule.now(), *value);
            match &result {
                Ok(ack) => {
                    let (client, at) =
                        (FIRST_WRITER_CLIENT + writer as u32, Offset(ack.base_offset.0 + delta));
                    self.invariants.check_ack(client, *value, partition, at, ack.leader_epoch)?;
                }
                Err(_) => self.invariants.on_failed(*value),
            }
        }
        let Err(error) = result else {
            self.coverage.conditions_met += 1;
            self.writers.all[writer].has_won_after_faults |= self.is_healing;
            return Ok(());
        };
        self.coverage.conflicts += u64::from(error.is_conflict());
        if error.is_outcome_unknown() || self.checked_partition().is_none() {
            return Ok(());
        }
        self.writers.history.check_rejection(values[0])?;
        let SendIfError::Conflict { current, .. } = error else { return Ok(()) };
        let committed_end = Offset(self.invariants.max_high_watermark(partition));
        let may_be_rolled_back =
            self.options.extra_faults.iter().any(|fault| matches!(fault, ExtraFault::PutBack(_)));
        self.writers.history.check_conflict(values[0], current, committed_end, may_be_rolled_back)
    }
}

fn connection_lost() -> Input {
    Input::Failed(simulated_error(None))
}
