//! Both ends of the request that asks leaders for the locks of a share group.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_base::tasks::join_all;
use quire_engine::share::OldestRecord;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_peers::peers::request_kind;
use quire_protocol::rpc::peer::{
    LogPosition, ShareStatus, ShareStatusRequest, ShareStatusResponse, request, response,
};
use quire_protocol::{BrokerId, CollectBTree, PartitionIndex, TopicId, TopicPartition, limits};

use super::{Shares, lock};

const PARTITIONS_PER_REQUEST: usize = 512;

pub(super) fn serve(shares: &Arc<Shares>) {
    shares.cluster.peers.register(
        request_kind!(ShareStatus),
        Arc::downgrade(shares),
        |shares, _, request| async move {
            let shares = shares.upgrade();
            let group = Arc::from(request.group);
            let asked = request.partitions.iter().take(PARTITIONS_PER_REQUEST);
            let found = asked.map(|position| shares.as_ref()?.own_status(&group, position));
            response::Body::ShareStatus(ShareStatusResponse {
                partitions: found.map(Option::unwrap_or_default).collect(),
            })
        },
    );
}

impl Shares {
    /// Omits the partitions that are not loaded, and those whose leader does not respond.
    pub async fn status(
        &self,
        group: &str,
        partitions: Vec<TopicPartition>,
    ) -> BTreeMap<TopicPartition, ShareStatus> {
        let image = self.cluster.metadata.image();
        let mut by_leader = BTreeMap::<BrokerId, Vec<TopicPartition>>::new();
        for id in partitions {
            if let Some(leader) = image.partition(id).and_then(|partition| partition.leader) {
                by_leader.entry(leader).or_default().push(id);
            }
        }
        let found =
            join_all(by_leader.into_iter().map(|(leader, ids)| self.status_at(leader, group, ids))).await;
        found.into_iter().flatten().filter(|(_, status)| status.is_loaded).collect_map()
    }

    async fn status_at(
        &self,
        leader: BrokerId,
        group: &str,
        partitions: Vec<TopicPartition>,
    ) -> Vec<(TopicPartition, ShareStatus)> {
        let encode = |id: &TopicPartition| LogPosition {
            topic_id: id.topic.0.to_vec().into(),
            partition: id.partition.0,
            offset: 0,
        };
        let mut found = Vec::new();
        for chunk in partitions.chunks(PARTITIONS_PER_REQUEST) {
            let partitions = chunk.iter().map(encode).collect();
            let body = request::Body::ShareStatus(ShareStatusRequest { group: group.to_owned(), partitions });
            let reply = self.cluster.peers.call_for_clients(leader, body, limits::GROUP_LIST_TIME_MAX).await;
            let Ok(response::Body::ShareStatus(reply)) = reply else { break };
            found.extend(chunk.iter().copied().zip(reply.partitions));
        }
        found
    }

    fn own_status(&self, group: &Arc<str>, asked: &LogPosition) -> Option<ShareStatus> {
        let id = TopicPartition {
            topic: TopicId::from_slice(&asked.topic_id)?,
            partition: PartitionIndex(asked.partition),
        };
        let share = lock(&self.led).get(&(group.clone(), id))?.clone();
        let state = lock(&share.state);
        let status = state.machine.as_ref()?.status(self.clock.now().time);
        let (holder, held_ms) = match status.oldest {
            OldestRecord::Acquired { member, held_for } => {
                (Some(member.0.to_string()), held_for.as_millis() as u64)
            }
            OldestRecord::Available | OldestRecord::Rejected => (None, 0),
        };
        Some(ShareStatus {
            is_loaded: true,
            start: status.start.0,
            holder,
            held_ms,
            deliveries: status.deliveries.into(),
            acquired: status.acquired,
            postponed: status.postponed,
            is_at_lock_limit: status.is_at_lock_limit,
            dead_letters: status.rejected,
            dead_letter_error: state.letter_error.clone().filter(|_| status.rejected > 0),
        })
    }
}
