//! Producers: the client's real pipelines over simulated streams.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_client::simulation::{Action, Input, SimulatedPipeline};
use quire_engine::Time;
use quire_protocol::batch::{BatchHeader, ProducerIdentity};
use quire_protocol::stream::{Acks, ProduceHeader};
use quire_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId, TopicPartition,
};

use super::super::broker::Message;
use super::super::invariants::{Value, Violation};
use super::super::network::{Node, StreamEnd, StreamId};
use super::{SimEvent, World, broker_node};

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// After this silence from its leader, a producer refreshes its metadata.
const LEADER_SILENCE_TIMEOUT: Duration = Duration::from_millis(500);

const FIRST_PRODUCER_NODE: u32 = 300;

/// A partition of a topic, by the topic's number.
type PartitionId = (usize, u32);

/// A producer.
#[derive(Debug)]
pub(super) struct Client {
    number: u32,
    pipes: BTreeMap<PartitionId, PartitionPipeline>,
    tick_at: Option<Time>,
}

#[derive(Debug)]
struct PartitionPipeline {
    machine: SimulatedPipeline,
    link: ConnectionState,
    /// The producer id and epoch for the next stream. A missing id is requested.
    claim: Option<(Option<ProducerId>, ProducerEpoch)>,
    /// The last assigned producer id.
    given: Option<ProducerId>,
    partition: Option<TopicPartition>,
    /// The start of the current silence timeout.
    silent_since: Time,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionState {
    Closed,
    /// Looking up the leader, with the attempt number.
    Looking(u64),
    Opening(StreamId),
    Open(StreamId),
}

impl ConnectionState {
    fn stream(self) -> Option<StreamId> {
        match self {
            ConnectionState::Opening(stream) | ConnectionState::Open(stream) => Some(stream),
            ConnectionState::Closed | ConnectionState::Looking(_) => None,
        }
    }
}

impl Client {
    pub(super) fn new(number: u32) -> Client {
        Client { number, pipes: BTreeMap::new(), tick_at: None }
    }

    fn target_of(&self, stream: StreamId) -> Option<PartitionId> {
        self.pipes.iter().find(|(_, pipe)| pipe.link.stream() == Some(stream)).map(|(target, _)| *target)
    }
}

pub(super) fn is_client(node: Node) -> bool {
    node.0 >= FIRST_PRODUCER_NODE
}

pub(super) fn client_node(client: u32) -> Node {
    Node(FIRST_PRODUCER_NODE + client)
}

impl World {
    pub(super) fn produce(&mut self, client: u32) -> Result<(), Violation> {
        let now = self.schedule.now();
        if now >= self.sends_until {
            return Ok(());
        }
        let topic = self.rng.below(self.operator.topics_max() as u64) as usize;
        if let Some((_, partitions)) = World::partitions_of(self.metadata.0.image(), topic) {
            let target = (topic, self.rng.below(partitions.into()) as u32);
            // Some records are large, so that segments fill.
            let padding = if self.rng.chance(60) { self.rng.below(20_000) } else { self.rng.below(60) };
            self.write_record(client, target, padding + self.extra_padding())?;
        }
        let delay = self.rng.latency(Duration::from_millis(1), Duration::from_millis(40));
        self.schedule.after(delay, SimEvent::Produce { client });
        Ok(())
    }

    /// Sends the next value, followed by `padding` bytes.
    pub(super) fn write_record(
        &mut self,
        client: u32,
        target: PartitionId,
        padding: u64,
    ) -> Result<(), Violation> {
        let value = Value(self.next_value);
        self.next_value += 1;
        self.invariants.on_write(self.schedule.now(), value);
        let mut bytes = value.0.to_le_bytes().to_vec();
        bytes.resize(8 + padding as usize, value.0 as u8);
        self.feed_pipeline(client, target, Input::Record { tag: value.0, value: bytes.into() })
    }

    /// Replaces a producer that has no pending writes with a new one.
    pub(super) fn replace_client(&mut self, client: u32) {
        let ended = std::mem::replace(&mut self.clients[client as usize], Client::new(client));
        for stream in ended.pipes.values().filter_map(|pipe| pipe.link.stream()) {
            self.disconnect(stream, StreamEnd::Opener);
        }
    }

    /// Passes input to a pipeline, and executes its actions.
    fn feed_pipeline(&mut self, client: u32, target: PartitionId, input: Input) -> Result<(), Violation> {
        let now = self.schedule.now();
        let seed =
            self.options.seed ^ (u64::from(client) << 32) ^ ((target.0 as u64) << 8) ^ u64::from(target.1);
        let pipe = self.clients[client as usize].pipes.entry(target).or_insert_with(|| PartitionPipeline {
            machine: SimulatedPipeline::new(seed, DELIVERY_TIMEOUT),
            link: ConnectionState::Closed,
            claim: None,
            given: None,
            partition: None,
            silent_since: now,
        });
        let actions = pipe.machine.handle(now.since(Time::ZERO), input);
        for action in actions {
            self.execute_client_action(client, target, action)?;
        }
        self.schedule_client_tick(client);
        Ok(())
    }

    fn execute_client_action(
        &mut self,
        client: u32,
        target: PartitionId,
        action: Action,
    ) -> Result<(), Violation> {
        let attempt = self.next_attempt;
        let pipe = self.clients[client as usize].pipes.get_mut(&target).expect("it acts");
        match action {
            Action::Open { id, used_up, epoch } => {
                pipe.given = pipe.given.filter(|given| used_up != Some(*given));
                pipe.claim = Some((id.or(pipe.given), epoch));
                pipe.link = ConnectionState::Looking(attempt);
                self.next_attempt += 1;
                let delay = self.rng.latency(Duration::from_micros(100), Duration::from_millis(5));
                let (topic, partition) = target;
                self.schedule.after(delay, SimEvent::OpenStream { client, topic, partition, attempt });
            }
            Action::Write(batch) => {
                if let ConnectionState::Open(stream) = pipe.link {
                    let header = BatchHeader::parse(&batch).expect("its own batch");
                    let (epoch, sequence) = (header.producer_epoch, header.base_sequence);
                    let values = self.invariants.on_batch_sent(&batch);
                    self.log(format_args!(
                        "client {client}: {target:?} writes {epoch}:{sequence}, {values:?}"
                    ));
                    self.send(stream, StreamEnd::Accepter, Message::Batch(batch));
                }
            }
            Action::Abandon => {
                if let Some(stream) = std::mem::replace(&mut pipe.link, ConnectionState::Closed).stream() {
                    self.disconnect(stream, StreamEnd::Opener);
                }
            }
            Action::Finish => {
                if let Some(stream) = std::mem::replace(&mut pipe.link, ConnectionState::Closed).stream() {
                    self.send(stream, StreamEnd::Accepter, Message::Finish);
                    self.disconnect(stream, StreamEnd::Opener);
                }
            }
            Action::Ended { tag, acked } => {
                let value = Value(tag);
                self.invariants.on_completed(self.schedule.now(), value);
                match acked {
                    Ok(ack) => {
                        let partition = pipe.partition.expect("it was opened");
                        let (offset, epoch): (Offset, LeaderEpoch) = (ack.base_offset, ack.leader_epoch);
                        self.coverage.acknowledged += 1;
                        self.log(format_args!("client {client}: {tag} is at {partition} {offset}"));
                        // The logs of a deleted topic are not watched, and one that is being closed may still commit.
                        if self.metadata.0.image().partition(partition).is_some() {
                            self.invariants.check_ack(client, value, partition, offset, epoch)?;
                        } else {
                            self.invariants.on_failed(value);
                        }
                    }
                    Err(why) => {
                        self.coverage.unknown += 1;
                        self.log(format_args!("client {client}: gives up {tag}: {why}"));
                        self.invariants.on_failed(value);
                    }
                }
            }
        }
        Ok(())
    }

    /// Looks up the leader in a random broker's metadata, and opens a stream.
    pub(super) fn open_stream(
        &mut self,
        client: u32,
        target: PartitionId,
        attempt: u64,
    ) -> Result<(), Violation> {
        let pipe = &self.clients[client as usize].pipes[&target];
        if pipe.link != ConnectionState::Looking(attempt) {
            return Ok(());
        }
        let here = client_node(client);
        // Where pauses are measured, pick a running broker: the real client tries several in parallel.
        let is_asked = |id: &BrokerId| self.hosting.is_none() || self.running_broker(*id).is_some();
        let ids: Vec<BrokerId> = self.brokers.keys().copied().filter(is_asked).collect();
        let asked = *self.rng.pick(&ids).expect("there are brokers");
        let is_cut =
            self.network.is_cut(here, broker_node(asked)) || self.network.is_cut(broker_node(asked), here);
        let running = self.brokers[&asked].running.as_ref().filter(|running| !running.is_paused && !is_cut);
        let Some(running) = running else { return self.feed_pipeline(client, target, Input::Refused(None)) };
        let (claimed, epoch) = pipe.claim.expect("a claim comes first");
        let Some(id) = claimed else { return self.request_producer_id(client, target, asked) };
        let found = World::partitions_of(running.image(), target.0).filter(|(_, count)| target.1 < *count);
        let Some((topic, _)) = found else {
            // A new topic may not have reached this broker. Only a deleted one is an error.
            let code = (!self.topic_exists(target.0)).then_some(ErrorCode::UnknownTopic);
            return self.feed_pipeline(client, target, Input::Refused(code));
        };
        let partition = World::partition_id(topic, target.1);
        let known = running.image().partition(partition).expect("it was found").clone();
        let Some(leader) = known.leader else {
            return self.feed_pipeline(client, target, Input::Refused(None));
        };
        let stream = self.network.open(here, broker_node(leader));
        let pipe = self.clients[client as usize].pipes.get_mut(&target).expect("it looks");
        pipe.link = ConnectionState::Opening(stream);
        pipe.partition = Some(partition);
        pipe.silent_since = self.schedule.now();
        let header = ProduceHeader {
            partition,
            leader_epoch: known.leader_epoch,
            acks: Acks::All,
            producer: Some(ProducerIdentity { id, epoch }),
        };
        if self.network.is_cut(here, broker_node(leader)) || self.network.is_cut(broker_node(leader), here) {
            self.schedule_idle_timeout(stream);
        }
        self.send(stream, StreamEnd::Accepter, Message::OpenProduce(header));
        self.schedule_client_tick(client);
        Ok(())
    }

    /// Requests a producer id. The pipeline retries if the broker has none, or the response is lost.
    fn request_producer_id(
        &mut self,
        client: u32,
        target: PartitionId,
        asked: BrokerId,
    ) -> Result<(), Violation> {
        let mut given = None;
        self.with_broker(asked, |running, effects| given = running.producer_id(effects))?;
        if let Some(id) = given {
            self.invariants.check_producer_id(id)?;
            self.log(format_args!("client {client}: {target:?} is producer {id}"));
            let is_lost = !self.is_healing && self.rng.chance(50);
            let pipe = self.clients[client as usize].pipes.get_mut(&target).expect("it looks");
            if !is_lost && let Some((claimed, _)) = &mut pipe.claim {
                (*claimed, pipe.given) = (given, given);
                let attempt = self.next_attempt;
                self.next_attempt += 1;
                pipe.link = ConnectionState::Looking(attempt);
                return self.open_stream(client, target, attempt);
            }
        }
        self.feed_pipeline(client, target, Input::Refused(None))
    }

    fn topic_exists(&self, topic: usize) -> bool {
        World::partitions_of(self.metadata.0.image(), topic).is_some()
    }

    pub(super) fn on_client_message(
        &mut self,
        at: Node,
        stream: StreamId,
        wire: Message,
    ) -> Result<(), Violation> {
        if let Some(writer) = self.writers.owner_of(stream) {
            return self.on_writer_message(writer, wire);
        }
        let client = at.0 - FIRST_PRODUCER_NODE;
        let Some(target) = self.clients[client as usize].target_of(stream) else { return Ok(()) };
        let now = self.schedule.now();
        let pipe = self.clients[client as usize].pipes.get_mut(&target).expect("just found");
        pipe.silent_since = now;
        let is_open = pipe.link == ConnectionState::Open(stream);
        let input = match wire {
            Message::Opened(opened) => {
                let (_, by) = self.network.stream_nodes(stream).expect("it carried something");
                self.log(format_args!(
                    "client {client}: {target:?} has a stream to broker {}: {opened:?}",
                    by.0
                ));
                let pipe = self.clients[client as usize].pipes.get_mut(&target).expect("just found");
                pipe.link = ConnectionState::Open(stream);
                let topic: TopicId = pipe.partition.expect("it was opened").topic;
                let (producer, _) = pipe.claim.expect("it was claimed");
                let producer = producer.expect("a stream is opened under an id");
                Input::Opened { opened, topic, producer }
            }
            Message::Acked(ack) => Input::Acked(ack),
            Message::Failed(code) => {
                self.log(format_args!("client {client}: {target:?} is refused: {code}"));
                if is_open { Input::Failed(Some(code)) } else { Input::Refused(Some(code)) }
            }
            other => unreachable!("a broker does not send a client {other:?}"),
        };
        self.feed_pipeline(client, target, input)
    }

    pub(super) fn on_client_stream_lost(&mut self, at: Node, stream: StreamId) -> Result<(), Violation> {
        if let Some(writer) = self.writers.owner_of(stream) {
            return self.on_writer_stream_lost(writer);
        }
        let client = at.0 - FIRST_PRODUCER_NODE;
        let Some(target) = self.clients[client as usize].target_of(stream) else { return Ok(()) };
        self.on_disconnected(client, target)
    }

    fn on_disconnected(&mut self, client: u32, target: PartitionId) -> Result<(), Violation> {
        let pipe = self.clients[client as usize].pipes.get_mut(&target).expect("it has a stream");
        let input = match pipe.link {
            ConnectionState::Open(_) => Input::Failed(None),
            ConnectionState::Opening(_) => Input::Refused(None),
            ConnectionState::Closed | ConnectionState::Looking(_) => return Ok(()),
        };
        self.coverage.resent += 1;
        self.feed_pipeline(client, target, input)
    }

    fn schedule_client_tick(&mut self, client: u32) {
        let now = self.schedule.now();
        let own = &mut self.clients[client as usize];
        let due = own.pipes.values().flat_map(|pipe| {
            let machine = pipe.machine.deadline().map(|due| Time::ZERO + due);
            [machine, pipe.link.stream().map(|_| pipe.silent_since + LEADER_SILENCE_TIMEOUT)]
        });
        let Some(at) = due.flatten().min().map(|at| at.max(now)) else { return };
        if own.tick_at.is_none_or(|known| at < known) {
            own.tick_at = Some(at);
            self.schedule.at(at, SimEvent::ClientTick { client });
        }
    }

    /// Handles timeouts, and leaves silent brokers that no longer lead.
    pub(super) fn client_tick(&mut self, client: u32) -> Result<(), Violation> {
        let now = self.schedule.now();
        let own = &mut self.clients[client as usize];
        if own.tick_at.is_none_or(|at| at > now) {
            return Ok(());
        }
        own.tick_at = None;
        let number = own.number;
        let targets: Vec<PartitionId> = own.pipes.keys().copied().collect();
        for target in targets {
            let pipe = self.clients[client as usize].pipes.get_mut(&target).expect("just listed");
            let is_silent = pipe.link.stream().is_some() && pipe.silent_since + LEADER_SILENCE_TIMEOUT <= now;
            if is_silent {
                pipe.silent_since = now;
                let (partition, stream) = (pipe.partition, pipe.link.stream());
                let leader =
                    stream.and_then(|stream| self.network.stream_nodes(stream)).map(|(_, leader)| leader);
                let led = partition.and_then(|id| self.metadata.0.image().partition(id).cloned());
                if led.is_none_or(|led| led.leader.map(broker_node) != leader)
                    && let Some(stream) = stream
                {
                    self.log(format_args!("client {number}: {target:?} has another leader"));
                    self.disconnect(stream, StreamEnd::Opener);
                    self.on_disconnected(client, target)?;
                    continue;
                }
            }
            let pipe = &self.clients[client as usize].pipes[&target];
            let is_due = pipe.machine.deadline().is_some_and(|due| Time::ZERO + due <= now);
            if is_due {
                self.feed_pipeline(client, target, Input::Tick)?;
            }
        }
        self.schedule_client_tick(client);
        Ok(())
    }
}
