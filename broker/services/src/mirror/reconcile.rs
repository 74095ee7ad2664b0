//! Creates, deletes and undeletes the followed topics as their source does. The engine's [`SourceTopics`] decides.
//!
//! The active controller does that in rounds, and any broker before a start or a planned promotion. Each change can be repeated.

use std::collections::BTreeMap;

use quire_base::tasks::join_all;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::controller::{Request, check_topic_name};
use quire_engine::mirror::reconcile::{Addition, SourceTopics};
use quire_host::metadata_log::Metadata;
use quire_node::mirror_source::{Source, SourceError, SourceMetadata};
use quire_peers::usage::topic_logs::TopicLogs;
use quire_protocol::advice::Sentence;
use quire_protocol::{CollectBTree, sentence};
use quire_shard::error::Result;

use super::admin::{MirrorAdmin, TopicSelection, not_possible};
use super::start::{StartRequest, is_internal};

const CREATIONS_AT_ONCE: usize = 64;

/// Why changes were not made, by topic name.
pub(super) type Failures = BTreeMap<String, Sentence>;

impl MirrorAdmin {
    /// Returns a source's topics with its report.
    pub async fn read_topics(&self, source: &str) -> Result<(SourceMetadata, SourceTopics)> {
        let source = self.source(source)?;
        let metadata = source.metadata(None).await.map_err(not_possible)?;
        let mut topics = list_topics(source, &metadata);
        self.add_report(source, &mut topics).await.map_err(not_possible)?;
        Ok((metadata, topics))
    }

    /// Returns whether the source has sent a report. The mirrors get its earlier partition counts at once.
    pub(super) async fn add_report(
        &self,
        source: &Source,
        topics: &mut SourceTopics,
    ) -> Result<bool, SourceError> {
        let image = self.mirrors.cluster.metadata.image();
        let copied = Vec::from_iter(topics.copied_ids(&image));
        match source.topic_report(image.cluster_id().unwrap_or_default(), &copied).await? {
            Some((cluster_id, report)) if cluster_id == topics.cluster_id => {
                self.follow_earlier_counts(&cluster_id, &report).await;
                topics.report = report;
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Makes all changes that are due.
    pub(super) async fn reconcile(&self, metadata: &SourceMetadata, topics: &SourceTopics) -> Failures {
        let mut failures = self.follow_deletions(topics).await;
        let mut additions = topics.additions(&self.mirrors.cluster.metadata.image());
        additions.retain(|(_, addition)| *addition == Addition::Create);
        let names = Vec::from_iter(additions.into_iter().map(|(name, _)| name));
        for names in names.chunks(CREATIONS_AT_ONCE) {
            failures.extend(self.follow_creations(&topics.source, metadata, names).await);
        }
        failures
    }

    /// Follows deletions and then undeletions, which may need their names.
    pub async fn follow_deletions(&self, topics: &SourceTopics) -> Failures {
        let local = &self.mirrors.cluster.metadata;
        let mut failures = Failures::new();
        let deleted = topics.deletions(&local.image());
        let measured = Vec::from_iter(deleted.iter().map(|topic| &**topic));
        let logs = TopicLogs::collect(&self.mirrors.cluster.peers, &measured).await;
        for topic in measured {
            let request = MirrorRequest::FollowDeletion {
                id: topic.id,
                keep_for: self.mirrors.undelete_time,
                size: logs.size(topic),
            };
            failures.extend(self.follow_change(&topic.name, "deleted", Ok(request)).await);
        }
        for (name, addition) in topics.additions(&local.image()) {
            if let Addition::Undelete(id) = addition {
                failures.extend(
                    self.follow_change(&name, "undeleted", Ok(MirrorRequest::FollowUndeletion(id))).await,
                );
            }
        }
        failures
    }

    async fn follow_creations(&self, source: &str, metadata: &SourceMetadata, names: &[String]) -> Failures {
        let request = StartRequest {
            source: source.to_owned(),
            topics: TopicSelection::Named(names.iter().cloned().collect_set()),
            first_topic: String::new(),
            replicas: None,
            accepts_gaps: false,
            return_step: None,
            follows: None,
        };
        let plans = match self.plan_starts(&request, metadata, names).await {
            Ok(plans) => Vec::from_iter(plans.into_iter().map(|plan| plan.map_err(Sentence::from))),
            Err(error) => names.iter().map(|_| Err(error.message.clone())).collect(),
        };
        let creations = Vec::from_iter(names.iter().zip(plans).map(|(name, plan)| {
            self.follow_change(name, "created", plan.map(|plan| MirrorRequest::FollowCreation(plan.request)))
        }));
        join_all(creations).await.into_iter().flatten().collect_map()
    }

    /// Returns the topic's entry of the [`Failures`].
    async fn follow_change(
        &self,
        topic: &str,
        change: &str,
        request: Result<MirrorRequest, Sentence>,
    ) -> Option<(String, Sentence)> {
        let local = &self.mirrors.cluster.metadata;
        let result = match request {
            Ok(request) => local.propose(Request::Mirror(request)).await.map_err(Sentence::new),
            Err(why) => Err(why),
        };
        let Err(why) = result else {
            tracing::info!(topic, "mirror {change}, as at the source");
            return None;
        };
        Some((topic.to_owned(), sentence!("\"{topic}\" was {change} at the source, but not here: {why}")))
    }
}

/// Returns the source's topics without its report. `metadata` must list all topics.
pub(super) fn list_topics(source: &Source, metadata: &SourceMetadata) -> SourceTopics {
    let listed = metadata
        .topics
        .iter()
        .filter(|(name, topic)| !is_internal(name, topic) && check_topic_name(name).is_ok());
    SourceTopics {
        source: source.name().to_owned(),
        cluster_id: metadata.cluster_id.clone(),
        listed: listed.map(|(name, topic)| (name.clone(), topic.id)).collect_map(),
        ..SourceTopics::default()
    }
}
