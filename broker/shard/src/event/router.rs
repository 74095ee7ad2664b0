//! Maps partitions to shards, and delivers events to them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Wake;
use std::thread::Thread;
use std::time::Duration;

use quire_engine::controller::partitions::handover::LeavingPartitions;
use quire_protocol::TopicPartition;
use tokio::sync::{Notify, mpsc};

use crate::event::Event;
use crate::event::queue::EventSender;
use crate::request::Request;

/// The two queues of one shard.
#[derive(Debug, Clone)]
pub(crate) struct ShardSender {
    /// The queue for request handlers. It is bounded, so senders wait.
    pub(crate) requests: mpsc::Sender<Request>,
    /// The queue for control events. Sending to it never blocks.
    pub(crate) direct: DirectSender,
    pub(crate) light_nanos: Arc<AtomicU64>,
}

/// Sends events to a shard without blocking. The queue is bounded in effect: two file jobs per partition.
#[derive(Debug, Clone)]
pub(crate) struct DirectSender {
    pub(crate) events: EventSender,
    pub(crate) thread: Thread,
    pub(crate) task: Arc<Notify>,
}

/// Wakes a shard's task on the network's runtime.
pub(crate) struct TaskWaker(pub(crate) Arc<Notify>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl DirectSender {
    /// Sends an event and wakes the shard's thread. A stopped shard expects no events, so they are dropped.
    pub(crate) fn send(&self, event: Event) {
        self.events.send([event]);
        self.thread.unpark();
    }

    /// Like [`DirectSender::send`], for the events of small writes. Wakes the shard's task, which may run their round itself.
    pub(crate) fn send_batched(&self, events: impl IntoIterator<Item = Event>) {
        // If the queue has events, their sender wakes the task or the thread, which then takes these too.
        if self.events.send(events) {
            self.task.notify_one();
        }
    }
}

/// Sends events to any shard without blocking.
#[derive(Debug, Clone)]
pub struct Router(pub(crate) Arc<[ShardSender]>);

impl Router {
    /// Returns the number of shards.
    pub fn shards(&self) -> usize {
        self.0.len()
    }

    /// Returns the index of the shard that owns a partition.
    pub fn shard_of(&self, id: TopicPartition) -> usize {
        shard_of(id, self.0.len())
    }

    /// Delivers an event to a shard, and wakes it.
    pub fn send(&self, shard: usize, event: Event) {
        self.0[shard].direct.send(event);
    }

    /// Returns the total time of a shard's rounds that ran on the network's threads, if there is such a shard.
    pub fn time_on_network_threads(&self, shard: usize) -> Option<Duration> {
        Some(Duration::from_nanos(self.0.get(shard)?.light_nanos.load(Ordering::Relaxed)))
    }

    /// Like [`Router::send`], but wakes the shard once for all the events that this thread has ready.
    pub fn send_batched(&self, shard: usize, event: Event) {
        self.0[shard].direct.send_batched([event]);
    }

    /// Prepares one partition, or all, for a planned change of leader. Returns once the in-sync replicas have every acknowledged record,
    /// and every batch without a producer id that the `leaving` partitions have appended.
    pub async fn announce_handover(&self, only: Option<TopicPartition>, leaving: LeavingPartitions) {
        let leaving = Arc::new(leaving);
        let (guard, mut dropped) = tokio::sync::mpsc::channel(1);
        for shard in 0..self.shards() {
            self.send(shard, Event::Handover { only, leaving: Arc::clone(&leaving), guard: guard.clone() });
        }
        drop(guard);
        dropped.recv().await;
    }

    /// Returns once every shard has handled an event, or has ended.
    pub async fn ping(&self) {
        for shard in 0..self.shards() {
            let (reply, replied) = tokio::sync::oneshot::channel();
            self.send(shard, Event::Ping(reply));
            let _ = replied.await;
        }
    }

    /// Delivers an event to the shard that owns a partition.
    pub fn send_to(&self, id: TopicPartition, event: Event) {
        self.send(self.shard_of(id), event);
    }
}

/// Returns the index of the shard that owns a partition. Consecutive partitions go to different shards.
pub(crate) fn shard_of(id: TopicPartition, shards: usize) -> usize {
    let topic =
        id.topic.0.iter().fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(*byte)));
    topic.wrapping_add(id.partition.0 as usize) % shards
}
