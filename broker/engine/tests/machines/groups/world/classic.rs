//! Simulated classic members. Like Kafka's consumers, they join, sync, heartbeat, commit and rejoin.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::Time;
use quire_engine::coordination::RequestId;
use quire_engine::group::classic::request::{
    ClassicHeartbeat, ClassicRequest, ClassicResponse, JoinGroup, JoinResponse, LeaveGroup, LeavingMember,
    SyncGroup,
};
use quire_engine::group::coordinator::Input;
use quire_engine::group::records::MemberProtocol;
use quire_engine::group::request::{Commit, CommitOutcome, MemberRef};
use quire_engine::group::{CoordinatorError, Generation, Partitions, Request, Response};
use quire_protocol::{ErrorCode, TopicPartition};

use super::{Event, RECOVERY_DEADLINE, World};
use crate::groups::rig::{GROUP, offset, partition, partitions};

/// A running coordinator must respond within this time.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(15);
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(5);

/// A member's next step, once it has no request in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
enum NextRequest {
    Joins,
    Syncs(Vec<(Arc<str>, Bytes)>),
    Reads,
}

/// A consumer process, across restarts.
#[derive(Debug)]
struct Consumer {
    number: usize,
    instance: Option<Arc<str>>,
    /// Counts restarts.
    life: u32,
    starts_at: Time,
    paused_until: Time,
    member: Arc<str>,
    generation: Generation,
    is_leader: bool,
    stage: NextRequest,
    /// The request in flight, and when it times out.
    pending: Option<(u64, Time)>,
    /// The offset commit in flight, and when it times out.
    committing: Option<(u64, Time)>,
    acts_at: Time,
    owned: Partitions,
    /// The partition counts that it used for its last assignment.
    assigned_of: BTreeMap<&'static str, u32>,
    node: usize,
    position: u64,
}

struct SentClassicRequest {
    consumer: usize,
    life: u32,
    request: Request,
    /// The node, its incarnation and the time of arrival, until the node responds.
    at: Option<(usize, u32, Time)>,
    /// Whether the log had another generation when the request arrived.
    was_stale: bool,
}

/// The classic members of a simulation, and their requests.
#[derive(Default)]
pub(super) struct Consumers {
    all: Vec<Consumer>,
    sent: BTreeMap<u64, SentClassicRequest>,
    /// The leader of each generation, according to the responses.
    leaders: BTreeMap<i32, Arc<str>>,
}

impl Consumers {
    pub(super) fn new(count: usize) -> Consumers {
        let consumer = |number| Consumer {
            number,
            instance: (number % 3 == 2).then(|| format!("i{number}").into()),
            life: 0,
            starts_at: Time::after_origin(Duration::from_millis(700 * number as u64)),
            paused_until: Time::ZERO,
            member: Arc::default(),
            generation: Generation(-1),
            is_leader: false,
            stage: NextRequest::Joins,
            pending: None,
            committing: None,
            acts_at: Time::ZERO,
            owned: Partitions::new(),
            assigned_of: BTreeMap::new(),
            node: 0,
            position: 0,
        };
        Consumers { all: (0..count).map(consumer).collect(), ..Consumers::default() }
    }
}

impl Consumer {
    fn member_ref(&self) -> MemberRef {
        MemberRef {
            member: self.member.clone(),
            epoch: self.generation,
            instance: self.instance.clone(),
            principal: Arc::default(),
        }
    }

    fn join_request(&self) -> JoinGroup {
        let metadata = Bytes::copy_from_slice(&[self.number as u8]);
        JoinGroup {
            group: GROUP.into(),
            member: self.member.clone(),
            instance: self.instance.clone(),
            client: format!("c{}", self.number).into(),
            session: Duration::from_secs(4 + 2 * (self.number as u64 % 3)),
            rebalance: REBALANCE_TIMEOUT,
            protocol_type: "test".into(),
            protocols: vec![MemberProtocol { name: "range".into(), metadata }],
            needs_id: self.number.is_multiple_of(2),
            can_skip_assignment: true,
            ..JoinGroup::default()
        }
    }

    fn next_request(&self) -> ClassicRequest {
        match &self.stage {
            NextRequest::Joins => ClassicRequest::Join(self.join_request()),
            NextRequest::Syncs(assignments) => ClassicRequest::Sync(SyncGroup {
                group: GROUP.into(),
                sender: self.member_ref(),
                protocol_type: None,
                protocol: None,
                assignments: assignments.clone(),
            }),
            NextRequest::Reads => {
                ClassicRequest::Heartbeat(ClassicHeartbeat { group: GROUP.into(), sender: self.member_ref() })
            }
        }
    }

    fn rejoin(&mut self) {
        self.stage = NextRequest::Joins;
        self.owned.clear();
    }

    fn restart(&mut self, at: Time) {
        self.rejoin();
        self.life += 1;
        self.starts_at = at;
        self.member = Arc::default();
        (self.pending, self.committing) = (None, None);
        self.acts_at = at;
    }
}

/// Assigns all partitions as the group leader. Each assignment starts with its generation.
fn assign(joined: &JoinResponse, known: &BTreeMap<&'static str, u32>) -> Vec<(Arc<str>, Bytes)> {
    let mut texts = vec![joined.generation.to_string(); joined.members.len()];
    let all = known.iter().flat_map(|(name, count)| (0..*count).map(move |index| (name, index)));
    for (at, (name, index)) in all.enumerate() {
        let text = &mut texts[at % joined.members.len()];
        write!(text, " {name}/{index}").expect("writing to a string cannot fail");
    }
    let members = joined.members.iter().map(|member| member.member.clone());
    members.zip(texts.into_iter().map(Bytes::from)).collect()
}

fn decode_assignment(assignment: &[u8]) -> Option<(i32, Partitions)> {
    let text = std::str::from_utf8(assignment).expect("it is one of these");
    let mut words = text.split_whitespace();
    let generation = words.next()?.parse().expect("it begins with a generation");
    let owned = words.map(|word| {
        let (name, index) = word.split_once('/').expect("it names partitions");
        partition(name, index.parse().expect("a number"))
    });
    Some((generation, owned.collect()))
}

impl World {
    pub fn run_classic(seed: u64) -> Result<super::Coverage, String> {
        let mut world = World::new(seed, true);
        world.run_to_end()?;
        world.check_consumers_healed()?;
        Ok(world.coverage)
    }

    pub(super) fn wake_consumer(&mut self, number: usize) {
        let now = self.now;
        let consumer = &mut self.consumers.all[number];
        if now < consumer.starts_at || now < consumer.paused_until {
            return;
        }
        if consumer.pending.is_some_and(|(_, until)| until <= now) {
            // The request has timed out, and the client closes the connection.
            consumer.pending = None;
            consumer.rejoin();
        }
        if consumer.committing.is_some_and(|(_, until)| until <= now) {
            consumer.committing = None;
        }
        if consumer.is_leader
            && consumer.stage == NextRequest::Reads
            && consumer.assigned_of != self.partitions
        {
            consumer.rejoin();
        }
        if self.consumers.all[number].pending.is_none() && self.consumers.all[number].acts_at <= now {
            let request = self.consumers.all[number].next_request();
            let rebalance_wait =
                if matches!(request, ClassicRequest::Join(_)) { REBALANCE_TIMEOUT } else { Duration::ZERO };
            let id = self.send_classic(number, Request::Classic(request));
            let until = now + rebalance_wait + Duration::from_secs(5);
            self.consumers.all[number].pending = Some((id, until));
            self.duplicate_sync(number, id);
        }
        self.commit_classic(number);
    }

    /// Delivers a duplicate of a `SyncGroup` request later, when it may be stale.
    fn duplicate_sync(&mut self, number: usize, id: u64) {
        let request = self.consumers.sent[&id].request.clone();
        let is_sync = matches!(request, Request::Classic(ClassicRequest::Sync(_)));
        if self.have_faults_ended() || !is_sync || !self.chance(50) {
            return;
        }
        self.numbers += 1;
        let again = self.numbers;
        let life = self.consumers.all[number].life;
        let sent = SentClassicRequest { consumer: number, life, request, at: None, was_stale: false };
        self.consumers.sent.insert(again, sent);
        let (delay, node) = (self.random_millis(1, 3000), self.consumers.all[number].node);
        self.schedule_after(delay, Event::Arrives { id: again, node });
    }

    fn commit_classic(&mut self, number: usize) {
        let consumer = &self.consumers.all[number];
        if consumer.owned.is_empty() || consumer.committing.is_some() || !self.chance(20) {
            return;
        }
        let step = self.random.below(5);
        let consumer = &mut self.consumers.all[number];
        consumer.position += step;
        let offsets = consumer.owned.iter().map(|partition| offset(*partition, consumer.position)).collect();
        let is_late = step == 4;
        let sender = consumer.member_ref();
        // Some commits carry the previous generation.
        let sender = Some(MemberRef { epoch: Generation(sender.epoch.0 - i32::from(is_late)), ..sender });
        let commit = Commit { group: GROUP.into(), sender, offsets, may_rewind: true, principal: "".into() };
        let id = self.send_classic(number, Request::Commit(commit));
        self.consumers.all[number].committing = Some((id, self.now + Duration::from_secs(2)));
    }

    fn send_classic(&mut self, number: usize, request: Request) -> u64 {
        self.numbers += 1;
        let id = self.numbers;
        let Consumer { life, node, .. } = self.consumers.all[number];
        self.consumers
            .sent
            .insert(id, SentClassicRequest { consumer: number, life, request, at: None, was_stale: false });
        self.send_lossy(id, node);
        id
    }

    pub(super) fn deliver_classic_request(&mut self, id: u64, node: usize) -> Result<(), String> {
        if !self.nodes[node].is_up {
            return Ok(());
        }
        let sent = self.consumers.sent.get_mut(&id).expect("it was sent");
        sent.at = Some((node, self.nodes[node].incarnation, self.now));
        if let Request::Commit(Commit { sender: Some(sender), .. }) = &sent.request {
            sent.was_stale = self.log.generation != sender.epoch;
        }
        let request = sent.request.clone();
        self.handle(node, Input::Request { id: RequestId(id), request })
    }

    /// Checks a response when the coordinator sends it, whether or not it arrives.
    pub(super) fn check_response(
        &mut self,
        id: u64,
        result: &Result<Response, CoordinatorError>,
    ) -> Result<(), String> {
        let Some(sent) = self.consumers.sent.get_mut(&id) else { return Ok(()) };
        if sent.at.take().is_none() {
            return Err(format!("{:?} got two responses", sent.request));
        }
        match (result, &sent.request) {
            (Ok(Response::Classic(ClassicResponse::Joined(joined))), _)
                if joined.leader == joined.member && !joined.skip_assignment =>
            {
                let known =
                    self.consumers.leaders.entry(joined.generation.0).or_insert(joined.member.clone());
                if *known != joined.member {
                    return Err(format!("generation {} has two leaders", joined.generation));
                }
                if self.log.generation < joined.generation {
                    return Err(format!(
                        "generation {} was announced, and is not in the log",
                        joined.generation
                    ));
                }
            }
            (
                Ok(Response::Classic(ClassicResponse::Synced(synced))),
                Request::Classic(ClassicRequest::Sync(request)),
            ) => {
                self.coverage.taken_over += 1;
                let of = decode_assignment(&synced.assignment).map(|(generation, _)| generation);
                if of.is_some_and(|of| of != request.sender.epoch.0) {
                    let given = request.sender.epoch;
                    return Err(format!("a member of generation {given} gets an assignment of {of:?}"));
                }
            }
            (Ok(Response::Commit(outcomes)), _) => {
                let taken =
                    outcomes.iter().filter(|(_, outcome)| *outcome == CommitOutcome::Accepted).count();
                self.coverage.committed += taken as u64;
                if sent.was_stale && taken > 0 {
                    return Err("an offset was committed in a generation that was over".to_owned());
                }
            }
            (Err(refusal), Request::Commit(_)) => {
                self.coverage.stale += u64::from(refusal.code() == ErrorCode::StaleMemberEpoch);
            }
            (Err(refusal), _) => {
                self.coverage.fenced += u64::from(refusal.code() == ErrorCode::UnknownMember);
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn on_classic_response(
        &mut self,
        id: u64,
        result: Result<Response, CoordinatorError>,
    ) -> Result<(), String> {
        let sent = self.consumers.sent.remove(&id).expect("each request gets one response");
        let now = self.now;
        let consumer = &mut self.consumers.all[sent.consumer];
        if consumer.life != sent.life || now < consumer.starts_at || now < consumer.paused_until {
            return Ok(());
        }
        if consumer.committing.is_some_and(|(commit, _)| commit == id) {
            consumer.committing = None;
        }
        if consumer.pending.is_none_or(|(pending, _)| pending != id) {
            return Ok(());
        }
        consumer.pending = None;
        consumer.acts_at = now;
        match result {
            Ok(Response::Classic(response)) => self.apply_response(sent.consumer, response),
            Ok(other) => Err(format!("unexpected response to a classic member: {other:?}")),
            Err(refusal) => self.apply_error(sent.consumer, refusal),
        }
    }

    fn apply_response(&mut self, number: usize, response: ClassicResponse) -> Result<(), String> {
        let is_slow = self.is_fault(30);
        let consumer = &mut self.consumers.all[number];
        match response {
            ClassicResponse::Joined(joined) => {
                (consumer.member, consumer.generation) = (joined.member.clone(), joined.generation);
                consumer.is_leader = joined.leader == joined.member;
                let assigns = consumer.is_leader && !joined.skip_assignment;
                if assigns {
                    consumer.assigned_of = self.partitions.clone();
                }
                let slowness = Duration::from_millis(if is_slow { 800 } else { 0 });
                consumer.acts_at = self.now + slowness;
                let assignments = if assigns { assign(&joined, &self.partitions) } else { Vec::new() };
                consumer.stage = NextRequest::Syncs(assignments);
            }
            ClassicResponse::Synced(synced) => {
                consumer.owned =
                    decode_assignment(&synced.assignment).map(|(_, owned)| owned).unwrap_or_default();
                consumer.stage = NextRequest::Reads;
            }
            ClassicResponse::Alive => consumer.acts_at = self.now + Duration::from_millis(800),
            ClassicResponse::Left(_) => return Err("a leave is never awaited".to_owned()),
        }
        Ok(())
    }

    fn apply_error(&mut self, number: usize, refusal: CoordinatorError) -> Result<(), String> {
        let now = self.now;
        let elsewhere = self.guess_leader();
        let pause = self.random_millis(100, 3000);
        let consumer = &mut self.consumers.all[number];
        match refusal {
            CoordinatorError::MemberIdRequired { member } => consumer.member = member,
            CoordinatorError::UnknownMember { .. } => {
                consumer.member = Arc::default();
                consumer.rejoin();
            }
            CoordinatorError::Rebalancing { .. } | CoordinatorError::StaleMemberEpoch { .. } => {
                consumer.rejoin()
            }
            // Another process has its instance id: this one restarts.
            CoordinatorError::InstanceInUse { .. } => consumer.restart(now + pause),
            other if other.code().is_retriable() => {
                consumer.node = elsewhere;
                consumer.acts_at = now + Duration::from_millis(150);
            }
            other => return Err(format!("a classic member was rejected: {other}")),
        }
        Ok(())
    }

    pub(super) fn disturb_consumer(&mut self) {
        let number = self.random.below(self.consumers.all.len() as u64) as usize;
        let kind = self.random.below(5);
        let (long, short) = (self.random_millis(500, 15_000), self.random_millis(100, 6000));
        let consumer = &mut self.consumers.all[number];
        match kind {
            0 | 1 => consumer.paused_until = self.now + long,
            2 | 3 => consumer.restart(self.now + short),
            _ => {
                let leaver =
                    LeavingMember { member: consumer.member.clone(), instance: consumer.instance.clone() };
                let leave = LeaveGroup { group: GROUP.into(), members: vec![leaver] };
                self.send_classic(number, Request::Classic(ClassicRequest::Leave(leave)));
                self.consumers.all[number].restart(self.now + short);
            }
        }
    }

    pub(super) fn stop_consumer_faults(&mut self) {
        for consumer in &mut self.consumers.all {
            consumer.paused_until = consumer.paused_until.min(self.now);
            consumer.starts_at = consumer.starts_at.min(self.now + Duration::from_secs(1));
        }
    }

    /// Checks that in the end members share a generation, all partitions have owners, and no request waits.
    fn check_consumers_healed(&self) -> Result<(), String> {
        let end = Time::after_origin(RECOVERY_DEADLINE);
        for sent in self.consumers.sent.values() {
            if let Some((node, incarnation, at)) = sent.at
                && self.is_running(node, incarnation)
                && end.since(at) > RESPONSE_TIME_MAX
            {
                return Err(format!("{:?} got no response", sent.request));
            }
        }
        let mut free = Partitions::new();
        for (name, count) in &self.partitions {
            free.extend(partitions(name, 0..*count));
        }
        for consumer in &self.consumers.all {
            if consumer.stage != NextRequest::Reads || consumer.generation != self.log.generation {
                return Err(format!("{consumer:?} is not in generation {}", self.log.generation));
            }
            let is_free = |partition: &TopicPartition| free.remove(partition);
            if !consumer.owned.iter().all(is_free) {
                return Err(format!("consumer {} owns partitions of another one", consumer.number));
            }
        }
        if free.is_empty() { Ok(()) } else { Err(format!("{} partitions have no owner", free.len())) }
    }
}
