//! Observes a broker's disk and replicas for the invariant checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::replication::Progress;
use quire_protocol::contents::LogContents;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, TopicPartition};
use quire_shard::{PartitionHandle, PartitionRole, Store};
use quire_storage::disk::Operation;

use super::{Broker, Replica, RunningBroker, TOPICS_DIR};

/// Everything about a replica that the checks after a round depend on.
#[derive(Debug, PartialEq)]
pub(super) struct ReplicaState {
    ends: Option<Progress>,
    /// Log start, high watermark and end, as readers see them.
    offsets: [Offset; 3],
    role: PartitionRole,
    is_suspect: bool,
    holes: usize,
    registration: Option<u64>,
    retention: Option<Duration>,
}

impl Broker {
    /// Drains the disk's trace, which would grow without bound, and records its failures.
    pub fn drain_disk_trace(&mut self) {
        let mut failed = self.disk.take_trace().into_iter().filter(|event| !event.succeeded);
        self.has_lost_data |=
            failed.any(|event| matches!(event.operation, Operation::Write(..) | Operation::Sync(_)));
    }

    /// Whether its disk was ever replaced or rolled back, or failed to write or sync.
    pub fn has_lost_data(&mut self) -> bool {
        self.drain_disk_trace();
        self.has_lost_data
    }
}

impl RunningBroker {
    /// The open partitions that changed since the last call, with their retention.
    pub fn take_changed_partitions(&mut self) -> Vec<(PartitionHandle, Option<Duration>)> {
        let mut changed = Vec::new();
        for (id, held) in self.held.iter_mut().filter(|(_, held)| held.shared.is_open()) {
            let reader = held.handle.reader();
            let seen = Some(ReplicaState {
                ends: self.shard.ends(*id),
                offsets: [reader.log_start(), reader.high_watermark(), reader.end_offset()],
                role: held.handle.role(),
                is_suspect: held.shared.is_suspect(),
                holes: held.handle.holes().offsets.len(),
                registration: self.registration,
                retention: held.config.retention,
            });
            if held.seen != seen {
                held.seen = seen;
                changed.push((held.handle.clone(), held.config.retention));
            }
        }
        changed
    }

    /// The intact records of its replica, if the log can be read.
    pub fn scan_log(&self, id: TopicPartition) -> Option<LogContents> {
        let store = Store { disk: Arc::new(self.disk.clone()), dir: TOPICS_DIR.into() };
        self.held.get(&id)?.shared.survey(&store).ok()
    }

    /// The epoch and the high watermark, if it was a settled leader of this partition after its last round.
    pub fn settled_high_watermark(&self, id: TopicPartition) -> Option<(LeaderEpoch, Offset)> {
        let ReplicaState { role, offsets: [_, high_watermark, _], .. } = self.held.get(&id)?.seen.as_ref()?;
        (role.is_leading && role.is_settled).then_some((role.leader_epoch, *high_watermark))
    }

    /// The committed and synced end of each non-suspect log at the last check.
    pub fn safe_ends(&self) -> BTreeMap<TopicPartition, Offset> {
        let safe_end = |held: &Replica| {
            let ReplicaState { ends, offsets: [_, high_watermark, _], .. } = held.seen.as_ref()?;
            Some(ends.as_ref()?.durable_end.min(*high_watermark))
        };
        let trusted = self.held.iter().filter(|(_, held)| !held.shared.is_suspect());
        trusted.filter_map(|(id, held)| Some((*id, safe_end(held)?))).collect_map()
    }
}
