//! Carries out the shards' [`Outgoing`] requests to other brokers and to the controller.
//!
//! `follower` keeps one replicate stream for each shard and leader, and `leader` serves the other end.
//! `proposals` sends ISR changes and suspect reports to the controller. `repair` fetches and serves the frames for holes.

mod dropped_records;
mod follower;
pub mod handover;
mod leader;
pub mod log_starts;
mod memory;
mod proposals;
mod repair;
#[cfg(test)]
mod tests;
mod watermark_delay;

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::FutureExt;
use quire_base::tasks::spawn;
use quire_host::metadata_log::Metadata;
use quire_protocol::{BrokerId, LeaderEpoch, TopicPartition};
use quire_shard::{Outgoing, Partitions};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

use crate::peers::{Peers, request_kind};
use crate::replication::memory::FrameMemory;
use crate::replication::proposals::{propose_isr_change, report_suspect_leader};

/// Starts serving followers, and carries out the shards' requests. The task ends with the shards.
pub fn start(
    peers: Peers,
    metadata: Arc<dyn Metadata>,
    partitions: Partitions,
    outgoing: mpsc::UnboundedReceiver<(usize, Outgoing)>,
    memory_bytes: usize,
) -> JoinHandle<()> {
    let task = ReplicationTask {
        broker: peers.own_id(),
        metadata: Arc::clone(&metadata),
        partitions: partitions.clone(),
        peers: peers.clone(),
        memory: FrameMemory::new(memory_bytes),
    };
    peers.register(request_kind!(Repair), partitions.clone(), repair::respond);
    peers.register_replicate_streams(move |from, features, send, recv| {
        leader::serve(partitions.clone(), Arc::clone(&metadata), from, features, send, recv)
    });
    spawn(task.run(outgoing))
}

struct ReplicationTask {
    broker: BrokerId,
    metadata: Arc<dyn Metadata>,
    partitions: Partitions,
    peers: Peers,
    memory: FrameMemory,
}

/// Suspect reports in flight, one task per replica. The limit is needed because a leader that is unaware of
/// the damage may add the replica to the ISR as fast as it is removed.
#[derive(Default)]
struct SuspectReports {
    /// The leader epoch of the report that must follow when the task ends, if one must.
    partitions: HashMap<TopicPartition, Option<LeaderEpoch>>,
    tasks: JoinSet<TopicPartition>,
}

impl SuspectReports {
    /// Returns whether the report can be sent now. Otherwise it waits, and of those that wait the latest epoch is kept.
    fn admit(&mut self, partition: TopicPartition, found_in: LeaderEpoch) -> bool {
        let next = self.partitions.entry(partition).and_modify(|next| *next = (*next).max(Some(found_in)));
        next.or_default().is_none()
    }

    /// Ends a report, and returns the leader epoch of the one that waited for it.
    fn finish(&mut self, partition: TopicPartition) -> Option<LeaderEpoch> {
        self.partitions.remove(&partition).flatten()
    }
}

impl ReplicationTask {
    /// Runs until every shard has stopped. Dropping the future closes all streams.
    async fn run(self, mut outgoing: mpsc::UnboundedReceiver<(usize, Outgoing)>) {
        let mut under_way = JoinSet::new();
        let mut streams = HashMap::new();
        let mut reports = SuspectReports::default();
        loop {
            let (shard, wanted) = tokio::select! {
                wanted = outgoing.recv() => match wanted {
                    Some(wanted) => wanted,
                    None => return,
                },
                Some(_) = under_way.join_next(), if !under_way.is_empty() => continue,
                Some(tasks) = reports.tasks.join_next(), if !reports.tasks.is_empty() => {
                    if let Ok(partition) = tasks
                        && let Some(found_in) = reports.finish(partition)
                    {
                        self.report_suspect(&mut reports, partition, found_in);
                    }
                    continue;
                }
            };
            let router = self.partitions.router().clone();
            let metadata = Arc::clone(&self.metadata);
            match wanted {
                Outgoing::Connect(uplink) => {
                    let key = (shard, uplink.leader());
                    let stream = follower::maintain_stream(
                        uplink,
                        shard,
                        router,
                        self.peers.clone(),
                        metadata,
                        self.memory.clone(),
                    );
                    streams.insert(key, under_way.spawn(stream.boxed()));
                }
                Outgoing::Disconnect(leader) => {
                    if let Some(stream) = streams.remove(&(shard, leader)) {
                        stream.abort();
                    }
                }
                Outgoing::FetchFrames { partition, source, offsets } => {
                    under_way.spawn(
                        repair::fetch_frames(self.peers.clone(), router, source, partition, offsets).boxed(),
                    );
                }
                Outgoing::Refill(request) => self.partitions.request_refill(request),
                Outgoing::Propose { partition, proposal } => {
                    under_way.spawn(
                        propose_isr_change(metadata, router, self.broker, partition, proposal).boxed(),
                    );
                }
                Outgoing::ReportSuspect { partition, found_in } => {
                    self.report_suspect(&mut reports, partition, found_in)
                }
                Outgoing::ReportDrop { partition, leader_epoch } => {
                    let report =
                        dropped_records::report(metadata, router, self.broker, partition, leader_epoch);
                    under_way.spawn(report.boxed());
                }
                Outgoing::ReportSuspectLeader { partition, leader, leader_epoch } => {
                    under_way.spawn(report_suspect_leader(metadata, partition, leader, leader_epoch).boxed());
                }
            }
        }
    }

    fn report_suspect(&self, reports: &mut SuspectReports, partition: TopicPartition, found_in: LeaderEpoch) {
        if reports.admit(partition, found_in) {
            let metadata = Arc::clone(&self.metadata);
            reports
                .tasks
                .spawn(proposals::report_suspect(metadata, self.broker, partition, found_in).boxed());
        }
    }
}
