//! Runs members of every protocol against pauses, live resets, crashes and coordinator failovers.
//!
//! Each reset moves its partitions into a range of offsets of its own, its *era*. So an offset shows whether it stems from before a reset.
//!
//! - Once the log has a reset, no commit brings an earlier era back.
//! - Once the operator sees success, no member processes a record of an earlier era, or any record of a paused group.
//! - No member gets an error that a client treats as fatal. After the faults, the members read every partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::group::coordinator::Input;
use quire_engine::group::records::HoldPhase;
use quire_engine::group::request::{HoldAction, TransactionalCommit};
use quire_engine::group::{CoordinatorError, Record, Request, Response, Topics};
use quire_engine::{Random, SplitMix64};
use quire_protocol::TopicPartition;
use quire_protocol::batch::Marker;
use quire_protocol::transaction::TransactionOutcome;

use super::member::{Member, Protocol};
use super::{hold, live_reset};
use crate::groups::rig::{GROUP, ResponseWithId, Rig, leadership_event, partitions, topics};
use crate::groups::transactions::transaction;

const PARTITIONS: u32 = 3;
const STEP: Duration = Duration::from_millis(20);
const STEPS_WITH_FAULTS: u32 = 1500;
const STEPS_TO_HEAL: u32 = 4000;
/// Later eras have lower offsets, because a native member's commit only moves an offset forwards.
const ERA_OFFSETS: u64 = 100_000;
const ERAS: u64 = 1000;

struct World {
    rig: Rig,
    topics: Arc<Topics>,
    random: SplitMix64,
    protocols: Vec<Protocol>,
    members: Vec<Member>,
    started: u32,
    responses: BTreeMap<u64, Result<Response, CoordinatorError>>,
    /// Commits that the network has delayed.
    delayed: Vec<Request>,
    /// Markers are repeated until their last request has succeeded.
    markers: Vec<(Marker, u64)>,
    transactions: u64,
    operator: Operator,
    checked_records: usize,
    /// The era of each partition's last reset in the log.
    stored_eras: BTreeMap<TopicPartition, u64>,
}

#[derive(Default)]
struct Operator {
    resets: u64,
    /// The change that it waits for, and its last request.
    change: Option<(HoldAction, u64)>,
    describing: Option<u64>,
    is_paused: bool,
    reported_eras: BTreeMap<TopicPartition, u64>,
    successes: u32,
}

fn era_of(offset: u64) -> u64 {
    ERAS - offset / ERA_OFFSETS
}

fn start_of(era: u64) -> u64 {
    (ERAS - era) * ERA_OFFSETS
}

impl World {
    fn new(seed: u64) -> World {
        let (topics, mut random) = (topics(&[("a", PARTITIONS)]), SplitMix64::new(seed));
        let protocols = Vec::from_iter(
            (0..=random.next_u64() % 2)
                .map(|_| Protocol::ALL[random.next_u64() as usize % Protocol::ALL.len()]),
        );
        let mut rig = Rig::with_topics(topics.clone());
        rig.holds_appends = true;
        World {
            rig,
            topics,
            random,
            protocols,
            members: Vec::new(),
            started: 0,
            responses: BTreeMap::new(),
            delayed: Vec::new(),
            markers: Vec::new(),
            transactions: 0,
            operator: Operator::default(),
            checked_records: 0,
            stored_eras: BTreeMap::new(),
        }
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.random.next_u64().is_multiple_of(count)
    }

    fn receive(&mut self, responses: Vec<ResponseWithId>) {
        self.responses.extend(responses);
    }

    fn send(&mut self, request: Request) -> u64 {
        let (id, responses) = self.rig.send(request);
        self.receive(responses);
        id
    }

    fn step(&mut self, has_faults: bool) -> Result<(), String> {
        self.rig.now.time = self.rig.now.time + STEP;
        let responses = self.rig.handle(Input::TimePassed);
        self.receive(responses);
        while !self.rig.held.is_empty() && !self.one_in(4) {
            let responses = self.rig.commit_next_append();
            self.receive(responses);
        }
        if has_faults {
            self.inject_faults();
        }
        if self.members.is_empty() || (has_faults && self.members.len() < 3 && self.one_in(150)) {
            let protocol = self.protocols[self.random.next_u64() as usize % self.protocols.len()];
            self.started += 1;
            let is_static = self.one_in(3);
            self.members.push(Member::new(self.started, protocol, is_static, start_of(0)));
        }
        for index in 0..self.members.len() {
            if self.one_in(3) {
                self.run_member(index)?;
            }
        }
        self.deliver_late_requests();
        self.operate(has_faults)?;
        self.check_log()
    }

    fn inject_faults(&mut self) {
        if self.one_in(200) {
            self.rig.epoch += 1;
            let responses = self.rig.handle_event(leadership_event(self.rig.epoch, true));
            self.receive(responses);
        }
        if self.one_in(500) {
            self.members.pop();
        }
    }

    fn run_member(&mut self, index: usize) -> Result<(), String> {
        let member = &mut self.members[index];
        if let Some(response) = member.waits_for.and_then(|id| self.responses.remove(&id)) {
            member.on_response(response, &self.topics)?;
        }
        for (partition, offset) in member.process() {
            if self.operator.is_paused
                || era_of(offset) < self.operator.reported_eras.get(&partition).copied().unwrap_or(0)
            {
                return Err(format!(
                    "{member:?} processes offset {offset}, although the operator has seen success"
                ));
            }
        }
        if self.one_in(2)
            && let Some(commit) = self.members[index].commit()
        {
            let request = match self.one_in(4) {
                true => {
                    self.transactions += 1;
                    let (producer, number) = transaction(self.transactions, 0, 1);
                    Request::CommitInTransaction(TransactionalCommit {
                        transactional_id: "t".into(),
                        commit,
                        producer,
                        number,
                        enlisted_after: self.rig.now.time,
                    })
                }
                false => Request::Commit(commit),
            };
            match self.one_in(5) {
                true => self.delayed.push(request),
                false => self.send_commit(request),
            }
        } else if let Some(request) = self.members[index].next_request(&self.topics) {
            self.members[index].waits_for = Some(self.send(request));
        }
        Ok(())
    }

    fn send_commit(&mut self, request: Request) {
        if let Request::CommitInTransaction(TransactionalCommit { producer, number, .. }) = request {
            self.markers.push((Marker { producer, number, outcome: TransactionOutcome::Commit }, 0));
        }
        self.send(request);
    }

    fn deliver_late_requests(&mut self) {
        if !self.delayed.is_empty() && self.one_in(6) {
            let request = self.delayed.swap_remove(self.random.next_u64() as usize % self.delayed.len());
            self.send_commit(request);
        }
        for (marker, sent) in std::mem::take(&mut self.markers) {
            if !matches!(self.responses.get(&sent), Some(Ok(_))) {
                let sent = if self.one_in(20) {
                    self.send(Request::WriteMarker { group: GROUP.into(), marker })
                } else {
                    sent
                };
                self.markers.push((marker, sent));
            }
        }
    }

    /// Acts like the command: it repeats its request until that succeeds, and then describes the group until the members have followed.
    fn operate(&mut self, has_faults: bool) -> Result<(), String> {
        let Some((action, sent)) = self.operator.change.clone() else {
            if (has_faults && self.one_in(40)) || (!has_faults && self.operator.is_paused) {
                let action = self.choose_action(has_faults);
                self.operator.change = Some((action.clone(), self.send(hold(action))));
            }
            return Ok(());
        };
        match (self.responses.get(&sent), self.operator.describing) {
            (None, _) => {}
            (Some(Err(_)), _) => self.operator.change = Some((action.clone(), self.send(hold(action)))),
            (Some(Ok(_)), None) => {
                self.operator.describing = Some(self.send(Request::Describe { group: GROUP.into() }))
            }
            (Some(Ok(_)), Some(id)) => {
                let Some(response) = self.responses.remove(&id) else { return Ok(()) };
                self.operator.describing = None;
                let Ok(Response::Description(group)) = response else { return Ok(()) };
                if group.hold.as_ref().is_some_and(|hold| hold.phase != HoldPhase::Paused) {
                    return Ok(());
                }
                if let HoldAction::Reset { id, offsets, .. } = action {
                    if group.last_reset.is_none_or(|reset| reset.id != id) {
                        return Err(format!("reset {id} was acknowledged, and has vanished"));
                    }
                    self.operator.reported_eras.extend(offsets.iter().map(|offset| (offset.partition, id)));
                }
                (self.operator.change, self.operator.is_paused) = (None, group.hold.is_some());
                self.operator.successes += 1;
            }
        }
        Ok(())
    }

    fn choose_action(&mut self, may_reset: bool) -> HoldAction {
        if may_reset && !self.one_in(3) {
            self.operator.resets += 1;
            let (era, count) = (self.operator.resets, 1 + self.random.next_u64() as u32 % PARTITIONS);
            return live_reset(era, 0..count, start_of(era));
        }
        if std::mem::take(&mut self.operator.is_paused) { HoldAction::Resume } else { HoldAction::Pause }
    }

    fn check_log(&mut self) -> Result<(), String> {
        for (key, value) in &self.rig.log[self.checked_records..] {
            match Record::decode(key, value.as_deref()).expect("it decodes") {
                Record::LastReset { value: Some(reset), .. } => {
                    self.stored_eras.extend(reset.previous.keys().map(|id| (*id, reset.id)))
                }
                Record::Offset { partition, value: Some(value), .. }
                    if era_of(value.offset.0) < self.stored_eras.get(&partition).copied().unwrap_or(0) =>
                {
                    return Err(format!(
                        "a commit of offset {} has undone the reset of {partition}",
                        value.offset
                    ));
                }
                _ => {}
            }
        }
        self.checked_records = self.rig.log.len();
        Ok(())
    }

    fn is_healed(&self) -> bool {
        let read = self.members.iter().flat_map(Member::reading).collect();
        self.operator.change.is_none() && !self.operator.is_paused && partitions("a", 0..PARTITIONS) == read
    }
}

/// Returns how many changes the operator has seen succeed.
pub fn run(seed: u64) -> Result<u32, String> {
    let mut world = World::new(seed);
    (0..STEPS_WITH_FAULTS).try_for_each(|_| world.step(true))?;
    for _ in 0..STEPS_TO_HEAL {
        world.step(false)?;
        if world.is_healed() {
            return Ok(world.operator.successes);
        }
    }
    Err(format!("the group does not continue after {:?}: {:#?}", world.operator.change, world.members))
}
