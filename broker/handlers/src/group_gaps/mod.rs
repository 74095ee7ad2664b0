//! Keeps groups from skipping records, and reports the records that they have lost.
//!
//! A coordinator decides its groups' starts and losses, but reads no log. This module gives it the facts:
//!
//! - `assignment` looks up the logs of a member's partitions before the member fetches its offsets.
//! - `reads` reports a read in a gap of a log to all coordinators, because a read names no group.
//! - `end_lookups` finds out whether a member without an offset has started at the end.
//!
//! `losses` shows the stored losses to operators, and dismisses them.

mod assignment;
mod end_lookups;
pub mod losses;
mod reads;

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};

pub(super) use assignment::{prepare_kafka_request, prepare_native_fetch, report_chosen};
use quire_base::threads::spawn_task;
use quire_cluster::cluster::ClusterView;
use quire_engine::group::{LogBounds, LogReport, Reader, Request};
use quire_peers::coordinator::Coordinators;
use quire_protocol::rpc::peer::{self, Backlog};
use quire_protocol::sync::lock;
use quire_protocol::{Offset, PartitionIndex, TopicId, TopicPartition};
use quire_shard::error::Result;
pub use reads::{GapOutcome, GapReporter};
use tokio::sync::Semaphore;

/// The most entries in each table, in about 10 MiB. Beyond that, the table starts empty again.
const ENTRIES_MAX: usize = 200_000;
/// The most reports that run in the background at once. Further ones are dropped.
const BACKGROUND_REPORTS_MAX: usize = 1024;

/// The tables are in memory, so a restart can hide a loss.
pub struct GroupGaps {
    cluster: ClusterView,
    coordinators: Coordinators,
    hasher: RandomState,
    background: Arc<Semaphore>,
    /// Kafka's clients that have fetched a group's offset without being members, by a hash of group, partition and client.
    own_consumers: Mutex<HashSet<u64>>,
    /// The last offset lookups of Kafka's clients, by a hash of partition and client.
    lookups: Mutex<HashMap<u64, end_lookups::Lookups>>,
}

impl GroupGaps {
    pub fn start(cluster: &ClusterView, coordinators: Coordinators) -> Arc<GroupGaps> {
        let gaps = Arc::new(GroupGaps {
            cluster: cluster.clone(),
            coordinators,
            hasher: RandomState::new(),
            background: Arc::new(Semaphore::new(BACKGROUND_REPORTS_MAX)),
            own_consumers: Mutex::default(),
            lookups: Mutex::default(),
        });
        reads::serve(&gaps);
        end_lookups::serve(&gaps);
        gaps
    }

    /// Sends a report to the coordinator of a group on this broker.
    async fn report(&self, group: &Arc<str>, report: LogReport) -> Result<()> {
        self.coordinators.enable_losses().await;
        // No user has an empty name, so reports do not wait behind a user's share of the queue.
        self.coordinators
            .send("", group, Request::Report { group: Arc::clone(group), report })
            .await
            .map(drop)
    }

    fn spawn_report(&self, name: &'static str, report: impl Future<Output = ()> + Send + 'static) {
        if let Ok(permit) = Arc::clone(&self.background).try_acquire_owned() {
            spawn_task(name, async move {
                report.await;
                drop(permit);
            });
        }
    }

    /// Remembers a client that may assign these partitions to itself.
    fn add_own_consumer(&self, group: &str, partitions: &[TopicPartition], reader: &Reader) {
        let mut consumers = lock(&self.own_consumers);
        if consumers.len() + partitions.len() > ENTRIES_MAX {
            consumers.clear();
        }
        consumers
            .extend(partitions.iter().take(ENTRIES_MAX).map(|id| self.hasher.hash_one((group, id, reader))));
    }

    fn is_own_consumer(&self, group: &str, partition: &TopicPartition, reader: &Reader) -> bool {
        lock(&self.own_consumers).contains(&self.hasher.hash_one((group, partition, reader)))
    }
}

fn log_bounds(backlog: &Backlog) -> LogBounds {
    LogBounds {
        start: Offset(backlog.log_start()),
        end: Offset(backlog.high_watermark),
        tombstones_to: Offset(backlog.tombstones_to),
        has_transactions: backlog.has_transactions,
        first_record_age: (backlog.records > 0).then_some(std::time::Duration::from_millis(backlog.age_ms)),
    }
}

fn encode_reader(reader: &Reader) -> peer::Reader {
    peer::Reader {
        principal: reader.principal.to_string(),
        host: reader.host.to_string(),
        client_id: reader.client.as_deref().map(str::to_owned),
    }
}

fn decode_reader(reader: peer::Reader) -> Reader {
    Reader {
        principal: reader.principal.into(),
        host: reader.host.into(),
        client: reader.client_id.map(Arc::from),
    }
}

fn decode_position(position: &peer::LogPosition) -> Option<(TopicPartition, Offset)> {
    let id = TopicPartition {
        topic: TopicId::from_slice(&position.topic_id)?,
        partition: PartitionIndex(position.partition),
    };
    Some((id, Offset(position.offset).min(Offset::MAX)))
}
