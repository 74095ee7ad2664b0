//! A member's subscription: the topics that it names, and those that its pattern matches.
//!
//! The matches are stored with the member, so a new coordinator needs neither the pattern's meaning nor permissions.

use std::sync::Arc;

use quire_protocol::{CollectBTree, Timestamp, limits};

use super::error::Result;
use super::heartbeat::{session_timeout, too_many_error};
use super::records::{MemberKind, MemberRecord, Pattern, Record};
use super::request::{Heartbeat, PatternMatches, Rematch};
use super::topics::TopicNames;
use super::{GroupUpdate, Groups};

impl Groups {
    pub(super) fn rematch(&mut self, now: Timestamp, request: &Rematch) -> Result<Vec<Record>> {
        let Rematch { group, member, principal, pattern, .. } = request;
        let before = self.member(group, member)?.0.clone();
        self.check_principal(group, member, principal)?;
        let is_current = before.pattern.as_ref().is_some_and(|known| known.source == pattern.source);
        if !is_current || before.has_matches(pattern) {
            return Ok(Vec::new());
        }
        let record = before.clone().with_subscription(None, Some(pattern));
        record.check_topic_count()?;
        self.check_partitions(group, member, &record.topics)?;
        self.check_growth_quota(group, member, &record)?;
        let growth = record.stored_bytes().saturating_sub(before.stored_bytes());
        let others = if request.depends_on_host { Vec::new() } else { self.rematch_others(request, growth) };
        let mut change = GroupUpdate::of(self, group, now);
        change.put_member(member, Some(before), record);
        for (other, record) in others {
            change.put_member(&other, None, record);
        }
        change.start_generation();
        Ok(change.finish())
    }

    /// Returns new records for the other members with the same pattern and principal, so that one generation serves them all.
    /// Members that exceed a limit or do not fit into the append are left to their own heartbeats. The sender's record grows
    /// by `growth` bytes.
    fn rematch_others(&self, request: &Rematch, mut growth: usize) -> Vec<(Arc<str>, MemberRecord)> {
        let Rematch { group, member, principal, pattern, .. } = request;
        let Some(native) = self.group(group).map(|state| state.native()) else { return Vec::new() };
        let pattern = &PatternMatches { topics: native.subscribed.share(&pattern.topics), ..pattern.clone() };
        let is_outdated = |(other, record): &(&Arc<str>, &MemberRecord)| {
            *other != member
                && record.principal.as_ref() == Some(principal)
                && record.pattern.as_ref().is_some_and(|known| known.source == pattern.source)
                && !record.has_matches(pattern)
        };
        let (mut others, mut bytes) = (Vec::new(), 0);
        for (other, before) in native.members.iter().filter(is_outdated) {
            let record = before.clone().with_subscription(None, Some(pattern));
            bytes += record.stored_bytes();
            growth += record.stored_bytes().saturating_sub(before.stored_bytes());
            if bytes > limits::RPC_BYTES_MAX || self.check_quota(group, principal, growth).is_err() {
                break;
            }
            if record.check_topic_count().is_ok() {
                others.push((other.clone(), record));
            }
        }
        others
    }
}

impl MemberRecord {
    /// Returns the topics that the member subscribes to by name.
    pub fn named_topics(&self) -> &TopicNames {
        self.pattern.as_ref().map_or(&self.topics, |pattern| &pattern.named)
    }

    /// Returns whether the member subscribes to exactly its named topics and these matches.
    pub fn has_matches(&self, pattern: &PatternMatches) -> bool {
        match self.named_topics() {
            named if named.is_empty() => pattern.topics == self.topics,
            named => named.union(&pattern.topics).eq(self.topics.iter()),
        }
    }

    /// Returns the record after a heartbeat; `None` if the heartbeat has none of its fields.
    pub(super) fn updated_by(&self, request: &Heartbeat) -> Option<MemberRecord> {
        let (assignor, session) = match self.kind {
            MemberKind::Native => (request.topics.as_ref().map(|_| request.assignor)?, self.session),
            MemberKind::Consumer | MemberKind::Share => {
                (request.assignor.or(self.assignor), request.session.map_or(self.session, session_timeout))
            }
        };
        if request.topics.is_none()
            && request.pattern.is_none()
            && assignor == self.assignor
            && session == self.session
        {
            return None;
        }
        let record = MemberRecord {
            assignor,
            session,
            rebalance: self.rebalance.max(session),
            principal: Some(request.principal.clone()),
            ..self.clone()
        };
        Some(record.with_subscription(request.topics.as_deref(), request.pattern.as_ref()))
    }

    /// Replaces the names, the pattern, or both.
    pub(super) fn with_subscription(
        self,
        names: Option<&[Arc<str>]>,
        pattern: Option<&PatternMatches>,
    ) -> MemberRecord {
        let named = names.map_or_else(
            || self.named_topics().clone(),
            |names| Arc::new(names.iter().cloned().collect_set()),
        );
        let known = self.pattern.as_ref().filter(|_| pattern.is_none()).map(|known| PatternMatches {
            source: known.source.clone(),
            topics: Arc::new(&*self.topics - &*known.named),
        });
        let applies =
            |pattern: &&PatternMatches| self.kind == MemberKind::Consumer && !pattern.source.is_empty();
        match pattern.or(known.as_ref()).filter(applies) {
            Some(PatternMatches { source, topics }) => MemberRecord {
                topics: if named.is_empty() { topics.clone() } else { Arc::new(&*named | &**topics) },
                pattern: Some(Pattern { source: source.clone(), named }),
                ..self
            },
            None => MemberRecord { topics: named, pattern: None, ..self },
        }
    }

    pub(super) fn check_topic_count(&self) -> Result<()> {
        self.kind.check_topic_count(self.topics.len())
    }
}

impl MemberKind {
    pub(super) fn check_topic_count(self, count: usize) -> Result<()> {
        let max = match self {
            MemberKind::Native => limits::GROUP_TOPICS_MAX,
            MemberKind::Consumer | MemberKind::Share => limits::GROUP_CONSUMER_TOPICS_MAX,
        };
        if count > max { Err(too_many_error("topics of one member", count, max)) } else { Ok(()) }
    }
}
