//! Heartbeats of Kafka's consumer protocol (KIP-848): permissions, patterns and the feature level.
//!
//! A pattern is matched at its member's first heartbeat after each change of the metadata, against the topics that the member
//! may consume. New topics and changed permissions therefore take effect within one heartbeat interval, also after a change of
//! coordinator.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use quire_engine::controller::{self, Feature, Image};
use quire_engine::group::classic::request::JoinGroup;
use quire_engine::group::classic::subscription::decode_topics;
use quire_engine::group::request::{
    Heartbeat, HeartbeatResponse, PatternMatches, Rematch, Request, Response,
};
use quire_engine::group::{CoordinatorError, Generation};
use quire_protocol::{ErrorCode, is_internal_topic, limits};

use super::access::{self, GroupAction, Operation, Requester, Resource};
use super::audit;
use super::caller::Caller;
use super::groups::AuthorizedGroup;
use super::topic_pattern::{PatternError, TopicPattern};
use crate::error::RequestError;
use crate::metadata_log::ProposeError;

/// Patterns that a broker matches at once.
pub(super) const PATTERN_MATCHERS: usize = 2;

/// A connection's latest matches. They are valid until the metadata changes.
#[derive(Default)]
pub(super) struct MatchCache(Mutex<Option<(Weak<Image>, PatternMatches)>>);

impl MatchCache {
    fn get(&self, image: &Arc<Image>, source: &str) -> Option<PatternMatches> {
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (matched_in, matches) = cached.as_ref()?;
        (matched_in.as_ptr() == Arc::as_ptr(image) && *matches.source == *source).then(|| matches.clone())
    }

    /// Stores no more matches than a member may have.
    fn put(&self, image: Weak<Image>, matches: &PatternMatches) {
        let fits = matches.topics.len() <= limits::GROUP_CONSUMER_TOPICS_MAX;
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = fits.then(|| (image, matches.clone()));
    }
}

/// Why a heartbeat failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HeartbeatError {
    #[error("{}", .0.message)]
    GroupDenied(RequestError),
    #[error("{}", .0.message)]
    TopicDenied(RequestError),
    #[error(transparent)]
    Pattern(#[from] PatternError),
    #[error("group.protocol=consumer is not available yet, use group.protocol=classic: {0}")]
    OlderBroker(ProposeError),
    #[error("the cluster's feature level could not be raised, try again: {0}")]
    LevelNotRaised(ProposeError),
    #[error(transparent)]
    Rejected(#[from] CoordinatorError),
}

/// Handles a heartbeat, whose `pattern` has no matches yet. Returns `None` if the member left.
pub(crate) async fn heartbeat(
    caller: &Caller,
    mut heartbeat: Heartbeat,
) -> Result<Option<HeartbeatResponse>, HeartbeatError> {
    let name = Arc::clone(&heartbeat.group);
    let group =
        AuthorizedGroup::authorize(caller, GroupAction::Join, &name).map_err(HeartbeatError::GroupDenied)?;
    for topic in heartbeat.topics.iter().flatten() {
        access::authorize(caller, Operation::Describe, Resource::Topic(topic))
            .map_err(HeartbeatError::TopicDenied)?;
    }
    if let Some(pattern) = heartbeat.pattern.as_mut().filter(|pattern| !pattern.source.is_empty()) {
        *pattern = match_pattern(caller, &pattern.source).await?;
    }
    if heartbeat.epoch == Generation::JOIN_EPOCH {
        heartbeat.validate_join()?;
        enable_feature(caller).await?;
    }
    let (is_matched, principal) = (heartbeat.pattern.is_some(), Arc::clone(&heartbeat.principal));
    let Response::Heartbeat(mut response) = group.send_raw(Request::Heartbeat(heartbeat)).await? else {
        return Ok(None);
    };
    if let Some(record) = response.with_pattern.take().filter(|_| !is_matched)
        && let Some(known) = &record.pattern
    {
        let pattern = match_pattern(caller, &known.source).await?;
        if !record.has_matches(&pattern) {
            let member = Arc::clone(&response.member);
            group
                .send_raw(Request::Rematch(Rematch { group: Arc::clone(&name), member, principal, pattern }))
                .await?;
            response.interval = response.interval.min(limits::GROUP_HEARTBEAT_INTERVAL_MIN);
        }
    }
    Ok(Some(response))
}

/// Returns the topics of a classic member's subscription that it may not consume. They matter if the coordinator assigns, which
/// refuses a subscription with more topics than are checked here.
pub(crate) fn denied_topics(caller: &Caller, join: &JoinGroup) -> BTreeSet<Arc<str>> {
    let image = caller.image();
    let topics = join.protocols.first().and_then(|first| decode_topics(&first.metadata)).unwrap_or_default();
    let topics = topics.into_iter().take(limits::GROUP_CONSUMER_TOPICS_MAX);
    topics
        .filter(|topic| {
            !access::is_allowed(&image, caller.requester(), Operation::Read, Resource::Topic(topic))
        })
        .collect()
}

/// Raises the feature level before the first member is stored, because older brokers cannot read its record.
async fn enable_feature(caller: &Caller) -> Result<(), HeartbeatError> {
    if caller.image().is_enabled(Feature::ConsumerGroups) {
        return Ok(());
    }
    match audit::propose(caller, controller::Request::enable_feature(Feature::ConsumerGroups)).await {
        Ok(_) => Ok(()),
        // A controller on another broker reports an older broker by the code alone.
        Err(ProposeError::Refused(refusal)) if refusal.code() == ErrorCode::NotPossible => {
            Err(HeartbeatError::OlderBroker(refusal.into()))
        }
        Err(error) => Err(HeartbeatError::LevelNotRaised(error)),
    }
}

/// Matches on a blocking thread, because a complex pattern takes milliseconds.
async fn match_pattern(caller: &Caller, source: &Arc<str>) -> Result<PatternMatches, HeartbeatError> {
    if let Some(matches) = caller.matches.get(&caller.image(), source) {
        return Ok(matches);
    }
    let permit = Arc::clone(&caller.context.memory.pattern_matchers).acquire_owned().await;
    let (image, principal, source) = (caller.image(), caller.principal.clone(), Arc::clone(source));
    let (matched_in, host) = (Arc::downgrade(&image), Some(caller.host));
    let matching = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        matching_topics(&image, Requester { principal: &principal, host }, source)
    });
    let matches = matching.await.map_err(|_| CoordinatorError::NotCoordinator)??;
    caller.matches.put(matched_in, &matches);
    Ok(matches)
}

/// Internal topics never match, so that an administrator's `.*` does not read them.
fn matching_topics(
    image: &Image,
    requester: Requester,
    source: Arc<str>,
) -> Result<PatternMatches, PatternError> {
    let mut pattern = TopicPattern::compile(&source)?;
    let mut matches = PatternMatches { source, ..PatternMatches::default() };
    for topic in image.topics().filter(|topic| !is_internal_topic(&topic.name)) {
        if pattern.matches(&topic.name)?
            && access::is_allowed(image, requester, Operation::Read, Resource::Topic(&topic.name))
        {
            matches.topics.insert(Arc::clone(&topic.name));
        }
    }
    Ok(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_are_cached_for_one_image_and_pattern() {
        let new_image = Arc::<Image>::default;
        let (cache, image) = (MatchCache::default(), new_image());
        let matches = PatternMatches { source: "a.*".into(), topics: ["ab".into()].into() };
        cache.put(Arc::downgrade(&image), &matches);
        assert_eq!(cache.get(&image, "a.*"), Some(matches));
        assert_eq!(cache.get(&image, "b.*"), None);
        drop(image);
        assert_eq!(cache.get(&new_image(), "a.*"), None);
    }
}
