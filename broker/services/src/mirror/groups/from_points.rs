//! Gives the groups the offsets of restore points: those that the controller has released, and at a forced promotion the stored ones.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use quire_engine::controller::image::Topic;
use quire_engine::group::Groups;
use quire_engine::group::request::SourceOffset;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_node::mirror_source::Source;
use quire_peers::coordinator::topic::{ensure_offsets_topic, partition_of};
use quire_peers::peers::PeerError;
use quire_protocol::cut::Cut;
use quire_protocol::rpc::peer::{PointOffsetsRequest, PointOffsetsResponse, request, response};
use quire_protocol::{
    BrokerId, CollectBTree, OFFSETS_TOPIC, Offset, TopicId, TopicPartition, group_name, limits,
};

use super::changes::{OffsetsByGroup, changed_offsets};
use super::snapshot::{Purpose, Snapshot};
use super::{GroupCopier, LastRound};

/// Why the groups did not get the released offsets. The next round tries again.
#[derive(Debug, thiserror::Error)]
pub(super) enum PointOffsetsError {
    #[error("{0}")]
    NoOffsetsTopic(String),
    #[error("there is no controller")]
    NoController,
    #[error(transparent)]
    Peer(PeerError),
    #[error("broker {0} sent the response to another request")]
    UnexpectedResponse(BrokerId),
    #[error("the offsets are malformed")]
    Malformed,
    #[error("a group coordinator has moved")]
    CoordinatorMoved,
}

impl GroupCopier {
    /// Writes the changes among the offsets that the controller has released for these topics.
    pub(super) async fn copy_from_points(
        &self,
        source: &Source,
        topics: Vec<Arc<Topic>>,
    ) -> Result<LastRound, PointOffsetsError> {
        let metadata = &self.mirrors.cluster.metadata;
        ensure_offsets_topic(metadata)
            .await
            .map_err(|error| PointOffsetsError::NoOffsetsTopic(error.message.into()))?;
        let mut snapshot = Snapshot {
            led: self.led_partitions(&metadata.image()),
            ..Snapshot::new(Purpose::Follow, topics)
        };
        let response =
            self.ask_controller(source.name(), snapshot.led.keys().map(|index| index.0).collect()).await?;
        let mut cut = Message::decode(response.cut)
            .ok()
            .and_then(Cut::from_stored)
            .ok_or(PointOffsetsError::Malformed)?;
        cut.retain(|id, _| snapshot.topics.contains_key(&id.topic));
        let taken_at = cut
            .topics()
            .into_iter()
            .filter_map(|topic| {
                let age =
                    Duration::from_millis(response.now.saturating_sub(cut.time_of(topic).0).max(0) as u64);
                Some((topic, snapshot.read_at.checked_sub(age)?))
            })
            .collect_map();
        let complete_at =
            taken_at.values().copied().min().filter(|_| taken_at.len() == snapshot.topics.len());

        snapshot.add_offsets_of(&cut);
        self.copy_settings_of_new_groups(source, &mut snapshot).await;

        let written = self.written.lock().await;
        if snapshot.led != self.led_partitions(&metadata.image()) {
            return Err(PointOffsetsError::CoordinatorMoved);
        }
        snapshot
            .add_removals(&cut, self.coordinators.inspect_all(Groups::copied_offsets).await.collect_map());
        let limit = |id: TopicPartition| {
            // A planned promotion has read newer offsets from the source.
            taken_at.get(&id.topic).filter(|at| written.get(&id.topic) <= Some(at))?;
            Some(snapshot.topics[&id.topic].mirror.as_ref()?.point.as_ref()?.partition(id.partition).end)
        };
        let requests = changed_offsets(&snapshot.groups, &self.copied_offsets().await, limit);
        self.send(requests, &mut snapshot).await;
        drop(written);

        let late = response.late_topic_ids.iter().filter_map(|id| TopicId::from_slice(id));
        let late = late.filter(|id| snapshot.topics.contains_key(id)).collect_set();
        if !late.is_empty() {
            let warning = format!(
                "group offsets may be ahead of the records copied to {}",
                snapshot.name_topics(&late)
            );
            snapshot.warnings.insert(0, warning);
        }
        Ok(LastRound { complete_at, ..snapshot.into_round() })
    }

    /// Writes the offsets that the metadata have for these promoting topics.
    pub(super) async fn go_back(&self, topics: Vec<Arc<Topic>>) -> Snapshot {
        let image = self.mirrors.cluster.metadata.image();
        let mut snapshot =
            Snapshot { led: self.led_partitions(&image), ..Snapshot::new(Purpose::GoBack, topics) };
        let count = image.topic_named(OFFSETS_TOPIC).map_or(1, |topic| topic.partitions.len());
        for (&topic, point) in
            snapshot.topics.iter().filter_map(|(id, it)| Some((id, it.mirror.as_ref()?.point.as_ref()?)))
        {
            for (group, offsets) in
                point.groups.iter().filter(|(it, _)| snapshot.led.contains_key(&partition_of(it, count)))
            {
                let offsets = offsets
                    .iter()
                    .map(|(&partition, it)| (TopicPartition { topic, partition }, Some(it.clone())));
                snapshot.groups.entry(group.clone()).or_default().extend(offsets);
            }
        }
        // The coordinators' memory may hold uncommitted offsets, so all are sent.
        let requests = changed_offsets(&snapshot.groups, &OffsetsByGroup::new(), |_| Some(Offset::MAX));
        self.send(requests, &mut snapshot).await;
        snapshot
    }

    /// On the controller, returns the released offsets of these coordinators' groups.
    pub(super) fn released_offsets(&self, request: &PointOffsetsRequest) -> Option<PointOffsetsResponse> {
        let count = self.mirrors.cluster.metadata.image().topic_named(OFFSETS_TOPIC)?.partitions.len();
        let (mut cut, late) = self.mirrors.points.inspect(&request.source, |tracker| {
            let (cut, late) = tracker.offsets();
            (cut.clone(), late.iter().map(|id| id.0.to_vec().into()).collect())
        })?;
        cut.groups.retain(|group, _| request.coordinators.contains(&partition_of(group, count).0));
        // One partition is enough to name a topic without offsets.
        let used = cut.groups.values().flat_map(|group| group.offsets.keys()).copied().collect_set();
        cut.partitions.retain(|id, _| id.partition.0 == 0 || used.contains(id));
        let now = self.mirrors.clock.now().timestamp.0;
        Some(PointOffsetsResponse { cut: cut.to_stored().encode_to_vec().into(), now, late_topic_ids: late })
    }

    async fn ask_controller(
        &self,
        source: &str,
        coordinators: Vec<u32>,
    ) -> Result<PointOffsetsResponse, PointOffsetsError> {
        let cluster = &self.mirrors.cluster;
        let controller = cluster.controller().ok_or(PointOffsetsError::NoController)?;
        let request =
            request::Body::PointOffsets(PointOffsetsRequest { source: source.to_owned(), coordinators });
        match cluster.peers.call_for_clients(controller, request, limits::PEER_MESSAGE_TIME_MAX).await {
            Ok(response::Body::PointOffsets(response)) => Ok(response),
            Ok(_) => Err(PointOffsetsError::UnexpectedResponse(controller)),
            Err(error) => Err(PointOffsetsError::Peer(error)),
        }
    }
}

impl Snapshot {
    /// Removes the `stored` offsets that a point lacks.
    fn add_removals(&mut self, cut: &Cut, stored: OffsetsByGroup) {
        let topics = cut.topics();
        for (group, offsets) in stored {
            let wanted = self.groups.entry(group).or_default();
            for id in offsets.into_keys().filter(|id| topics.contains(&id.topic)) {
                wanted.entry(id).or_insert(None);
            }
        }
    }

    fn add_offsets_of(&mut self, cut: &Cut) {
        for (name, group) in cut.groups.iter().filter(|(name, _)| group_name::check_len(name).is_ok()) {
            let offsets = group.offsets.iter().filter(|(_, it)| it.negative.is_none());
            let offsets = offsets.map(|(id, it)| {
                (*id, Some(SourceOffset { offset: it.offset, metadata: it.metadata.clone() }))
            });
            self.groups.entry(name.clone()).or_default().extend(offsets);
            self.share_groups.extend(group.is_share.then(|| name.clone()));
        }
    }
}
