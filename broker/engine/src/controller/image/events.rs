//! Events: possible losses of records, which the metadata keep until an operator dismisses them.
//!
//! An event is stored in the metadata because it must outlast the broker that found it, and that broker's disk.

use std::collections::BTreeSet;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::{BrokerId, PartitionIndex, TRANSACTIONS_TOPIC, Timestamp, limits};

use super::codec::{Codec, Decoded, message_codec};
use super::{Image, Topic};

/// The [`Event::check`] of an unclean election.
pub const UNCLEAN_ELECTION_CHECK: &str = "unclean-election";

/// Something that has happened once, and that an operator must know about.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Event {
    /// The number by which the event is dismissed. The controller assigns it.
    pub number: u64,
    /// The name of the check that found the event.
    pub check: String,
    /// The broker that found the event.
    pub broker: BrokerId,
    /// When the event was stored. The controller assigns the time.
    pub at: Timestamp,
    /// The event in a short sentence.
    pub summary: String,
    /// The effect on clients, and what to do.
    pub detail: String,
    /// The topic that the texts name.
    pub topic: Option<String>,
    /// The group that the texts name.
    pub group: Option<String>,
}

/// The events that no operator has dismissed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Events {
    /// Oldest first.
    pub(crate) open: Vec<Event>,
    pub(crate) last_number: u64,
}

impl Image {
    /// The events that no operator has dismissed, oldest first.
    pub fn events(&self) -> &[Event] {
        &self.events.open
    }

    /// Returns the partitions on this broker that have had an unclean election.
    pub fn unclean_partitions(&self, broker: BrokerId) -> impl Iterator<Item = (&Topic, PartitionIndex)> {
        self.topics().flat_map(move |topic| {
            let unclean = topic.partitions.iter().filter(|partition| partition.unclean_epoch.is_some());
            let own = unclean.filter(move |partition| partition.replicas.contains(&broker));
            own.map(move |partition| (&**topic, partition.index))
        })
    }

    /// Returns the event of this broker's unclean elections. It names no topic, because not every reader of the status may describe it.
    pub fn unclean_election_event(&self, broker: BrokerId) -> Event {
        let topics = Vec::from_iter(self.unclean_partitions(broker).map(|(topic, _)| topic));

        let mut detail = "some of its partitions may lack acknowledged records".to_owned();
        if self.topic_named(TRANSACTIONS_TOPIC).is_some() {
            detail += "; transactions may be partial, also on a standby and in later restore points";
        }
        if topics.iter().any(|topic| topic.config.cleanup.compacts()) {
            detail += "; a compacted topic may have an earlier value of a key, or none";
        }
        if topics.iter().any(|topic| self.is_archived(topic)) {
            detail += "; an archived topic may store a producer's retry twice";
        }

        let summary = format!("broker {broker} was elected uncleanly");
        Event { check: UNCLEAN_ELECTION_CHECK.to_owned(), broker, summary, detail, ..Event::default() }
    }
}

/// Appends an event to a bounded list. A full list drops the oldest event of the most frequent check, so that many events of one
/// kind do not push out a rare one.
pub fn push_bounded(events: &mut Vec<Event>, event: Event) {
    events.retain(|earlier| !event.repeats(earlier));
    events.push(event);

    if events.len() > limits::STORED_EVENTS_MAX {
        let frequency =
            |index: &usize| events.iter().filter(|other| other.check == events[*index].check).count();
        let oldest = (0..events.len()).rev().max_by_key(frequency).expect("the list is full");
        events.remove(oldest);
    }
}

impl Events {
    pub(crate) fn add(&mut self, event: &Event) {
        push_bounded(&mut self.open, event.clone());
        self.last_number = self.last_number.max(event.number);
    }

    pub(crate) fn remove(&mut self, numbers: &BTreeSet<u64>) {
        self.open.retain(|event| !numbers.contains(&event.number));
    }
}

impl Event {
    /// Whether this event replaces `earlier`.
    pub fn repeats(&self, earlier: &Event) -> bool {
        self.check == earlier.check && self.broker == earlier.broker && self.summary == earlier.summary
    }
}

message_codec! {
    Event { number, check, broker, at, summary, detail, topic, group }
        <=> stored::Event { number, check, broker_id: broker, at, summary, detail, topic, group },
}
