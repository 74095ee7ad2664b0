//! Carries markers from this broker's transaction coordinators to the leaders of partitions and groups, and writes them there.
//!
//! Each marker is tried once. The coordinator's machine decides when it is repeated.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_base::tasks::join_all;
use quire_engine::transaction::request::{MarkerOutcome, MarkerStatus, Markers, Participant, Request};
use quire_host::clock::{Clock, SystemClock};
use quire_node::shutdown::Stopping;
use quire_peers::coordinator::Coordinators;
use quire_protocol::batch::Marker;
use quire_protocol::{BrokerId, TopicId, command, limits};
use quire_shard::Partitions;
use quire_shard::error::Result;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Transactions, peer};

/// Writes markers to the partitions and groups that this broker leads.
pub(super) struct MarkerWriter {
    pub(super) partitions: Partitions,
    pub(super) groups: Coordinators,
    pub(super) clock: SystemClock,
}

/// One marker for one participant.
struct MarkerWrite {
    transactional_id: Arc<str>,
    marker: Marker,
    participant: Participant,
}

/// The destination of a marker according to this broker's metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Destination {
    Broker(BrokerId),
    NoLeader,
    /// The partition has no leader. It still needs the marker, or the transaction would hang there after an undeletion.
    SoftDeleted(TopicId),
    /// The topic is gone for good, so the marker counts as written.
    Deleted,
}

impl MarkerWriter {
    /// Writes all markers concurrently, and returns the outcome of each.
    pub(super) async fn write_all(&self, markers: Vec<(Marker, Participant)>) -> Vec<MarkerOutcome> {
        join_all(markers.into_iter().map(|(marker, participant)| self.write_in_time(marker, participant)))
            .await
    }

    async fn write_in_time(&self, marker: Marker, participant: Participant) -> MarkerOutcome {
        let time_limit = limits::MARKER_COMMIT_TIME_MAX;
        let reason = match timeout(time_limit, self.write(marker, &participant)).await {
            Ok(Ok(status)) => return Ok(status),
            Ok(Err(error)) => error.message.into(),
            Err(_) => format!("the in-sync replicas did not store the marker within {time_limit:?}"),
        };
        tracing::debug!(?participant, reason, "a marker was not written");
        Err(reason.into())
    }

    async fn write(&self, marker: Marker, participant: &Participant) -> Result<MarkerStatus> {
        match participant {
            Participant::Partition(id) => {
                self.partitions.leader_replica(*id)?.write_marker(marker, self.clock.now().timestamp).await
            }
            Participant::Group(group) => {
                self.groups.write_group_marker(group, marker).await.map(|()| MarkerStatus::Written)
            }
        }
    }
}

impl Transactions {
    /// Sends markers until shutdown. Those that are requested at the same time share a request to each other broker.
    pub(super) async fn send_markers(
        self: Arc<Self>,
        mut requested: mpsc::UnboundedReceiver<Markers>,
        mut stopping: Stopping,
    ) {
        let mut tasks = JoinSet::new();
        let mut ready = Vec::new();
        loop {
            tokio::select! {
                1.. = requested.recv_many(&mut ready, limits::MARKERS_PER_REQUEST_MAX) => {}
                Some(ended) = tasks.join_next() => ended.expect("sending markers does not panic"),
                () = stopping.wait_for_stop() => return tasks.shutdown().await,
            }
            for (destination, writes) in self.batch_by_destination(std::mem::take(&mut ready)) {
                tasks.spawn(Arc::clone(&self).deliver(destination, writes));
            }
        }
    }

    fn batch_by_destination(&self, ready: Vec<Markers>) -> Vec<(Destination, Vec<MarkerWrite>)> {
        let here = Destination::Broker(self.runners.broker);
        let (mut batches, mut filling) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for Markers { transactional_id, marker, participants } in ready {
            for participant in participants {
                let destination = self.destination(&participant);
                let batch = filling.entry(destination).or_default();
                batch.push(MarkerWrite { transactional_id: transactional_id.clone(), marker, participant });
                if batch.len() == limits::MARKERS_PER_REQUEST_MAX {
                    batches.extend(filling.remove_entry(&destination));
                }
            }
            // A local batch saves nothing, and a slow partition would delay the other transactions in it.
            batches.extend(filling.remove_entry(&here));
        }
        batches.extend(filling);
        batches
    }

    fn destination(&self, participant: &Participant) -> Destination {
        let leader = match participant {
            Participant::Partition(id) => {
                let image = self.runners.metadata.image();
                match image.partition(*id).map(|partition| partition.leader) {
                    Some(None) if image.is_soft_deleted(id.topic) => {
                        return Destination::SoftDeleted(id.topic);
                    }
                    Some(leader) => leader,
                    // A partition is added to a transaction only if the coordinator's metadata has it.
                    None => return Destination::Deleted,
                }
            }
            Participant::Group(group) => self.local.groups.locate(group).ok().map(|location| location.leader),
        };
        leader.map_or(Destination::NoLeader, Destination::Broker)
    }

    /// Writes a batch, and reports the results to the coordinators.
    async fn deliver(self: Arc<Self>, destination: Destination, writes: Vec<MarkerWrite>) {
        let results = match destination {
            Destination::Broker(broker) => {
                let results = self.write_at(broker, &writes).await;
                let with_broker = |reason| format!("broker {broker}: {reason}").into();
                results.into_iter().map(|result| result.map_err(with_broker)).collect()
            }
            Destination::NoLeader => vec![Err("the partition has no leader".into()); writes.len()],
            Destination::SoftDeleted(topic) => {
                let purge = command!("topic delete {} --purge --if-exists", topic).to_string();
                let reason = format!(
                    "a deleted topic's partition has no leader; start its brokers, or erase it: {purge}"
                );
                vec![Err(reason.into()); writes.len()]
            }
            Destination::Deleted => vec![Ok(MarkerStatus::Written); writes.len()],
        };
        let mut reports: Vec<(Markers, MarkerOutcome)> = Vec::new();
        for (MarkerWrite { transactional_id, marker, participant }, result) in writes.into_iter().zip(results)
        {
            match reports.last_mut() {
                Some((last, last_result)) if last.marker == marker && *last_result == result => {
                    last.participants.push(participant);
                }
                _ => reports
                    .push((Markers { transactional_id, marker, participants: vec![participant] }, result)),
            }
        }
        for (markers, result) in reports {
            // A coordinator that misses a result repeats the marker.
            if let Ok(location) = self.runners.locate(&markers.transactional_id) {
                let report = Request::MarkerResult { markers, result };
                let _ = self.runners.send_to("", location.partition, report).await;
            }
        }
    }

    async fn write_at(&self, broker: BrokerId, writes: &[MarkerWrite]) -> Vec<MarkerOutcome> {
        let markers = writes.iter().map(|write| (write.marker, write.participant.clone())).collect();
        if broker == self.runners.broker {
            return self.local.write_all(markers).await;
        }
        tokio::select! {
            results = peer::send_markers(&self.peers, broker, markers) => results,
            // A broker that has died sends no response.
            () = self.wait_for_new_leaders(Destination::Broker(broker), writes) => {
                vec![Err("leaders changed before it responded".into()); writes.len()]
            }
        }
    }

    async fn wait_for_new_leaders(&self, destination: Destination, writes: &[MarkerWrite]) {
        let mut images = self.runners.metadata.changes();
        while writes.iter().all(|write| self.destination(&write.participant) == destination) {
            if images.changed().await.is_err() {
                return;
            }
        }
    }
}
