//! Follows the partition counts of a source. The active controller adds the partitions that the source has added.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::controller::Request;
use quire_engine::controller::image::Topic;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::controller::topics::keys::{self, KeysReport, KeysRequest};
use quire_engine::mirror::reconcile::TopicReport;
use quire_engine::mirror::{SourceIdentity, find_mismatch};
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_protocol::advice::Sentence;
use quire_protocol::{CollectBTree, Timestamp, TopicId, sentence};

use super::admin::{MirrorAdmin, copying_by_source, topic_names};

const INTERVAL: Duration = Duration::from_secs(3);

impl MirrorAdmin {
    pub(super) async fn follow_partition_counts(&self) {
        let cluster = &self.mirrors.cluster;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let sources = if cluster.is_controller() {
                copying_by_source(cluster.metadata.image().mirrored_topics())
            } else {
                BTreeMap::new()
            };
            let warnings =
                join_all(sources.iter().map(|(source, topics)| self.add_partitions(source, topics))).await;
            self.warnings.send_replace(warnings.into_iter().flatten().collect_map());
        }
    }

    /// Stores the earlier partition counts that a source reports. After a promotion, a hash fits the copied keys only by those counts.
    pub(super) async fn follow_earlier_counts(&self, cluster_id: &str, report: &TopicReport) {
        let local = &self.mirrors.cluster.metadata;
        let image = local.image();
        let requests = Vec::from_iter(image.mirrored_topics().filter_map(|topic| {
            let mirror = topic.active_mirror().filter(|mirror| *mirror.cluster_id == *cluster_id)?;
            let counts = report.earlier_counts.get(&mirror.topic_id?)?;
            let request = KeysRequest { id: topic.id, report: KeysReport::SourceCounts(counts.clone()) };
            keys::decide(&image, Timestamp::NONE, &request).map(|_| request)
        }));

        for request in requests {
            // The next round tries again.
            if local.propose(Request::Keys(request)).await.is_err() {
                return;
            }
        }
    }

    /// Returns the controller's refusals. The leaders report a source that does not respond, or that has other topics.
    async fn add_partitions(&self, source: &str, topics: &[Arc<Topic>]) -> Vec<(TopicId, Sentence)> {
        let mut refusals = Vec::new();
        let Ok(source) = self.source(source) else { return refusals };
        let Ok(metadata) = source.metadata(Some(&topic_names(topics))).await else { return refusals };
        for topic in topics {
            let (Some(mirror), Some(current)) = (&topic.mirror, metadata.topics.get(&*topic.name)) else {
                continue;
            };
            let found =
                SourceIdentity { cluster_id: &metadata.cluster_id, topic_id: current.id, is_missing: false };
            let is_same = find_mismatch(mirror, found).is_none();
            // Without topic ids, only a halt shows that the source's topic is another one.
            let can_continue =
                mirror.topic_id.is_some() || mirror.halts().all(|(_, halt)| halt.kind.can_resume(true));
            if !is_same || !can_continue || current.partitions.len() <= topic.partitions.len() {
                continue;
            }
            let id = topic.id;
            let partitions = current.partitions.len() as u32;
            match self
                .mirrors
                .cluster
                .metadata
                .propose(Request::Mirror(MirrorRequest::AddPartitions { id, partitions }))
                .await
            {
                Ok(_) => {
                    tracing::info!(topic = %topic.name, partitions, "partitions added, as at the source")
                }
                Err(ProposeError::Refused(why)) => {
                    let have = topic.partitions.len();
                    refusals.push((
                        id,
                        sentence!("only {have} of the source's {partitions} partitions are copied: {why}"),
                    ));
                }
                Err(_) => break,
            }
        }
        refusals
    }
}
