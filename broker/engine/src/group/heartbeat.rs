//! Handles the heartbeats of native members and of Kafka's consumer protocol. Members also join and leave with them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::group_name::{self, control_character};
use quire_protocol::{CollectBTree, Timestamp, limits};

use super::assignment::assign;
use super::error::Result;
use super::records::{
    CurrentAssignment, Generation, GroupRecord, MemberKind, MemberRecord, Protocol, Record,
};
use super::request::{Heartbeat, HeartbeatResponse, Response};
use super::starts::Departure;
use super::state::EMPTY_GROUP;
use super::topics::TopicNames;
use super::{CoordinatorError, GroupUpdate, Groups, share};
use crate::Random;
use crate::mutant::{self, Mutant};

pub(super) type HeartbeatResult = Result<(Vec<Record>, Response)>;

impl Groups {
    pub(super) fn decide_heartbeat(
        &mut self,
        now: Timestamp,
        random: &mut dyn Random,
        mut request: Heartbeat,
    ) -> HeartbeatResult {
        validate_heartbeat(&request)?;
        if request.kind != MemberKind::Native && request.epoch != Generation::JOIN_EPOCH {
            self.existing_group(&request.group)?;
        }
        self.check_instance(&request)?;
        match request.epoch {
            Generation(0..) if request.kind == MemberKind::Share => self.share_heartbeat(now, &request),
            Generation::JOIN_EPOCH => {
                if request.member.is_empty() {
                    request.member = format!("{:032x}", u128::from_be_bytes(random.next_id())).into();
                }
                self.join(now, request)
            }
            Generation::LEAVE_EPOCH => self.leave(now, request),
            Generation::STATIC_LEAVE_EPOCH => self.leave_temporarily(now, request),
            _ => self.on_heartbeat(now, request),
        }
    }

    fn join(&mut self, now: Timestamp, request: Heartbeat) -> HeartbeatResult {
        let rejoining =
            self.group(&request.group).and_then(|state| state.native().members.get(&request.member));
        let running_since = rejoining.and_then(|known| known.running_since).or(Some(now));
        let record = MemberRecord { running_since, ..self.joining_member(&request)? };
        let predecessor = self.check_join(&request, &record.topics)?;
        let known = predecessor.as_ref().unwrap_or(&request.member);
        self.check_growth_quota(&request.group, known, &record)?;
        let mut change = GroupUpdate::of(self, &request.group, now);
        // Replacing a classic member forces a new generation, because a conversion may have copied its targets in mid-rebalance.
        let replaces_classic = change.state().classic().contains_key(known);
        let before = match &predecessor {
            Some(predecessor) => change.replace_member(predecessor, &request.member),
            None => change.state().native().members.get(&request.member).cloned(),
        };
        let needs_reassignment = before.as_ref().is_none_or(|before| before.needs_reassignment_for(&record));
        change.put_member(&request.member, before, record);
        // A predecessor may have had another read limit.
        let has_new_limit = change.update_unlogged(&request) || predecessor.is_some();
        if needs_reassignment || replaces_classic || has_new_limit && change.has_outdated_targets() {
            change.start_generation();
        }
        // A member that joins has lost its partitions. A native member's join may be a delayed one, so only its next
        // heartbeat shows which ones it has. Kafka's clients report their partitions only when they change.
        change.reconcile(&request.member, request.kind == MemberKind::Consumer);
        if request.kind == MemberKind::Consumer {
            // The first step may have started a revocation, which such a member would never acknowledge.
            change.reconcile(&request.member, true);
            change.set_confirmed_assignment(&request.member, true);
        }
        let response = change.heartbeat_response(&request, true);
        Ok((change.finish(), response))
    }

    /// Returns the record of a member that joins, if its subscription is valid.
    pub(super) fn joining_member(&self, request: &Heartbeat) -> Result<MemberRecord> {
        let record = self.member_record(request);
        if request.kind != MemberKind::Consumer && record.topics.is_empty() {
            return Err(CoordinatorError::Invalid(
                "a member that joins names the topics that it subscribes to",
            ));
        }
        record.check_topic_count()?;
        Ok(record)
    }

    /// Validates a join, and returns the static member that it replaces, if any.
    pub(super) fn check_join(&self, request: &Heartbeat, topics: &TopicNames) -> Result<Option<Arc<str>>> {
        let Some(state) = self.groups.get(&request.group) else {
            self.check_can_create_group(&request.principal)?;
            self.check_partitions(&request.group, &request.member, topics)?;
            return Ok(None);
        };
        if state.is_classic() || state.classic().contains_key(&request.member) {
            let have = "classic".into();
            return Err(CoordinatorError::OtherProtocol { group: request.group.clone(), have });
        }
        self.check_partitions(&request.group, &request.member, topics)?;
        let holder = request.instance.as_ref().and_then(|instance| state.instances.get(instance));
        let predecessor = holder.filter(|holder| **holder != request.member);
        // A static classic member always counts as away, because it sends no leave request when it stops.
        let is_away = |member: &Arc<str>| {
            state.current_assignment(member).epoch == Generation::STATIC_LEAVE_EPOCH
                || state.classic().contains_key(member)
        };
        // An instance id belongs to the group, so a static member may return as another principal.
        if holder != Some(&request.member) || !is_away(&request.member) {
            self.check_principal(&request.group, &request.member, &request.principal)?;
        }
        if let (Some(instance), Some(member)) = (&request.instance, predecessor)
            && !is_away(member)
        {
            return Err(CoordinatorError::InstanceInUse {
                instance: instance.clone(),
                member: member.clone(),
            });
        }
        let is_more = predecessor.is_none() && !state.native().members.contains_key(&request.member);
        let count = state.native().members.len();
        if is_more && count >= self.settings.members_max {
            return Err(too_many_error("members", count + 1, self.settings.members_max));
        }
        Ok(predecessor.cloned())
    }

    /// Accepts requests for a member only from the principal that it joined as.
    pub(super) fn check_principal(&self, group: &Arc<str>, member: &Arc<str>, principal: &str) -> Result<()> {
        let known = self.groups.get(group).and_then(|state| state.native().members.get(member));
        if known.is_some_and(|known| !known.accepts_principal(principal)) {
            return Err(CoordinatorError::WrongPrincipal { group: group.clone(), member: member.clone() });
        }
        Ok(())
    }

    pub(super) fn check_growth_quota(
        &self,
        group: &Arc<str>,
        member: &Arc<str>,
        record: &MemberRecord,
    ) -> Result<()> {
        let known = self.groups.get(group).and_then(|state| state.native().members.get(member));
        let known = known.map_or(0, MemberRecord::stored_bytes);
        let principal = record.principal.as_deref().unwrap_or_default();
        self.check_quota(group, principal, record.stored_bytes().saturating_sub(known))
    }

    /// Checks that the group has few enough partitions for its assignment to be stored and sent.
    pub(super) fn check_partitions(&self, group: &str, member: &Arc<str>, topics: &TopicNames) -> Result<()> {
        let native = self.groups.get(group).unwrap_or(&EMPTY_GROUP).native();
        let before = native.members.get(member).map(|record| &record.topics);
        let subscribed = native.subscribed.ids_after(before, topics, &self.topics);
        let count = subscribed.into_iter().map(|id| self.topics.partition_count(id)).sum();
        if count > limits::GROUP_PARTITIONS_MAX {
            return Err(too_many_error("partitions of one group", count, limits::GROUP_PARTITIONS_MAX));
        }
        Ok(())
    }

    pub(super) fn heartbeat_interval(&self, request: &Heartbeat, session: Duration) -> Duration {
        request.interval.unwrap_or(self.settings.heartbeat_interval.min(session / 3))
    }

    fn member_record(&self, request: &Heartbeat) -> MemberRecord {
        let session = session_timeout(request.session.unwrap_or(self.settings.session));
        let rebalance = request.rebalance.unwrap_or(self.settings.rebalance);
        let record = MemberRecord {
            instance: request.instance.clone(),
            rack: request.rack.clone(),
            client: request.client.clone(),
            host: request.host.clone(),
            topics: TopicNames::default(),
            assignor: request.assignor,
            session,
            // At least the session timeout, because a member that gets no responses keeps processing its partitions for that long.
            rebalance: whole_millis(rebalance.clamp(session, limits::GROUP_REBALANCE_MAX)),
            principal: Some(request.principal.clone()),
            kind: request.kind,
            pattern: None,
            running_since: None,
        };
        record.with_subscription(request.topics.as_deref(), request.pattern.as_ref())
    }

    fn on_heartbeat(&mut self, now: Timestamp, request: Heartbeat) -> HeartbeatResult {
        let (before, current) = self.member(&request.group, &request.member)?;
        let (before, revision) = (before.clone(), current.revision);
        self.check_principal(&request.group, &request.member, &request.principal)?;
        check_epoch(&request, current)?;
        let has_revoked = current.is_revocation_acknowledged(request.owned.as_ref(), request.seen);
        // The response need not repeat an assignment that a Kafka consumer has just confirmed, even if the epoch changes.
        let has_confirmed = request.kind == MemberKind::Consumer
            && request.epoch == current.epoch
            && request.owned.as_ref() == Some(&current.assigned);
        let record = before.updated_by(&request).filter(|record| *record != before);
        if let Some(record) = &record {
            record.check_topic_count()?;
            self.check_partitions(&request.group, &request.member, &record.topics)?;
            self.check_growth_quota(&request.group, &request.member, record)?;
        }
        let mut change = GroupUpdate::of(self, &request.group, now);
        if let Some(record) = record {
            let needs_reassignment = before.needs_reassignment_for(&record);
            change.put_member(&request.member, Some(before), record);
            if needs_reassignment {
                change.start_generation();
            }
        }
        if change.update_unlogged(&request) && change.has_outdated_targets() {
            change.start_generation();
        }
        change.reconcile(&request.member, has_revoked);

        let mut must_repeat = false;
        if request.kind == MemberKind::Consumer {
            change.skip_needless_revocation(&request);
            must_repeat = !change.update_confirmation(&request, revision);
        }
        let after = change.state().current_assignment(&request.member);
        let knows_assigned = (has_confirmed || (after.revision == revision && after.epoch == request.epoch))
            && !must_repeat
            && request.seen.is_none_or(|seen| seen == after.revision)
            && request.owned.as_ref().is_none_or(|owned| *owned == after.assigned)
            && !request.is_full_consumer_state();
        let response = change.heartbeat_response(&request, !knows_assigned);
        Ok((change.finish(), response))
    }

    fn leave(&mut self, now: Timestamp, request: Heartbeat) -> HeartbeatResult {
        self.member(&request.group, &request.member)?;
        self.check_principal(&request.group, &request.member, &request.principal)?;
        let mut change = GroupUpdate::of(self, &request.group, now);
        change.release_starts_of(&request.member, Departure::Leave);
        change.remove_member(&request.member);
        change.start_generation();
        Ok((change.finish(), Response::Left))
    }

    /// Lets a static member leave temporarily. No other member gets its partitions until its session ends.
    fn leave_temporarily(&mut self, now: Timestamp, request: Heartbeat) -> HeartbeatResult {
        let (record, current) = self.member(&request.group, &request.member)?;
        self.check_principal(&request.group, &request.member, &request.principal)?;
        if record.instance.is_none() {
            return Err(CoordinatorError::Invalid("only a member with an instance id leaves to come back"));
        }
        let away = CurrentAssignment {
            epoch: Generation::STATIC_LEAVE_EPOCH,
            revision: current.revision.wrapping_add(1),
            ..CurrentAssignment::default()
        };
        let mut change = GroupUpdate::of(self, &request.group, now);
        change.release_starts_of(&request.member, Departure::Leave);
        change.put_current_assignment(&request.member, Some(away));
        Ok((change.finish(), Response::Left))
    }

    pub(super) fn member(
        &self,
        group: &Arc<str>,
        member: &Arc<str>,
    ) -> Result<(&MemberRecord, &CurrentAssignment)> {
        let state = self.groups.get(group).filter(|state| !state.classic().contains_key(member));
        let known = state
            .and_then(|state| Some((state.native().members.get(member)?, state.current_assignment(member))));
        known.ok_or_else(|| CoordinatorError::UnknownMember { group: group.clone(), member: member.clone() })
    }
}

impl MemberRecord {
    /// The member records of early releases have no principal, and accept any.
    fn accepts_principal(&self, principal: &str) -> bool {
        self.principal.as_deref().is_none_or(|known| known == principal)
    }

    /// Returns whether the difference between two records may require a new assignment.
    pub(super) fn needs_reassignment_for(&self, other: &MemberRecord) -> bool {
        self.topics != other.topics
            || self.assignor != other.assignor
            || self.rack != other.rack
            || self.instance != other.instance
    }
}

impl GroupUpdate<'_> {
    pub(super) fn put_member(
        &mut self,
        member: &Arc<str>,
        before: Option<MemberRecord>,
        record: MemberRecord,
    ) {
        if before.as_ref() != Some(&record) || !self.state().native().members.contains_key(member) {
            let (group, member) = (self.id.clone(), member.clone());
            self.add(Record::Member { group, member, value: Some(record) });
        }
    }

    /// Stores a member's read limit, and whether it has its own offsets. Returns whether that may require a new assignment.
    fn update_unlogged(&mut self, request: &Heartbeat) -> bool {
        let group = self.groups.groups.get_mut(&self.id).expect("it has a member");
        if request.has_own_offsets {
            group.mark_own_offsets(&request.member);
        }
        let given = request.reads_max.map_or(limits::GROUP_MEMBER_READS_DEFAULT, |max| max.max(1) as usize);
        group.set_read_limit(&request.member, given)
    }

    fn has_outdated_targets(&self) -> bool {
        !self.state().has_current_targets(&self.groups.topics)
    }

    fn put_current_assignment(&mut self, member: &Arc<str>, value: Option<CurrentAssignment>) {
        let (group, member) = (self.id.clone(), member.clone());
        self.add(Record::Current { group, member, value });
    }

    /// Replaces a static member by another one, which gets the same target.
    pub(super) fn replace_member(&mut self, before: &Arc<str>, after: &Arc<str>) -> Option<MemberRecord> {
        let state = self.state();
        let (record, target) =
            (state.native().members.get(before).cloned(), state.target_assignment(before).clone());
        let is_new = !state.native().members.contains_key(after);
        self.remove_member(before);
        if !is_new {
            return None;
        }
        let (group, member) = (self.id.clone(), after.clone());
        self.add(Record::Target { group, member, value: Some(target) });
        record
    }

    /// Removes a member, and frees its partitions. The caller must start a new generation.
    pub(super) fn remove_member(&mut self, member: &Arc<str>) {
        let (group, member) = (self.id.clone(), member.clone());
        self.add(Record::Current { group: group.clone(), member: member.clone(), value: None });
        self.add(Record::Target { group: group.clone(), member: member.clone(), value: None });
        self.add(Record::Member { group: group.clone(), member: member.clone(), value: None });
        if !self.state().is_classic() && self.state().classic().contains_key(&member) {
            self.add(Record::Classic { group, member, value: None });
        }
    }

    /// Removes records of members that do not exist. The log has such records only if a change was written incompletely.
    pub(super) fn drop_orphans(&mut self) {
        let state = self.state();
        let known = state.native().targets.keys().chain(state.native().currents.keys());
        let orphans: BTreeSet<Arc<str>> =
            known.filter(|member| !state.native().members.contains_key(*member)).cloned().collect_set();
        for member in orphans {
            self.remove_member(&member);
        }
    }

    /// Removes the records that the group's protocol does not use. A conversion leaves them, and so do tombstones that this
    /// replica missed. Returns whether the group is a classic one.
    pub(super) fn drop_other_protocol(&mut self) -> bool {
        if !self.state().is_share() {
            self.remove_shares_where(|_, _| true);
        }
        let state = self.state();
        let is_classic = state.classic_protocol().is_some();
        let native = state
            .native()
            .members
            .keys()
            .chain(state.native().targets.keys())
            .chain(state.native().currents.keys());
        let native: BTreeSet<Arc<str>> = native.filter(|_| is_classic).cloned().collect_set();
        let classic: Vec<Arc<str>> = state
            .classic()
            .keys()
            .filter(|member| !is_classic && !state.native().members.contains_key(*member))
            .cloned()
            .collect();
        native.iter().for_each(|member| self.remove_member(member));
        for member in classic {
            self.add(Record::Classic { group: self.id.clone(), member, value: None });
        }
        is_classic
    }

    /// Removes members that contradict later records: they hold a partition that another member got since, or
    /// their epoch is above the group's. If it returns `true`, the caller must start a new generation.
    ///
    /// A replica offline for longer than tombstones are kept still has the records of removed members.
    pub(super) fn drop_conflicting_members(&mut self) -> bool {
        let state = self.state();
        let is_contradicted = |(member, current): (&Arc<str>, &CurrentAssignment)| {
            current.epoch > state.generation()
                || current
                    .held_partitions()
                    .any(|partition| state.native().owners.get(partition) != Some(member))
        };
        let members: Vec<Arc<str>> = state
            .native()
            .currents
            .iter()
            .filter(|current| is_contradicted(*current))
            .map(|(member, _)| member.clone())
            .collect();
        for member in &members {
            self.remove_member(member);
        }
        !members.is_empty()
    }

    pub(super) fn start_generation(&mut self) {
        let state = self.state();
        let record = state.record.as_ref();
        let next = GroupRecord {
            generation: state.generation().next(),
            protocol: if state.is_share() { Protocol::Share } else { Protocol::Native },
            assignor: state.preferred_assignor(),
            created_at: record.map_or(self.now, |record| record.created_at),
            empty_since: state
                .native()
                .members
                .is_empty()
                .then(|| record.and_then(|record| record.empty_since).unwrap_or(self.now)),
            owner: state.owner().cloned(),
        };
        let topics = &self.groups.topics;
        let subscribers = state.subscribers();
        let mut targets = match state.is_share() {
            true => share::assignment::assign(&subscribers, topics, &state.native().targets),
            false => assign(next.assignor, &subscribers, topics, &state.previous_targets(&subscribers)),
        };
        if state.is_withholding() {
            targets.values_mut().for_each(|target| target.retain(|id| !state.withholds(id)));
        }
        targets.retain(|member, target| state.native().targets.get(member) != Some(target));
        let group = self.id.clone();
        self.add(Record::Group { group: group.clone(), value: Some(next) });
        for (member, target) in targets {
            self.add(Record::Target { group: group.clone(), member, value: Some(target) });
        }
    }

    /// Takes a member one step closer to its target.
    pub(super) fn reconcile(&mut self, member: &Arc<str>, has_revoked: bool) {
        let state = self.state();
        let is_free = |partition: &_| {
            let owner = state.native().owners.get(partition);
            owner.is_none_or(|owner| owner == member) || mutant::is_on(Mutant::RevokeBeforeAssign)
        };
        let (current, target) = (state.current_assignment(member), state.target_assignment(member));
        if current.epoch == state.generation() && state.has_reached_target(member) {
            return;
        }
        let next = current.step_towards_target(target, state.generation(), has_revoked, is_free);
        if next != *current {
            self.put_current_assignment(member, Some(next));
        }
    }

    fn heartbeat_response(&self, request: &Heartbeat, includes_assignment: bool) -> Response {
        let state = self.state();
        let current = state.current_assignment(&request.member);
        let record = state.native().members.get(&request.member);
        let session = record.map_or(Duration::ZERO, |member| member.session);
        let calm = self.groups.heartbeat_interval(request, session);
        let is_stable = self.groups.is_stable(&self.id);
        Response::Heartbeat(HeartbeatResponse {
            member: request.member.clone(),
            epoch: current.epoch,
            revision: current.revision,
            assignment: includes_assignment.then(|| current.assigned.clone()),
            revoke_within: None,
            session,
            interval: if is_stable { calm } else { calm.min(limits::GROUP_HEARTBEAT_INTERVAL_MIN) },
            with_pattern: record.filter(|record| record.pattern.is_some()).cloned().map(Box::new),
        })
    }
}

/// Checks the member epoch. After a lost response a member still sends its previous epoch, which is accepted
/// if it owns only partitions that are assigned to it.
fn check_epoch(request: &Heartbeat, current: &CurrentAssignment) -> Result<()> {
    let is_retry = request.epoch == current.previous
        && request.owned.as_ref().is_some_and(|owned| owned.is_subset(&current.assigned));
    if request.epoch == current.epoch || is_retry {
        return Ok(());
    }
    Err(CoordinatorError::FencedMemberEpoch {
        member: request.member.clone(),
        have: current.epoch,
        given: request.epoch,
    })
}

pub(super) fn validate_heartbeat(request: &Heartbeat) -> Result<()> {
    match request.kind {
        MemberKind::Consumer | MemberKind::Share if !request.group.is_empty() => {
            group_name::check_len(&request.group)?
        }
        _ => group_name::check(&request.group)?,
    }
    check_text("member id", &request.member, limits::GROUP_MEMBER_ID_BYTES_MAX)?;
    for (what, text) in [("instance id", &request.instance), ("rack", &request.rack)] {
        let text = text.as_deref().unwrap_or("none");
        check_text(what, text, limits::GROUP_TEXT_BYTES_MAX)?;
        if text.is_empty() {
            return Err(CoordinatorError::Invalid("an instance id or a rack, if given, is not empty"));
        }
    }
    check_text("client name", &request.client, limits::GROUP_TEXT_BYTES_MAX)?;
    check_text("host", &request.host, limits::GROUP_TEXT_BYTES_MAX)?;
    check_text("principal", &request.principal, limits::PRINCIPAL_BYTES_MAX)?;
    if request.epoch < Generation::STATIC_LEAVE_EPOCH {
        return Err(CoordinatorError::Invalid("a member's epoch is at least -2"));
    }
    let topics = request.topics.as_deref().unwrap_or_default();
    request.kind.check_topic_count(topics.len())?;
    if let Some(pattern) = &request.pattern {
        check_text("pattern", &pattern.source, limits::GROUP_PATTERN_BYTES_MAX)?;
    }
    topics.iter().try_for_each(|topic| check_text("topic's name", topic, limits::TOPIC_NAME_BYTES_MAX))
}

/// Checks a client's string for its length and for control characters, because it is displayed to operators.
pub(super) fn check_text(what: &'static str, text: &str, max: usize) -> Result<()> {
    if text.len() > max {
        return Err(CoordinatorError::TooLong { what, given: text.len(), max });
    }
    match control_character(text) {
        Some(control) => Err(CoordinatorError::ControlCharacter { what, control }),
        None => Ok(()),
    }
}

pub(super) fn too_many_error(what: &'static str, given: usize, max: usize) -> CoordinatorError {
    CoordinatorError::TooMany { what, given, max }
}

pub(super) fn session_timeout(given: Duration) -> Duration {
    whole_millis(given.clamp(limits::GROUP_SESSION_MIN, limits::GROUP_SESSION_MAX))
}

/// Truncates to whole milliseconds, as in the log.
pub(super) fn whole_millis(duration: Duration) -> Duration {
    Duration::from_millis(duration.as_millis() as u64)
}
