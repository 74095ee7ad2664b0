//! Consumers' fetches, one at a time per partition, from the leader that a random broker names.
//!
//! Fetches must return the committed records without gaps, and a settled leader's high watermark must cover
//! all earlier reads.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::Time;
use quire_protocol::frame::FrameHeader;
use quire_protocol::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use quire_shard::Event;
use quire_storage::{ReadError, Residency};

use super::super::broker::{Effect, RunningBroker};
use super::super::invariants::{Frame, Violation, concat_bytes};
use super::super::network::Node;
use super::operators::is_plain_topic;
use super::{SimEvent, World, broker_node};

/// The consumer that reads all partitions without a group.
pub(super) const STANDALONE_READER: Node = Node(400);
const TIMEOUT: Duration = Duration::from_millis(400);
/// The size limit of a fetch, which returns at least one frame.
const FETCH_BYTES: usize = 4096;

#[derive(Debug)]
pub(super) struct ReadPosition {
    pub(super) next: Offset,
    /// The highest leader epoch seen. Older leaders are ignored.
    leader_epoch: LeaderEpoch,
    /// The fetch in flight, and when it was sent.
    asked: Option<(u64, Time)>,
}

impl ReadPosition {
    pub(super) fn at(next: Offset) -> ReadPosition {
        ReadPosition { next, leader_epoch: LeaderEpoch(0), asked: None }
    }
}

/// The positions by consumer and partition.
pub(super) type ReadPositions = BTreeMap<(Node, TopicPartition), ReadPosition>;

#[derive(Debug, Clone, Copy)]
pub(super) struct Fetch {
    number: u64,
    reader: Node,
    partition: TopicPartition,
    from: Offset,
}

#[derive(Debug)]
pub(super) enum FetchResult {
    /// The next frames; none at the high watermark.
    Frames(Vec<Frame>),
    /// The offset is below this log start.
    Begins(Offset),
    /// The offset is beyond this high watermark of a settled leader.
    Ends(Offset, LeaderEpoch),
    /// The broker does not lead, is not settled, or cannot read.
    Unavailable,
}

impl World {
    pub(super) fn step_standalone_reader(&mut self) {
        for partition in self.consumable_partitions() {
            self.readings
                .entry((STANDALONE_READER, partition))
                .or_insert_with(|| ReadPosition::at(Offset::ZERO));
            self.send_fetch(STANDALONE_READER, partition);
        }
        let delay = self.reader_rng.latency(Duration::from_millis(5), Duration::from_millis(60));
        self.schedule.after(delay, SimEvent::ReadOn);
    }

    pub(super) fn consumable_partitions(&self) -> Vec<TopicPartition> {
        let topics = self.metadata.0.image().topics().filter(|topic| is_plain_topic(&topic.name));
        topics
            .flat_map(|topic| topic.partitions.iter().map(|known| (topic.id, known.index)))
            .map(|(topic, partition)| TopicPartition { topic, partition })
            .collect()
    }

    /// How many records all consumers have read.
    pub(super) fn records_consumed(&self) -> u64 {
        self.readings.values().map(|reading| reading.next.0).sum()
    }

    /// Sends the next fetch, unless one is in flight.
    pub(super) fn send_fetch(&mut self, reader: Node, partition: TopicPartition) {
        let now = self.schedule.now();
        let Some(reading) = self.readings.get(&(reader, partition)) else { return };
        let from = reading.next;
        if self.invariants.is_loss_accepted(partition) {
            return;
        }
        // Scripted runs are long, and their consumers wait for records without polling.
        if self.hosting.is_some() && from.0 == self.invariants.max_high_watermark(partition) {
            return;
        }
        if reading.asked.is_some_and(|(_, since)| now < since + TIMEOUT) {
            return;
        }
        let ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        let asked = *self.reader_rng.pick(&ids).expect("there are brokers");
        let Some((leader, leader_epoch)) = self.look_up_leader(reader, asked, partition) else { return };
        let reading = self.readings.get_mut(&(reader, partition)).expect("just found");
        if leader_epoch < reading.leader_epoch {
            return;
        }
        self.next_request += 1;
        let number = self.next_request;
        (reading.leader_epoch, reading.asked) = (leader_epoch, Some((number, now)));
        if let Some(due) = self.network.call_arrival_time(now, reader, broker_node(leader)) {
            let fetch = Fetch { number, reader, partition, from };
            self.schedule.at(due, SimEvent::FetchRequest { leader, fetch });
        }
    }

    /// The leader in a broker's metadata, if the broker is reachable.
    pub(super) fn look_up_leader(
        &self,
        asker: Node,
        broker: BrokerId,
        partition: TopicPartition,
    ) -> Option<(BrokerId, LeaderEpoch)> {
        let there = broker_node(broker);
        let is_cut = self.network.is_cut(asker, there) || self.network.is_cut(there, asker);
        let running = self.brokers[&broker].running.as_ref().filter(|running| !running.is_paused && !is_cut);
        let known = running?.image().partition(partition)?;
        Some((known.leader?, known.leader_epoch))
    }

    pub(super) fn deliver_fetch(&mut self, leader: BrokerId, fetch: Fetch) -> Result<(), Violation> {
        match self.running_broker(leader) {
            None => return Ok(()),
            Some(running) if running.is_paused => {
                let again = SimEvent::FetchRequest { leader, fetch };
                self.missed.entry(leader).or_default().push(again);
                return Ok(());
            }
            Some(_) => {}
        }
        let mut result = FetchResult::Unavailable;
        self.with_broker(leader, |running, effects| result = running.serve_fetch(fetch, effects))?;
        if let FetchResult::Ends(..) = result
            && self.brokers[&leader].unnoticed.contains_key(&fetch.partition)
        {
            // The leader was rolled back. Only another replica can detect that.
            result = FetchResult::Unavailable;
        }
        let now = self.schedule.now();
        if let Some(due) = self.network.call_arrival_time(now, broker_node(leader), fetch.reader) {
            self.schedule.at(due, SimEvent::Read { fetch, result });
        }
        Ok(())
    }

    /// Delivers and checks a fetch response.
    pub(super) fn on_fetched(&mut self, fetch: Fetch, result: FetchResult) -> Result<(), Violation> {
        let Fetch { number, reader, partition, from } = fetch;
        let Some(reading) = self.readings.get_mut(&(reader, partition)) else { return Ok(()) };
        if reading.asked.is_none_or(|(asked, _)| asked != number) {
            return Ok(());
        }
        reading.asked = None;
        match result {
            FetchResult::Frames(frames) => {
                self.invariants.check_consumed(reader.0, partition, from, &frames)?;
                reading.next = frames.last().map_or(from, |last| last.end);
                self.coverage.consumed += frames.len() as u64;
            }
            FetchResult::Begins(start) => {
                reading.next = start;
                self.log(format_args!("consumer {}: {partition} begins at {start}", reader.0));
            }
            FetchResult::Ends(end, leader_epoch) => {
                if self.invariants.check_out_of_range(partition, from, end, leader_epoch)? {
                    reading.next = end;
                }
                self.log(format_args!("consumer {}: {partition} ends at {end}, before {from}", reader.0));
            }
            FetchResult::Unavailable => {}
        }
        Ok(())
    }
}

impl RunningBroker {
    pub(super) fn serve_fetch(&mut self, fetch: Fetch, effects: &mut Vec<Effect>) -> FetchResult {
        let Some(handle) = self.partition(fetch.partition) else { return FetchResult::Unavailable };
        let (role, reader) = (handle.role(), handle.reader());
        let (start, high) = (reader.log_start(), reader.high_watermark());
        if !role.is_leading {
            return FetchResult::Unavailable;
        }
        if fetch.from < start {
            return FetchResult::Begins(start);
        }
        if fetch.from > high {
            return if role.is_settled {
                FetchResult::Ends(high, role.leader_epoch)
            } else {
                FetchResult::Unavailable
            };
        }
        match reader.read(fetch.from, FETCH_BYTES, high, Residency::Any) {
            Ok(slice) => FetchResult::Frames(frames_of(concat_bytes(slice.frames))),
            Err(error) => {
                if let ReadError::Corrupt { .. } = &error {
                    self.events.push(Event::ReadFailed { partition: fetch.partition, error });
                    effects.push(Effect::Round);
                }
                FetchResult::Unavailable
            }
        }
    }
}

fn frames_of(mut bytes: Bytes) -> Vec<Frame> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        let header = FrameHeader::parse(&bytes).expect("a reader serves frames that it has checked");
        drop(bytes.split_to(header.frame_len()));
        frames.push(Frame::of(&header));
    }
    frames
}
