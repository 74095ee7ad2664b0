//! The group coordinator's [`StateMachine`]: the groups of one partition of the internal topic, and their members' timers.
//!
//! Timers are not in the log: after a load, or after the ISR was too small, every member gets a full session. They use the
//! monotonic clock. Stored times are wall-clock times, which may go back.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::{CollectBTree, Offset, TopicId, TopicPartition, limits};

use super::classic::{ClassicTimers, TransitionOutput};
use super::description::{GroupDescription, GroupState, MemberState};
use super::expiry::ExpirySchedule;
use super::hold::Initiator;
use super::hold_timers::{HoldStep, HoldTimers};
use super::markers::RecentMarkers;
use super::records::{
    DecodeError, Generation, HoldPhase, LastReset, Loss, MemberKind, NO_OP_KEY, Phase, Positions, Record,
};
use super::refresh::{RecentGrowth, RefreshQueue};
use super::request::{Heartbeat, HoldRequest, Request};
use super::sessions::Sessions;
use super::topics::TopicChanges;
use super::{CoordinatorError, EvictedGroup, GroupSettings, Groups, RemovalReason, Response, Topics};
use crate::coordination::{self, Now, Reply, RequestId, StateMachine};
use crate::machine::ReplicatedMachine;
use crate::mutant::{self, Mutant};
use crate::transaction::request::TransactionalProducer;
use crate::{Random, Time};

/// The coordinator of one partition's groups.
pub type Coordinator = coordination::Coordinator<GroupMachine>;
/// An input of the group coordinator.
pub type Input = coordination::Input<Request, Arc<Topics>>;
/// An action of the group coordinator.
pub type Action = coordination::Action<Reply<GroupMachine>, Notice>;
type Output = coordination::Output<GroupMachine>;

/// One input refreshes or times out groups until their sizes add up to this many bytes. Requests are served between such slices.
const SLICE_BYTES: usize = 256 * 1024;
/// Each group counts at least this much against [`SLICE_BYTES`], which bounds the number of small groups in a slice.
const SLICE_BYTES_PER_GROUP: usize = 2048;

/// An event that is reported to the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A member timed out and was removed.
    Removed {
        /// The group id.
        group: Arc<str>,
        /// The member id.
        member: Arc<str>,
        /// The deadline that the member missed.
        why: RemovalReason,
    },
    /// A member that has committed offsets in this transaction was removed as dead. Its open transaction would keep the next member
    /// from fetching the offsets, and readers from its output, until the transaction's timeout.
    Abandoned(TransactionalProducer),
    /// Partitions stay unassigned, because all members are at their read limit.
    Unassigned {
        /// The group id.
        group: Arc<str>,
        /// The number of unassigned partitions.
        partitions: usize,
    },
    /// An empty group was evicted with its offsets, because its owner exceeded its quota.
    Evicted(EvictedGroup),
    /// A group has passed records without processing them.
    Lost {
        /// The group id.
        group: Arc<str>,
        partition: TopicPartition,
        /// The group's losses of that cause in the partition.
        loss: Loss,
    },
}

/// Decides the requests for the groups of one partition.
#[derive(Debug, Default)]
pub struct GroupMachine {
    groups: Groups,
    /// The latest topics. `groups` gets them only while records can be committed.
    topics: Option<Arc<Topics>>,
    added: RecentGrowth,
    refreshes: RefreshQueue,
    /// The timers of native members.
    sessions: Sessions,
    /// The timers and parked requests of classic members.
    classic: ClassicTimers,
    holds: HoldTimers,
    markers: RecentMarkers,
    expiry: ExpirySchedule,
    /// Groups that started a generation during the current input.
    reassigned: BTreeSet<Arc<str>>,
}

impl Coordinator {
    /// Returns the groups, including uncommitted changes.
    pub fn groups(&self) -> &Groups {
        &self.machine().groups
    }
}

impl StateMachine for GroupMachine {
    type Request = Request;
    type Response = Response;
    type Error = CoordinatorError;
    type DecodeError = DecodeError;
    type Topics = Arc<Topics>;
    type Notice = Notice;

    const NO_OP_KEY: &'static [u8] = NO_OP_KEY;

    fn appends_max(&self) -> usize {
        self.groups.settings.appends_max
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError> {
        Record::decode(key, value).map(|record| self.groups.apply_record(&record))
    }

    fn unreadable_batch(at: Offset) -> DecodeError {
        DecodeError::Batch(at)
    }

    fn reset(&mut self) {
        if !mutant::is_on(Mutant::GroupsFromTheLog) {
            self.groups.discard_pending();
        }
        self.sessions.clear();
        self.refreshes = RefreshQueue::default();
        self.holds = HoldTimers::default();
        self.markers = RecentMarkers::default();
        self.expiry = ExpirySchedule::default();
    }

    fn resume(&mut self, now: Now, output: &mut Output) {
        self.markers.start(now.time);
        self.expiry.start(now.time);
        self.groups.set_topics(self.topics.clone().expect("the topics are set before the machine resumes"));
        let after = Topics::clone(&self.groups.topics);
        let changes = TopicChanges { added: self.added.at(now.time), after, ..TopicChanges::default() };
        let mut recreated = Vec::new();
        for id in Vec::from_iter(self.groups.ids().cloned()) {
            recreated.push((id.clone(), self.groups.recreated_starts(&id, &changes.added)));
            let records = self.groups.on_topics_changed(now.wall, &id, &changes);
            self.append(now, &records, output);
        }
        self.sessions.clear();
        for (id, group) in &self.groups.groups {
            self.sessions.start(now.time, id, group);
            self.holds.on_loaded(now.time, id, group, &self.groups.topics);
        }
        let classic = self.groups.groups.iter().filter(|(_, group)| group.classic_protocol().is_some());
        let classic: Vec<Arc<str>> = classic.map(|(id, _)| id.clone()).collect();
        for group in classic {
            let outcome = self.classic.restart_timers(&mut self.groups, now, &group);
            self.emit_classic_output(now, &group, None, outcome, output);
        }
        for group in Vec::from_iter(self.groups.ids().filter(|id| self.holds.is_waiting(id)).cloned()) {
            let records = self.groups.revoke_again(now.wall, &group);
            if !records.is_empty() {
                self.append_with_rebalance(now, &group, records, output);
            }
        }
        for (group, starts) in recreated {
            self.follow_recreation(now, &group, starts, output);
        }
        for (group, topics) in self.groups.missed_undeletions(now.wall) {
            self.follow_undeletions(now, &group, &topics, output);
        }
    }

    fn set_topics(&mut self, now: Now, topics: Arc<Topics>, output: Option<&mut Output>) {
        let Some(before) = self.topics.replace(topics.clone()) else { return };
        let changes = topics.changes_since(&before, now.wall);
        self.added.add(now.time, &changes.added);
        if output.is_none() {
            return;
        }
        self.groups.set_topics(topics);
        if self.groups.used_topics.may_include(&changes) {
            let affected = self.groups.groups.iter().filter(|(_, group)| group.is_affected_by(&changes));
            let affected = affected.map(|(id, _)| id.clone()).collect_set();
            self.refreshes.push(now.time, changes, affected);
        }
    }

    fn decide(
        &mut self,
        now: Now,
        id: RequestId,
        request: Request,
        random: &mut dyn Random,
        output: &mut Output,
    ) {
        if let Some(group) = request.group() {
            self.refresh_group(now, group, output);
        }
        // These two can change a classic group before `Groups::decide` makes the same check.
        if matches!(request, Request::Classic(_) | Request::Heartbeat(_))
            && let Err(error) = self.groups.check_request_type(&request)
        {
            return output.respond(id, Err(error), false);
        }
        let principal = request.principal().cloned();
        let before_reset = self.groups.positions_before_reset(&request);
        let is_partial_undo = request.is_partial_undo();
        let share_epoch = match &request {
            Request::Heartbeat(heartbeat) if heartbeat.kind == MemberKind::Share => Some(heartbeat.epoch),
            _ => None,
        };
        let (mut grace, mut transaction) = (None, None);
        let (group, committer) = match request {
            Request::Disconnected(connection) => {
                self.sessions.on_disconnected(now.time, connection);
                return output.respond_at_once(id, Ok(Response::Done));
            }
            Request::Hold(request) => return self.decide_hold(now, id, request, output),
            Request::Classic(request) => {
                let group = request.group().clone();
                let outcome = self.classic.decide(&mut self.groups, now, random, id, request);
                let may_convert_back = outcome.is_atomic && !outcome.records.is_empty();
                let changes_phase = outcome.records.iter().any(|it| matches!(it, Record::Group { .. }));
                self.emit_classic_output(now, &group, principal.as_ref(), outcome, output);
                // Otherwise the leader could assign before the timer fires, which would cost another generation.
                if changes_phase && self.holds.is_waiting(&group) {
                    self.advance_hold(now, &group, output);
                }
                if may_convert_back {
                    let outcome = self.classic.convert_back(&mut self.groups, now, &group);
                    self.emit_classic_output(now, &group, None, outcome, output);
                }
                return;
            }
            Request::Heartbeat(ref heartbeat) => {
                if let Err(error) = self.convert_for_join(now, heartbeat, output) {
                    return output.respond(id, Err(error), false);
                }
                grace = heartbeat.grace;
                (Some(heartbeat.group.clone()), None)
            }
            Request::Commit(ref commit) => (Some(commit.group.clone()), commit.sender.clone()),
            Request::CommitInTransaction(ref commit) => {
                if let Err(error) = self.markers.check(commit) {
                    return output.respond(id, Err(error), false);
                }
                let (transactional_id, producer) = (commit.transactional_id.clone(), commit.producer);
                transaction = Some(TransactionalProducer { transactional_id, producer });
                (Some(commit.commit.group.clone()), commit.commit.sender.clone())
            }
            Request::WriteMarker { marker, .. } => {
                self.markers.add(now.time, marker);
                (None, None)
            }
            Request::FetchOffsets(ref fetch) | Request::FetchStableOffsets(ref fetch) => {
                if let Some(state) = self.groups.group(&fetch.group) {
                    let fetched = self.holds.on_fetch(fetch, state, &self.groups.topics);
                    let marks = self.groups.mark_fetched(now.wall, &fetch.group, &fetched);
                    self.append(now, &marks, output);
                }
                (None, None)
            }
            _ => (None, None),
        };
        let unfetched = self.holds.unfetched(request.group());
        let (mut records, mut result) = match self.groups.decide_request(now.wall, random, request, unfetched)
        {
            Ok(decision) => (decision.records, Ok(decision.response)),
            Err(error) => (Vec::new(), Err(error)),
        };
        if let (Some(previous), Some(first), Some(by)) = (before_reset, records.first(), &principal) {
            let applied = LastReset { id: 0, by: Arc::clone(by), at: now.wall, previous };
            records.extend(self.groups.remember_reset(&first.group().clone(), applied, is_partial_undo));
        }
        self.append(now, &records, output);
        if let Some((changed, principal)) = records.first().map(Record::group).zip(principal) {
            self.enforce_quota(now, changed, &principal, output);
        }
        if let (Ok(_), Some(group), Some(committer)) = (&result, &group, committer) {
            match transaction {
                Some(transaction) => self.sessions.on_transaction(group, &committer.member, transaction),
                None => self.keep_committer_alive(now, group, &committer.member),
            }
        }
        let mut beating = None;
        match &mut result {
            Ok(Response::Heartbeat(response)) => {
                let group = group.expect("a heartbeat names its group");
                self.sessions.keep_alive(now.time, &group, &response.member);
                response.interval = self.sessions.heartbeat_interval(now.time, &group, response.interval);
                if share_epoch == Some(response.epoch) {
                    self.holds.on_synced(&group, &response.member);
                }
                response.revoke_within =
                    self.sessions.revocation_time_left(now.time, &group, &response.member);
                beating = Some((group, response.member.clone()));
            }
            Ok(Response::Description(description)) => self.describe_timers(now.time, description),
            _ => {}
        }
        output.respond(id, result, !records.is_empty());
        if let Some((group, member)) = beating {
            self.sessions.watch(&group, &member, grace, output.last_serial());
        }
    }

    fn deadline(&self) -> Option<Time> {
        [
            self.refreshes.deadline(),
            self.sessions.deadline(),
            self.classic.deadline(),
            self.holds.deadline(),
            self.expiry.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn tick(&mut self, now: Now, output: &mut Output) {
        let mut work = 0;
        while (work < SLICE_BYTES || self.refreshes.is_overfull())
            && let Some(group) = self.refreshes.next_group()
        {
            self.refresh_group(now, &group, output);
            work += self.slice_bytes(&group);
        }
        let mut work = 0;
        self.sessions.suspect_silent_members(now.time, |serial| output.is_committed(serial));
        while work < SLICE_BYTES
            && let Some((group, members)) = self.sessions.overdue_members(now.time)
        {
            work += self.slice_bytes(&group);
            // New partitions get their first offsets only while a member subscribes to them.
            self.refresh_group(now, &group, output);
            let records = self.groups.remove_overdue(now.wall, &group, members.keys());
            assert!(!records.is_empty(), "every session belongs to a member");
            for transaction in self.sessions.abandoned_transactions(&group, &members) {
                output.notify(Notice::Abandoned(transaction));
            }
            self.append(now, &records, output);
            for (member, why) in members {
                output.notify(Notice::Removed { group: group.clone(), member, why });
            }
        }
        while work < SLICE_BYTES
            && let Some(group) = self.classic.overdue_group(now.time)
        {
            work += self.slice_bytes(&group);
            self.refresh_group(now, &group, output);
            let outcome = self.classic.expire(&mut self.groups, now, &group);
            self.emit_classic_output(now, &group, None, outcome, output);
        }
        while work < SLICE_BYTES
            && let Some(group) = self.holds.overdue_group(now.time)
        {
            work += self.slice_bytes(&group);
            self.refresh_group(now, &group, output);
            self.advance_hold(now, &group, output);
        }
        for id in self.expiry.take_due(now.time, &self.groups).iter().filter(|_| now.is_trusted) {
            let records = self.groups.expire_offsets(now.wall, id);
            self.append(now, &records, output);
        }
    }

    fn take_parked(&mut self) -> Vec<RequestId> {
        self.classic.clear()
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        let notices = std::mem::take(&mut self.reassigned).into_iter().filter_map(|group| {
            let partitions = self.groups.unassigned_count(&group);
            (partitions > 0).then_some(Notice::Unassigned { group, partitions })
        });
        notices.collect()
    }
}

impl GroupMachine {
    /// Creates a machine without groups.
    pub fn new(settings: GroupSettings) -> GroupMachine {
        GroupMachine { groups: Groups::new(settings, Arc::default()), ..GroupMachine::default() }
    }

    /// A classic member's commit counts as a heartbeat.
    fn keep_committer_alive(&mut self, now: Now, group: &Arc<str>, member: &Arc<str>) {
        self.classic.keep_alive(now.time, group, member);
        if self.groups.group(group).is_some_and(|state| state.classic().contains_key(member)) {
            self.sessions.keep_alive(now.time, group, member);
        }
    }

    fn refresh_group(&mut self, now: Now, group: &Arc<str>, output: &mut Output) {
        for changes in self.refreshes.take(group) {
            let starts = self.groups.recreated_starts(group, &changes.added);
            let records = self.groups.on_topics_changed(now.wall, group, &changes);
            self.append(now, &records, output);
            self.follow_recreation(now, group, starts, output);
            self.follow_undeletions(now, group, &changes.undeleted, output);
        }
    }

    fn follow_recreation(&mut self, now: Now, group: &Arc<str>, starts: Positions, output: &mut Output) {
        if starts.is_empty() {
            return;
        }
        let records = self.groups.reset_to(now.wall, group, starts);
        if !records.is_empty() {
            self.append_with_rebalance(now, group, records, output);
        }
    }

    fn follow_undeletions(&mut self, now: Now, group: &Arc<str>, topics: &[TopicId], output: &mut Output) {
        for topic in topics {
            if let Some(records) = self.groups.follow_undeletion(now.wall, group, *topic) {
                self.append_with_rebalance(now, group, records, output);
            }
        }
    }

    fn slice_bytes(&self, group: &str) -> usize {
        self.groups.group(group).map_or(0, |state| state.bytes).max(SLICE_BYTES_PER_GROUP)
    }

    /// Charges a changed group to its owner, and evicts unused groups of `principal` while it exceeds its quota.
    fn enforce_quota(&mut self, now: Now, changed: &Arc<str>, principal: &Arc<str>, output: &mut Output) {
        let claimed = self.groups.claim_ownership(now.wall, changed, principal);
        self.append(now, &claimed, output);
        while let Some((evicted, records)) = self.groups.evict_if_over_quota(now.wall, changed, principal) {
            self.append(now, &records, output);
            output.notify(Notice::Evicted(evicted));
        }
    }

    fn decide_hold(&mut self, now: Now, id: RequestId, request: HoldRequest, output: &mut Output) {
        let (group, principal) = (request.group.clone(), request.principal.clone());
        match self.groups.decide_hold(now.wall, request, Initiator::Client) {
            Ok(records) if records.is_empty() => output.respond(id, Ok(Response::Done), false),
            Ok(records) => {
                self.append_with_rebalance(now, &group, records, output);
                self.enforce_quota(now, &group, &principal, output);
                output.respond(id, Ok(Response::Done), true);
            }
            Err(error) => output.respond(id, Err(error), false),
        }
    }

    fn advance_hold(&mut self, now: Now, group: &Arc<str>, output: &mut Output) {
        let Some(state) = self.groups.group(group) else {
            return self.holds.restart(now.time, group, None, &self.groups.topics);
        };
        let is_stable =
            state.is_classic() && state.classic_protocol().is_some_and(|it| it.phase == Phase::Stable);
        let is_settled = is_stable && self.classic.awaited(group, state).next().is_none();
        let records = match self.holds.next_step(now.time, group, state, &self.groups.topics, is_settled) {
            None => return,
            Some(HoldStep::Rebalance) => return self.append_with_rebalance(now, group, Vec::new(), output),
            Some(HoldStep::FinishRevoking) => {
                if let Some(reset) = state.hold.as_ref().and_then(|hold| hold.pending_reset()) {
                    self.holds.on_reset_written(group, reset.id);
                }
                self.groups.finish_revoking(now.wall, group)
            }
            Some(HoldStep::FinishAssigning) => self.groups.finish_assigning(now.wall, group),
        };
        match self.groups.group(group).and_then(|state| state.hold.as_ref()).map(|hold| hold.phase) {
            Some(HoldPhase::Assigning) => self.append_with_rebalance(now, group, records, output),
            _ => self.append(now, &records, output),
        }
    }

    /// Both are one append, because a stable classic group would keep the assignment of the hold's previous phase.
    fn append_with_rebalance(
        &mut self,
        now: Now,
        group: &Arc<str>,
        mut records: Vec<Record>,
        output: &mut Output,
    ) {
        let mut outcome = self.classic.rebalance(&mut self.groups, now, group);
        records.append(&mut outcome.records);
        self.emit_classic_output(
            now,
            group,
            None,
            TransitionOutput { records, is_atomic: true, ..outcome },
            output,
        );
    }

    /// Converts the group if this heartbeat joins a classic one.
    fn convert_for_join(
        &mut self,
        now: Now,
        request: &Heartbeat,
        output: &mut Output,
    ) -> Result<(), CoordinatorError> {
        let is_classic = self.groups.group(&request.group).is_some_and(|state| state.is_classic());
        if is_classic && request.epoch == Generation::JOIN_EPOCH {
            let outcome = self.classic.convert(&mut self.groups, now, request)?;
            self.emit_classic_output(now, &request.group, None, outcome, output);
        }
        Ok(())
    }

    fn append(&mut self, now: Now, records: &[Record], output: &mut Output) {
        // A group's removal can exceed one append. Its group record goes last, so the removal can be repeated.
        let is_removal = matches!(records.last(), Some(Record::Group { value: None, .. }));
        let chunk = if is_removal { limits::GROUP_OFFSETS_MAX } else { records.len() };
        self.append_in_chunks(now, records, chunk, output);
    }

    /// Queues the records of one group. Each `chunk` of them is committed atomically.
    fn append_in_chunks(&mut self, now: Now, records: &[Record], chunk: usize, output: &mut Output) {
        let Some(first) = records.first() else { return };
        if records.iter().any(|record| {
            !matches!(
                record,
                Record::Offset { .. }
                    | Record::Pending { .. }
                    | Record::Share { .. }
                    | Record::Start { .. }
                    | Record::Losses { .. }
            )
        }) {
            let id = first.group().clone();
            self.sessions.update(now.time, &id, self.groups.group(&id), records);
            self.holds.on_group_changed(&id, self.groups.group(&id));
            if records.iter().any(|record| matches!(record, Record::Hold { .. })) {
                self.holds.restart(now.time, &id, self.groups.group(&id), &self.groups.topics);
            }
            if records.iter().any(|record| matches!(record, Record::Group { value: Some(_), .. })) {
                self.reassigned.insert(id);
            }
        }
        for record in records {
            if let Record::Losses { group, partition, value: Some(losses) } = record {
                for loss in losses.open.iter().filter(|loss| loss.at >= now.wall) {
                    output.notify(Notice::Lost {
                        group: group.clone(),
                        partition: *partition,
                        loss: loss.clone(),
                    });
                }
            }
        }
        records.chunks(chunk).for_each(|records| output.append(records.iter().map(Record::encode)));
    }

    /// Queues the outcome of a classic group's event. `principal` is set if the request can make the group larger.
    fn emit_classic_output(
        &mut self,
        now: Now,
        group: &Arc<str>,
        principal: Option<&Arc<str>>,
        TransitionOutput { records, responses, removed, is_atomic, alive, synced, heartbeat }: TransitionOutput,
        output: &mut Output,
    ) {
        // One by one where possible, because the records of all members together may not fit into one append.
        self.append_in_chunks(now, &records, if is_atomic { records.len() } else { 1 }, output);
        if let Some(state) = self.groups.group(group).filter(|_| self.holds.is_waiting(group)) {
            let current = synced.iter().filter(|member| !state.assigns_withheld(member, &self.groups.topics));
            current.for_each(|member| self.holds.on_synced(group, member));
        }
        if let Some(member) = heartbeat {
            self.holds.on_classic_heartbeat(group, &member);
        }
        if let Some(member) = alive {
            self.sessions.keep_alive(now.time, group, &member);
        }
        if let Some(principal) = principal.filter(|_| !records.is_empty()) {
            self.enforce_quota(now, group, principal, output);
        }
        for (id, result) in responses {
            output.respond(id, result.map(Response::Classic), !records.is_empty());
        }
        for (member, why) in removed {
            output.notify(Notice::Removed { group: group.clone(), member, why });
        }
    }

    /// Fills in the durations that are not in the log.
    fn describe_timers(&self, now: Time, description: &mut GroupDescription) {
        let group = &description.summary.group;
        let classic_since = self
            .classic
            .phase_started_at(group)
            .filter(|_| description.summary.state == GroupState::Rebalancing);
        description.rebalancing_for =
            self.sessions.rebalance_age(now, group).or(classic_since.map(|since| now.since(since)));
        if let Some(state) = self.groups.group(group).filter(|_| self.holds.is_waiting(group)) {
            // In a classic group all members wait for those that are late.
            description.awaited = self.classic.awaited(group, state).cloned().collect();
            if description.awaited.is_empty() {
                description.awaited = self.holds.awaited(group, state, &self.groups.topics);
            }
        }
        description.unfetched.clone_from(self.holds.ended_unfetched(group));
        description.written_resets = self.holds.written_resets(group);
        for member in &mut description.members {
            member.silent_for = self
                .sessions
                .time_since_heartbeat(now, group, &member.member)
                .or_else(|| self.classic.last_seen(now, group, &member.member).map(|at| now.since(at)));
            if let MemberState::Revoking { revoking_for, .. } = &mut member.state {
                *revoking_for = self.sessions.revocation_age(now, group, &member.member);
            }
        }
    }
}
