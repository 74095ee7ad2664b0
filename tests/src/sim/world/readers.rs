//! Consumers' fetches, one at a time per partition, from the leader that a random broker names.
//!
//! Fetches must return the committed records without gaps, and a settled leader's high watermark must cover
//! all earlier reads.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quire_broker::simulation::Event;
use quire_engine::Time;
use quire_protocol::frame::FrameHeader;
use quire_protocol::{BrokerId, LeaderEpoch, OFFSETS_TOPIC, Offset, TopicPartition};
use quire_storage::{ReadError, Residency};

use super::super::broker::{Effect, Running};
use super::super::invariants::{Frame, Violation, joined};
use super::super::network::Node;
use super::{Happening, World, node};

/// The consumer that reads all partitions without a group.
pub(super) const LONE_READER: Node = Node(400);
const PATIENCE: Duration = Duration::from_millis(400);
/// The size limit of a fetch, which returns at least one frame.
const PIECE_BYTES: usize = 4096;

/// A consumer's position in a partition.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) next: Offset,
    /// The highest leader epoch seen. Older leaders are ignored.
    leader_epoch: LeaderEpoch,
    /// The fetch in flight, and when it was sent.
    asked: Option<(u64, Time)>,
}

impl Reading {
    pub(super) fn at(next: Offset) -> Reading {
        Reading { next, leader_epoch: LeaderEpoch(0), asked: None }
    }
}

/// The positions by consumer and partition.
pub(super) type Readings = BTreeMap<(Node, TopicPartition), Reading>;

#[derive(Debug, Clone, Copy)]
pub(super) struct Ask {
    number: u64,
    reader: Node,
    partition: TopicPartition,
    from: Offset,
}

#[derive(Debug)]
pub(super) enum Piece {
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
    /// Runs one step of the standalone consumer.
    pub(super) fn read_on(&mut self) {
        for partition in self.consumable() {
            self.readings.entry((LONE_READER, partition)).or_insert_with(|| Reading::at(Offset::ZERO));
            self.read(LONE_READER, partition);
        }
        let delay = self.dice_of_readers.wait(Duration::from_millis(5), Duration::from_millis(60));
        self.schedule.after(delay, Happening::ReadOn);
    }

    /// Every partition that consumers read.
    pub(super) fn consumable(&self) -> Vec<TopicPartition> {
        let topics = self.metadata.0.image().topics().filter(|topic| *topic.name != *OFFSETS_TOPIC);
        topics
            .flat_map(|topic| topic.partitions.iter().map(|known| (topic.id, known.index)))
            .map(|(topic, partition)| TopicPartition { topic, partition })
            .collect()
    }

    /// How many records all consumers have read.
    pub(super) fn read_to(&self) -> u64 {
        self.readings.values().map(|reading| reading.next.0).sum()
    }

    /// Sends the next fetch, unless one is in flight.
    pub(super) fn read(&mut self, reader: Node, partition: TopicPartition) {
        let now = self.schedule.now();
        let Some(reading) = self.readings.get(&(reader, partition)) else { return };
        let from = reading.next;
        if self.invariants.is_given_up(partition) {
            return;
        }
        // Scripted runs are long, and their consumers wait for records without polling.
        if self.hosting.is_some() && from.0 == self.invariants.exposed(partition) {
            return;
        }
        if reading.asked.is_some_and(|(_, since)| now < since + PATIENCE) {
            return;
        }
        let ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        let asked = *self.dice_of_readers.pick(&ids).expect("there are brokers");
        let Some((leader, leader_epoch)) = self.leader_known_to(reader, asked, partition) else { return };
        let reading = self.readings.get_mut(&(reader, partition)).expect("just found");
        if leader_epoch < reading.leader_epoch {
            return;
        }
        self.next_ask += 1;
        let number = self.next_ask;
        (reading.leader_epoch, reading.asked) = (leader_epoch, Some((number, now)));
        if let Some(due) = self.network.call(now, reader, node(leader)) {
            let ask = Ask { number, reader, partition, from };
            self.schedule.at(due, Happening::AskedToRead { leader, ask });
        }
    }

    /// The leader in a broker's metadata, if the broker is reachable.
    pub(super) fn leader_known_to(
        &self,
        asker: Node,
        broker: BrokerId,
        partition: TopicPartition,
    ) -> Option<(BrokerId, LeaderEpoch)> {
        let there = node(broker);
        let is_cut = self.network.is_cut(asker, there) || self.network.is_cut(there, asker);
        let running = self.brokers[&broker].running.as_ref().filter(|running| !running.is_paused && !is_cut);
        let known = running?.image().partition(partition)?;
        Some((known.leader?, known.leader_epoch))
    }

    /// Delivers a fetch request to a broker.
    pub(super) fn asked_to_read(&mut self, leader: BrokerId, ask: Ask) -> Result<(), Violation> {
        match self.running(leader) {
            None => return Ok(()),
            Some(running) if running.is_paused => {
                let again = Happening::AskedToRead { leader, ask };
                self.missed.entry(leader).or_default().push(again);
                return Ok(());
            }
            Some(_) => {}
        }
        let mut piece = Piece::Unavailable;
        self.tell(leader, |running, effects| piece = running.piece(ask, effects))?;
        if let Piece::Ends(..) = piece
            && self.brokers[&leader].unnoticed.contains_key(&ask.partition)
        {
            // The leader was rolled back. Only another replica can detect that.
            piece = Piece::Unavailable;
        }
        let now = self.schedule.now();
        if let Some(due) = self.network.call(now, node(leader), ask.reader) {
            self.schedule.at(due, Happening::Read { ask, piece });
        }
        Ok(())
    }

    /// Delivers and checks a fetch response.
    pub(super) fn has_read(&mut self, ask: Ask, piece: Piece) -> Result<(), Violation> {
        let Ask { number, reader, partition, from } = ask;
        let Some(reading) = self.readings.get_mut(&(reader, partition)) else { return Ok(()) };
        if reading.asked.is_none_or(|(asked, _)| asked != number) {
            return Ok(());
        }
        reading.asked = None;
        match piece {
            Piece::Frames(frames) => {
                self.invariants.consumed(reader.0, partition, from, &frames)?;
                reading.next = frames.last().map_or(from, |last| last.end);
                self.coverage.consumed += frames.len() as u64;
            }
            Piece::Begins(start) => {
                reading.next = start;
                self.say(format_args!("consumer {}: {partition} begins at {start}", reader.0));
            }
            Piece::Ends(end, leader_epoch) => {
                if self.invariants.ends_before(partition, from, end, leader_epoch)? {
                    reading.next = end;
                }
                self.say(format_args!("consumer {}: {partition} ends at {end}, before {from}", reader.0));
            }
            Piece::Unavailable => {}
        }
        Ok(())
    }
}

impl Running {
    /// Serves a fetch request.
    pub(super) fn piece(&mut self, ask: Ask, effects: &mut Vec<Effect>) -> Piece {
        let Some(handle) = self.partition(ask.partition) else { return Piece::Unavailable };
        let (standing, reader) = (handle.role(), handle.reader());
        let (start, high) = (reader.log_start(), reader.high_watermark());
        if !standing.is_leading {
            return Piece::Unavailable;
        }
        if ask.from < start {
            return Piece::Begins(start);
        }
        if ask.from > high {
            return if standing.is_settled {
                Piece::Ends(high, standing.leader_epoch)
            } else {
                Piece::Unavailable
            };
        }
        match reader.read(ask.from, PIECE_BYTES, high, Residency::Any) {
            Ok(slice) => Piece::Frames(frames_of(joined(slice.frames))),
            Err(error) => {
                if let ReadError::Corrupt { .. } = &error {
                    let (partition, what) = (ask.partition, error.to_string());
                    self.events.push(Event::Damaged { partition, what });
                    effects.push(Effect::Round);
                }
                Piece::Unavailable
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
