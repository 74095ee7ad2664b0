//! On the active controller: the rounds that follow each source's topics and their settings, and find what a failover would lack.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::controller::Request;
use quire_engine::controller::image::Topic;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::mirror::reconcile::SourceTopics;
use quire_engine::mirror::settings::find_differences;
use quire_engine::mirror::{SourceIdentity, find_mismatch};
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_node::mirror_source::settings::copy_settings;
use quire_node::mirror_source::{Hidden, Source, SourceError, SourceMetadata, SourceTopicSettings, explain};
use quire_protocol::advice::Sentence;
use quire_protocol::{CollectBTree, TopicId, sentence};
use tokio::time::{Instant, sleep};

use super::admin::{MirrorAdmin, active_sources, topic_names};
use super::omissions;
use super::reconcile::{Failures, list_topics};

/// The pause between rounds grows with the source, because each round lists all of its topics.
const INTERVAL_MIN: Duration = Duration::from_secs(3);
const INTERVAL_PER_TOPIC: Duration = Duration::from_millis(30);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// A followed source gets this many times as many rounds, because a failover loses the topics that are newer than the last one.
const FOLLOWING_RATE: u32 = 3;
/// How often a source without reports is asked for one, and how often a source is probed for hidden names.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// The result of the last round in which a source responded.
#[derive(Debug, Clone, Default)]
pub(super) struct SourceChanges {
    /// Why a mirror may keep fewer records than its source.
    pub(super) settings: BTreeMap<TopicId, Sentence>,
    /// `None` if the source has not responded to this controller.
    topics: Option<Arc<SourceTopics>>,
    failures: Failures,
    /// When the source was last found to send no reports.
    probed_at: Option<Instant>,
    may_hide_groups: bool,
    hidden_topics: Option<HiddenTopicsCheck>,
}

#[derive(Debug, Clone)]
struct HiddenTopicsCheck {
    at: Instant,
    reported: Option<bool>,
    prefixes: Vec<String>,
    result: Hidden,
}

impl MirrorAdmin {
    /// Each source has its own loop, so that a lost one does not delay the others.
    pub(super) async fn follow_sources(&self) {
        join_all(self.mirrors.sources.values().map(|source| self.run_rounds(source))).await;
        std::future::pending().await
    }

    /// Returns a sentence for each selected topic that a failover would lack, or would serve stale.
    pub(super) fn omitted_topics(&self, source: &str) -> Vec<Sentence> {
        let image = self.mirrors.cluster.metadata.image();
        let changes = self.changes.borrow().get(source).cloned().unwrap_or_default();
        let omitted = changes.topics.iter().flat_map(|topics| omissions::find_selected(&image, topics));
        let mut sentences =
            omitted.map(|(name, omission)| (name.clone(), omission.describe(source, &name))).collect_map();
        sentences.extend(changes.failures);
        sentences.into_values().collect()
    }

    /// Says that this controller cannot list the omitted topics.
    pub(super) fn unchecked_warning(&self, source: &str) -> Option<String> {
        let is_unchecked = self.changes.borrow().get(source)?.topics.is_none();
        is_unchecked.then(|| {
            format!("\"{source}\" has not responded to this controller: topics, groups or changed settings may be missing here")
        })
    }

    pub(super) fn hidden_topics(&self, source: &str) -> Hidden {
        let changes = self.changes.borrow();
        let check = changes.get(source).and_then(|changes| changes.hidden_topics.as_ref());
        check.map_or(Hidden::None, |check| check.result)
    }

    /// Whether the source is known to hide groups that read the mirrored topics.
    pub(super) fn has_hidden_groups(&self, source: &str) -> bool {
        self.mirrors.cluster.is_controller()
            && self.source(source).is_ok_and(|source| source.has_hidden_groups() == Some(true))
    }

    pub(super) fn hidden_groups_warning(&self, source: &str) -> Option<String> {
        let hidden = match self.has_hidden_groups(source) {
            true => Hidden::Certain,
            false if self.changes.borrow().get(source)?.may_hide_groups => Hidden::Possible,
            false => Hidden::None,
        };
        hidden.groups_warning(source)
    }

    async fn run_rounds(&self, source: &Source) {
        let cluster = &self.mirrors.cluster;
        let name = source.name();
        let mut last = SourceChanges::default();
        loop {
            let topic_count = last.topics.as_ref().map_or(0, |topics| topics.listed.len() as u32);
            let interval = (INTERVAL_PER_TOPIC * topic_count).clamp(INTERVAL_MIN, INTERVAL_MAX);
            let follows =
                cluster.metadata.image().followed_selections().any(|selection| *selection.source == *name);
            sleep(if follows { interval / FOLLOWING_RATE } else { interval }).await;

            match active_sources(&cluster.metadata.image()).remove(name) {
                Some(topics) if cluster.is_controller() => {
                    // The leaders report a source that does not respond.
                    last = self.follow_source(source, &topics, &last).await.unwrap_or(last);
                    self.changes.send_modify(|all| _ = all.insert(name.into(), last.clone()));
                }
                _ => {
                    last = SourceChanges::default();
                    self.changes.send_modify(|all| _ = all.remove(name));
                }
            }
        }
    }

    async fn follow_source(
        &self,
        source: &Source,
        topics: &[Arc<Topic>],
        last: &SourceChanges,
    ) -> Result<SourceChanges, SourceError> {
        let metadata = source.metadata(None).await?;
        let mut listed = list_topics(source, &metadata);
        let mut changes = SourceChanges::default();
        if last.probed_at.is_some_and(|at| at.elapsed() < PROBE_INTERVAL) {
            changes.probed_at = last.probed_at;
            changes.may_hide_groups = last.may_hide_groups;
        } else if !self.add_report(source, &mut listed).await? {
            changes.probed_at = Some(Instant::now());
            changes.may_hide_groups = source.refuses_some_groups(&metadata).await;
        }
        changes.failures = self.reconcile(&metadata, &listed).await;
        changes.hidden_topics = self.check_hidden_topics(source, &listed, last).await;
        changes.topics = Some(Arc::new(listed));

        let topics = Vec::from_iter(topics.iter().filter(|topic| is_same_topic(topic, &metadata)).cloned());
        let described = source.describe_topic_settings(&topic_names(&topics)).await?;
        for topic in &topics {
            let warning = match &described[&*topic.name] {
                Ok(settings) => self.follow_settings(source, topic, settings).await?,
                Err(error) => Some(sentence!("the source does not return its settings: {}", explain(*error))),
            };
            changes.settings.extend(warning.map(|warning| (topic.id, warning)));
        }
        Ok(changes)
    }

    /// Keeps the last result for a while, because the source may log each probe as a denial.
    async fn check_hidden_topics(
        &self,
        source: &Source,
        listed: &SourceTopics,
        last: &SourceChanges,
    ) -> Option<HiddenTopicsCheck> {
        let image = self.mirrors.cluster.metadata.image();
        let reported = listed.report.has_hidden_topics;
        let selected = listed.selected_prefixes(&image);
        let prefixes = Vec::from_iter(selected.iter().map(ToString::to_string));
        let is_current = last.hidden_topics.as_ref().is_some_and(|check| {
            check.at.elapsed() < PROBE_INTERVAL && check.reported == reported && check.prefixes == prefixes
        });

        if !is_current && let Ok(result) = source.hidden_topics(reported, &selected).await {
            return Some(HiddenTopicsCheck { at: Instant::now(), reported, prefixes, result });
        }
        last.hidden_topics.clone()
    }

    /// Has the controller apply the source's changes. Returns why the mirror may still keep fewer records than the source.
    async fn follow_settings(
        &self,
        source: &Source,
        topic: &Topic,
        described: &SourceTopicSettings,
    ) -> Result<Option<Sentence>, SourceError> {
        let copied = copy_settings(&described.values);
        let inherited = copied.inherited(described);
        let settings = copied.settings;
        let tracking = topic.mirror.as_ref().and_then(|mirror| mirror.tracking.as_ref());
        if tracking.is_none_or(|tracking| tracking.settings == settings && tracking.inherited == inherited) {
            let mut differences = find_differences(&topic.config, &settings).into_iter();
            return Ok(differences.find(|it| it.keeps_less).map(|it| it.describe(&topic.name)));
        }
        // The source's brokers take turns to respond, and one with outdated metadata must not undo a change.
        let confirmed = source.describe_topic_settings(&[topic.name.to_string()]).await?;
        if confirmed[&*topic.name].as_ref() == Ok(described) {
            let request = MirrorRequest::FollowSettings { id: topic.id, settings, inherited };
            match self.mirrors.cluster.metadata.propose(Request::Mirror(request)).await {
                Ok(_) => {
                    tracing::info!(topic = %topic.name, "the source's settings changed, and the mirror follows")
                }
                Err(ProposeError::Refused(why)) => {
                    return Ok(Some(sentence!("the source's new settings cannot be applied: {why}")));
                }
                // The next round tries again.
                Err(_) => {}
            }
        }
        Ok(None)
    }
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
