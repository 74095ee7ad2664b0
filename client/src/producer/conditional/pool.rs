//! The state that a producer's conditional appends share: producer ids for each partition, and the appends that are running.
//!
//! A producer id belongs to one partition and is dropped together with its sequence number, so no number is used twice.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quire_protocol::TopicPartition;
use quire_protocol::sync::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::machine::ConditionalProducer;
use crate::retry::{Backoff, Jitter};

/// Conditional appends that one producer has in flight to one partition. Further ones wait.
const IN_FLIGHT_MAX: usize = 32;
/// With this many partitions, the ids of the idle ones are dropped. They may belong to deleted topics.
pub(super) const PARTITIONS_MAX: usize = 16 * 1024;

/// One producer's conditional appends.
#[derive(Debug, Default)]
pub(in crate::producer) struct ConditionalAppends {
    partitions: Mutex<HashMap<TopicPartition, Arc<PartitionPool>>>,
    next_number: AtomicU64,
    /// The numbers of the appends that have no outcome yet.
    running: watch::Sender<BTreeSet<u64>>,
}

#[derive(Debug)]
struct PartitionPool {
    in_flight: Arc<Semaphore>,
    /// The most recently used one is last, and is used next, so that the partition tracks few producers.
    idle: Mutex<Vec<ConditionalProducer>>,
}

/// A producer id that is reserved for one append.
pub(super) struct Lease {
    pub(super) producer: ConditionalProducer,
    pool: Arc<PartitionPool>,
    _permit: OwnedSemaphorePermit,
}

/// Counts an append as running until it is dropped.
#[derive(Debug)]
pub(in crate::producer) struct RunningAppend {
    number: u64,
    running: watch::Sender<BTreeSet<u64>>,
}

impl ConditionalAppends {
    pub(in crate::producer) fn start(&self) -> RunningAppend {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.running.send_modify(|running| _ = running.insert(number));
        RunningAppend { number, running: self.running.clone() }
    }

    /// Waits until every append that has started has an outcome.
    pub(in crate::producer) async fn wait_for_started(&self) {
        let next = self.next_number.load(Ordering::Relaxed);
        let mut running = self.running.subscribe();
        let _ = running.wait_for(|running| running.first().is_none_or(|oldest| *oldest >= next)).await;
    }

    /// Waits until the partition has room for another append.
    pub(super) async fn lease(&self, partition: TopicPartition, backoff: Backoff) -> Lease {
        let pool = self.pool_of(partition);
        let permit =
            Arc::clone(&pool.in_flight).acquire_owned().await.expect("the semaphore is never closed");
        let idle = lock(&pool.idle).pop();
        let producer =
            idle.unwrap_or_else(|| ConditionalProducer::new(backoff, Jitter::from_entropy().next_u64()));
        Lease { producer, pool, _permit: permit }
    }

    fn pool_of(&self, partition: TopicPartition) -> Arc<PartitionPool> {
        let mut partitions = lock(&self.partitions);
        if partitions.len() >= PARTITIONS_MAX && !partitions.contains_key(&partition) {
            partitions.retain(|_, pool| Arc::strong_count(pool) > 1);
        }
        let new =
            || PartitionPool { in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX)), idle: Mutex::default() };
        Arc::clone(partitions.entry(partition).or_insert_with(|| Arc::new(new())))
    }
}

impl Lease {
    /// Keeps the producer for the next append. Its append must be done; otherwise drop the lease.
    pub(super) fn release(self) {
        lock(&self.pool.idle).push(self.producer);
    }
}

impl Drop for RunningAppend {
    fn drop(&mut self) {
        self.running.send_modify(|running| _ = running.remove(&self.number));
    }
}
