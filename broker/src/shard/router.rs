//! Which shard owns a partition, and how events reach it.

use std::sync::Arc;
use std::thread::Thread;

use crossbeam_channel::Sender;
use quire_protocol::TopicPartition;
use tokio::sync::mpsc;

use super::event::Event;
use super::request::Request;

/// How events reach one shard.
#[derive(Debug, Clone)]
pub(super) struct WayIn {
    /// For handlers: bounded, waits for room.
    pub(super) requests: mpsc::Sender<Request>,
    /// For control: never waits.
    pub(super) direct: Direct,
}

/// The way into a shard that never waits for room. What may be under way is bounded by what a shard owns: two file
/// jobs for each partition.
#[derive(Debug, Clone)]
pub(crate) struct Direct {
    pub(super) events: Sender<Event>,
    pub(super) shard: Thread,
}

impl Direct {
    /// Delivers an event and wakes the shard. Lost if the shard has ended, which it does only when nothing is awaited.
    pub(crate) fn send(&self, event: Event) {
        if self.events.send(event).is_ok() {
            self.shard.unpark();
        }
    }
}

/// The way to the shards that never waits.
#[derive(Debug, Clone)]
pub(crate) struct Router(pub(super) Arc<[Direct]>);

impl Router {
    /// How many shards there are.
    pub(crate) fn shards(&self) -> usize {
        self.0.len()
    }

    /// The number of the shard that owns a partition.
    pub(crate) fn shard_of(&self, id: TopicPartition) -> usize {
        shard_of(id, self.0.len())
    }

    /// Delivers an event to a shard.
    pub(crate) fn send(&self, shard: usize, event: Event) {
        self.0[shard].send(event);
    }

    /// Delivers an event to the shard that owns a partition.
    pub(crate) fn send_to(&self, id: TopicPartition, event: Event) {
        self.send(self.shard_of(id), event);
    }
}

/// Which shard owns a partition: neighbours go to different ones.
pub(super) fn shard_of(id: TopicPartition, shards: usize) -> usize {
    let topic =
        id.topic.0.iter().fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(*byte)));
    topic.wrapping_add(id.partition.0 as usize) % shards
}
