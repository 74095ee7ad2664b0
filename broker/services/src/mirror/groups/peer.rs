//! The requests between brokers: for the ends of copies, for the offsets of restore points, and for the last round of a promotion.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quire_base::tasks::join_all;
use quire_engine::controller::Image;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_peers::coordinator::topic::ensure_offsets_topic;
use quire_peers::peers::{failure, request_kind};
use quire_protocol::rpc::peer::{
    CopyEnd, CopyEndsRequest, CopyEndsResponse, CopyGroupsRequest, CopyGroupsResponse, LogPosition, request,
    response,
};
use quire_protocol::sync::lock;
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, OFFSETS_TOPIC, PartitionIndex, TopicId, TopicPartition, limits,
};
use tokio::time::timeout;

use super::snapshot::{Purpose, Snapshot, keeps_history};
use super::{GroupCopier, shortened};
use crate::mirror::admin::missing_section;

const PARTITIONS_PER_REQUEST: usize = 4096;
const ROUND_TIME_MAX: Duration = Duration::from_secs(15);

pub(super) fn serve(copier: &Arc<GroupCopier>) {
    let peers = &copier.mirrors.cluster.peers;
    peers.register(request_kind!(CopyEnds), Arc::downgrade(copier), |copier, _, request| async move {
        let Some(copier) = copier.upgrade() else { return stopping() };
        let image = copier.mirrors.cluster.metadata.image();
        let ends = request.partitions.iter().map(|it| copier.own_end(&image, it).unwrap_or_default());
        response::Body::CopyEnds(CopyEndsResponse { ends: ends.collect() })
    });
    peers.register(request_kind!(PointOffsets), Arc::downgrade(copier), |copier, _, request| async move {
        let released = copier.upgrade().and_then(|copier| copier.released_offsets(&request));
        let not_ready =
            || failure(ErrorCode::Unavailable, "the controller has not begun to follow the restore points");
        released.map_or_else(not_ready, response::Body::PointOffsets)
    });
    peers.register(request_kind!(CopyGroups), Arc::downgrade(copier), |copier, _, request| async move {
        let Some(copier) = copier.upgrade() else { return stopping() };
        let late =
            |_| Err(format!("the group offsets were not copied within {} s", ROUND_TIME_MAX.as_secs()));
        response::Body::CopyGroups(
            match timeout(ROUND_TIME_MAX, copier.sync(request)).await.unwrap_or_else(late) {
                Ok(warnings) => CopyGroupsResponse { error: None, warnings },
                Err(error) => CopyGroupsResponse { error: Some(error), warnings: Vec::new() },
            },
        )
    });
}

impl GroupCopier {
    /// Makes every coordinator commit the last offsets for these topics: the source's, once the records have been copied, or in a forced
    /// promotion those of the restore points. Returns warnings about the groups that did not get theirs. An error is a reason to try again.
    pub(crate) async fn copy_final_offsets(
        &self,
        source: &str,
        topics: &[TopicId],
        is_forced: bool,
    ) -> Result<Vec<String>, String> {
        let cluster = &self.mirrors.cluster;
        let mut by_leader = BTreeMap::<BrokerId, Vec<u32>>::new();
        for partition in
            ensure_offsets_topic(&cluster.metadata).await.map_err(|error| error.message)?.partitions.iter()
        {
            let leader = partition
                .leader
                .ok_or_else(|| format!("partition {} of {OFFSETS_TOPIC} has no leader", partition.index))?;
            by_leader.entry(leader).or_default().push(partition.index.0);
        }
        let ask = |(broker, coordinators)| async move {
            let topic_ids = topics.iter().map(|id| id.0.to_vec().into()).collect();
            let body = request::Body::CopyGroups(CopyGroupsRequest {
                source: source.to_owned(),
                topic_ids,
                coordinators,
                is_forced,
            });
            match cluster
                .peers
                .call_for_clients(broker, body, ROUND_TIME_MAX + limits::PEER_MESSAGE_TIME_MAX)
                .await
            {
                Ok(response::Body::CopyGroups(reply)) => reply.error.map_or(Ok(reply.warnings), Err),
                Ok(_) => Err(format!("broker {broker} sent the response to another request")),
                Err(error) => Err(error.to_string()),
            }
        };
        Ok(try_join_all(by_leader.into_iter().map(ask)).await?.concat())
    }

    async fn sync(&self, request: CopyGroupsRequest) -> Result<Vec<String>, String> {
        let broker = self.mirrors.cluster.broker;
        let name = &request.source;
        let ids = request.topic_ids.iter().filter_map(|id| TopicId::from_slice(id)).collect_set();
        let image = self.mirrors.cluster.metadata.image();
        let topics = ids.iter().filter_map(|id| image.topic(*id)).cloned();
        let (promoting, mut copying): (Vec<_>, Vec<_>) =
            topics.partition(|topic| topic.mirror.as_ref().is_some_and(|mirror| mirror.awaits_offsets()));
        copying.retain(|topic| topic.mirror_state() == MirrorState::Copying);
        let is_current = |snapshot: &Snapshot| {
            let leads_all =
                request.coordinators.iter().all(|index| snapshot.led.contains_key(&PartitionIndex(*index)));
            let is_current = leads_all && snapshot.topics.len() == ids.len();
            is_current.then_some(()).ok_or_else(|| format!("the metadata of broker {broker} is changing"))
        };
        let snapshot = if request.is_forced {
            let snapshot = self.go_back(promoting).await;
            is_current(&snapshot).map(|()| snapshot)?
        } else {
            let source = self.mirrors.sources.get(name).ok_or_else(|| missing_section(broker, name))?;
            let mut snapshot = self.read(source, copying.clone(), Purpose::Promote).await?;
            is_current(&snapshot)?;
            self.write(&mut snapshot).await;
            snapshot.warnings.extend(self.copy_share_settings(source, &copying).await?);
            snapshot
        };
        if let Some(error) = snapshot.error {
            return Err(error);
        }
        snapshot
            .warnings
            .iter()
            .for_each(|warning| tracing::warn!(source = %name, "before a promotion: {warning}"));
        Ok(shortened(snapshot.warnings))
    }

    /// Like [`GroupCopier::reported_ends`], for the partitions whose source is known to have the copied history.
    pub(super) async fn copy_ends(
        &self,
        partitions: Vec<TopicPartition>,
    ) -> BTreeMap<TopicPartition, CopyEnd> {
        self.reported_ends(partitions).await.into_iter().filter(|(_, end)| end.is_known).collect_map()
    }

    /// Asks the partitions' leaders how far they have copied.
    pub(in crate::mirror) async fn reported_ends(
        &self,
        partitions: Vec<TopicPartition>,
    ) -> BTreeMap<TopicPartition, CopyEnd> {
        let image = self.mirrors.cluster.metadata.image();
        let mut by_leader = BTreeMap::<BrokerId, Vec<TopicPartition>>::new();
        for id in partitions {
            if let Some(leader) = image.partition(id).and_then(|partition| partition.leader) {
                by_leader.entry(leader).or_default().push(id);
            }
        }
        let found = join_all(by_leader.into_iter().map(|(leader, ids)| self.copy_ends_at(leader, ids))).await;
        found.into_iter().flatten().collect_map()
    }

    async fn copy_ends_at(
        &self,
        leader: BrokerId,
        partitions: Vec<TopicPartition>,
    ) -> Vec<(TopicPartition, CopyEnd)> {
        let encode = |id: &TopicPartition| LogPosition {
            topic_id: id.topic.0.to_vec().into(),
            partition: id.partition.0,
            offset: 0,
        };
        let mut found = Vec::new();
        for chunk in partitions.chunks(PARTITIONS_PER_REQUEST) {
            let body =
                request::Body::CopyEnds(CopyEndsRequest { partitions: chunk.iter().map(encode).collect() });
            let reply = self
                .mirrors
                .cluster
                .peers
                .call_for_clients(leader, body, limits::PEER_MESSAGE_TIME_MAX)
                .await;
            let Ok(response::Body::CopyEnds(reply)) = reply else { break };
            found.extend(chunk.iter().copied().zip(reply.ends));
        }
        found
    }

    fn own_end(&self, image: &Image, asked: &LogPosition) -> Option<CopyEnd> {
        let id = TopicPartition {
            topic: TopicId::from_slice(&asked.topic_id)?,
            partition: PartitionIndex(asked.partition),
        };
        // This also stops a coordinator whose metadata does not show the promotion yet.
        let mirror = image.topic(id.topic)?.mirror.as_ref().filter(|it| it.state == MirrorState::Copying)?;
        let replica = self.mirrors.partitions.leader_replica(id).ok().filter(|it| it.role().is_settled)?;
        let progress = lock(&self.mirrors.progress)
            .get(&id)
            .filter(|it| it.leader_epoch == replica.leader_epoch())
            .cloned();
        let high_watermark = replica.reader().high_watermark();
        let copied_to = match &mirror.partition(id.partition).halt {
            Some(halt) => Some(keeps_history(halt.kind).then_some(halt.offset)?),
            None => progress.as_ref().filter(|it| it.is_verified).map(|it| it.copied_to),
        };
        let (now, unbroken_since) =
            (self.mirrors.clock.now().time, progress.as_ref().and_then(|it| it.unbroken_since));
        Some(CopyEnd {
            is_known: copied_to.is_some(),
            high_watermark: high_watermark.0,
            copied_to: copied_to.unwrap_or_default().0,
            committed_end: progress.as_ref().map(|it| it.copied_to.min(high_watermark).0),
            unbroken_ms: unbroken_since.map_or(0, |since| now.since(since).as_millis() as u64),
        })
    }
}

fn stopping() -> response::Body {
    failure(ErrorCode::ShuttingDown, "the broker is shutting down")
}
