//! On the active controller: follows the settings of the source's topics, and finds the source's new topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::controller::image::Topic;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::controller::{Image, Request, check_topic_name};
use quire_engine::mirror::settings::find_differences;
use quire_engine::mirror::{SourceIdentity, find_mismatch};
use quire_protocol::TopicId;
use quire_shard::metadata_log::{Metadata, ProposeError};

use super::admin::{MirrorAdmin, copying_by_source, topic_names};
use super::settings::copy_settings;
use super::source::{Source, SourceError, SourceMetadata, explain};
use super::start::is_internal;

/// The pause between rounds grows with the source, because each round lists all of its topics.
const INTERVAL_MIN: Duration = Duration::from_secs(3);
const INTERVAL_PER_TOPIC: Duration = Duration::from_millis(30);
const INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The result of the last round in which a source responded.
#[derive(Debug, Clone, Default)]
pub(super) struct SourceChanges {
    /// Why a mirror may keep fewer records than its source.
    pub(super) settings: BTreeMap<TopicId, String>,
    /// The source's topics that a start selected by prefix, and that do not exist here.
    pub(super) unmirrored: Vec<String>,
    topic_count: u32,
}

impl MirrorAdmin {
    pub(super) async fn follow_sources(&self) {
        let cluster = &self.mirrors.cluster;
        loop {
            let topic_count = self.changes.borrow().values().map(|it| it.topic_count).max().unwrap_or(0);
            tokio::time::sleep((INTERVAL_PER_TOPIC * topic_count).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
            let sources = if cluster.is_controller() {
                copying_by_source(cluster.metadata.image().mirrored_topics())
            } else {
                BTreeMap::new()
            };
            let rounds = sources.iter().map(|(name, topics)| async move {
                // The leaders report a source that does not respond.
                let found = self.follow_source(self.source(name).ok()?, topics).await.ok();
                Some((name.clone(), found.or_else(|| self.changes.borrow().get(name).cloned())?))
            });
            self.changes.send_replace(join_all(rounds).await.into_iter().flatten().collect());
        }
    }

    /// Returns the source's topics that were not mirrored in the last round, and still do not exist here.
    pub(super) fn unmirrored_topics(&self, source: &str) -> Vec<String> {
        let image = self.mirrors.cluster.metadata.image();
        let changes = self.changes.borrow();
        let names = changes.get(source).into_iter().flat_map(|it| &it.unmirrored);
        names.filter(|name| image.topic_named(name).is_none()).cloned().collect()
    }

    async fn follow_source(
        &self,
        source: &Source,
        topics: &[Arc<Topic>],
    ) -> Result<SourceChanges, SourceError> {
        let metadata = source.metadata(None).await?;
        let image = self.mirrors.cluster.metadata.image();
        let mut changes = SourceChanges {
            settings: BTreeMap::new(),
            unmirrored: find_unmirrored(&image, source.name(), &metadata),
            topic_count: metadata.topics.len() as u32,
        };
        let topics = Vec::from_iter(topics.iter().filter(|topic| is_same_topic(topic, &metadata)).cloned());
        let described = source.topic_settings(&topic_names(&topics)).await?;
        for topic in &topics {
            let warning = match &described[&*topic.name] {
                Ok(settings) => self.follow_settings(source, topic, settings).await?,
                Err(error) => Some(format!("the source does not return its settings: {}", explain(*error))),
            };
            changes.settings.extend(warning.map(|warning| (topic.id, warning)));
        }
        Ok(changes)
    }

    /// Has the controller apply the source's changes. Returns why the mirror may still keep fewer records than the source.
    async fn follow_settings(
        &self,
        source: &Source,
        topic: &Topic,
        described: &BTreeMap<String, String>,
    ) -> Result<Option<String>, SourceError> {
        let settings = copy_settings(described).settings;
        let tracking = topic.mirror.as_ref().and_then(|mirror| mirror.tracking.as_ref());
        if tracking.is_none_or(|tracking| tracking.settings == settings) {
            let mut differences = find_differences(&topic.config, &settings).into_iter();
            return Ok(differences.find(|it| it.keeps_less).map(|it| it.describe(&topic.name)));
        }
        // The source's brokers take turns to respond, and one with outdated metadata must not undo a change.
        let confirmed = source.topic_settings(&[topic.name.to_string()]).await?;
        if confirmed[&*topic.name].as_ref().is_ok_and(|it| copy_settings(it).settings == settings) {
            let request = MirrorRequest::FollowSettings { id: topic.id, settings };
            match self.mirrors.cluster.metadata.propose(Request::Mirror(request)).await {
                Ok(_) => {
                    tracing::info!(topic = %topic.name, "the source's settings changed, and the mirror follows")
                }
                Err(ProposeError::Refused(why)) => {
                    return Ok(Some(format!("the source's new settings cannot be applied: {why}")));
                }
                // The next round tries again.
                Err(_) => {}
            }
        }
        Ok(None)
    }
}

/// Returns the source's topics that match the prefix of an earlier start and do not exist here. `metadata` must list all topics.
fn find_unmirrored(image: &Image, source: &str, metadata: &SourceMetadata) -> Vec<String> {
    let prefixes = started_prefixes(image, source, metadata);
    let selected =
        mirrorable_topics(metadata).filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
    selected.filter(|name| image.topic_named(name).is_none()).map(str::to_owned).collect()
}

/// Returns the prefixes of a source's earlier starts. A prefix counts while one of its topics is being copied.
pub(super) fn started_prefixes<'a>(
    image: &'a Image,
    source: &str,
    metadata: &SourceMetadata,
) -> BTreeSet<&'a str> {
    let mirrors = image.mirrored_topics().filter_map(|topic| topic.active_mirror());
    let mirrors = mirrors.filter(|it| *it.source == *source && *it.cluster_id == *metadata.cluster_id);
    mirrors.filter_map(|it| it.tracking.as_ref()?.prefix.as_deref()).collect()
}

pub(super) fn mirrorable_topics(metadata: &SourceMetadata) -> impl Iterator<Item = &str> {
    let topics = metadata.topics.iter().filter(|(name, topic)| !is_internal(name, topic));
    topics.map(|(name, _)| name.as_str()).filter(|name| check_topic_name(name).is_ok())
}

/// The leaders halt a mirror whose topic the source has deleted or replaced.
fn is_same_topic(topic: &Topic, metadata: &SourceMetadata) -> bool {
    let found = metadata.topics.get(&*topic.name);
    let identity = SourceIdentity {
        cluster_id: &metadata.cluster_id,
        topic_id: found.and_then(|it| it.id),
        is_missing: found.is_none(),
    };
    topic.mirror.as_ref().is_some_and(|mirror| find_mismatch(mirror, identity).is_none())
}
