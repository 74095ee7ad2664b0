//! Plans promotions. The engine's [`check_promotion`] decides; this file asks the source and the leaders.
//!
//! Nothing is remembered between attempts, so any broker can continue a promotion that another has begun.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::mirror::promotion::{Obstacle, SourceLogBounds, TopicSurvey, check_promotion};
use quire_engine::mirror::reconcile::SourceTopics;
use quire_engine::mirror::settings::find_differences;
use quire_host::metadata_log::Metadata;
use quire_node::mirror_source::settings::copy_settings;
use quire_node::mirror_source::{
    OffsetSpec, ResponseError, Source, SourceError, SourceGroup, SourceMetadata, explain,
};
use quire_protocol::advice::Sentence;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, TopicId, command, limits, sentence};
use quire_shard::error::{RequestError, Result};
use tokio::time::{Instant, sleep_until, timeout};

use super::admin::{MirrorAdmin, TopicSelection, copying_by_source, not_possible, topic_names};
use super::omissions;
use super::peer::first_sentences;
use super::status::partitions_of;

/// How long the source's ends must stand still. A producer that pauses for longer is not noticed.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// These two leave time for the controller within a client's default request timeout.
const CHECK_TIME_MAX: Duration = Duration::from_secs(22);
const GROUPS_NAMED_MAX: usize = 10;
const LEADERS_WAIT_MAX: Duration = Duration::from_secs(2);

/// How a promotion ends the copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PromotionMode {
    /// At the source's ends.
    Planned,
    /// At the source's ends, even if groups or hidden topics stay behind.
    PlannedAcceptingLosses,
    /// At the restore points, for topics that have one.
    Forced,
    /// Wherever they are.
    ForcedKeepingAll,
}

impl PromotionMode {
    pub fn is_forced(self) -> bool {
        matches!(self, PromotionMode::Forced | PromotionMode::ForcedKeepingAll)
    }
}

/// The result of one attempt.
#[derive(Default)]
pub struct PromotionPlan {
    /// The topics that are ready, with the source's ends.
    ready: Vec<(Arc<Topic>, PartitionEnds)>,
    pub waiting_for: Vec<Sentence>,
    pub warnings: Vec<Sentence>,
    /// The groups and the hidden topics that would stay behind at the source.
    losses: Vec<String>,
}

type PartitionEnds = Vec<(PartitionIndex, Offset)>;

/// The source's responses at one moment.
struct Survey {
    /// In the order of the topics.
    topics: Vec<TopicSurvey>,
    /// Why a group with members may have been missed.
    failure: Option<String>,
}

impl MirrorAdmin {
    /// Checks the topics that are still being copied. Either all of them are ready, or none.
    pub async fn plan_promotion(
        &self,
        selection: &TopicSelection,
        topics: &[Arc<Topic>],
        mode: PromotionMode,
    ) -> Result<PromotionPlan> {
        if let Some(topic) = topics.iter().find(|topic| topic.mirror_state() == MirrorState::Returning) {
            return Err(not_possible(sentence!(
                "\"{}\" is returning: repeat '{}', or make it writable again with --force",
                topic.name,
                command!("mirror return")
            )));
        }
        let sources = copying_by_source(topics);
        let checks =
            try_join_all(sources.iter().map(|(source, topics)| self.check_source(source, selection, topics)));
        let plans = timeout(CHECK_TIME_MAX, checks).await.unwrap_or_else(|_| {
            let why = sentence!(
                "the source has not responded to all checks within {} seconds; if this lasts, promote fewer topics at once, or use \
                 --force if the source is lost",
                CHECK_TIME_MAX.as_secs()
            );
            Ok(vec![PromotionPlan::waiting(vec![why])])
        })?;
        let mut whole = PromotionPlan::default();
        for plan in plans {
            whole.ready.extend(plan.ready);
            whole.waiting_for.extend(plan.waiting_for);
            whole.warnings.extend(plan.warnings);
            whole.losses.extend(plan.losses);
        }
        if !whole.waiting_for.is_empty() {
            return Ok(PromotionPlan::waiting(first_sentences(whole.waiting_for)));
        }
        if let Some((first, others)) = whole.losses.split_first()
            && mode == PromotionMode::Planned
        {
            let more =
                if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
            return Err(not_possible(format!("{first}{more}. To promote despite that, add --accept-loss")));
        }

        let warnings = first_sentences(whole.losses.drain(..).map(Sentence::from).chain(whole.warnings));
        Ok(PromotionPlan { warnings, ..whole })
    }

    /// Takes the source's last known ends from the leaders that respond.
    pub async fn plan_forced_promotion(&self, topics: &[Arc<Topic>]) -> PromotionPlan {
        let mut topics = topics.to_vec();
        topics.retain(|topic| topic.active_mirror().is_some_and(|mirror| !mirror.is_forced));
        let reports = self.collect_reports(&Vec::from_iter(partitions_of(&topics))).await;
        let ready = topics.iter().map(|topic| {
            let ends = topic
                .partitions
                .iter()
                .filter_map(|it| Some((it.index, reports.copy(topic, it).ok()?.progress.source_end?)));
            (topic.clone(), ends.collect())
        });
        PromotionPlan { ready: ready.collect(), ..PromotionPlan::default() }
    }

    /// Waits a moment for the leaders' promotion offsets, and says for each topic that is not writable why.
    pub async fn wait_for_leaders(&self, topics: &[Arc<Topic>]) -> Vec<Sentence> {
        let mut images = self.mirrors.cluster.metadata.changes();
        let is_done =
            |image: &Arc<Image>| topics.iter().all(|topic| missing_leader(image, topic.id).is_none());
        drop(timeout(LEADERS_WAIT_MAX, images.wait_for(is_done)).await);
        let image = images.borrow().clone();
        first_sentences(topics.iter().filter_map(|topic| missing_leader(&image, topic.id)))
    }

    async fn check_source(
        &self,
        name: &str,
        selection: &TopicSelection,
        topics: &[Arc<Topic>],
    ) -> Result<PromotionPlan> {
        let source = self.source(name)?;
        let changed = || PromotionPlan::waiting(vec![sentence!("the topics of \"{name}\" have changed")]);
        if self.settled_topics(name, selection, topics).await?.is_none() {
            return Ok(changed());
        }

        let earlier = survey(source, topics).await?;
        let quiet_at = Instant::now() + QUIET_TIME;
        let mut first = self.check_topics(topics, &earlier, &earlier).await?;
        // The groups' offsets are limited to the copied records, so their last round must follow the complete copy.
        if first.waiting_for.is_empty() {
            let ids = Vec::from_iter(topics.iter().map(|topic| topic.id));
            match self.groups.copy_final_offsets(name, &ids, false).await {
                Ok(uncopied) => first.losses.extend(uncopied),
                Err(why) => {
                    first.waiting_for.push(sentence!("the groups' offsets are not copied yet: {why}"))
                }
            }
            let source_ids =
                Vec::from_iter(topics.iter().filter_map(|topic| topic.mirror.as_ref()?.topic_id));
            first.losses.extend(
                source.hidden_groups(&source_ids).await.map_err(source_failure)?.groups_warning(name),
            );
        }
        // An incomplete copy is surveyed again too, because waiting does not help while producers write.
        sleep_until(quiet_at).await;
        let second = self.check_topics(topics, &earlier, &survey(source, topics).await?).await?;
        let Some(listed) = self.settled_topics(name, selection, topics).await? else { return Ok(changed()) };
        let image = self.mirrors.cluster.metadata.image();
        let hidden =
            source.hidden_topics(listed.report.has_hidden_topics, &listed.selected_prefixes(&image)).await;
        let hidden = hidden.map_err(source_failure)?.topics_warning(name);
        match selection {
            TopicSelection::Prefix(_) => first.losses.extend(hidden),
            TopicSelection::Named(_) => first.warnings.extend(hidden.map(Sentence::from)),
        }
        first.warnings.extend(omissions::check_promotion(&image, &listed, selection.prefix(), topics)?);
        Ok(if second.waiting_for.is_empty() { first } else { second })
    }

    /// Follows the source's topics now, and returns them; `None` if the selection no longer has the same mirrors as `topics`.
    async fn settled_topics(
        &self,
        source: &str,
        selection: &TopicSelection,
        topics: &[Arc<Topic>],
    ) -> Result<Option<SourceTopics>> {
        let (metadata, listed) =
            self.read_topics(source).await.map_err(|error| source_failure(error.message))?;
        let failures = self.reconcile(&metadata, &listed).await;
        if let Some((_, why)) = failures.iter().find(|(name, _)| selection.contains(name)) {
            return Err(not_possible(why));
        }

        let image = self.mirrors.cluster.metadata.image();
        let selected = image.mirrored_topics().filter(|topic| selection.contains(&topic.name));
        let current = copying_by_source(selected).remove(source).unwrap_or_default();
        let state =
            |topic: &Arc<Topic>| (topic.id, topic.mirror.as_ref().map(|mirror| mirror.halts().count()));
        Ok(current.iter().map(state).eq(topics.iter().map(state)).then_some(listed))
    }

    async fn check_topics(
        &self,
        topics: &[Arc<Topic>],
        earlier: &Survey,
        later: &Survey,
    ) -> Result<PromotionPlan> {
        let reports = self.collect_reports(&Vec::from_iter(partitions_of(topics))).await;
        let mut plan = PromotionPlan::waiting(Vec::from_iter(later.failure.clone().map(Sentence::from)));
        for (topic, (earlier, later)) in topics.iter().zip(earlier.topics.iter().zip(&later.topics)) {
            let copies = Vec::from_iter(topic.partitions.iter().map(|it| reports.copy(topic, it)));
            match (check_promotion(topic, earlier, later, &copies), reports.warnings.get(&*topic.name)) {
                (Ok(ends), _) => {
                    let differences = find_differences(&topic.config, &later.settings).into_iter();
                    plan.warnings.extend(
                        differences.map(|it| sentence!("{}: {}", topic.name, it.describe(&topic.name))),
                    );
                    plan.ready.push((topic.clone(), ends));
                }
                (Err(Obstacle::Wait(why)), Some(warning)) => {
                    plan.waiting_for.push(sentence!("{why}; {warning}"))
                }
                (Err(Obstacle::Wait(why)), None) => plan.waiting_for.push(why),
                (Err(Obstacle::Refuse(why)), _) => return Err(not_possible(why)),
            }
        }
        Ok(plan)
    }
}

impl PromotionPlan {
    /// Returns as few requests as the controller's limit allows. Topics that share transactions stay together where that is possible,
    /// because the others would get later restore points.
    pub fn take_requests(&mut self, mode: PromotionMode) -> Vec<MirrorRequest> {
        let mut requests = Vec::<Vec<_>>::new();
        let mut room = 0;
        self.ready.sort_by_key(|(topic, _)| set_of(topic));
        for set in std::mem::take(&mut self.ready)
            .chunk_by(|(a, _), (b, _)| set_of(a).is_some() && set_of(a) == set_of(b))
        {
            if set.iter().map(|(topic, _)| topic.partitions.len()).sum::<usize>() > room {
                room = 0;
            }
            for (topic, ends) in set {
                match requests.last_mut().filter(|_| topic.partitions.len() <= room) {
                    Some(last) => last.push((topic.id, ends.clone())),
                    None => {
                        requests.push(vec![(topic.id, ends.clone())]);
                        room = limits::TOPIC_PARTITIONS_MAX as usize;
                    }
                }
                room -= topic.partitions.len();
            }
        }
        let (is_forced, keeps_all) = (mode.is_forced(), mode == PromotionMode::ForcedKeepingAll);
        requests.into_iter().map(|topics| MirrorRequest::Promote { topics, is_forced, keeps_all }).collect()
    }

    fn waiting(waiting_for: Vec<Sentence>) -> PromotionPlan {
        PromotionPlan { waiting_for, ..PromotionPlan::default() }
    }
}

async fn survey(source: &Source, topics: &[Arc<Topic>]) -> Result<Survey> {
    let names = topic_names(topics);
    let metadata = source.metadata(Some(&names)).await.map_err(source_failure)?;
    let settings = source.topic_settings(&names).await.map_err(source_failure)?;
    let consumers = consuming_groups(source, &metadata).await;
    let mut starts = source.offsets(&metadata, &names, OffsetSpec::Earliest).await;
    let mut ends = source.offsets(&metadata, &names, OffsetSpec::Latest).await;
    let mut stable = source.offsets(&metadata, &names, OffsetSpec::LastStable).await;
    let topics = names.iter().map(|name| {
        let topic = metadata.topics.get(name);
        let error = topic.and_then(|topic| ResponseError::try_from_code(topic.error));
        let is_missing = error == Some(ResponseError::UnknownTopicOrPartition);
        let described = settings[name].as_ref();
        let error = error.filter(|error| *error != ResponseError::LeaderNotAvailable).or(described.err().copied());
        if let Some(error) = error.filter(|_| !is_missing) {
            return Err(not_possible(sentence!(
                "the source does not describe topic \"{name}\" or its settings: {}. Correct that, or promote this copy as it is \
                 with '{}'", explain(error), command!("mirror promote {} --force", name))));
        }
        let [starts, ends, stable] = [&mut starts, &mut ends, &mut stable].map(|all| {
            all.remove(name).into_iter().flatten().map(|offset| offset.map_err(|error| error.to_string()))
        });
        let logs = starts.zip(ends).zip(stable).map(|((start, end), stable)| {
            Ok(SourceLogBounds { start: start?, end: end?, last_stable: stable? })
        });
        Ok(TopicSurvey {
            cluster_id: metadata.cluster_id.clone(),
            topic_id: topic.and_then(|topic| topic.id),
            is_missing,
            settings: described.map(|it| copy_settings(it).settings).unwrap_or_default(),
            logs: logs.collect(),
            consuming_group: consumers.as_ref().ok().and_then(|groups| groups.get(name).cloned()),
        })
    });
    let topics = topics.collect::<Result<_>>()?;
    Ok(Survey {
        topics,
        failure: consumers.err().map(|error| format!("the source's groups are not known: {error}")),
    })
}

fn set_of(topic: &Topic) -> Option<TopicId> {
    Some(topic.mirror.as_ref()?.copied_point()?.set)
}

fn source_failure(error: impl Display) -> RequestError {
    not_possible(sentence!("{error}; if the source is lost, --force promotes the copy as it is"))
}

/// Returns a group with members for each topic that has one. Groups that the source's user may not describe are not mirrored.
async fn consuming_groups(
    source: &Source,
    metadata: &SourceMetadata,
) -> Result<BTreeMap<String, String>, SourceError> {
    let is_hidden = |error: &SourceError| {
        matches!(error.code(), Some(ResponseError::GroupAuthorizationFailed | ResponseError::GroupIdNotFound))
    };
    let mut listed = source.groups(metadata).await;
    listed.failures.pop().map_or(Ok(()), Err)?;
    listed.groups.retain(|group| !matches!(group.state.as_deref(), Some("Empty" | "Dead")));
    let subscriptions = source.subscriptions(&listed.groups).await;
    let mut subscribed = Vec::new();
    let mut unknown = Vec::new();
    for (group, subscription) in listed.groups.into_iter().zip(subscriptions) {
        match subscription.map(|it| (it.members, it.topics)) {
            // The group also consumes a topic that the user may not describe.
            Err(error) if error.code() == Some(ResponseError::TopicAuthorizationFailed) => {
                unknown.push(group)
            }
            Err(error) if !is_hidden(&error) => return Err(error),
            Err(_) | Ok((0, _)) => {}
            Ok((_, Some(topics))) => subscribed.push((group.name, topics)),
            Ok((_, None)) => unknown.push(group),
        }
    }
    let (shared, unknown): (Vec<_>, Vec<_>) = unknown.into_iter().partition(SourceGroup::is_share);
    let mut committed = source.group_offsets(&unknown).await;
    committed.extend(source.share_starts(&shared).await);
    for (group, offsets) in unknown.into_iter().chain(shared).zip(committed) {
        let offsets = offsets.or_else(|error| if is_hidden(&error) { Ok(Vec::new()) } else { Err(error) })?;
        subscribed.push((group.name, offsets.iter().map(|it| it.topic.to_string()).collect_set()));
    }
    Ok(subscribed
        .into_iter()
        .flat_map(|(group, topics)| topics.into_iter().map(move |topic| (topic, group.clone())))
        .collect_map())
}

/// Names the first partition of a topic whose promotion offset is missing.
fn missing_leader(image: &Image, id: TopicId) -> Option<String> {
    let topic = image.topic(id).filter(|topic| topic.mirror_state() != MirrorState::Writable)?;
    let mirror = topic.mirror.as_ref()?;
    let Some(partition) =
        topic.partitions.iter().find(|it| mirror.partition(it.index).promotion_offset.is_none())
    else {
        let groups =
            mirror.point.iter().flat_map(|point| point.groups.keys()).map(|group| format!("{group:?}"));
        return Some(format!(
            "{}: the restore point's offsets are not set yet; stop the consumers of {} if they already run on this cluster",
            topic.name,
            Vec::from_iter(groups.take(GROUPS_NAMED_MAX)).join(", ")
        ));
    };
    let why = match partition.leader {
        Some(leader) if partition.in_sync.len() >= topic.config.min_insync_replicas as usize => {
            format!("broker {leader} has not reported the promotion offset yet")
        }
        _ => "too few replicas are in sync to complete the promotion: start the brokers that are down"
            .to_owned(),
    };
    Some(format!("{}-{}: {why}", topic.name, partition.index))
}

#[cfg(test)]
mod tests {
    use quire_engine::controller::Request;
    use quire_shard::testing::SharedMetadata;

    use super::*;

    #[test]
    fn large_promotion_is_split_into_requests_that_the_controller_accepts() {
        let metadata = SharedMetadata::with_current_broker();
        let ready = [("a", 9999), ("b", 1), ("c", 1)]
            .map(|(name, count)| (metadata.start_mirror(name, count), Vec::new()));
        let requests = PromotionPlan { ready: ready.into(), ..PromotionPlan::default() }
            .take_requests(PromotionMode::Forced);
        assert_eq!(requests.len(), 2);
        for request in requests {
            metadata.apply_request(Request::Mirror(request)).expect("it is within the limit");
        }
        assert!(metadata.image().topics().all(|topic| topic.mirror_state() == MirrorState::Promoting));
    }
}
