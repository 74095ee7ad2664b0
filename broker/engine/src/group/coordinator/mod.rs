//! The coordinator: groups on the partition of the internal topic that this node leads.
//!
//! ```text
//!            Asked          Append            the log          Committed
//!  request ────────► decide ────────► (serial) ──────► (serial) ────────► Answer
//! ```
//! It reads the log when it starts leading, and decides from then on. Every answer, also of a refusal or a read, waits until all
//! earlier decisions are committed. If nothing is to be committed, it waits until it is confirmed that this node still led when
//! the request arrived. Otherwise a deposed node could confirm partitions to a member that the new leader assigns to another one.
//! If an append fails, or its outcome is unknown, waiting requests are answered as unknown, and the groups are read from the log
//! again.
//!
//! While too few replicas are in sync for a commit, all requests are refused at once, and no session ends. Afterwards every
//! member has a whole session.
//!
//! It relies on the guarantees of [`coordination`].
//!
//! Some requests of classic members are answered by later events. When this node stops deciding, it refuses them.
//!
//! Sessions use the owner's clock, which never goes back. Stored times are wall-clock times, which may.

mod classic;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quire_protocol::{ErrorCode, LeaderEpoch, TopicId, limits};

use super::classic::Rounds;
use super::description::{GroupDescription, MemberState};
use super::records::{DecodeError, KeyValue, MARK_KEY, Record};
use super::request::Request;
use super::sessions::Sessions;
use super::topics::{Added, Additions};
use super::{Forgotten, GroupRefusal, GroupSettings, Groups, Overdue, Response, Topics};
use crate::coordination::{self, Coordinating, Load, Now, RequestId, Serial};
use crate::machine::Replicated;
use crate::mutant::{self, Mutant};
use crate::{Random, Time};

/// An event for the coordinator of groups.
pub type Input = coordination::Input<Request, Arc<Topics>>;
/// What it wants done.
pub type Action = coordination::Action<Result<Response, GroupRefusal>, Notice>;

/// What people may want to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A member was removed.
    Removed {
        /// The group.
        group: Arc<str>,
        /// The member.
        member: Arc<str>,
        /// Which deadline it missed.
        why: Overdue,
    },
    /// Partitions of a group stay unassigned, because its members can read no more.
    Unassigned {
        /// The group.
        group: Arc<str>,
        /// How many.
        partitions: usize,
    },
    /// A group without members was removed with its offsets, to make room for others of its owner.
    Forgotten(Forgotten),
}

/// This node's role for the partition.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Role {
    Follows,
    Loads(Load),
    /// The log is read, but the topics are not known yet.
    Loaded(LeaderEpoch),
    Decides(LeaderEpoch),
    /// This version cannot read the log. The role changes only with the next leadership.
    Fails(DecodeError),
}

/// The refusal while nothing can be committed.
const SHORT_OF_REPLICAS: GroupRefusal = GroupRefusal::NotAppended { code: ErrorCode::NotEnoughReplicas };

/// Decisions that are not in the log yet.
#[derive(Debug)]
struct Append {
    serial: Serial,
    /// Empty if the leadership only has to be confirmed.
    records: Vec<KeyValue>,
    bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    id: RequestId,
    /// The append that has to be committed first.
    after: Serial,
    has_changed: bool,
    result: Result<Response, GroupRefusal>,
}

/// The coordinator of one partition's groups.
#[derive(Debug)]
pub struct Coordinator {
    settings: GroupSettings,
    role: Role,
    has_enough_replicas: bool,
    /// The last leader epoch in which this node led.
    led: Option<LeaderEpoch>,
    groups: Groups,
    topics: Option<Arc<Topics>>,
    /// Partitions that were added recently, each with the time until which it counts as recent. The previous coordinator may have
    /// missed them.
    added: BTreeMap<TopicId, (Time, Added)>,
    sessions: Sessions,
    /// The same for classic members, and their requests that later events answer.
    rounds: Rounds,
    /// When to look for old offsets next.
    expires_at: Option<Time>,
    given: Serial,
    /// Appends under way, and whether each is committed while an earlier one is not.
    under_way: BTreeMap<Serial, bool>,
    queued: VecDeque<Append>,
    waiting: VecDeque<Waiting>,
    /// Groups that started a generation since the last input.
    assigned: BTreeSet<Arc<str>>,
}

impl Coordinator {
    /// The coordinator of a node that does not lead.
    pub fn new(settings: GroupSettings) -> Coordinator {
        Coordinator {
            groups: Groups::new(settings.clone(), Arc::default()),
            settings,
            role: Role::Follows,
            has_enough_replicas: true,
            led: None,
            topics: None,
            added: BTreeMap::new(),
            sessions: Sessions::default(),
            rounds: Rounds::default(),
            expires_at: None,
            given: Serial::default(),
            under_way: BTreeMap::new(),
            queued: VecDeque::new(),
            waiting: VecDeque::new(),
            assigned: BTreeSet::new(),
        }
    }

    /// The leadership in which this node decides, if it does.
    pub fn deciding(&self) -> Option<LeaderEpoch> {
        match self.role {
            Role::Decides(leader_epoch) => Some(leader_epoch),
            _ => None,
        }
    }

    /// Why this node cannot decide although it leads: the error found in its log.
    pub fn failure(&self) -> Option<&DecodeError> {
        match &self.role {
            Role::Fails(error) => Some(error),
            _ => None,
        }
    }

    /// The groups, including uncommitted decisions. Answers must not contain these.
    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Requests that wait for the log.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// When to send [`Input::TimePassed`], if nothing happens before.
    pub fn deadline(&self) -> Option<Time> {
        if !self.has_enough_replicas {
            return None;
        }
        self.sessions.deadline().into_iter().chain(self.rounds.deadline()).chain(self.expires_at).min()
    }

    fn lead(&mut self, leader_epoch: LeaderEpoch, actions: &mut Vec<Action>) {
        if self.led.is_some_and(|led| leader_epoch <= led) {
            return;
        }
        self.led = Some(leader_epoch);
        self.load(leader_epoch, actions);
    }

    fn load(&mut self, leader_epoch: LeaderEpoch, actions: &mut Vec<Action>) {
        self.forget(actions);
        let load = Load { leader_epoch, after: self.given };
        self.role = Role::Loads(load);
        actions.push(Action::Load(load));
    }

    /// Drops the state, because the outcome of the last decisions is unknown.
    fn forget(&mut self, actions: &mut Vec<Action>) {
        self.answer_all(&self.refusal(), actions);
        self.refuse_parked(&self.refusal(), actions);
        if !mutant::is_on(Mutant::GroupsFromTheLog) {
            self.groups.discard_pending();
        }
        self.sessions.clear();
        self.expires_at = None;
        self.under_way.clear();
        self.queued.clear();
    }

    /// Answers all waiting requests: with an unknown outcome if they changed something, and with this refusal otherwise.
    fn answer_all(&mut self, refusal: &GroupRefusal, actions: &mut Vec<Action>) {
        for waiting in self.waiting.drain(..) {
            let result = Err(if waiting.has_changed { GroupRefusal::Unknown } else { refusal.clone() });
            actions.push(Action::Answer { id: waiting.id, result });
        }
    }

    fn loaded(&mut self, load: Load, records: &[KeyValue]) {
        if self.role != Role::Loads(load) {
            return;
        }
        for (key, value) in records.iter().filter(|(key, _)| key != MARK_KEY) {
            match Record::decode(key, value.as_deref()) {
                Ok(record) => {
                    let Ok(()) = self.groups.apply(&record);
                }
                Err(error) => return self.fail(error),
            }
        }
    }

    /// A part of the log is no basis for decisions.
    fn fail(&mut self, error: DecodeError) {
        self.groups.discard_pending();
        self.role = Role::Fails(error);
    }

    /// Starts to decide, if log and topics are known. Every member gets a whole session.
    fn begin(&mut self, now: Now, actions: &mut Vec<Action>) {
        let Role::Loaded(leader_epoch) = self.role else { return };
        let Some(topics) = self.topics.clone() else { return };
        self.role = Role::Decides(leader_epoch);
        self.expires_at = Some(now.time + limits::OFFSETS_EXPIRY_INTERVAL);
        self.resume(now, topics, actions);
    }

    /// Decides with these topics from now on. Every member gets a whole session.
    fn resume(&mut self, now: Now, topics: Arc<Topics>, actions: &mut Vec<Action>) {
        self.groups.set_topics(topics);
        self.remember(now, &Additions::new());
        let added = self.added.iter().map(|(topic, (_, added))| (*topic, added.clone())).collect();
        self.refresh(now, &added);
        self.sessions.clear();
        for id in self.groups.ids() {
            self.sessions.follow(now.time, id, self.groups.group(id));
        }
        self.resume_classic(now, actions);
    }

    fn follow_topics(&mut self, now: Now, topics: Arc<Topics>, actions: &mut Vec<Action>) {
        let is_other = self.topics.as_ref() != Some(&topics);
        let added = match self.topics.replace(topics.clone()) {
            Some(before) if is_other => topics.added_since(&before, now.wall),
            _ => Additions::new(),
        };
        self.remember(now, &added);
        if self.deciding().is_none() {
            return self.begin(now, actions);
        }
        if is_other && self.has_enough_replicas {
            self.groups.set_topics(topics);
            self.refresh(now, &added);
        }
    }

    fn remember(&mut self, now: Now, added: &Additions) {
        self.added.retain(|_, (until, _)| now.time < *until);
        let until = now.time + limits::GROUP_SUCCESSION_TIME_MAX;
        for (topic, Added { partitions, at }) in added {
            let known = self.added.get(topic).map_or(partitions.start, |(_, known)| known.partitions.start);
            let all = Added { partitions: known..partitions.end, at: *at };
            self.added.insert(*topic, (until, all));
        }
    }

    fn follow_replicas(&mut self, now: Now, are_enough: bool, actions: &mut Vec<Action>) {
        let were_enough = std::mem::replace(&mut self.has_enough_replicas, are_enough);
        if were_enough && !are_enough {
            // Appends under way may still be committed later. No request waits for that.
            self.answer_all(&SHORT_OF_REPLICAS, actions);
            self.refuse_parked(&SHORT_OF_REPLICAS, actions);
        }
        if !were_enough && are_enough && self.deciding().is_some() {
            let topics = self.topics.clone().expect("it decides with topics");
            self.resume(now, topics, actions);
        }
    }

    fn refresh(&mut self, now: Now, added: &Additions) {
        let ids: Vec<Arc<str>> = self.groups.ids().cloned().collect();
        for id in ids {
            let records = self.groups.refresh(now.wall, &id, added);
            self.decided(now, &records);
        }
    }

    fn ask(
        &mut self,
        now: Now,
        id: RequestId,
        request: Request,
        random: &mut dyn Random,
        actions: &mut Vec<Action>,
    ) {
        if let Some(refusal) = self.refuses() {
            actions.push(Action::Answer { id, result: Err(refusal) });
            return;
        }
        let (group, committer) = match &request {
            Request::Heartbeat(heartbeat) => (Some(heartbeat.group.clone()), None),
            Request::Commit(commit) => (Some(commit.group.clone()), commit.asker.clone()),
            _ => (None, None),
        };
        let principal = request.principal().cloned();
        let request = match request {
            Request::Classic(request) => {
                let group = request.group().clone();
                let outcome = self.rounds.ask(&mut self.groups, now, random, id, request);
                return self.take_outcome(now, &group, principal.as_ref(), outcome, actions);
            }
            request => request,
        };
        let (records, mut result) = match self.groups.decide(now.wall, random, request) {
            Ok(decision) => (decision.records, Ok(decision.response)),
            Err(refusal) => (Vec::new(), Err(refusal)),
        };
        self.decided(now, &records);
        if let Some((used, principal)) = records.first().map(Record::group).zip(principal) {
            self.make_room(now, used, &principal, actions);
        }
        if let Ok(response) = &mut result {
            if let (Some(group), Some(committer)) = (&group, committer) {
                self.rounds.hear(now.time, group, &committer.member);
            }
            self.add_times(now, group, response);
        }
        let is_told_unconfirmed = records.is_empty()
            && self.queued.is_empty()
            && self.under_way.is_empty()
            && mutant::is_on(Mutant::ConfirmBeforeAnswer);
        if is_told_unconfirmed || mutant::is_on(Mutant::AnswerWhenCommitted) {
            actions.push(Action::Answer { id, result });
            return;
        }
        // The next append, whichever it is, also confirms that this node still leads.
        let after = self.next().serial;
        self.waiting.push_back(Waiting { id, after, has_changed: !records.is_empty(), result });
    }

    /// Counts a changed group for its owner. If the principal has more than its room by now, its unused groups are removed.
    fn make_room(&mut self, now: Now, used: &Arc<str>, principal: &Arc<str>, actions: &mut Vec<Action>) {
        let claimed = self.groups.claim(now.wall, used, principal);
        self.decided(now, &claimed);
        while let Some((forgotten, records)) = self.groups.make_room(now.wall, used, principal) {
            self.decided(now, &records);
            actions.push(Action::Notice(Notice::Forgotten(forgotten)));
        }
    }

    /// Adds times to the answer that are not in the log.
    fn add_times(&mut self, now: Now, group: Option<Arc<str>>, response: &mut Response) {
        match response {
            Response::Heartbeat(answer) => {
                let group = group.expect("a heartbeat is of a group");
                self.sessions.hear(now.time, &group, &answer.member);
                answer.revoke_within = self.sessions.revoke_within(now.time, &group, &answer.member);
            }
            Response::Description(description) => {
                describe_times(&self.sessions, now.time, description);
                self.describe_classic_times(now.time, description);
            }
            _ => {}
        }
    }

    /// Adds records to the next append, and updates the sessions.
    fn decided(&mut self, now: Now, records: &[Record]) {
        let Some(first) = records.first() else { return };
        if records.iter().any(|record| !matches!(record, Record::Offset { .. })) {
            let id = first.group().clone();
            self.sessions.follow(now.time, &id, self.groups.group(&id));
            if records.iter().any(|record| matches!(record, Record::Group { value: Some(_), .. })) {
                self.assigned.insert(id);
            }
        }
        if self.queued.back().is_some_and(|last| last.bytes >= limits::GROUP_APPEND_BYTES) {
            self.queue();
        }
        let next = self.next();
        for (key, value) in records.iter().map(Record::encode) {
            next.bytes += key.len() + value.as_ref().map_or(0, |value| value.len());
            next.records.push((key, value));
        }
    }

    /// The last append that is not under way yet.
    fn next(&mut self) -> &mut Append {
        if self.queued.is_empty() {
            self.queue();
        }
        self.queued.back_mut().expect("there is one")
    }

    fn queue(&mut self) {
        self.given.0 += 1;
        self.queued.push_back(Append { serial: self.given, records: Vec::new(), bytes: 0 });
    }

    fn flush(&mut self, actions: &mut Vec<Action>) {
        let Some(leader_epoch) = self.deciding().filter(|_| self.has_enough_replicas) else { return };
        let appends_max = self.settings.appends_max.max(1);
        // A confirmation waits until nothing is under way, so that several requests share it.
        let room = |next: &Append| if next.records.is_empty() { 1 } else { appends_max };
        while let Some(append) = self.queued.pop_front_if(|next| self.under_way.len() < room(next)) {
            let Append { serial, records, .. } = append;
            self.under_way.insert(serial, false);
            actions.push(if records.is_empty() {
                Action::Confirm { leader_epoch, serial }
            } else {
                Action::Append { leader_epoch, serial, records }
            });
        }
    }

    fn committed(&mut self, serial: Serial, actions: &mut Vec<Action>) {
        let Some(is_committed) = self.under_way.get_mut(&serial) else { return };
        *is_committed = true;
        while let Some(first) = self.under_way.first_entry().filter(|first| *first.get()) {
            let (serial, _) = first.remove_entry();
            while let Some(waiting) = self.waiting.pop_front_if(|waiting| waiting.after <= serial) {
                actions.push(Action::Answer { id: waiting.id, result: waiting.result });
            }
        }
    }

    fn failed(&mut self, serial: Serial, actions: &mut Vec<Action>) {
        if let Some(leader_epoch) = self.deciding()
            && self.under_way.contains_key(&serial)
        {
            self.load(leader_epoch, actions);
        }
    }

    /// None of the appends from this one on is in the log: their decisions have no effect.
    fn refused(&mut self, serial: Serial, code: ErrorCode, actions: &mut Vec<Action>) {
        if let Some(leader_epoch) = self.deciding()
            && self.under_way.contains_key(&serial)
        {
            let first = self.waiting.partition_point(|waiting| waiting.after < serial);
            let answer = |waiting: Waiting| Action::Answer {
                id: waiting.id,
                result: Err(GroupRefusal::NotAppended { code }),
            };
            let not_done = self.waiting.split_off(first);
            self.load(leader_epoch, actions);
            actions.extend(not_done.into_iter().map(answer));
        }
    }

    fn expire(&mut self, now: Now, actions: &mut Vec<Action>) {
        if !self.has_enough_replicas {
            return;
        }
        while let Some((group, members)) = self.sessions.overdue(now.time) {
            let records = self.groups.remove_overdue(now.wall, &group, members.keys());
            assert!(!records.is_empty(), "a member that is watched is there");
            self.decided(now, &records);
            let removed =
                |(member, why)| Action::Notice(Notice::Removed { group: group.clone(), member, why });
            actions.extend(members.into_iter().map(removed));
        }
        self.expire_classic(now, actions);
        if self.expires_at.is_some_and(|at| at <= now.time) {
            self.expires_at = Some(now.time + limits::OFFSETS_EXPIRY_INTERVAL);
            let ids: Vec<Arc<str>> = self.groups.ids().filter(|_| now.is_trusted).cloned().collect();
            for id in ids {
                let records = self.groups.expire_offsets(now.wall, &id);
                self.decided(now, &records);
            }
        }
    }

    /// Why requests are refused at the moment, if they are.
    fn refuses(&self) -> Option<GroupRefusal> {
        if self.deciding().is_none() || !self.has_enough_replicas {
            return Some(self.refusal());
        }
        let is_full = self.queued.len() >= limits::GROUP_QUEUED_APPENDS_MAX
            || self.waiting.len() >= limits::GROUP_REQUESTS_MAX;
        is_full.then_some(GroupRefusal::Busy)
    }

    fn refusal(&self) -> GroupRefusal {
        match &self.role {
            Role::Follows => GroupRefusal::NotCoordinator,
            Role::Fails(error) => GroupRefusal::Unreadable(error.clone()),
            _ if !self.has_enough_replicas => SHORT_OF_REPLICAS,
            Role::Loads(_) | Role::Loaded(_) | Role::Decides(_) => GroupRefusal::Loading,
        }
    }
}

impl Coordinating for Coordinator {
    type Request = Request;
    type Answer = Result<Response, GroupRefusal>;
    type Topics = Arc<Topics>;
    type Notice = Notice;

    const MARK_KEY: &'static [u8] = MARK_KEY;

    fn handle(&mut self, now: Now, input: Input, random: &mut dyn Random, actions: &mut Vec<Action>) {
        match input {
            Input::Leads(leader_epoch) => self.lead(leader_epoch, actions),
            Input::Loaded { load, records } => self.loaded(load, &records),
            Input::Unreadable { load, at } => {
                if self.role == Role::Loads(load) {
                    self.fail(DecodeError::Batch(at));
                }
            }
            Input::LoadEnd(load) => {
                if self.role == Role::Loads(load) {
                    self.role = Role::Loaded(load.leader_epoch);
                    self.begin(now, actions);
                }
            }
            Input::Follows => {
                self.role = Role::Follows;
                self.has_enough_replicas = true;
                self.forget(actions);
            }
            Input::Asked { id, request } => self.ask(now, id, request, random, actions),
            Input::Committed(serial) => self.committed(serial, actions),
            Input::Failed(serial) => self.failed(serial, actions),
            Input::Refused { serial, code } => self.refused(serial, code, actions),
            Input::Replicas { are_enough } => self.follow_replicas(now, are_enough, actions),
            Input::Topics(topics) => self.follow_topics(now, topics, actions),
            Input::TimePassed => {}
        }
        self.expire(now, actions);
        self.flush(actions);
        for group in std::mem::take(&mut self.assigned) {
            let partitions = self.groups.unassigned(&group);
            if partitions > 0 {
                actions.push(Action::Notice(Notice::Unassigned { group, partitions }));
            }
        }
    }
}

fn describe_times(sessions: &Sessions, now: Time, description: &mut GroupDescription) {
    let group = &description.summary.group;
    description.rebalancing_for = sessions.rebalancing_for(now, group);
    for member in &mut description.members {
        member.silent_for = sessions.silent_for(now, group, &member.member);
        if let MemberState::Revoking { revoking_for, .. } = &mut member.state {
            *revoking_for = sessions.revoking_for(now, group, &member.member);
        }
    }
}
