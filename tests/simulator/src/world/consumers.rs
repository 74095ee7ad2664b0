//! Members of a group with Kafka's classic protocol: JoinGroup, SyncGroup, and a leader that assigns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::Time;
use quire_engine::coordination::RequestId;
use quire_engine::group::classic::request::{
    ClassicHeartbeat, ClassicRequest, ClassicResponse, JoinGroup, JoinResponse, LeaveGroup, LeavingMember,
    SyncGroup,
};
use quire_engine::group::records::MemberProtocol;
use quire_engine::group::request::{Commit, CommitOutcome, MemberRef, OffsetChange, OffsetToCommit};
use quire_engine::group::{CoordinatorError, Generation, Request, Response};
use quire_protocol::{BrokerId, Offset, PartitionIndex, TopicId, TopicPartition};

use super::super::coordinator::GroupResult;
use super::super::invariants::Violation;
use super::super::network::Node;
use super::super::rng::Rng;
use super::{SimEvent, World};

pub const GROUP: &str = "payments";
const FIRST_CONSUMER_NODE: u32 = 501;
const REBALANCE_TIMEOUT: Duration = Duration::from_millis(2000);

#[derive(Debug, Clone, PartialEq, Eq)]
enum NextRequest {
    Joins,
    /// A SyncGroup request, with all assignments if the member is the group leader.
    Syncs(Vec<(Arc<str>, Bytes)>),
    Reads,
}

/// A consumer process, across its restarts.
#[derive(Debug)]
struct ClassicMember {
    number: usize,
    /// Counts restarts.
    incarnation: u32,
    runs_from: Time,
    member: Arc<str>,
    generation: Generation,
    is_leader: bool,
    stage: NextRequest,
    /// The request in flight, and its deadline.
    pending: Option<(u64, Time)>,
    acts_at: Time,
    owned: Vec<TopicPartition>,
    /// The partitions that existed when the member computed the assignment.
    assigned_of: Vec<TopicPartition>,
    position: u64,
}

#[derive(Debug)]
struct SentClassicRequest {
    consumer: usize,
    incarnation: u32,
    request: Request,
    /// Whether the log had another generation when the request arrived.
    was_stale: bool,
}

/// The members of the classic group.
#[derive(Debug)]
pub(super) struct Consumers {
    all: Vec<ClassicMember>,
    sent: BTreeMap<u64, SentClassicRequest>,
    /// The leader of each generation, according to the responses.
    leaders: BTreeMap<Generation, Arc<str>>,
    rng: Rng,
}

impl Consumers {
    /// Creates the classic group's members from a seed; some runs have none.
    pub(super) fn new(seed: u64) -> Consumers {
        let mut rng = Rng::new(seed ^ 0x6b61_666b);
        let may_have_members = !(super::FIRST_ARCHIVE_SEED..super::FIRST_DELETION_SEED).contains(&seed);
        let count = if may_have_members && rng.chance(300) { rng.between(2, 3) as usize } else { 0 };
        Consumers::of(count, rng)
    }

    pub(super) fn of(count: usize, rng: Rng) -> Consumers {
        let consumer = |number| ClassicMember {
            number,
            incarnation: 0,
            runs_from: Time::after_origin(Duration::from_millis(500 + 200 * number as u64)),
            member: Arc::default(),
            generation: Generation::LEAVE_EPOCH,
            is_leader: false,
            stage: NextRequest::Joins,
            pending: None,
            acts_at: Time::ZERO,
            owned: Vec::new(),
            assigned_of: Vec::new(),
            position: 0,
        };
        let all = (0..count).map(consumer).collect();
        Consumers { all, sent: BTreeMap::new(), leaders: BTreeMap::new(), rng }
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }
}

impl ClassicMember {
    fn instance(&self) -> Option<Arc<str>> {
        (self.number % 2 == 1).then(|| format!("i{}", self.number).into())
    }

    fn member_ref(&self) -> MemberRef {
        let (member, epoch) = (self.member.clone(), self.generation);
        MemberRef { member, epoch, instance: self.instance(), principal: Arc::default() }
    }

    fn next_request(&self) -> ClassicRequest {
        let group: Arc<str> = GROUP.into();
        match &self.stage {
            NextRequest::Joins => ClassicRequest::Join(JoinGroup {
                group,
                member: self.member.clone(),
                instance: self.instance(),
                session: Duration::from_millis(1200),
                rebalance: REBALANCE_TIMEOUT,
                protocol_type: "test".into(),
                protocols: vec![MemberProtocol { name: "range".into(), metadata: Bytes::new() }],
                needs_id: true,
                can_skip_assignment: true,
                ..JoinGroup::default()
            }),
            NextRequest::Syncs(assignments) => ClassicRequest::Sync(SyncGroup {
                group,
                sender: self.member_ref(),
                protocol_type: None,
                protocol: None,
                assignments: assignments.clone(),
            }),
            NextRequest::Reads => {
                ClassicRequest::Heartbeat(ClassicHeartbeat { group, sender: self.member_ref() })
            }
        }
    }

    fn rejoin(&mut self) {
        self.stage = NextRequest::Joins;
        self.owned.clear();
    }

    fn restart(&mut self, at: Time) {
        self.rejoin();
        self.incarnation += 1;
        (self.runs_from, self.acts_at) = (at, at);
        self.member = Arc::default();
        self.pending = None;
    }
}

/// Assigns partitions round-robin. Each assignment starts with its generation.
fn assign_round_robin(joined: &JoinResponse, partitions: &[TopicPartition]) -> Vec<(Arc<str>, Bytes)> {
    let mut all = vec![joined.generation.0.to_be_bytes().to_vec(); joined.members.len()];
    for (at, partition) in partitions.iter().enumerate() {
        let bytes = &mut all[at % joined.members.len()];
        bytes.extend(partition.topic.0);
        bytes.extend(partition.partition.0.to_be_bytes());
    }
    joined.members.iter().map(|member| member.member.clone()).zip(all.into_iter().map(Bytes::from)).collect()
}

fn decode_assignment(assignment: &[u8]) -> Option<(Generation, Vec<TopicPartition>)> {
    let (generation, partitions) = assignment.split_first_chunk()?;
    let partition = |bytes: &[u8]| {
        let (topic, index) = bytes.split_first_chunk().expect("a leader wrote it");
        let index = u32::from_be_bytes(index.try_into().expect("a leader wrote it"));
        TopicPartition { topic: TopicId(*topic), partition: PartitionIndex(index) }
    };
    Some((Generation(i32::from_be_bytes(*generation)), partitions.chunks(20).map(partition).collect()))
}

impl World {
    pub(super) fn wake_consumer(&mut self, number: usize) {
        let now = self.schedule.now();
        let delay = Duration::from_millis(self.consumers.rng.between(15, 50));
        self.schedule.after(delay, SimEvent::ConsumerWakes(number));
        let partitions = self.consumable_partitions();
        let consumer = &mut self.consumers.all[number];
        if now < consumer.runs_from {
            return;
        }
        if consumer.pending.is_some_and(|(_, until)| until <= now) {
            consumer.pending = None;
            consumer.rejoin();
        }
        if consumer.is_leader && consumer.stage == NextRequest::Reads && consumer.assigned_of != partitions {
            consumer.rejoin();
        }
        if consumer.pending.is_none() && consumer.acts_at <= now {
            let request = consumer.next_request();
            let join_time =
                if consumer.stage == NextRequest::Joins { REBALANCE_TIMEOUT } else { Duration::ZERO };
            let until = now + join_time + Duration::from_millis(1000);
            let id = self.send_classic_request(number, Request::Classic(request));
            self.consumers.all[number].pending = Some((id, until));
        }
        self.commit_for_consumer(number);
    }

    /// Commits the position, sometimes with the previous generation.
    fn commit_for_consumer(&mut self, number: usize) {
        let Consumers { all, rng, .. } = &mut self.consumers;
        let consumer = &mut all[number];
        if consumer.owned.is_empty() || !rng.chance(150) {
            return;
        }
        consumer.position += rng.below(5);
        let sender = consumer.member_ref();
        let epoch = Generation(sender.epoch.0 - i32::from(rng.chance(100)));
        let offset = |partition: &TopicPartition| OffsetToCommit {
            partition: *partition,
            offset: Offset(consumer.position),
            leader_epoch: None,
            metadata: "".into(),
            change: OffsetChange::Set,
        };
        let offsets = consumer.owned.iter().map(offset).collect();
        let sender = Some(MemberRef { epoch, ..sender });
        self.send_classic_request(
            number,
            Request::Commit(Commit {
                group: GROUP.into(),
                sender,
                offsets,
                may_rewind: true,
                principal: "".into(),
            }),
        );
    }

    /// Sends a request to the coordinator that a random broker names.
    fn send_classic_request(&mut self, number: usize, request: Request) -> u64 {
        self.next_request += 1;
        let id = self.next_request;
        let incarnation = self.consumers.all[number].incarnation;
        self.consumers
            .sent
            .insert(id, SentClassicRequest { consumer: number, incarnation, request, was_stale: false });
        let here = Node(FIRST_CONSUMER_NODE + number as u32);
        let ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        let asked = *self.consumers.rng.pick(&ids).expect("there are brokers");
        let place = self.offsets_partition(GROUP);
        if let Some((leader, _)) = place.and_then(|place| self.look_up_leader(here, asked, place))
            && let Some(delay) = self.delay_for_consumer()
        {
            self.schedule.after(delay, SimEvent::GroupRequest { broker: leader, id });
        }
        id
    }

    /// Returns a random network delay for a member's message; `None` if the message is lost.
    fn delay_for_consumer(&mut self) -> Option<Duration> {
        let rng = &mut self.consumers.rng;
        let is_bad = !self.is_healing;
        if is_bad && rng.chance(20) {
            return None;
        }
        let longest = if is_bad && rng.chance(100) { 1500 } else { 4 };
        Some(Duration::from_millis(rng.between(1, longest)))
    }

    pub(super) fn is_classic_request(&self, id: u64) -> bool {
        self.consumers.sent.contains_key(&id)
    }

    pub(super) fn deliver_classic_request(&mut self, broker: BrokerId, id: u64) -> Result<(), Violation> {
        let generation = self.group_log.generation(GROUP);
        let sent = self.consumers.sent.get_mut(&id).expect("it was sent");
        if let Request::Commit(Commit { sender: Some(sender), .. }) = &sent.request {
            sent.was_stale = generation.is_some_and(|generation| generation != sender.epoch);
        }
        let request = sent.request.clone();
        self.with_broker(broker, |running, effects| {
            running.on_group_request(RequestId(id), GROUP, request, effects)
        })
    }

    /// Checks a coordinator's response, even if it is then lost.
    pub(super) fn send_classic_response(&mut self, id: u64, answer: GroupResult) -> Result<(), Violation> {
        let violation = |what: String| Err(Violation::Group { what });
        let Some(sent) = self.consumers.sent.get(&id) else { return Ok(()) };
        match (&answer, &sent.request) {
            (Ok(Response::Classic(ClassicResponse::Joined(joined))), _)
                if joined.leader == joined.member && !joined.skip_assignment =>
            {
                let reported =
                    self.consumers.leaders.entry(joined.generation).or_insert(joined.member.clone());
                if *reported != joined.member {
                    return violation(format!("generation {} has two leaders", joined.generation));
                }
            }
            (
                Ok(Response::Classic(ClassicResponse::Synced(synced))),
                Request::Classic(ClassicRequest::Sync(request)),
            ) => {
                self.coverage.classic_assignments += 1;
                let given = request.sender.epoch;
                if let Some((of, _)) = decode_assignment(&synced.assignment).filter(|(of, _)| *of != given) {
                    return violation(format!("a member of generation {given} gets an assignment of {of}"));
                }
            }
            (Ok(Response::Commit(outcomes)), _) => {
                let is_taken = outcomes.iter().any(|(_, outcome)| *outcome == CommitOutcome::Accepted);
                if is_taken && sent.was_stale {
                    return violation(format!("{:?} was taken, whose generation is over", sent.request));
                }
            }
            _ => {}
        }
        if let Some(delay) = self.delay_for_consumer() {
            self.schedule.after(delay, SimEvent::GroupResponse { id, answer });
        }
        Ok(())
    }

    pub(super) fn deliver_classic_response(&mut self, id: u64, answer: GroupResult) -> Result<(), Violation> {
        let Some(sent) = self.consumers.sent.remove(&id) else { return Ok(()) };
        let now = self.schedule.now();
        let partitions = self.consumable_partitions();
        let consumer = &mut self.consumers.all[sent.consumer];
        let is_awaited = consumer.pending.is_some_and(|(pending, _)| pending == id);
        if consumer.incarnation != sent.incarnation || now < consumer.runs_from || !is_awaited {
            return Ok(());
        }
        consumer.pending = None;
        consumer.acts_at = now;
        match answer {
            Ok(Response::Classic(ClassicResponse::Joined(joined))) => {
                (consumer.member, consumer.generation) = (joined.member.clone(), joined.generation);
                consumer.is_leader = joined.leader == joined.member;
                let assigns = consumer.is_leader && !joined.skip_assignment;
                let assignments = if assigns { assign_round_robin(&joined, &partitions) } else { Vec::new() };
                if assigns {
                    consumer.assigned_of = partitions;
                }
                consumer.stage = NextRequest::Syncs(assignments);
            }
            Ok(Response::Classic(ClassicResponse::Synced(synced))) => {
                consumer.owned =
                    decode_assignment(&synced.assignment).map(|(_, owned)| owned).unwrap_or_default();
                consumer.stage = NextRequest::Reads;
            }
            Ok(Response::Classic(ClassicResponse::Alive)) => {
                consumer.acts_at = now + Duration::from_millis(250);
            }
            Ok(other) => {
                return Err(Violation::Group {
                    what: format!("a classic member was answered with {other:?}"),
                });
            }
            Err(refusal) => return self.on_classic_error(sent.consumer, refusal),
        }
        Ok(())
    }

    fn on_classic_error(&mut self, number: usize, refusal: CoordinatorError) -> Result<(), Violation> {
        let now = self.schedule.now();
        let consumer = &mut self.consumers.all[number];
        match refusal {
            CoordinatorError::MemberIdRequired { member } => consumer.member = member,
            CoordinatorError::UnknownMember { .. } | CoordinatorError::UnknownGroup { .. } => {
                consumer.member = Arc::default();
                consumer.rejoin();
            }
            CoordinatorError::Rebalancing { .. } | CoordinatorError::StaleMemberEpoch { .. } => {
                consumer.rejoin()
            }
            CoordinatorError::InstanceInUse { .. } => consumer.restart(now + Duration::from_millis(300)),
            other if other.code().is_retriable() => consumer.acts_at = now + Duration::from_millis(100),
            other => return Err(Violation::Group { what: format!("a classic member was refused: {other}") }),
        }
        Ok(())
    }

    /// Pauses or kills a member, or makes it leave.
    pub(super) fn disturb_consumer(&mut self) {
        if self.is_healing {
            return;
        }
        let now = self.schedule.now();
        let Consumers { all, rng, .. } = &mut self.consumers;
        let number = rng.below(all.len() as u64) as usize;
        let pause = Duration::from_millis(rng.between(50, 3000));
        let (kind, delay) = (rng.below(4), Duration::from_millis(rng.between(300, 1500)));
        let consumer = &mut all[number];
        match kind {
            0 => consumer.runs_from = now + pause,
            1 | 2 => consumer.restart(now + pause / 2),
            _ => {
                let leaver = LeavingMember { member: consumer.member.clone(), instance: consumer.instance() };
                let leave = LeaveGroup { group: GROUP.into(), members: vec![leaver] };
                self.send_classic_request(number, Request::Classic(ClassicRequest::Leave(leave)));
                self.consumers.all[number].restart(now + pause / 2);
            }
        }
        self.schedule.after(delay, SimEvent::DisturbConsumer);
    }

    pub(super) fn heal_consumers(&mut self) {
        let now = self.schedule.now();
        for consumer in &mut self.consumers.all {
            consumer.runs_from = consumer.runs_from.min(now + Duration::from_millis(300));
            consumer.acts_at = consumer.acts_at.min(consumer.runs_from);
        }
    }

    /// Returns why the members are not yet in one generation that owns all partitions.
    pub(super) fn why_consumers_are_not_healed(&self) -> Option<String> {
        if self.consumers.all.is_empty()
            || self.offsets_partition(GROUP).is_none_or(|place| self.needs_unclean_election(place))
        {
            return None;
        }
        let generation = self.group_log.generation(GROUP);
        let mut free = self.consumable_partitions();
        for consumer in &self.consumers.all {
            if consumer.stage != NextRequest::Reads || Some(consumer.generation) != generation {
                return Some(format!("consumer {} is not in generation {generation:?}", consumer.number));
            }
            free.retain(|partition| !consumer.owned.contains(partition));
        }
        let owned: usize = self.consumers.all.iter().map(|consumer| consumer.owned.len()).sum();
        if !free.is_empty() || owned != self.consumable_partitions().len() {
            return Some(format!("{free:?} are nobody's in {GROUP}, {owned} are somebody's"));
        }
        None
    }
}
