//! Group members: they send heartbeats, read their partitions, commit offsets, and fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::coordination::RequestId;
use quire_engine::group::classic::request::{ClassicRequest, ClassicResponse};
use quire_engine::group::records::CurrentAssignment;
use quire_engine::group::request::{
    Commit, CommitOutcome, FetchOffsets, MemberRef, OffsetChange, OffsetToCommit,
};
use quire_engine::group::{
    CoordinatorError, Generation, GroupSettings, Heartbeat, Partitions, Request, Response, Topics,
};
use quire_engine::machine::ReplicatedMachine;
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, LeaderEpoch, OFFSETS_TOPIC, Offset, Timestamp, TopicPartition,
    is_internal_topic,
};

use super::super::classic_member::{ClassicState, Stage};
use super::super::coordinator::GroupResult;
use super::super::group_log::{Offsets, partition_of, read_batches, replay_groups};
use super::super::invariants::Violation;
use super::super::member::{FIRST_MEMBER_NODE, Member};
use super::super::network::Node;
use super::super::rng::Rng;
use super::operators::topic_name;
use super::readers::ReadPosition;
use super::{Process, SimEvent, World, broker_node};

#[derive(Debug)]
pub(super) struct SentRequest {
    member: usize,
    incarnation: u32,
    sent: Time,
    request: Request,
    /// The offsets reported as committed before the request was sent.
    reported: Offsets,
    /// Whether the log ruled out the sender's epoch when the request arrived.
    was_stale: bool,
}

fn member_node(number: usize) -> Node {
    Node(FIRST_MEMBER_NODE + number as u32)
}

pub(super) fn members_of(groups: &[u32], topics: usize) -> Vec<Member> {
    let names: Vec<Arc<str>> = (0..topics).map(|topic| topic_name(topic).into()).collect();
    let groups = groups.iter().zip(["billing", "orders"]);
    let of = groups.flat_map(|(count, group)| (0..*count).map(move |_| Arc::from(group)));
    of.enumerate().map(|(number, group)| Member::new(number as u32, group, names.clone())).collect()
}

/// Draws the group sizes; some runs have no groups.
pub(super) fn draw_groups(rng: &mut Rng) -> Vec<u32> {
    if !rng.chance(450) {
        return Vec::new();
    }
    let first = rng.between(2, 3) as u32;
    let second = rng.chance(300).then(|| rng.between(1, 2) as u32);
    std::iter::once(first).chain(second).collect()
}

/// Draws whether the members of a run with groups use the classic protocol in some of their processes.
pub(super) fn draw_mixed_protocols(seed: u64, groups: &[u32]) -> bool {
    !groups.is_empty() && Rng::new(seed ^ 0x6d69_7865).chance(350)
}

/// Draws the protocol of a member's process; `None` is the native one.
fn draw_protocol(seed: u64, member: &Member) -> Option<ClassicState> {
    let mut rng = Rng::new(seed ^ (u64::from(member.number) << 48) ^ (u64::from(member.incarnation) << 32));
    rng.chance(800).then(|| ClassicState::new(rng.chance(500)))
}

/// Creates the members of a run that mixes protocols.
///
/// They subscribe to permanent topics only: the classic protocol cannot tell a deleted topic from a new one with its name.
pub(super) fn mixed_members_of(seed: u64, groups: &[u32], permanent_topics: usize) -> Vec<Member> {
    let mut members = members_of(groups, permanent_topics);
    members.iter_mut().for_each(|member| member.classic = draw_protocol(seed, member));
    members
}

impl World {
    pub(super) fn member_nodes(&self) -> impl Iterator<Item = Node> + use<> {
        (0..self.members.len()).map(member_node)
    }

    /// Runs one step of a member.
    pub(super) fn wake_member(&mut self, number: usize) {
        let now = self.schedule.now();
        let delay = Duration::from_millis(self.member_rng.between(15, 50));
        self.schedule.after(delay, SimEvent::MemberWakes(number));
        if !self.members[number].is_running(now) {
            return;
        }
        self.send_stale_requests(number);
        let given_up = self.members[number].handle_timeouts(now);
        self.stop_reading(number, &given_up);
        let member = &self.members[number];
        if member.pending_heartbeat.is_none() && member.beats_at <= now {
            let request = self.membership_request(number);
            let id = self.send_to_coordinator(number, request);
            self.members[number].pending_heartbeat = Some((id, now));
        }
        self.process_and_commit(number);
    }

    /// Returns a native member's heartbeat, or a classic member's join, sync or heartbeat.
    fn membership_request(&mut self, number: usize) -> Request {
        let known =
            self.members[number].classic.is_some().then(|| Topics::from_image(self.metadata.0.image()));
        match known.and_then(|known| self.members[number].classic_request(&known)) {
            Some((request, revoked)) => {
                self.stop_reading(number, &revoked);
                Request::Classic(request)
            }
            None => Request::Heartbeat(self.members[number].heartbeat()),
        }
    }

    /// Ends a member's process. The next one starts at `at`, perhaps with another protocol.
    fn restart_member(&mut self, number: usize, at: Time) {
        let lost = self.members[number].restart(at);
        self.stop_reading(number, &lost);
        if self.options.mixes_protocols {
            self.members[number].classic = draw_protocol(self.options.seed, &self.members[number]);
        }
    }

    /// Whether a request is a join that its member no longer waits for. The classic protocol relies on the order of one
    /// connection, and lets any join take over a static member, so such joins do not arrive in runs that mix protocols.
    fn is_abandoned_join(&self, id: u64) -> bool {
        let Some(asked) = self.group_requests.get(&id).filter(|_| self.options.mixes_protocols) else {
            return false;
        };
        let member = &self.members[asked.member];
        match &asked.request {
            Request::Classic(ClassicRequest::Join(_)) => {
                member.pending_heartbeat.is_none_or(|(join, _)| join != id)
            }
            Request::Heartbeat(beat) => {
                beat.epoch == Generation::JOIN_EPOCH && asked.incarnation != member.incarnation
            }
            _ => false,
        }
    }

    /// Sometimes sends a stale heartbeat and commit from a member whose session has expired.
    fn send_stale_requests(&mut self, number: usize) {
        let now = self.schedule.now();
        let member = &self.members[number];
        let Some(membership) = member.membership.as_ref().filter(|_| member.owned_partitions(now).is_none())
        else {
            return;
        };
        let (owned, heartbeat) = (membership.owned.clone(), member.heartbeat());
        if self.member_rng.chance(800) {
            self.send_to_coordinator(number, Request::Heartbeat(heartbeat));
            if let Some(commit) = self.commit_request(number, &owned) {
                self.send_to_coordinator(number, commit);
            }
        }
    }

    /// Delays `times` heartbeats and a commit until after the process has ended.
    fn delay_past_exit(&mut self, number: usize, times: usize) {
        let member = &self.members[number];
        let (incarnation, heartbeat) = (member.incarnation, member.heartbeat());
        let Some(owned) = member.membership.as_ref().map(|membership| membership.owned.clone()) else {
            return;
        };
        let heartbeats = std::iter::repeat_n(Request::Heartbeat(heartbeat), times);
        let requests = heartbeats.chain(self.commit_request(number, &owned));
        for request in requests.collect::<Vec<_>>() {
            let delay = Duration::from_millis(self.member_rng.between(1, 2500));
            self.schedule.after(delay, SimEvent::LateRequest { number, incarnation, request });
        }
    }

    pub(super) fn send_delayed_request(&mut self, number: usize, incarnation: u32, request: Request) {
        let id = self.send_to_coordinator(number, request);
        self.group_requests.get_mut(&id).expect("just asked").incarnation = incarnation;
    }

    fn stop_reading(&mut self, number: usize, partitions: &Partitions) {
        for partition in partitions {
            self.readings.remove(&(member_node(number), *partition));
        }
    }

    fn process_and_commit(&mut self, number: usize) {
        let (now, here) = (self.schedule.now(), member_node(number));
        let member = &self.members[number];
        let Some(owned) = member.owned_partitions(now).cloned() else { return };
        let group = member.group.clone();
        let is_new = |partition: &TopicPartition| !self.readings.contains_key(&(here, *partition));
        if owned.iter().any(is_new) && member.fetching.is_none() {
            let fetch = FetchOffsets { group, partitions: None, fetcher: None };
            let id = self.send_to_coordinator(number, Request::FetchOffsets(fetch));
            self.members[number].fetching = Some((id, now));
        }
        for partition in &owned {
            self.send_fetch(here, *partition);
        }
        if self.members[number].commits_at <= now {
            let pause = Duration::from_millis(self.member_rng.between(80, 300));
            self.members[number].commits_at = now + pause;
            if let Some(commit) = self.commit_request(number, &owned) {
                self.send_to_coordinator(number, commit);
            }
        }
    }

    /// Builds a commit of the positions, sometimes with lower offsets or the previous epoch.
    fn commit_request(&mut self, number: usize, owned: &Partitions) -> Option<Request> {
        let mut offsets = Vec::new();
        for partition in owned {
            let Some(reading) = self.readings.get(&(member_node(number), *partition)) else { continue };
            let back = if self.member_rng.chance(80) { reading.next.0.min(9) } else { 0 };
            let offset = Offset(reading.next.0 - back);
            let metadata = "".into();
            offsets.push(OffsetToCommit {
                partition: *partition,
                offset,
                leader_epoch: None,
                metadata,
                change: OffsetChange::Set,
            });
        }
        let member = &self.members[number];
        let membership = member.membership.as_ref().filter(|_| !offsets.is_empty())?;
        let is_late = self.member_rng.chance(50);
        let epoch = Generation(membership.epoch.0 - i32::from(is_late));
        let sender = Some(MemberRef { member: member.id(), epoch, ..MemberRef::default() });
        Some(Request::Commit(Commit {
            group: member.group.clone(),
            sender,
            offsets,
            may_rewind: false,
            principal: "".into(),
        }))
    }

    /// Sends a request to the coordinator that a random broker names.
    fn send_to_coordinator(&mut self, number: usize, request: Request) -> u64 {
        let (now, here) = (self.schedule.now(), member_node(number));
        self.next_request += 1;
        let id = self.next_request;
        let member = &self.members[number];
        let (group, incarnation) = (member.group.clone(), member.incarnation);
        let reported = self.group_log.acked_offsets(&group);
        let asked =
            SentRequest { member: number, incarnation, sent: now, request, reported, was_stale: false };
        self.group_requests.insert(id, asked);
        let ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        let asked = *self.member_rng.pick(&ids).expect("there are brokers");
        let place = self.offsets_partition(&group);
        if let Some(leader) =
            place.and_then(|place| self.look_up_leader(here, asked, place)).map(|(leader, _)| leader)
            && let Some(due) = self.network.call_arrival_time(now, here, broker_node(leader))
        {
            self.schedule.at(due, SimEvent::GroupRequest { broker: leader, id });
        }
        id
    }

    /// The group's partition of the offsets topic.
    pub(super) fn offsets_partition(&self, group: &str) -> Option<TopicPartition> {
        let topic = self.metadata.0.image().topic_named(OFFSETS_TOPIC)?;
        let partition = partition_of(group, topic.partitions.len());
        Some(TopicPartition { topic: topic.id, partition })
    }

    pub(super) fn deliver_group_request(&mut self, broker: BrokerId, id: u64) -> Result<(), Violation> {
        match self.running_broker(broker) {
            None => return Ok(()),
            Some(running) if running.is_paused => {
                self.missed.entry(broker).or_default().push(SimEvent::GroupRequest { broker, id });
                return Ok(());
            }
            Some(_) => {}
        }
        if self.is_classic_request(id) {
            return self.deliver_classic_request(broker, id);
        }
        if self.is_abandoned_join(id) {
            return Ok(());
        }
        let Some(asked) = self.group_requests.get_mut(&id) else { return Ok(()) };
        let group = self.members[asked.member].group.clone();
        if let Request::Commit(Commit { sender: Some(sender), offsets, .. }) = &asked.request {
            let has_kept =
                offsets.iter().all(|it| self.group_log.has_classic_member_kept(&group, sender, it.partition));
            asked.was_stale =
                !has_kept && self.group_log.member_epoch(&group, &sender.member) != Some(sender.epoch);
        }
        let request = asked.request.clone();
        self.with_broker(broker, |running, effects| {
            running.on_group_request(RequestId(id), &group, request, effects)
        })
    }

    pub(super) fn send_group_response(&mut self, broker: BrokerId, id: RequestId, answer: GroupResult) {
        let Some(asked) = self.group_requests.get(&id.0) else { return };
        let now = self.schedule.now();
        if let Some(due) = self.network.call_arrival_time(now, broker_node(broker), member_node(asked.member))
        {
            self.schedule.at(due, SimEvent::GroupResponse { id: id.0, answer });
        }
    }

    pub(super) fn schedule_coordinators(&mut self, id: BrokerId) {
        let longest = if !self.is_healing && self.member_rng.chance(10) { 300 } else { 2 };
        let delay = self.member_rng.latency(Duration::ZERO, Duration::from_millis(longest));
        self.run_coordinators_at(id, self.schedule.now() + delay);
    }

    fn run_coordinators_at(&mut self, id: BrokerId, at: Time) {
        let process = self.process_id(id);
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        if let Some(running) = running
            && running.coordinates_at.is_none_or(|known| at < known)
        {
            running.coordinates_at = Some(at);
            self.schedule.at(at, SimEvent::Coordinate { process, at });
        }
    }

    pub(super) fn run_coordinators(&mut self, process: Process, at: Time) -> Result<(), Violation> {
        let id = process.0;
        let now = self.schedule.now();
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        let Some(running) = running.filter(|running| running.coordinates_at == Some(at)) else {
            return Ok(());
        };
        running.coordinates_at = None;
        let mut deadline = None;
        let present = self.read_clocks(id);
        let settings = self.transactions.settings.clone();
        self.with_broker(id, |running, effects| {
            let of_groups = running.run_group_coordinators(present, effects);
            let of_transactions = running.run_transaction_coordinators(present, &settings, effects);
            deadline = of_groups.into_iter().chain(of_transactions).min();
        })?;
        if let Some(deadline) = deadline {
            self.run_coordinators_at(id, deadline.max(now + Duration::from_millis(1)));
        }
        Ok(())
    }

    pub(super) fn on_coordinator_active(
        &mut self,
        id: BrokerId,
        partition: TopicPartition,
        epoch: LeaderEpoch,
    ) {
        self.log(format_args!("broker {id}: coordinates the groups of {partition} in epoch {epoch}"));
        let before = self.coordinators.insert(partition, (id, epoch));
        self.coverage.coordinator_moves += u64::from(before.is_some_and(|before| before != (id, epoch)));
    }

    pub(super) fn deliver_group_response(&mut self, id: u64, answer: GroupResult) -> Result<(), Violation> {
        if self.is_classic_request(id) {
            return self.deliver_classic_response(id, answer);
        }
        let Some(asked) = self.group_requests.remove(&id) else { return Ok(()) };
        let group = self.members[asked.member].group.clone();
        match (&answer, &asked.request) {
            (Ok(Response::Commit(outcomes)), Request::Commit(commit)) => {
                self.check_commit(&group, &asked, commit, outcomes)?;
            }
            (Ok(Response::Offsets(offsets)), _) => {
                let read = offsets.iter().map(|(partition, committed)| (*partition, committed.offset.0));
                self.check_offsets(&group, &asked, &read.collect_map())?;
            }
            (Err(refusal), Request::Commit(_)) => {
                let codes = [ErrorCode::StaleMemberEpoch, ErrorCode::UnknownMember];
                self.coverage.stale_commits += u64::from(codes.contains(&refusal.code()));
            }
            (Err(refusal), Request::Heartbeat(_)) => {
                let codes = [ErrorCode::FencedMemberEpoch, ErrorCode::UnknownMember];
                self.coverage.members_fenced += u64::from(codes.contains(&refusal.code()));
            }
            _ => {}
        }
        let now = self.schedule.now();
        let member = &self.members[asked.member];
        if member.incarnation != asked.incarnation || !member.is_running(now) {
            return Ok(());
        }
        match (answer, &asked.request) {
            (Ok(Response::Offsets(offsets)), _) if member.fetching.is_some_and(|(fetch, _)| fetch == id) => {
                self.start_reading(
                    asked.member,
                    &offsets.into_iter().map(|(id, at)| (id, at.offset)).collect_map(),
                );
                Ok(())
            }
            (answer, Request::Heartbeat(_) | Request::Classic(_))
                if member.pending_heartbeat.is_some_and(|(beat, _)| beat == id) =>
            {
                self.on_heartbeat_response(asked.member, asked.sent, answer)
            }
            _ => Ok(()),
        }
    }

    /// Starts reading the owned partitions at their committed offsets.
    fn start_reading(&mut self, number: usize, committed: &BTreeMap<TopicPartition, Offset>) {
        let now = self.schedule.now();
        self.members[number].fetching = None;
        let Some(owned) = self.members[number].owned_partitions(now) else { return };
        for partition in owned {
            let next = committed.get(partition).copied().unwrap_or(Offset::ZERO);
            self.readings.entry((member_node(number), *partition)).or_insert_with(|| ReadPosition::at(next));
        }
    }

    fn on_heartbeat_response(
        &mut self,
        number: usize,
        sent: Time,
        answer: GroupResult,
    ) -> Result<(), Violation> {
        let now = self.schedule.now();
        let given_up = self.members[number].handle_timeouts(now);
        self.stop_reading(number, &given_up);
        if self.members[number].pending_heartbeat.take().is_none() {
            return Ok(());
        }
        match answer {
            Ok(Response::Classic(response)) => self.on_classic_member_response(number, sent, &response),
            Err(refusal) if self.members[number].classic.is_some() => {
                self.on_classic_member_error(number, &refusal)
            }
            Ok(Response::Heartbeat(answer)) if sent + answer.session > now => {
                let is_slow = !self.is_healing && self.member_rng.chance(250);
                let slowness = if is_slow { (300, 3000) } else { (1, 200) };
                let slowness = Duration::from_millis(self.member_rng.between(slowness.0, slowness.1));
                let added = self.members[number].on_heartbeat(now, sent, &answer, slowness);
                self.check_single_owner(number, &added)
            }
            Ok(Response::Heartbeat(_)) => {
                let lost = self.members[number].drop_membership();
                self.stop_reading(number, &lost);
                Ok(())
            }
            Ok(other) => Err(Violation::Group { what: format!("a heartbeat was answered with {other:?}") }),
            Err(refusal) => {
                let code = refusal.code();
                self.log(format_args!("member {number}: is refused: {refusal}"));
                self.members[number].sends_full_state = true;
                self.members[number].beats_at = now + Duration::from_millis(100);
                if matches!(code, ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMember) {
                    let lost = self.members[number].drop_membership();
                    self.stop_reading(number, &lost);
                } else if !code.is_retriable() && code != ErrorCode::InstanceInUse {
                    return Err(Violation::Group { what: format!("a heartbeat was refused: {refusal}") });
                }
                Ok(())
            }
        }
    }

    fn on_classic_member_response(
        &mut self,
        number: usize,
        sent: Time,
        response: &ClassicResponse,
    ) -> Result<(), Violation> {
        let (now, known) = (self.schedule.now(), Topics::from_image(self.metadata.0.image()));
        let added = self.members[number].on_classic_response(now, sent, response, &known);
        // The response may have taken longer than a session.
        let is_in_time = self.members[number].owned_partitions(now).is_some();
        if is_in_time && !added.is_empty() {
            self.check_single_owner(number, &added)?;
            self.provoke_conversion(number);
        }
        Ok(())
    }

    /// Restarts another member with the protocol that converts the group, just after member `number` got partitions. Random restarts
    /// rarely meet a group that has settled.
    fn provoke_conversion(&mut self, number: usize) {
        let group = self.members[number].group.clone();
        let is_classic = self.group_log.is_classic(&group);
        let can_convert = |member: &Member| {
            let is_other = member.group == group && member.number as usize != number;
            is_other && member.conversions_left > 0 && member.classic.is_some() == is_classic
        };
        let Some(other) = self.members.iter().rposition(can_convert) else { return };
        self.log(format_args!("member {other}: changes its protocol"));
        self.restart_member(other, self.schedule.now());
        self.members[other].classic = (!is_classic).then(|| ClassicState::new(self.member_rng.chance(500)));
        self.members[other].conversions_left -= 1;
    }

    fn on_classic_member_error(
        &mut self,
        number: usize,
        refusal: &CoordinatorError,
    ) -> Result<(), Violation> {
        self.log(format_args!("member {number}: is refused: {refusal}"));
        let member = &mut self.members[number];
        member.beats_at = self.schedule.now() + Duration::from_millis(50);
        let Some(is_fenced) = member.classic.as_mut().and_then(|classic| classic.on_error(refusal)) else {
            return Err(Violation::Group { what: format!("a classic member was refused: {refusal}") });
        };
        if is_fenced {
            self.coverage.members_fenced += 1;
            let lost = member.drop_membership();
            self.stop_reading(number, &lost);
        }
        Ok(())
    }

    // Faults.

    /// Pauses or kills a member, or makes it leave.
    pub(super) fn disturb_member(&mut self) {
        if self.is_healing {
            return;
        }
        let now = self.schedule.now();
        let number = self.member_rng.below(self.members.len() as u64) as usize;
        let pause = Duration::from_millis(self.member_rng.between(50, 3500));
        match self.member_rng.below(6) {
            0 | 1 => {
                self.log(format_args!("member {number}: paused"));
                self.members[number].paused_until = now + pause;
            }
            2 | 3 => {
                self.log(format_args!("member {number}: ends"));
                self.delay_past_exit(number, 1);
                self.restart_member(number, now + pause / 2);
            }
            _ => self.leave_and_restart(number, now + pause / 2),
        }
        let delay = Duration::from_millis(self.member_rng.between(150, 1200));
        self.schedule.after(delay, SimEvent::DisturbMember);
    }

    fn leave_and_restart(&mut self, number: usize, starts_at: Time) {
        let is_back = self.member_rng.chance(700);
        let member = &self.members[number];
        if member.membership.is_none() {
            return;
        }
        self.log(format_args!("member {number}: leaves"));
        let member = &self.members[number];
        let heartbeat = Heartbeat { epoch: member.leave_epoch(is_back), ..member.heartbeat() };
        let classic = member.classic.as_ref().map(|classic| classic.leave_request(&member.group));
        self.send_to_coordinator(number, classic.map_or(Request::Heartbeat(heartbeat), Request::Classic));
        self.delay_past_exit(number, 3);
        self.restart_member(number, starts_at);
    }

    /// Ends a member without a restart.
    pub(super) fn stop_member(&mut self, number: usize, leaves: bool) {
        if leaves {
            let heartbeat = Heartbeat { epoch: Generation::LEAVE_EPOCH, ..self.members[number].heartbeat() };
            self.send_to_coordinator(number, Request::Heartbeat(heartbeat));
        }
        let lost = self.members[number].restart(Time::ZERO + Duration::MAX);
        self.stop_reading(number, &lost);
    }

    /// Restarts a member that ended long ago, perhaps in another group.
    pub(super) fn restart_ended_member(&mut self, number: usize) {
        self.group_requests.retain(|_, asked| asked.member != number);
        self.members[number].restart(self.schedule.now());
    }

    pub(super) fn heal_members(&mut self) {
        let now = self.schedule.now();
        for member in &mut self.members {
            member.paused_until = member.paused_until.min(now);
            member.starts_at = member.starts_at.min(now + Duration::from_millis(500));
        }
    }

    // Checks.

    fn check_single_owner(&mut self, number: usize, added: &Partitions) -> Result<(), Violation> {
        if added.is_empty() {
            return Ok(());
        }
        let now = self.schedule.now();
        self.coverage.rebalances += 1;
        self.coverage.conversions = self.group_log.conversions();
        let (id, count) = (self.members[number].id(), added.len());
        self.log(format_args!("member {number}: as {id} owns {count} partitions more"));
        let group = &self.members[number].group;
        for (other, member) in self.members.iter().enumerate() {
            if other == number || member.group != *group {
                continue;
            }
            if let Some(both) =
                member.owned_partitions(now).and_then(|owned| owned.intersection(added).next())
            {
                let what = format!("{both} is member {number}'s, and still member {other}'s");
                return Err(Violation::Group { what });
            }
        }
        Ok(())
    }

    /// Whether the partition belongs to a topic of coordinators.
    pub(super) fn is_internal(&self, partition: TopicPartition) -> bool {
        self.image().topic(partition.topic).is_some_and(|topic| is_internal_topic(&topic.name))
    }

    /// Whether a partition's topic exists, or can be undeleted.
    fn partition_exists(&self, partition: TopicPartition) -> bool {
        self.metadata.0.image().replicated_topic(partition.topic).is_some()
    }

    fn check_commit(
        &mut self,
        group: &Arc<str>,
        asked: &SentRequest,
        commit: &Commit,
        outcomes: &[(TopicPartition, CommitOutcome)],
    ) -> Result<(), Violation> {
        for ((partition, outcome), offset) in outcomes.iter().zip(&commit.offsets) {
            if *outcome != CommitOutcome::Accepted {
                continue;
            }
            self.coverage.commits += 1;
            if asked.was_stale {
                let what = format!("a commit of {:?} was taken, which is over", commit.sender);
                return Err(Violation::Group { what });
            }
            if self.partition_exists(*partition) {
                self.group_log.check_acked_offset(group, *partition, offset.offset.0)?;
            }
        }
        Ok(())
    }

    fn check_offsets(
        &mut self,
        group: &Arc<str>,
        asked: &SentRequest,
        read: &Offsets,
    ) -> Result<(), Violation> {
        for (partition, reported) in
            asked.reported.iter().filter(|(partition, _)| self.partition_exists(**partition))
        {
            let offset = read.get(partition).copied().unwrap_or_default();
            if offset < *reported {
                let what = format!("{offset} of {partition} was read after {reported}");
                return Err(Violation::Group { what });
            }
        }
        for (partition, offset) in read {
            if self.partition_exists(*partition) {
                self.group_log.check_acked_offset(group, *partition, *offset)?;
            }
        }
        Ok(())
    }

    /// Returns why the members have not yet read and committed all partitions.
    pub(super) fn why_groups_are_not_healed(&self) -> Option<String> {
        let now = self.schedule.now();
        let groups: std::collections::BTreeSet<&Arc<str>> =
            self.members.iter().map(|member| &member.group).collect_set();
        for group in groups {
            let Some(place) = self.offsets_partition(group) else {
                return Some("there are no groups".to_owned());
            };
            if self.needs_unclean_election(place) {
                continue;
            }
            let mut free: Partitions = self
                .consumable_partitions()
                .into_iter()
                .filter(|id| self.has_subscribed_name(*id))
                .collect_set();
            let own = self.members.iter().filter(|member| member.group == *group);
            let known = match self.options.mixes_protocols {
                true => match self.assignments_of_mixed_group(group, &mut free) {
                    Ok(known) => known,
                    Err(why) => return Some(why),
                },
                false => self.group_log.members(group),
            };
            if known.len() != own.clone().count() {
                return Some(format!("{group} has members {:?}", known.keys()));
            }
            for member in own {
                let (number, owned) = (member.number, member.owned_partitions(now));
                let Some(current) = known.get(&member.id()) else {
                    return Some(format!("member {number} is not in {group}: {:?}", known.keys()));
                };
                if owned != Some(&current.assigned) || !current.revoking.is_empty() {
                    return Some(format!("member {number} owns {owned:?}, and is to own {current:?}"));
                }
                free.retain(|partition| !current.assigned.contains(partition));
                let mut behind =
                    current.assigned.iter().filter(|partition| !self.needs_unclean_election(**partition));
                if let Some(partition) = behind.find(|partition| !self.has_committed_all(member, **partition))
                {
                    return Some(format!("member {number} is not through with {partition}"));
                }
            }
            if !free.is_empty() {
                return Some(format!("{free:?} are nobody's in {group}"));
            }
        }
        None
    }

    /// Returns the assignments of a group that mixes protocols, and removes unsubscribed partitions from `free`. The members of a
    /// classic group are asked, because their assignments are opaque in the log.
    fn assignments_of_mixed_group(
        &self,
        group: &Arc<str>,
        free: &mut Partitions,
    ) -> Result<BTreeMap<Arc<str>, CurrentAssignment>, String> {
        let own: Vec<&Member> = self.members.iter().filter(|member| member.group == *group).collect();
        let image = self.metadata.0.image();
        free.retain(|id| image.topic(id.topic).is_some_and(|topic| own[0].topics.contains(&topic.name)));
        let is_classic = self.group_log.is_classic(group);
        if is_classic != own.iter().all(|member| member.classic.is_some()) {
            return Err(format!("{group} has the wrong protocol for its members"));
        }
        if !is_classic {
            return Ok(self.group_log.members(group));
        }
        let generation = self.group_log.generation(group);
        let classic = own.iter().filter_map(|member| member.classic.as_ref());
        let settled = classic.filter(|it| it.stage == Stage::Beats && Some(it.generation) == generation);
        let current =
            |it: &ClassicState| CurrentAssignment { assigned: it.assigned.clone(), ..Default::default() };
        Ok(settled.map(|it| (it.id.clone(), current(it))).collect_map())
    }

    /// Whether a member has read a partition to its end, and that commit is acknowledged.
    pub(super) fn has_committed_all(&self, member: &Member, partition: TopicPartition) -> bool {
        let image = self.metadata.0.image();
        let leader = image.partition(partition).and_then(|known| known.leader);
        let handle = leader.and_then(|leader| self.partition_handle(leader, partition));
        let Some(high) = handle.map(|handle| handle.reader().high_watermark()) else { return false };
        let reading = self.readings.get(&(Node(FIRST_MEMBER_NODE + member.number), partition));
        let reported = self.group_log.acked_offsets(&member.group).get(&partition).copied();
        reading.is_some_and(|reading| reading.next == high) && reported >= Some(high.0)
    }

    /// Checks that replaying the offsets log yields every offset that was reported as committed.
    pub(super) fn check_groups_rebuilt(&self) -> Result<(), Violation> {
        for member in &self.members {
            let Some(place) =
                self.offsets_partition(&member.group).filter(|place| !self.needs_unclean_election(*place))
            else {
                continue;
            };
            let image = self.metadata.0.image();
            let leader = image.partition(place).and_then(|known| known.leader).expect("it is healed");
            let handle = self.partition_handle(leader, place).expect("it is healed");
            let unread = |error| Violation::Group { what: format!("{place} can not be read: {error}") };
            let (start, end) = (handle.reader().log_start(), handle.reader().end_offset());
            let batches = read_batches(&handle, start, end).map_err(unread)?;
            let topics = Arc::new(Topics::from_image(image));
            let groups = replay_groups(&batches, GroupSettings::default(), topics);
            let mut groups = groups.map_err(|error| Violation::Group { what: error.to_string() })?;
            let group = member.group.clone();
            let fetch = Request::FetchOffsets(FetchOffsets { group, partitions: None, fetcher: None });
            let fetched = groups.decide(Timestamp(0), &mut Rng::new(0), fetch);
            let Ok(Response::Offsets(offsets)) = fetched.map(|decision| decision.response) else {
                return Err(Violation::Group { what: "offsets can not be had".to_owned() });
            };
            let kept: Offsets =
                offsets.into_iter().map(|(id, committed)| (id, committed.offset.0)).collect_map();
            for (partition, reported) in self.group_log.acked_offsets(&member.group) {
                if self.partition_exists(partition)
                    && kept.get(&partition).is_none_or(|kept| *kept < reported)
                {
                    let what = format!("of {partition}, {reported} was committed, and {kept:?} are kept");
                    return Err(Violation::Group { what });
                }
            }
        }
        Ok(())
    }
}
