//! A seeded simulation of three nodes, a log and clients, with faults between them.

mod classic;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quire_engine::coordination::{self, AppendSerial, Command, Driver, LoadId, Now, RequestId};
use quire_engine::group::coordinator::{GroupMachine, Input, Notice};
use quire_engine::group::records::KeyValue;
use quire_engine::group::request::{Commit, CommitOutcome, ConnectionId, FetchOffsets, Grace, MemberRef};
use quire_engine::group::{
    CoordinatorError, Generation, GroupSettings, Heartbeat, Partitions, RemovalReason, Request, Response,
};
use quire_engine::{SplitMix64, Time};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp, TopicPartition};

use crate::groups::client::Client;
use crate::groups::log::Log;
use crate::groups::rig::{
    GROUP, commit_request, compact_log, leadership_event, offset, topics, without_no_ops,
};
use classic::Consumers;

const NODE_COUNT: usize = 3;
/// The read limit in groups of four or more members. Together they can read all partitions.
const MEMBER_READ_LIMIT: u32 = 5;
const FAULTS_END: Duration = Duration::from_secs(45);
/// The group must have recovered by this time.
const RECOVERY_DEADLINE: Duration = Duration::from_secs(100);

/// Counts of interesting events, to check that the runs reach them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage {
    pub moves: u64,
    pub short: u64,
    pub taken_late: u64,
    pub unknown: u64,
    pub not_confirmed: u64,
    pub taken_over: u64,
    pub removed: u64,
    pub disconnected: u64,
    pub fenced: u64,
    pub committed: u64,
    pub stale: u64,
    pub behind: u64,
    pub read: u64,
    /// A hash of all events, in order.
    pub trace: u64,
}

type DriverEvent = coordination::Event<GroupMachine>;

enum Event {
    Deliver { node: usize, incarnation: u32, report: DriverEvent },
    Timer { node: usize, incarnation: u32 },
    Enters { node: usize, pending: u64 },
    Arrives { id: u64, node: usize },
    Responded { id: u64, result: Result<Response, CoordinatorError> },
    Wakes(usize),
    Fault,
    Restarts(usize),
    EnoughReplicas,
}

/// An append in flight from a node to the log.
struct PendingAppend {
    number: u64,
    leader_epoch: u32,
    serial: AppendSerial,
    /// Empty if the node only confirms its leadership.
    records: Vec<KeyValue>,
}

struct Node {
    driver: Driver<GroupMachine>,
    incarnation: u32,
    is_up: bool,
    pending: VecDeque<PendingAppend>,
    /// The log has rejected or lost an append of this node, and accepts no more until the node reloads.
    is_cut: bool,
    /// When the last metadata update arrives. Updates arrive in order.
    metadata_at: Time,
    log_at: Time,
    timer: Option<Time>,
}

impl Node {
    fn new(now: Time) -> Node {
        let settings = GroupSettings { heartbeat_interval: Duration::from_millis(800), ..Default::default() };
        let driver = Driver::new(GroupMachine::new(settings));
        let (pending, metadata_at, log_at) = (VecDeque::new(), now, now);
        Node { driver, incarnation: 0, is_up: true, pending, is_cut: false, metadata_at, log_at, timer: None }
    }
}

struct SentRequest {
    client: usize,
    life: u32,
    at: Time,
    request: Request,
    /// The offsets that were known to be committed when the request was sent.
    floor: BTreeMap<TopicPartition, u64>,
    /// Whether the log had another epoch for the sender when the request arrived.
    was_stale: bool,
}

pub struct World {
    random: SplitMix64,
    now: Time,
    events: BTreeMap<(Time, u64), Event>,
    numbers: u64,
    nodes: Vec<Node>,
    log: Log,
    /// Whether the ISR is too small, so that the log rejects appends.
    is_short: bool,
    clients: Vec<Client>,
    /// Classic members, used instead of `clients`.
    consumers: Consumers,
    is_classic: bool,
    requests: BTreeMap<u64, SentRequest>,
    partitions: BTreeMap<&'static str, u32>,
    floor: BTreeMap<TopicPartition, u64>,
    pub coverage: Coverage,
}

impl World {
    pub fn run(seed: u64) -> Result<Coverage, String> {
        let mut world = World::new(seed, false);
        world.run_to_end()?;
        world.check_healed()?;
        Ok(world.coverage)
    }

    /// Like [`World::run`], with a grace for the dynamic members, whose connections close.
    pub fn run_with_graces(seed: u64) -> Result<Coverage, String> {
        let mut world = World::new(seed, false);
        for client in world.clients.iter_mut().filter(|client| !client.is_static) {
            let connection = ConnectionId((client.number as u64) << 32);
            client.grace = Some(Grace { connection, duration: Duration::from_secs(2) });
        }
        world.run_to_end()?;
        world.check_healed()?;
        Ok(world.coverage)
    }

    fn run_to_end(&mut self) -> Result<(), String> {
        while let Some(((now, _), event)) = self.events.pop_first() {
            if now >= Time::after_origin(RECOVERY_DEADLINE) {
                break;
            }
            self.now = now;
            self.dispatch_event(event).map_err(|what| format!("at {:?}: {what}", now.since(Time::ZERO)))?;
        }
        Ok(())
    }

    fn new(seed: u64, is_classic: bool) -> World {
        let mut random = SplitMix64::new(seed);
        let count = 3 + random.below(4) as usize;
        let subscribes = |number: usize| match number % 4 {
            3 => vec!["a".into(), "late".into()],
            _ => vec!["a".into(), "b".into(), "late".into()],
        };
        let reads_max = (count > 3).then_some(MEMBER_READ_LIMIT);
        let clients = if is_classic { 0 } else { count };
        let mut world = World {
            random,
            now: Time::ZERO,
            events: BTreeMap::new(),
            numbers: 0,
            nodes: (0..NODE_COUNT).map(|_| Node::new(Time::ZERO)).collect(),
            log: Log { may_rewind: is_classic, ..Log::default() },
            is_short: false,
            clients: (0..clients).map(|number| Client::new(number, subscribes(number), reads_max)).collect(),
            consumers: Consumers::new(count - clients),
            is_classic,
            requests: BTreeMap::new(),
            partitions: [("a", 4), ("b", 2)].into(),
            floor: BTreeMap::new(),
            coverage: Coverage::default(),
        };
        world.deliver_topics();
        world.move_leader(0);
        (0..count).for_each(|client| world.schedule_after(Duration::ZERO, Event::Wakes(client)));
        world.schedule_after(Duration::from_secs(2), Event::Fault);
        world
    }

    // Randomness and time.

    fn chance(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    /// Decides whether to inject a fault: with this chance, until the faults end.
    fn is_fault(&mut self, percent: u64) -> bool {
        !self.have_faults_ended() && self.chance(percent)
    }

    fn random_millis(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.random.below(to - from))
    }

    fn have_faults_ended(&self) -> bool {
        self.now >= Time::after_origin(FAULTS_END)
    }

    fn schedule_after(&mut self, delay: Duration, event: Event) {
        self.schedule_at(self.now + delay, event);
    }

    fn schedule_at(&mut self, time: Time, event: Event) {
        self.numbers += 1;
        self.events.insert((time, self.numbers), event);
    }

    fn add_to_digest(&mut self, what: u64, detail: u64) {
        for word in [self.now.since(Time::ZERO).as_nanos() as u64, what, detail] {
            self.coverage.trace = (self.coverage.trace ^ word).wrapping_mul(0x0100_0000_01b3).rotate_left(5);
        }
    }

    // Event handling.

    fn dispatch_event(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Deliver { node, incarnation, report } if self.is_running(node, incarnation) => {
                self.add_to_digest(1, node as u64);
                self.drive_coordinator(node, report)
            }
            Event::Timer { node, incarnation } if self.is_running(node, incarnation) => {
                self.nodes[node].timer = None;
                self.handle(node, Input::TimePassed)
            }
            Event::Deliver { .. } | Event::Timer { .. } => Ok(()),
            Event::Enters { node, pending } => self.complete_append(node, pending),
            Event::Arrives { id, node } if self.is_classic => self.deliver_classic_request(id, node),
            Event::Arrives { id, node } => self.deliver_request(id, node),
            Event::Responded { id, result } if self.is_classic => self.on_classic_response(id, result),
            Event::Responded { id, result } => self.on_response(id, result),
            Event::Wakes(client) => {
                match self.is_classic {
                    true => self.wake_consumer(client),
                    false => self.wake_client(client),
                }
                let pause = self.random_millis(60, 140);
                self.schedule_after(pause, Event::Wakes(client));
                Ok(())
            }
            Event::Fault => self.inject_fault(),
            Event::EnoughReplicas => {
                self.is_short = false;
                self.deliver_isr_status();
                Ok(())
            }
            Event::Restarts(node) => {
                self.nodes[node].is_up = true;
                self.deliver_topics();
                Ok(())
            }
        }
    }

    fn is_running(&self, node: usize, incarnation: u32) -> bool {
        self.nodes[node].is_up && self.nodes[node].incarnation == incarnation
    }

    fn handle(&mut self, node: usize, input: Input) -> Result<(), String> {
        self.drive_coordinator(node, DriverEvent::Input(input))
    }

    fn drive_coordinator(&mut self, node: usize, report: DriverEvent) -> Result<(), String> {
        let wall = Timestamp(1_700_000_000_000 + self.now.since(Time::ZERO).as_millis() as i64);
        let now = Now { time: self.now, wall, is_trusted: true };
        for command in self.nodes[node].driver.handle(now, report, &mut self.random) {
            match command {
                Command::Drain(load) => self.drain_appends(node, load)?,
                Command::Read(load, _) => self.read_log(node, load),
                Command::Append { leader_epoch, serial, records } => {
                    self.send_append(node, leader_epoch, serial, without_no_ops(records));
                }
                Command::Respond(id, result) => {
                    self.check_response(id.0, &result)?;
                    self.respond(id.0, result);
                }
                Command::Notice(Notice::Removed { why, .. }) => {
                    self.coverage.removed += 1;
                    self.coverage.disconnected += u64::from(why == RemovalReason::Disconnected);
                }
                Command::Notice(Notice::Abandoned(_)) => unreachable!("no member has a transaction"),
                // Expected until more members have joined.
                Command::Notice(Notice::Unassigned { .. })
                    if self.clients.iter().any(|client| client.reads_max.is_some()) => {}
                Command::Notice(Notice::Unassigned { partitions, .. }) => {
                    return Err(format!("{partitions} partitions are unassigned without a read limit"));
                }
                Command::Notice(Notice::Lost { loss, .. }) => {
                    return Err(format!("{loss:?} in a log without gaps"));
                }
                Command::Notice(Notice::Evicted(evicted)) => {
                    return Err(format!("{evicted:?} in an empty log"));
                }
            }
        }
        let deadline = self.nodes[node].driver.coordinator().deadline();
        if let Some(at) = deadline.filter(|at| self.nodes[node].timer.is_none_or(|timer| *at < timer)) {
            let at = at.max(self.now);
            self.nodes[node].timer = Some(at);
            let incarnation = self.nodes[node].incarnation;
            self.schedule_at(at, Event::Timer { node, incarnation });
        }
        Ok(())
    }

    // The log.

    fn send_append(
        &mut self,
        node: usize,
        leader_epoch: LeaderEpoch,
        serial: AppendSerial,
        records: Vec<KeyValue>,
    ) {
        let delay = if self.is_fault(5) { self.random_millis(200, 3000) } else { self.random_millis(1, 20) };
        self.numbers += 1;
        let number = self.numbers;
        let at = self.nodes[node].log_at.max(self.now + delay);
        self.nodes[node].log_at = at;
        let leader_epoch = leader_epoch.0;
        self.nodes[node].pending.push_back(PendingAppend { number, leader_epoch, serial, records });
        self.schedule_at(at, Event::Enters { node, pending: number });
    }

    fn complete_append(&mut self, node: usize, number: u64) -> Result<(), String> {
        if self.nodes[node].pending.front().is_none_or(|pending| pending.number != number) {
            return Ok(());
        }
        let pending = self.nodes[node].pending.pop_front().expect("the member exists");
        if self.nodes[node].is_cut {
            return Ok(());
        }
        if self.is_short {
            self.nodes[node].is_cut = true;
            let delay = self.random_millis(1, 50);
            let refused = DriverEvent::Appended(pending.serial, Err(ErrorCode::NotEnoughReplicas));
            self.deliver(node, delay, refused);
            return Ok(());
        }
        let is_lost = self.is_fault(4);
        let is_unknown = self.is_fault(3);
        let is_taken = self.log.is_led_by(node, pending.leader_epoch) && !is_lost;
        if is_taken {
            self.append_to_log(&pending)?;
        }
        if is_taken && !is_unknown {
            let delay = self.random_millis(1, 15);
            self.deliver(node, delay, DriverEvent::Appended(pending.serial, Ok(())));
            return Ok(());
        }
        self.coverage.unknown += 1;
        self.coverage.not_confirmed += u64::from(pending.records.is_empty());
        self.nodes[node].is_cut = true;
        let delay =
            if self.have_faults_ended() { self.random_millis(1, 50) } else { self.random_millis(1, 4000) };
        self.deliver(node, delay, DriverEvent::Appended(pending.serial, Err(ErrorCode::LeadershipLost)));
        Ok(())
    }

    fn append_to_log(&mut self, pending: &PendingAppend) -> Result<(), String> {
        let bytes = |record: &KeyValue| record.0.iter().map(|byte| u64::from(*byte)).sum::<u64>();
        self.add_to_digest(2, pending.records.iter().map(bytes).sum());
        self.log.append(&pending.records)
    }

    /// Commits a random prefix of a node's appends in flight, and drops the rest.
    fn commit_random_prefix(&mut self, node: usize) -> Result<(), String> {
        let pending = std::mem::take(&mut self.nodes[node].pending);
        let count = self.random.below(pending.len() as u64 + 1) as usize;
        for late in pending.into_iter().take(count) {
            if self.nodes[node].is_cut || !self.log.is_led_by(node, late.leader_epoch) {
                break;
            }
            self.append_to_log(&late)?;
            self.coverage.taken_late += 1;
            if self.chance(50) {
                let delay = self.random_millis(1, 500);
                self.deliver(node, delay, DriverEvent::Appended(late.serial, Ok(())));
            }
        }
        Ok(())
    }

    fn drain_appends(&mut self, node: usize, load: LoadId) -> Result<(), String> {
        self.commit_random_prefix(node)?;
        self.nodes[node].is_cut = false;
        let end = Offset(self.log.readable_records(load.leader_epoch.0).len() as u64);
        self.drive_coordinator(node, DriverEvent::Drained(load, end))
    }

    fn read_log(&mut self, node: usize, load: LoadId) {
        let readable = self.log.readable_records(load.leader_epoch.0).to_vec();
        // Any prefix of the log may have been compacted.
        let cut = self.random.below(readable.len() as u64 + 1) as usize;
        let records = [compact_log(&readable[..cut]), readable[cut..].to_vec()].concat();
        let half = records.len() / 2;
        let delay = self.random_millis(5, 100);
        for part in [records[..half].to_vec(), records[half..].to_vec()] {
            self.deliver(node, delay, DriverEvent::Input(Input::Loaded { load, records: part }));
        }
        let delay = delay + self.random_millis(0, 100);
        self.deliver(node, delay, DriverEvent::Input(Input::LoadEnd(load)));
    }

    fn deliver(&mut self, node: usize, delay: Duration, report: DriverEvent) {
        let incarnation = self.nodes[node].incarnation;
        self.schedule_after(delay, Event::Deliver { node, incarnation, report });
    }

    /// Delivers a change of leadership or topics to a node, in order.
    fn deliver_metadata(&mut self, node: usize, delay: Duration, report: DriverEvent) {
        let at = self.nodes[node].metadata_at.max(self.now + delay);
        self.nodes[node].metadata_at = at;
        self.deliver(node, at.since(self.now), report);
    }

    fn deliver_topics(&mut self) {
        let counts: Vec<(&str, u32)> = self.partitions.iter().map(|(name, count)| (*name, *count)).collect();
        let known = topics(&counts);
        for node in 0..NODE_COUNT {
            let delay = self.random_millis(0, 400);
            self.deliver_metadata(node, delay, DriverEvent::Input(Input::Topics(known.clone())));
        }
    }

    // Faults.

    fn inject_fault(&mut self) -> Result<(), String> {
        if self.have_faults_ended() {
            return self.stop_faults();
        }
        match self.random.below(11) {
            0..=3 => {
                let before = self.log.leader;
                self.depose_leader(before)?;
                let to = self.random_running_node();
                self.move_leader(to);
            }
            4 => self.crash_node()?,
            5 => {
                let name = ["a", "b", "late"][self.random.below(3) as usize];
                *self.partitions.entry(name).or_insert(0) += 1;
                self.deliver_topics();
            }
            6 => {
                self.coverage.short += u64::from(!self.is_short);
                self.is_short = true;
                self.deliver_isr_status();
                let pause = self.random_millis(100, 8000);
                self.schedule_after(pause, Event::EnoughReplicas);
            }
            _ if self.is_classic => self.disturb_consumer(),
            _ => self.disturb_client(),
        }
        let pause = self.random_millis(100, 2500);
        self.schedule_after(pause, Event::Fault);
        Ok(())
    }

    /// Deposes a leader: its appends in flight either enter the log now, or fail.
    fn depose_leader(&mut self, node: usize) -> Result<(), String> {
        let pending: Vec<AppendSerial> =
            self.nodes[node].pending.iter().map(|pending| pending.serial).collect();
        self.commit_random_prefix(node)?;
        if let Some(last) = pending.last() {
            self.nodes[node].is_cut = true;
            let delay = self.random_millis(1, 4000);
            self.deliver(node, delay, DriverEvent::Appended(*last, Err(ErrorCode::LeadershipLost)));
        }
        Ok(())
    }

    fn move_leader(&mut self, to: usize) {
        let from = self.log.leader;
        self.log.set_leader(to);
        self.coverage.moves += 1;
        self.add_to_digest(3, to as u64);
        if from != to {
            // The old leader may learn of the change much later.
            let delay =
                if self.chance(50) { self.random_millis(1, 200) } else { self.random_millis(200, 12_000) };
            self.deliver_metadata(from, delay, DriverEvent::Partition(None));
        }
        let delay = self.random_millis(1, 300);
        self.deliver_metadata(to, delay, leadership_event(self.log.leader_epoch, true));
        self.deliver_isr_status();
    }

    fn deliver_isr_status(&mut self) {
        let delay = self.random_millis(1, 300);
        let are_enough = !self.is_short;
        self.deliver_metadata(self.log.leader, delay, leadership_event(self.log.leader_epoch, are_enough));
    }

    /// Returns the node that a client sends to: usually the leader.
    fn guess_leader(&mut self) -> usize {
        if self.chance(85) { self.log.leader } else { self.random.below(NODE_COUNT as u64) as usize }
    }

    fn random_running_node(&mut self) -> usize {
        let up: Vec<usize> = (0..NODE_COUNT).filter(|node| self.nodes[*node].is_up).collect();
        up[self.random.below(up.len() as u64) as usize]
    }

    fn crash_node(&mut self) -> Result<(), String> {
        let node = self.random_running_node();
        if self.nodes.iter().filter(|node| node.is_up).count() == 1 {
            return Ok(());
        }
        self.commit_random_prefix(node)?;
        let incarnation = self.nodes[node].incarnation + 1;
        self.nodes[node] = Node { incarnation, is_up: false, ..Node::new(self.now) };
        let pause = self.random_millis(500, 4000);
        self.schedule_after(pause, Event::Restarts(node));
        if self.log.leader == node {
            let to = self.random_running_node();
            self.move_leader(to);
        }
        Ok(())
    }

    fn disturb_client(&mut self) {
        let client = self.random.below(self.clients.len() as u64) as usize;
        if let Some(closed) = self.clients[client].replace_connection() {
            self.send(client, Request::Disconnected(closed));
        }
        match self.random.below(5) {
            0 | 1 => {
                let pause = self.random_millis(500, 15_000);
                self.clients[client].paused_until = self.now + pause;
            }
            2 | 3 => {
                let pause = self.random_millis(100, 6000);
                let at = self.now + pause;
                self.clients[client].is_alive = false;
                self.clients[client].restart(at);
            }
            _ => self.leave(client),
        }
    }

    fn leave(&mut self, client: usize) {
        if self.clients[client].membership.is_none() {
            return;
        }
        let heartbeat = self.clients[client].heartbeat();
        let is_back = self.clients[client].is_static && self.chance(70);
        let epoch = if is_back { Generation::STATIC_LEAVE_EPOCH } else { Generation::LEAVE_EPOCH };
        self.send(client, Request::Heartbeat(Heartbeat { epoch, ..heartbeat }));
        let at = self.now + self.random_millis(100, 3000);
        self.clients[client].restart(at);
    }

    /// Ends the faults: starts all nodes, and elects a leader one last time.
    fn stop_faults(&mut self) -> Result<(), String> {
        self.nodes.iter_mut().for_each(|node| node.is_up = true);
        let before = self.log.leader;
        self.depose_leader(before)?;
        self.is_short = false;
        let to = self.random_running_node();
        self.move_leader(to);
        self.partitions.entry("late").or_insert(2);
        self.deliver_topics();
        self.stop_consumer_faults();
        for client in &mut self.clients {
            client.paused_until = client.paused_until.min(self.now);
            client.starts_at = client.starts_at.min(self.now + Duration::from_secs(1));
        }
        Ok(())
    }

    // Clients.

    fn wake_client(&mut self, number: usize) {
        let now = self.now;
        let client = &mut self.clients[number];
        if now < client.starts_at || now < client.paused_until {
            return;
        }
        client.fire_timers(now);
        if client.beating.is_none() && client.beats_at <= now {
            if client.sends_full_state {
                self.clients[number].node = self.guess_leader();
            }
            let heartbeat = self.clients[number].heartbeat();
            let id = self.send(number, Request::Heartbeat(heartbeat));
            self.clients[number].beating = Some((id, now));
        }
        self.process_and_commit(number);
    }

    /// Processes records of the owned partitions and commits, sometimes a lower offset.
    fn process_and_commit(&mut self, number: usize) {
        let Some(member) = self.clients[number].membership.clone() else { return };
        if self.clients[number].processed_partitions(self.now).is_none() || !self.chance(15) {
            return;
        }
        let mut offsets = Vec::new();
        let mut unknown = Vec::new();
        for partition in &member.owned {
            let step = self.random.below(8);
            match self.clients[number].positions.get_mut(partition) {
                Some(position) => {
                    *position += step;
                    let back = if step == 7 { (*position).min(9) } else { 0 };
                    offsets.push(offset(*partition, *position - back));
                }
                None => unknown.push(*partition),
            }
        }
        let sender = Some(MemberRef {
            member: self.clients[number].member_id(),
            epoch: member.epoch,
            ..MemberRef::default()
        });
        if !unknown.is_empty() || self.chance(10) {
            let request = FetchOffsets { group: GROUP.into(), partitions: None, fetcher: None };
            self.send(number, Request::FetchOffsets(request));
        }
        if !offsets.is_empty() {
            self.send(number, Request::Commit(commit_request(GROUP, sender, offsets)));
        }
    }

    fn send(&mut self, client: usize, request: Request) -> u64 {
        self.numbers += 1;
        let id = self.numbers;
        let (life, node) = (self.clients[client].life, self.clients[client].node);
        let (at, floor) = (self.now, self.floor.clone());
        self.requests.insert(id, SentRequest { client, life, at, request, floor, was_stale: false });
        self.send_lossy(id, node);
        id
    }

    /// Delivers a request, unless the network loses it.
    fn send_lossy(&mut self, id: u64, node: usize) {
        if self.is_fault(3) {
            return;
        }
        let delay = if self.is_fault(15) { self.random_millis(500, 7000) } else { self.random_millis(1, 10) };
        self.schedule_after(delay, Event::Arrives { id, node });
    }

    fn deliver_request(&mut self, id: u64, node: usize) -> Result<(), String> {
        if !self.nodes[node].is_up {
            return Ok(());
        }
        let sent = self.requests.get_mut(&id).expect("it was sent");
        let request = sent.request.clone();
        if let Request::Commit(Commit { sender: Some(sender), .. }) = &request {
            let epoch = self.log.members.get(&sender.member).map(|current| current.epoch);
            sent.was_stale = epoch != Some(sender.epoch);
        }
        self.handle(node, Input::Request { id: RequestId(id), request })
    }

    fn respond(&mut self, id: u64, result: Result<Response, CoordinatorError>) {
        if self.is_fault(3) {
            return;
        }
        let delay = if self.is_fault(4) { self.random_millis(100, 5000) } else { self.random_millis(1, 10) };
        self.schedule_after(delay, Event::Responded { id, result });
    }

    fn on_response(&mut self, id: u64, result: Result<Response, CoordinatorError>) -> Result<(), String> {
        let sent = self.requests.remove(&id).expect("each request gets one response");
        self.add_to_digest(4, id);
        match (&result, &sent.request) {
            (Ok(Response::Heartbeat(response)), Request::Heartbeat(heartbeat)) => {
                let assigned = response.assignment.as_ref().map_or(0, Partitions::len);
                if heartbeat.reads_max.is_some_and(|max| assigned > max as usize) {
                    return Err(format!(
                        "{} is assigned {assigned} partitions, and cannot read them",
                        response.member
                    ));
                }
            }
            (Ok(Response::Commit(outcomes)), _) => self.check_commit(&sent, outcomes)?,
            (Ok(Response::Offsets(offsets)), _) => {
                let read = offsets.iter().map(|(partition, committed)| (*partition, committed.offset.0));
                self.check_fetched_offsets(&sent, &read.collect())?;
            }
            (Err(refusal), Request::Heartbeat(_)) => {
                let code = refusal.code();
                self.coverage.fenced +=
                    u64::from(matches!(code, ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMember));
            }
            (Err(refusal), Request::Commit(_)) => {
                self.coverage.stale += u64::from(refusal.code() == ErrorCode::StaleMemberEpoch);
            }
            _ => {}
        }
        let client = &mut self.clients[sent.client];
        if client.life != sent.life || !client.is_alive || self.now < client.starts_at {
            return Ok(());
        }
        match (result, sent.request) {
            (Ok(Response::Offsets(offsets)), _) => {
                let Some(member) = &client.membership else { return Ok(()) };
                for partition in &member.owned {
                    let committed = offsets.iter().find(|(id, _)| id == partition);
                    let from = committed.map_or(0, |(_, committed)| committed.offset.0);
                    client.positions.entry(*partition).or_insert(from);
                }
                Ok(())
            }
            (result, Request::Heartbeat(_)) if client.beating.is_some_and(|(beat, _)| beat == id) => {
                self.on_heartbeat_response(sent.client, sent.at, result)
            }
            _ => Ok(()),
        }
    }

    fn on_heartbeat_response(
        &mut self,
        number: usize,
        sent: Time,
        result: Result<Response, CoordinatorError>,
    ) -> Result<(), String> {
        // A paused process misses the response, and checks its timers first when it resumes.
        let is_paused = self.now < self.clients[number].paused_until;
        if is_paused {
            return Ok(());
        }
        self.clients[number].fire_timers(self.now);
        if self.clients[number].beating.is_none() {
            return Ok(());
        }
        self.clients[number].beating = None;
        let slowness =
            if self.chance(25) { self.random_millis(500, 14_000) } else { self.random_millis(1, 400) };
        let slowness = if self.have_faults_ended() { slowness.min(Duration::from_secs(1)) } else { slowness };
        match result {
            Ok(Response::Heartbeat(response)) => {
                let added = self.clients[number].on_heartbeat_response(self.now, sent, &response, slowness);
                self.check_single_owner(number, &added)
            }
            Ok(other) => Err(format!("unexpected response to a heartbeat: {other:?}")),
            Err(refusal) => {
                let client = &mut self.clients[number];
                client.sends_full_state = true;
                client.beats_at = self.now + Duration::from_millis(150);
                match refusal.code() {
                    ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMember => client.drop_membership(),
                    code if code.is_retriable() || code == ErrorCode::InstanceInUse => {}
                    _ => return Err(format!("a heartbeat was rejected: {refusal}")),
                }
                Ok(())
            }
        }
    }

    // Invariants.

    fn check_single_owner(&mut self, number: usize, added: &Partitions) -> Result<(), String> {
        if added.is_empty() {
            return Ok(());
        }
        self.coverage.taken_over += 1;
        for other in self.clients.iter().filter(|other| other.number != number) {
            let owned = other.processed_partitions(self.now);
            if let Some(both) = owned.and_then(|owned| owned.intersection(added).next()) {
                return Err(format!("{both} is client {number}'s, and still client {}'s", other.number));
            }
        }
        Ok(())
    }

    fn check_commit(
        &mut self,
        sent: &SentRequest,
        outcomes: &[(TopicPartition, CommitOutcome)],
    ) -> Result<(), String> {
        let Request::Commit(Commit { sender: Some(sender), offsets, .. }) = &sent.request else {
            return Err("a commit response to another kind of request".to_owned());
        };
        for ((partition, outcome), offset) in outcomes.iter().zip(offsets) {
            self.coverage.behind += u64::from(matches!(outcome, CommitOutcome::Behind { .. }));
            if *outcome != CommitOutcome::Accepted {
                continue;
            }
            self.coverage.committed += 1;
            if sent.was_stale {
                return Err(format!("{} committed in epoch {}, which is over", sender.member, sender.epoch));
            }
            if self.log.offsets.get(partition).is_none_or(|committed| *committed < offset.offset.0) {
                return Err(format!("{partition}: an acknowledged offset is not in the log"));
            }
            let floor = self.floor.entry(*partition).or_default();
            *floor = offset.offset.0.max(*floor);
        }
        Ok(())
    }

    fn check_fetched_offsets(
        &mut self,
        sent: &SentRequest,
        read: &BTreeMap<TopicPartition, u64>,
    ) -> Result<(), String> {
        self.coverage.read += 1;
        for (partition, floor) in &sent.floor {
            let offset = read.get(partition).copied().unwrap_or_default();
            if offset < *floor {
                return Err(format!("{partition}: {offset} was read after {floor}"));
            }
        }
        for (partition, offset) in read {
            if self.log.offsets.get(partition).is_none_or(|committed| committed < offset) {
                return Err(format!("{partition}: {offset} was read, and is not committed"));
            }
            let floor = self.floor.entry(*partition).or_default();
            *floor = (*offset).max(*floor);
        }
        Ok(())
    }

    /// Checks that every client is a member in the end, and that every partition has one owner.
    fn check_healed(&self) -> Result<(), String> {
        let mut free = Partitions::new();
        for (name, count) in &self.partitions {
            free.extend(crate::groups::rig::partitions(name, 0..*count));
        }
        let members: Vec<Arc<str>> = self.clients.iter().map(Client::member_id).collect();
        if !self.log.members.keys().eq(members.iter()) {
            return Err(format!("members {:?}, clients {members:?}", self.log.members.keys()));
        }
        for client in &self.clients {
            let Some(member) = &client.membership else {
                return Err(format!("client {} is no member", client.number));
            };
            let current = &self.log.members[&client.member_id()];
            if member.owned != current.assigned || !current.revoking.is_empty() {
                return Err(format!("client {} has not reached its assignment", client.number));
            }
            if member.owned.iter().any(|partition| !free.remove(partition)) {
                return Err(format!("client {} owns a partition of another client", client.number));
            }
        }
        let leader = self.nodes[self.log.leader].driver.coordinator();
        if leader.active_epoch().is_none() || !leader.groups().is_stable(GROUP) {
            return Err("the group is not stable".to_owned());
        }
        if free.is_empty() { Ok(()) } else { Err(format!("{} partitions have no owner", free.len())) }
    }
}
