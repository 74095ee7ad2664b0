//! Heartbeats of Kafka's consumer protocol (KIP-848) and of share groups (KIP-932): permissions and patterns.
//!
//! A pattern is matched at its member's first heartbeat after each change of topics or permissions, against the topics that the member
//! may consume. New topics and changed permissions therefore take effect within one heartbeat interval, also after a change of
//! coordinator.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use quire_base::tasks::spawn_blocking;
use quire_engine::controller::Image;
use quire_engine::controller::image::acls::Acls;
use quire_engine::group::classic::request::JoinGroup;
use quire_engine::group::classic::subscription::decode_topics;
use quire_engine::group::request::{
    Heartbeat, HeartbeatResponse, PatternMatches, Rematch, Request, Response,
};
use quire_engine::group::topics::TopicNames;
use quire_engine::group::{CoordinatorError, Generation};
use quire_engine::shared_map::SharedMap;
use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, TopicId, is_internal_topic, limits};
use quire_shard::error::RequestError;

use super::access::{self, GroupAction, Operation, Requester, Resource};
use super::caller::Caller;
use super::groups::AuthorizedGroup;
use super::topic_pattern::{PatternError, TopicPattern};

/// How many patterns a broker matches at once. One user may take three, so that it cannot block the others.
pub(super) const PATTERN_MATCHERS: usize = 4;

/// A connection's latest matches. They are valid until the permissions change.
#[derive(Default)]
pub(super) struct MatchCache(Mutex<Option<(Weak<Acls>, MatchState)>>);

/// A pattern's matches among the topics that it has been tried on.
#[derive(Clone, Default)]
struct MatchState {
    matches: PatternMatches,
    tried: SharedMap<Arc<str>, TopicId>,
}

impl MatchCache {
    fn get(&self, image: &Image, source: &str) -> Option<MatchState> {
        let (acls, state) = self.lock().clone()?;
        (acls.as_ptr() == Arc::as_ptr(image.acls()) && *state.matches.source == *source).then_some(state)
    }

    /// Stores no more matches than a member may have.
    fn put(&self, image: &Image, matches: &PatternMatches) {
        let fits = matches.topics.len() <= limits::GROUP_CONSUMER_TOPICS_MAX;
        let state = MatchState { matches: matches.clone(), tried: image.topic_names().clone() };
        *self.lock() = fits.then(|| (Arc::downgrade(image.acls()), state));
    }

    /// Keeps the coordinator's copy of equal matches, so that later heartbeats compare only addresses.
    fn share(&self, topics: &TopicNames) {
        if let Some((_, state)) = self.lock().as_mut().filter(|(_, state)| state.matches.topics == *topics) {
            state.matches.topics = Arc::clone(topics);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<(Weak<Acls>, MatchState)>> {
        lock(&self.0)
    }
}

impl MatchState {
    /// Tries the new topics, and drops the deleted ones. Internal topics never match, so that an administrator's `.*` does not read them.
    fn update(
        self,
        topics: &SharedMap<Arc<str>, TopicId>,
        may_consume: impl Fn(&str) -> bool,
    ) -> Result<PatternMatches, PatternError> {
        let MatchState { mut matches, tried } = self;
        let mut pattern = TopicPattern::compile(&matches.source)?;
        for change in tried.diff(topics) {
            let name = change.key;
            if change.after.is_some()
                && !is_internal_topic(name)
                && pattern.matches(name)?
                && may_consume(name)
            {
                Arc::make_mut(&mut matches.topics).insert(Arc::clone(name));
            } else if matches.topics.contains(name) {
                Arc::make_mut(&mut matches.topics).remove(name);
            }
        }
        Ok(matches)
    }
}

/// Why a heartbeat failed.
#[derive(Debug, thiserror::Error)]
pub enum HeartbeatError {
    #[error("{}", .0.message)]
    GroupDenied(RequestError),
    #[error("{}", .0.message)]
    TopicDenied(RequestError),
    /// A share group could not get its settings, or has other settings than the member states.
    #[error("{}", .0.message)]
    Settings(RequestError),
    #[error(transparent)]
    Pattern(#[from] PatternError),
    #[error(transparent)]
    Rejected(#[from] CoordinatorError),
}

impl From<HeartbeatError> for RequestError {
    fn from(error: HeartbeatError) -> RequestError {
        match error {
            HeartbeatError::GroupDenied(error)
            | HeartbeatError::TopicDenied(error)
            | HeartbeatError::Settings(error) => error,
            HeartbeatError::Rejected(error) => error.into(),
            HeartbeatError::Pattern(_) => RequestError::invalid(error.to_string()),
        }
    }
}

/// Handles a heartbeat, whose `pattern` has no matches yet. Returns `None` if the member left.
pub async fn heartbeat(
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
    }
    let is_matched = heartbeat.pattern.is_some();
    let principal = Arc::clone(&heartbeat.principal);
    let Response::Heartbeat(mut response) = group.send_raw(Request::Heartbeat(heartbeat)).await? else {
        return Ok(None);
    };
    if let Some(record) = response.with_pattern.take().filter(|_| !is_matched)
        && let Some(known) = &record.pattern
    {
        caller.matches.share(&record.topics);
        let pattern = match_pattern(caller, &known.source).await?;
        if !record.has_matches(&pattern) {
            let member = Arc::clone(&response.member);
            let depends_on_host = caller.image().acls().depends_on_host(&principal);
            let rematch = Rematch { group: Arc::clone(&name), member, principal, pattern, depends_on_host };
            group.send_raw(Request::Rematch(rematch)).await?;
            response.interval = response.interval.min(limits::GROUP_HEARTBEAT_INTERVAL_MIN);
        }
    }
    Ok(Some(response))
}

/// Returns the topics of a classic member's subscription that it may not consume. They matter if the coordinator assigns, which
/// refuses a subscription with more topics than are checked here.
pub fn denied_topics(caller: &Caller, join: &JoinGroup) -> BTreeSet<Arc<str>> {
    let image = caller.image();
    let topics = join.protocols.first().and_then(|first| decode_topics(&first.metadata)).unwrap_or_default();
    let topics = topics.into_iter().take(limits::GROUP_CONSUMER_TOPICS_MAX);
    topics
        .filter(|topic| {
            !access::is_allowed(&image, caller.requester(), Operation::Read, Resource::Topic(topic))
        })
        .collect_set()
}

/// Returns the matching topics that the caller may consume. Matches on a blocking thread, because a complex pattern takes milliseconds.
pub async fn match_pattern(caller: &Caller, source: &Arc<str>) -> Result<PatternMatches, HeartbeatError> {
    let image = caller.image();
    if let Some(state) =
        caller.matches.get(&image, source).filter(|state| state.tried == *image.topic_names())
    {
        return Ok(state.matches);
    }
    let permit = caller.context.memory.pattern_matchers.open_account(&caller.principal).reserve(1).await;
    let image = caller.image();
    let principal = caller.principal.clone();
    let host = Some(caller.host);
    let mut state = caller.matches.get(&image, source).unwrap_or_default();
    state.matches.source = Arc::clone(source);
    let matching = spawn_blocking(move || {
        let _permit = permit;
        let requester = Requester { principal: &principal, host };
        let may_consume =
            |name: &str| access::is_allowed(&image, requester, Operation::Read, Resource::Topic(name));
        state.update(image.topic_names(), may_consume).map(|matches| (image, matches))
    });
    let (image, matches) = matching.await.map_err(|_| CoordinatorError::NotCoordinator)??;
    caller.matches.put(&image, &matches);
    Ok(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches_of_a<const N: usize>(names: [&str; N]) -> PatternMatches {
        PatternMatches { source: "a.*".into(), topics: Arc::new(names.map(Arc::from).into()) }
    }

    #[test]
    fn matches_are_cached_for_one_pattern_and_version_of_the_permissions() {
        let cache = MatchCache::default();
        let image = Image::default();
        cache.put(&image, &matches_of_a(["ab"]));
        assert_eq!(cache.get(&image.clone(), "a.*").map(|state| state.matches), Some(matches_of_a(["ab"])));
        assert!(cache.get(&image, "b.*").is_none());
        drop(image);
        assert!(cache.get(&Image::default(), "a.*").is_none());
    }

    #[test]
    fn only_new_topics_are_tried() {
        let topics = |names: &[&str]| {
            SharedMap::from_iter(names.iter().map(|name| (Arc::<str>::from(*name), TopicId([1; 16]))))
        };
        let state = MatchState {
            matches: matches_of_a(["a-deleted", "a-kept"]),
            tried: topics(&["a-deleted", "a-kept"]),
        };
        let updated =
            state.update(&topics(&["a-denied", "a-kept", "a-new", "b-new"]), |name| name.ends_with("new"));
        assert_eq!(updated, Ok(matches_of_a(["a-kept", "a-new"])));
    }
}
