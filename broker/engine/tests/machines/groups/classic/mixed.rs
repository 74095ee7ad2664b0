//! Runs native, eager and cooperative members in one group, by seed. They restart with another protocol, leave, stall and lose
//! responses, and the coordinator fails over with uncommitted appends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::group::classic::request::{
    ClassicHeartbeat, ClassicRequest, ClassicResponse, JoinGroup, JoinResponse, LeaveGroup, LeavingMember,
};
use quire_engine::group::classic::subscription::{decode_assignment, decode_subscription, encode_assignment};
use quire_engine::group::coordinator::Input;
use quire_engine::group::records::Protocol;
use quire_engine::group::request::{Commit, CommitOutcome, MemberRef};
use quire_engine::group::{CoordinatorError, Generation, Heartbeat, Partitions, Request, Response, Topics};
use quire_engine::{SplitMix64, Time};
use quire_protocol::TopicPartition;

use super::rig::{consumer_join, protocols, subscription_owning, sync_group};
use crate::groups::rig::{
    GROUP, ResponseWithId, Rig, commit_request, join_request, leadership_event, offset, partitions, topics,
};

const PARTITIONS: u32 = 7;
const STEP: Duration = Duration::from_millis(200);
const SESSION: Duration = Duration::from_secs(3);
const REBALANCE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Kind {
    #[default]
    Eager,
    Cooperative,
    Native,
}

/// One consumer process.
#[derive(Debug, Default)]
struct Consumer {
    kind: Kind,
    instance: Option<Arc<str>>,
    id: Arc<str>,
    epoch: Generation,
    revision: u32,
    /// A classic member's next request; a join if there is none.
    next: Option<ClassicRequest>,
    /// The request in flight, and when it was sent.
    pending: Option<(u64, Time)>,
    assigned: Partitions,
    /// The partitions that it processes, until `owns_until`.
    owned: Partitions,
    owns_until: Time,
    stalled_until: Time,
}

impl Consumer {
    fn sender(&self) -> MemberRef {
        let (member, instance) = (self.id.clone(), self.instance.clone());
        MemberRef { member, epoch: self.epoch, instance, ..MemberRef::default() }
    }

    fn heartbeat(&self) -> Heartbeat {
        Heartbeat {
            epoch: self.epoch,
            instance: self.instance.clone(),
            session: Some(SESSION),
            rebalance: Some(REBALANCE),
            owned: Some(self.owned.clone()),
            seen: Some(self.revision),
            ..join_request(&self.id, &["a"])
        }
    }

    fn classic_heartbeat(&self) -> ClassicRequest {
        ClassicRequest::Heartbeat(ClassicHeartbeat { group: GROUP.into(), sender: self.sender() })
    }

    fn next_request(&mut self) -> Request {
        if self.kind == Kind::Native {
            return Request::Heartbeat(self.heartbeat());
        }
        Request::Classic(self.next.clone().unwrap_or_else(|| {
            self.owned
                .retain(|partition| self.kind == Kind::Cooperative && self.assigned.contains(partition));
            let owned: Vec<u32> = self.owned.iter().map(|id| id.partition.0).collect();
            ClassicRequest::Join(JoinGroup {
                member: self.id.clone(),
                instance: self.instance.clone(),
                session: SESSION,
                rebalance: REBALANCE,
                protocols: protocols(&["range"], &subscription_owning(&["a"], &[("a", &owned)])),
                needs_id: self.kind == Kind::Cooperative,
                ..consumer_join("c")
            })
        }))
    }

    fn lose_partitions(&mut self) {
        (self.owned, self.assigned, self.next, self.pending) = Default::default();
        if self.kind == Kind::Native {
            self.epoch = Generation::JOIN_EPOCH;
        }
    }

    fn on_response(&mut self, sent: Time, response: Result<Response, CoordinatorError>, known: &Topics) {
        match response {
            Ok(Response::Heartbeat(response)) => {
                (self.epoch, self.revision) = (response.epoch, response.revision);
                self.assigned = response.assignment.unwrap_or(self.assigned.clone());
                self.owned.extend(&self.assigned);
                self.owns_until = sent + response.revoke_within.unwrap_or(SESSION).min(SESSION);
            }
            Ok(Response::Classic(ClassicResponse::Joined(joined))) => {
                (self.id, self.epoch) = (joined.member.clone(), joined.generation);
                let sync = sync_group(&self.id, self.epoch.0, assign(&joined, known));
                self.next = Some(ClassicRequest::Sync(sync));
            }
            Ok(Response::Classic(ClassicResponse::Synced(synced))) => {
                self.assigned = decode_assignment(&synced.assignment, known).expect("it is valid").partitions;
                self.next = self.owned.is_subset(&self.assigned).then(|| self.classic_heartbeat());
            }
            // Only this response proves that the coordinator will wait for the member for another session.
            Ok(Response::Classic(ClassicResponse::Alive)) => {
                (self.owned, self.owns_until) = (self.assigned.clone(), sent + SESSION);
            }
            Ok(other) => panic!("{other:?}"),
            Err(CoordinatorError::MemberIdRequired { member }) => self.id = member,
            Err(CoordinatorError::Rebalancing { .. }) => self.next = None,
            Err(CoordinatorError::UnknownMember { .. } | CoordinatorError::InstanceInUse { .. })
                if self.kind != Kind::Native =>
            {
                self.id = Arc::default();
                self.lose_partitions();
            }
            Err(
                CoordinatorError::UnknownMember { .. }
                | CoordinatorError::InstanceInUse { .. }
                | CoordinatorError::FencedMemberEpoch { .. }
                | CoordinatorError::StaleMemberEpoch { .. },
            ) => self.lose_partitions(),
            Err(other) => assert!(other.code().is_retriable(), "{other}"),
        }
    }
}

/// Assigns as a cooperative leader does: a partition that another member still owns goes to no member in this generation.
fn assign(joined: &JoinResponse, known: &Topics) -> Vec<(Arc<str>, bytes::Bytes)> {
    let owned =
        joined.members.iter().map(|it| decode_subscription(&it.metadata, known).expect("it is valid").owned);
    let owned: Vec<Partitions> = owned.collect();
    let assignment = |at: usize| {
        let is_free =
            |id: &TopicPartition| (0..owned.len()).all(|other| other == at || !owned[other].contains(id));
        let share = partitions("a", (at as u32..PARTITIONS).step_by(owned.len()));
        encode_assignment(1, &share.into_iter().filter(is_free).collect(), known)
    };
    joined.members.iter().enumerate().map(|(at, it)| (it.member.clone(), assignment(at))).collect()
}

/// How often a run met the events that the checks are about.
#[derive(Debug, Default)]
struct Coverage {
    conversions: u64,
    conversions_back: u64,
    fenced_commits: u64,
}

struct Run {
    rig: Rig,
    known: Arc<Topics>,
    random: SplitMix64,
    has_faults: bool,
    consumers: Vec<Consumer>,
    /// Commits that ended or stalled processes have not sent yet.
    late_commits: Vec<Commit>,
    /// For each commit in flight, the partitions that were being processed when it was sent, and that it must not commit.
    taken_over: BTreeMap<u64, Partitions>,
    /// The last epoch in which each member has processed each partition.
    processed_in: BTreeMap<TopicPartition, BTreeMap<Arc<str>, Generation>>,
    was_classic: bool,
    coverage: Coverage,
}

impl Run {
    fn is_fault(&mut self, per_mille: u64) -> bool {
        self.has_faults && self.random.below(1000) < per_mille
    }

    fn processed(&self) -> impl Iterator<Item = &TopicPartition> {
        self.consumers.iter().filter(|it| self.rig.now.time < it.owns_until).flat_map(|it| &it.owned)
    }

    fn deliver(&mut self, responses: Vec<ResponseWithId>) -> Result<(), String> {
        for (id, response) in responses {
            if let Some(taken) = self.taken_over.remove(&id) {
                let outcomes =
                    if let Ok(Response::Commit(outcomes)) = &response { &outcomes[..] } else { &[] };
                if outcomes
                    .iter()
                    .any(|(id, outcome)| *outcome == CommitOutcome::Accepted && taken.contains(id))
                {
                    return Err("a fenced member committed".to_owned());
                }
                self.coverage.fenced_commits += u64::from(response.is_err());
            }
            let (is_lost, now) = (self.is_fault(15), self.rig.now.time);
            let receiver =
                self.consumers.iter_mut().find(|it| it.pending.is_some_and(|(sent, _)| sent == id));
            if let Some(consumer) = receiver.filter(|it| !is_lost && it.stalled_until <= now)
                && let Some((_, sent)) = consumer.pending.take()
            {
                consumer.on_response(sent, response, &self.known);
                for partition in consumer.owned.iter().filter(|_| now < consumer.owns_until) {
                    self.processed_in
                        .entry(*partition)
                        .or_default()
                        .insert(consumer.id.clone(), consumer.epoch);
                }
            }
            let mut seen = Partitions::new();
            if let Some(twice) = self.processed().find(|partition| !seen.insert(**partition)) {
                return Err(format!("{twice} has two owners: {:?}", self.consumers));
            }
        }
        Ok(())
    }

    fn commit_of(&self, number: usize) -> Commit {
        let consumer = &self.consumers[number];
        let offsets = consumer.owned.iter().map(|partition| offset(*partition, 1)).collect();
        commit_request(GROUP, Some(consumer.sender()), offsets)
    }

    /// In a mixed group, a classic member may commit with an earlier epoch if no other member has had the partition since.
    fn has_kept(&self, sender: &MemberRef, partition: &TopicPartition) -> bool {
        let summary = self.rig.coordinator().groups().summary(GROUP);
        let is_owner =
            |it: &Consumer| it.id == sender.member && it.kind != Kind::Native && it.owned.contains(partition);
        summary.is_some_and(|summary| summary.protocol == Protocol::Native)
            && self.consumers.iter().any(is_owner)
            && self.processed_in[partition]
                .iter()
                .all(|(id, epoch)| *id == sender.member || *epoch <= sender.epoch)
    }

    fn send_late_commit(&mut self, commit: Commit) -> Result<(), String> {
        let sender = commit.sender.as_ref().expect("a member sends it");
        let taken = self.processed().filter(|partition| !self.has_kept(sender, partition)).copied().collect();
        let (id, responses) = self.rig.send(Request::Commit(commit));
        self.taken_over.insert(id, taken);
        self.deliver(responses)
    }

    fn commit_in_previous_epoch(&mut self, number: usize) -> Result<(), String> {
        let mut commit = self.commit_of(number);
        commit.sender.iter_mut().for_each(|sender| sender.epoch.0 -= 1);
        self.send_late_commit(commit)
    }

    /// Replaces a process by one of a random kind. The old one may leave first.
    fn restart(&mut self, number: usize) -> Result<(), String> {
        self.late_commits.push(self.commit_of(number));
        let old = std::mem::take(&mut self.consumers[number]);
        let kind = [Kind::Eager, Kind::Cooperative, Kind::Native][self.random.below(3) as usize];
        self.consumers[number] = Consumer {
            kind,
            instance: (number == 0).then(|| "i0".into()),
            id: if kind == Kind::Native {
                format!("m{}", self.random.below(u64::MAX)).into()
            } else {
                "".into()
            },
            stalled_until: self.rig.now.time + STEP * self.random.below(20) as u32,
            ..Consumer::default()
        };
        if !self.is_fault(500) {
            return Ok(());
        }
        let leave = if old.kind == Kind::Native {
            let epoch =
                if old.instance.is_some() { Generation::STATIC_LEAVE_EPOCH } else { Generation::LEAVE_EPOCH };
            Request::Heartbeat(Heartbeat { epoch, ..old.heartbeat() })
        } else {
            let members = vec![LeavingMember { member: old.id, instance: None }];
            Request::Classic(ClassicRequest::Leave(LeaveGroup { group: GROUP.into(), members }))
        };
        let (_, responses) = self.rig.send(leave);
        self.deliver(responses)
    }

    fn step_consumer(&mut self, number: usize) -> Result<(), String> {
        let now = self.rig.now.time;
        if self.is_fault(8) {
            return self.restart(number);
        }
        if self.is_fault(4) {
            self.consumers[number].stalled_until = now + STEP * self.random.below(40) as u32;
        }
        if now < self.consumers[number].stalled_until || self.is_fault(300) {
            return Ok(());
        }
        if self.consumers[number].owns_until <= now && !self.consumers[number].owned.is_empty() {
            let commit = self.commit_of(number);
            self.consumers[number].lose_partitions();
            self.send_late_commit(commit)?;
        }
        if self.is_fault(20) {
            self.commit_in_previous_epoch(number)?;
        }
        let is_slow = self.is_fault(500);
        let consumer = &mut self.consumers[number];
        if consumer.kind == Kind::Native && !is_slow {
            consumer.owned.retain(|partition| consumer.assigned.contains(partition));
        }
        let timeout = if consumer.kind == Kind::Native { SESSION / 2 } else { REBALANCE + STEP };
        if consumer.pending.is_some_and(|(_, sent)| now.since(sent) < timeout) {
            return Ok(());
        }
        let (id, responses) = self.rig.send(consumer.next_request());
        consumer.pending = Some((id, now));
        self.deliver(responses)
    }

    fn step(&mut self) -> Result<(), String> {
        self.rig.now.time = self.rig.now.time + STEP;
        let responses = self.rig.handle(Input::TimePassed);
        self.deliver(responses)?;
        for number in 0..self.consumers.len() {
            self.step_consumer(number)?;
        }
        if self.is_fault(30)
            && let Some(commit) = self.late_commits.pop()
        {
            self.send_late_commit(commit)?;
        }
        while !self.rig.held.is_empty() && !self.is_fault(100) {
            let responses = self.rig.commit_next_append();
            self.deliver(responses)?;
        }
        if self.is_fault(15) {
            self.rig.epoch += 1;
            let responses = self.rig.handle_event(leadership_event(self.rig.epoch, true));
            self.deliver(responses)?;
        }
        let groups = self.rig.coordinator().groups();
        let summary = groups.summary(GROUP).filter(|summary| summary.members > 0);
        let is_classic = summary.is_some_and(|summary| matches!(summary.protocol, Protocol::Classic(_)));
        self.coverage.conversions += u64::from(self.was_classic && !is_classic);
        self.coverage.conversions_back += u64::from(!self.was_classic && is_classic);
        self.was_classic = is_classic;
        Ok(())
    }
}

fn run(seed: u64) -> Result<Coverage, String> {
    let known = topics(&[("a", PARTITIONS)]);
    let mut run = Run {
        rig: Rig::with_topics(known.clone()),
        known,
        random: SplitMix64::new(seed),
        has_faults: true,
        consumers: (0..2 + seed % 3).map(|_| Consumer::default()).collect(),
        late_commits: Vec::new(),
        taken_over: BTreeMap::new(),
        processed_in: BTreeMap::new(),
        was_classic: true,
        coverage: Coverage::default(),
    };
    run.rig.holds_appends = true;
    (0..600).try_for_each(|_| run.step())?;
    run.has_faults = false;
    (0..150).try_for_each(|_| run.step())?;
    if run.processed().count() != PARTITIONS as usize || run.consumers.iter().any(|it| it.owned.is_empty()) {
        return Err(format!("the partitions are not shared in the end: {:?}", run.consumers));
    }
    if run.was_classic != run.consumers.iter().all(|it| it.kind != Kind::Native) {
        return Err(format!("the group has the wrong protocol in the end: {:?}", run.consumers));
    }
    Ok(run.coverage)
}

#[test]
fn mixed_members_never_share_a_partition_and_get_all_in_the_end() {
    let seeds = if std::env::var_os("QUIRE_CHAOS").is_some() { 600 } else { 40 };
    let runs = (0..seeds).map(|seed| run(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}")));
    let sums = runs.fold([0; 3], |[there, back, fenced], it| {
        [there + it.conversions, back + it.conversions_back, fenced + it.fenced_commits]
    });
    println!("{seeds} seeds: {sums:?}");
    assert!(sums.iter().all(|sum| *sum >= seeds), "an event is too rare: {sums:?}");
}

#[cfg(feature = "mutants")]
#[test]
fn mixed_members_detect_a_rule_that_is_left_out() {
    use quire_engine::mutant::{self, Mutant};

    for rule in [Mutant::ConvertWithOwners, Mutant::GenerationOnCommit] {
        mutant::set(Some(rule));
        let is_detected = (0..600).any(|seed| run(seed).is_err());
        mutant::set(None);
        assert!(is_detected, "{rule:?}");
    }
}
