//! The event loop of a simulated cluster. One seed is one run.
//!
//! The world owns time, network and randomness. It dispatches events, executes their effects, and checks the
//! invariants after every step. After a phase of faults the cluster must recover.

mod archive;
mod brokers;
mod clients;
mod clocks;
mod consumers;
mod controllers;
mod copies;
mod coverage;
mod damage;
mod deletions;
mod disks;
mod elections;
mod extra_faults;
mod faults;
mod first_copies;
pub mod footprint;
pub mod handovers;
mod healing;
mod hosting;
mod members;
pub mod membership;
mod mirrors;
mod operators;
mod options;
mod readers;
mod repairs;
mod script;
mod suspects;
mod transactions;
mod writers;
pub mod years;

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::Request;
use quire_engine::controller::brokers::clocks::ClockStatus;
use quire_engine::controller::proposals::{Entry, Proposals};
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, Timestamp, TopicPartition};
use quire_shard::feed::ColdRead;
use quire_shard::{RepairFrames, ScrubStep, Task};

use super::broker::{Broker, CallPurpose, DiskSnapshot, Message, RunningBroker};
use super::coordinator::GroupResult;
use super::group_log::GroupLog;
use super::invariants::{Invariants, Violation};
use super::member::Member;
use super::network::{Network, Node, StreamEnd, StreamId};
use super::quorum::{Index, Quorum};
use super::registrations::Registrations;
use super::rng::Rng;
use super::schedule::Schedule;
use super::trace::Trace;

pub use archive::FIRST_ARCHIVE_SEED;
use clients::Client;
use clocks::WallClocks;
use controllers::{Controller, Requester};
pub use copies::LAST_RECORDS_SEED_BIT;
pub use coverage::Coverage;
pub use deletions::FIRST_DELETION_SEED;
use disks::{DiskFault, DiskFaults};
use first_copies::FirstCopies;
pub use mirrors::{FIRST_MIRROR_SEED, STANDBY_SEED_BIT};
use operators::Operator;
pub use options::Options;
use options::topic_settings;
use readers::ReadPositions;
pub use transactions::FIRST_EXTENDED_SEED;
use transactions::{TransactionEvent, Transactions};
use writers::{WriterEvent, Writers};

/// Only seeds from this one on have the scenarios of copies and repairs, so that the regression seeds below it keep their runs.
pub const FIRST_COPIES_SEED: u64 = 2 << 32;
/// In seeds with this bit, brokers have a journal, and disks can be slow. Regression seeds lack it, and so keep their runs.
pub const JOURNAL_SEED_BIT: u64 = 1 << 29;
/// In seeds with this bit, frames for followers are often not in the page cache, and reading them takes time.
pub const COLD_READS_SEED_BIT: u64 = 1 << 27;

const FAULT_PHASE_DURATION: Duration = Duration::from_secs(6);
/// How long producers continue after the last fault.
const PRODUCE_TIME_AFTER_FAULTS: Duration = Duration::from_secs(3);
/// The drain timeout of a stopping broker, counted from the last fault.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The cluster must recover within this time after the last fault.
const HEALING_TIME_MAX: Duration = Duration::from_secs(25);
/// How often recovery is checked.
const HEALING_POLL_INTERVAL: Duration = Duration::from_millis(250);
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_millis(400);
/// More steps than this indicate a livelock.
const STEPS_MAX: u64 = 2_000_000;
const CONTROLLER_COUNT: u32 = 3;
const SESSION_TIMEOUT: Duration = Duration::from_millis(500);

/// A run that failed.
#[derive(Debug)]
pub struct Failure {
    seed: u64,
    what: String,
    /// The last lines of the trace.
    pub trace: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}seed {:#x}: {}", self.trace, self.seed, self.what)
    }
}

/// Runs a seed without a trace.
///
/// # Errors
/// The violated invariant or failed assertion.
pub fn try_seed(seed: u64) -> Result<Coverage, String> {
    try_options(Options::from_seed(seed))
}

/// Like [`try_seed`], for options that were changed.
///
/// # Errors
/// The violated invariant or failed assertion.
pub fn try_options(options: Options) -> Result<Coverage, String> {
    let mut world = World::new(options);
    world.run_catching_panics().map(|()| world.coverage)
}

/// A broker id and the number of its process.
type Process = (BrokerId, u64);

#[derive(Debug)]
enum SimEvent {
    /// Messages may have arrived at an end of a stream.
    Arrival(StreamId, StreamEnd),
    /// An end of a stream detects its loss.
    Loss(StreamId, StreamEnd),
    /// A stream times out if its link is still cut.
    IdleTimeout(StreamId),
    /// A request reaches a controller.
    Call {
        to: Node,
        from: Requester,
        request: Request,
    },
    Response {
        from: Requester,
        answer: controllers::ProposalResult,
    },
    /// A request is retried, or times out.
    TryAgain {
        from: Requester,
        is_last: bool,
    },
    /// A disk task completes.
    Ran {
        process: Process,
        partition: TopicPartition,
        task: Box<Task>,
    },
    /// A scrub step completes.
    ReadForFollower {
        process: Process,
        stream: StreamId,
        read: ColdRead,
    },
    Scrubbed {
        process: Process,
        step: ScrubStep,
    },
    /// A shard handles its pending events.
    Round(Process),
    Tick {
        process: Process,
        at: Time,
    },
    Dial {
        process: Process,
        leader: BrokerId,
    },
    Heartbeat(Process),
    HeartbeatArrives {
        controller: Node,
        sent: Heartbeat,
    },
    HeartbeatResponse {
        sent: Heartbeat,
        is_stale: bool,
        may_stop: bool,
        clock: ClockStatus,
    },
    /// A broker's wall clock is set.
    ClockJumps(BrokerId),
    /// A broker fetches metadata entries.
    CatchUp(Process),
    /// A leader sends its followers the hashes of its logs, for comparison with theirs.
    SendChains(Process),
    Commit,
    /// The controllers apply committed entries and check sessions.
    Control(Time),
    ElectController,
    /// The active controller replaces voters and rebuilds replicas.
    Maintain,
    StepDown(Node),
    Produce {
        client: u32,
    },
    /// A producer looks up a leader and opens a stream.
    OpenStream {
        client: u32,
        topic: usize,
        partition: u32,
        attempt: u64,
    },
    ClientTick {
        client: u32,
    },
    /// A writer of conditional appends takes a step.
    Writer(WriterEvent),
    Transaction(TransactionEvent),
    /// A record or a marker is written to the compacted topic that is moved.
    WriteProfile,
    /// The mirror's source, copiers, operator and producers take a step.
    Mirror,
    /// The bucket, the uploads and the cuts take a step.
    Archive,
    /// The standalone consumer polls.
    ReadOn,
    FetchRequest {
        leader: BrokerId,
        fetch: readers::Fetch,
    },
    /// A fetch response arrives.
    Read {
        fetch: readers::Fetch,
        result: readers::FetchResult,
    },
    /// A group member takes a step.
    MemberWakes(usize),
    /// A member of the classic group takes a step.
    ConsumerWakes(usize),
    DisturbConsumer,
    /// A member's request arrives at a broker.
    GroupRequest {
        broker: BrokerId,
        id: u64,
    },
    GroupResponse {
        id: u64,
        answer: GroupResult,
    },
    /// A broker's coordinators run.
    Coordinate {
        process: Process,
        at: Time,
    },
    DisturbMember,
    /// A delayed request of an ended member is sent.
    LateRequest {
        number: usize,
        incarnation: u32,
        request: quire_engine::group::Request,
    },
    Operate,
    DeleteOrUndelete,
    /// Leadership returns from `between` to `leader`.
    LeadAgain {
        partition: TopicPartition,
        leader: BrokerId,
        between: BrokerId,
    },
    Fault,
    DamageReplicas,
    /// A request for the frames of a hole reaches the other replica.
    FrameRequest(repairs::FrameRequest),
    FrameResponse(repairs::FrameRequest, Option<RepairFrames>),
    SendMalformed,
    /// A copy of a broker's disk is started.
    SecondStarts(BrokerId),
    Snapshot(BrokerId),
    /// A disk is rolled back to a snapshot.
    PutBack(BrokerId, DiskSnapshot),
    /// A disk fills up or hangs.
    DiskFault(DiskFault),
    DiskRecovers(BrokerId),
    Heal,
    Start(BrokerId),
    Resume(BrokerId),
}

#[derive(Debug, Clone, Copy)]
struct Heartbeat {
    process: Process,
    epoch: u64,
    applied: Index,
    wants_drain: bool,
    cannot_write: bool,
    sync: Option<Duration>,
    sent_at: Time,
    wall: Timestamp,
}

#[derive(Debug)]
struct ControllerCall {
    purpose: CallPurpose,
    request: Request,
    until: Time,
}

/// A simulated cluster with its clients.
pub struct World {
    options: Options,
    schedule: Schedule<SimEvent>,
    network: Network<Message>,
    rng: Rng,
    /// Kept only on request, because a seed repeats its run.
    trace: Option<Trace>,
    quorum: Quorum<Entry>,
    /// The committed metadata, and its log index.
    metadata: (Proposals, Index),
    controllers: BTreeMap<Node, Controller>,
    brokers: BTreeMap<BrokerId, Broker>,
    /// The events queued for each paused broker.
    missed: BTreeMap<BrokerId, Vec<SimEvent>>,
    /// Brokers' pending requests, by process and number.
    calls: BTreeMap<(Process, u64), ControllerCall>,
    next_call: u64,
    clients: Vec<Client>,
    writers: Writers,
    transactions: Transactions,
    first_copies: FirstCopies,
    mirror: mirrors::Mirror,
    archive: archive::Archive,
    readings: ReadPositions,
    next_request: u64,
    reader_rng: Rng,
    members: Vec<Member>,
    /// Members' requests, by their numbers.
    group_requests: BTreeMap<u64, members::SentRequest>,
    /// The last active coordinator of each offsets partition.
    coordinators: BTreeMap<TopicPartition, (BrokerId, LeaderEpoch)>,
    group_log: GroupLog,
    member_rng: Rng,
    consumers: consumers::Consumers,
    snapshot_rng: Rng,
    damage_rng: Rng,
    repairs: repairs::Repairs,
    operator: Operator,
    deletions: deletions::Deletions,
    invariants: Invariants,
    next_value: u64,
    next_attempt: u64,
    /// Brokers that receive no metadata until a time. Their heartbeats still arrive.
    metadata_stalls: BTreeMap<BrokerId, Time>,
    /// Until then nothing is committed: the controllers' disks or links are slow.
    commits_from: Time,
    is_commit_due: bool,
    /// The time of the next `Control` event.
    controls_at: Option<Time>,
    disks: DiskFaults,
    /// When producers stop.
    sends_until: Time,
    is_healing: bool,
    clocks: WallClocks,
    registrations: Registrations,
    suspicions: suspects::SuspectCauses,
    coverage: Coverage,
    steps_max: u64,
    /// Only in scripted runs. In the others, controllers fail independently of brokers.
    hosting: Option<hosting::HostedQuorum>,
    /// The offsets retention that newly added brokers are configured with.
    offsets_retention: Option<Duration>,
}

fn broker_node(broker: BrokerId) -> Node {
    Node(broker.0)
}

impl World {
    /// A cluster that has not started.
    pub fn new(options: Options) -> World {
        let seed = options.seed;
        let mut rng = Rng::new(seed);
        let ids = (1..=options.brokers).map(BrokerId);
        let brokers = ids.map(|id| (id, Broker::new(id, rng.split().below(u64::MAX)))).collect_map();
        let controllers =
            (101..101 + CONTROLLER_COUNT).map(|id| (Node(id), Controller::new(rng.split()))).collect_map();
        let clients = (0..options.clients).map(Client::new).collect();
        let operator = Operator::new(&options.topics);
        let members = match options.mixes_protocols {
            true => members::mixed_members_of(options.seed, &options.groups, options.topics.len()),
            false => members::members_of(&options.groups, operator.topics_max()),
        };
        World {
            disks: DiskFaults::new(seed, &options.extra_faults),
            repairs: repairs::Repairs::new(seed, options.repairs_holes && options.archive.is_none()),
            clocks: WallClocks::new(&options),
            writers: Writers::new(seed, options.writers),
            transactions: Transactions::new(seed, options.transactions.as_ref()),
            first_copies: FirstCopies::new(seed),
            mirror: mirrors::Mirror::new(seed, options.has_mirror),
            archive: archive::Archive::new(&options),
            registrations: Registrations::default(),
            suspicions: suspects::SuspectCauses::default(),
            network: Network::new(rng.split()),
            quorum: Quorum::new(rng.split()),
            metadata: (Proposals::new(), 0),
            invariants: Invariants::default(),
            operator,
            deletions: deletions::Deletions::default(),
            options,
            schedule: Schedule::default(),
            rng,
            trace: None,
            controllers,
            brokers,
            missed: BTreeMap::new(),
            calls: BTreeMap::new(),
            next_call: 0,
            clients,
            readings: ReadPositions::new(),
            next_request: 0,
            reader_rng: Rng::new(seed ^ 0x7ead_e125),
            members,
            group_requests: BTreeMap::new(),
            coordinators: BTreeMap::new(),
            group_log: GroupLog::default(),
            member_rng: Rng::new(seed ^ 0x3e3b_e125),
            consumers: consumers::Consumers::new(seed),
            snapshot_rng: Rng::new(seed ^ 0xc0_91e6),
            damage_rng: Rng::new(seed ^ 0xda_3a6e),
            next_value: 0,
            next_attempt: 0,
            metadata_stalls: BTreeMap::new(),
            commits_from: Time::ZERO,
            is_commit_due: false,
            controls_at: None,
            sends_until: Time::ZERO + FAULT_PHASE_DURATION + PRODUCE_TIME_AFTER_FAULTS,
            is_healing: false,
            coverage: Coverage::default(),
            steps_max: STEPS_MAX,
            hosting: None,
            offsets_retention: None,
        }
    }

    /// Runs to the end, with a trace. [`try_seed`] is faster.
    ///
    /// # Errors
    /// The first invariant that did not hold.
    pub fn run(mut self) -> Result<(Coverage, blake3::Hash), Box<Failure>> {
        self.trace = Some(Trace::default());
        let ran = self.run_catching_panics();
        if ran.is_err() {
            for id in Vec::from_iter(self.brokers.keys().copied()) {
                let shard = self.running_broker(id).map(|running| running.debug_dump());
                self.log(format_args!("broker {id}: ends with {}", shard.as_deref().unwrap_or("no process")));
            }
        }
        let trace = self.trace.unwrap_or_default();
        match ran {
            Ok(()) => Ok((self.coverage, trace.digest())),
            Err(what) => Err(Box::new(Failure {
                seed: self.options.seed,
                what,
                trace: trace.tail(crate::trace::LINES_KEPT),
            })),
        }
    }

    /// A failed assertion of the product is a failure like a violated invariant.
    fn run_catching_panics(&mut self) -> Result<(), String> {
        match panic::catch_unwind(AssertUnwindSafe(|| self.run_all_phases())) {
            Ok(Err(Violation::BeyondPromise)) => {
                self.coverage.beyond_promise = 1;
                Ok(())
            }
            Ok(ran) => ran.map_err(|violation| violation.to_string()),
            Err(panic) => {
                let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
                let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
                Err(text.unwrap_or_else(|| "an assertion".to_owned()))
            }
        }
    }

    fn run_all_phases(&mut self) -> Result<(), Violation> {
        self.network.conditions.loss_per_mille = self.rng.below(60);
        self.network.conditions.stray_per_mille = self.rng.below(150);
        self.schedule.after(Duration::ZERO, SimEvent::ElectController);
        let ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        for id in ids {
            let delay = self.rng.latency(Duration::ZERO, Duration::from_millis(50));
            self.schedule.after(delay, SimEvent::Start(id));
        }
        for client in 0..self.options.clients {
            self.schedule.after(Duration::from_millis(200), SimEvent::Produce { client });
        }
        self.start_writers();
        self.start_transactions();
        if self.options.has_mirror {
            self.schedule.after(Duration::from_millis(150), SimEvent::Mirror);
        }
        if self.options.archive.is_some() {
            self.schedule.after(Duration::ZERO, SimEvent::Archive);
        }
        if self.options.has_first_copies {
            self.schedule.after(Duration::from_millis(200), SimEvent::WriteProfile);
        }
        self.schedule.after(Duration::from_millis(200), SimEvent::ReadOn);
        for member in 0..self.members.len() {
            self.schedule.after(Duration::from_millis(300), SimEvent::MemberWakes(member));
            self.coverage.with_groups = 1;
        }
        if !self.members.is_empty() {
            self.schedule.after(Duration::from_millis(900), SimEvent::DisturbMember);
        }
        for consumer in 0..self.consumers.len() {
            self.schedule.after(Duration::from_millis(300), SimEvent::ConsumerWakes(consumer));
        }
        if self.consumers.len() > 0 {
            self.schedule.after(Duration::from_millis(1500), SimEvent::DisturbConsumer);
        }
        self.schedule.after(Duration::from_millis(150), SimEvent::Operate);
        if self.options.has_deletions {
            self.schedule.after(Duration::from_millis(400), SimEvent::DeleteOrUndelete);
        }
        self.schedule.after(Duration::from_millis(700), SimEvent::Fault);
        for fault in self.options.extra_faults.clone() {
            self.start_extra_fault(fault);
        }
        self.run_until(Time::ZERO + FAULT_PHASE_DURATION)?;
        self.step(SimEvent::Heal)?;
        let mut end = self.schedule.now() + HEALING_TIME_MAX;
        let mut moved_most = 0;
        loop {
            let look = self.schedule.now() + HEALING_POLL_INTERVAL;
            self.run_until(look)?;
            self.restart_failed_brokers();
            if look >= Time::ZERO + FAULT_PHASE_DURATION + DRAIN_TIMEOUT {
                self.end_drains()?;
            }
            // Throttled followers and readers of large records are slow: progress extends the deadline.
            let moved = self.throttled_records() + self.records_consumed();
            if moved > moved_most {
                (moved_most, end) = (moved, look + HEALING_TIME_MAX);
            }
            match self.why_not_healed() {
                None if self.test_disk_handover()?
                    && self.test_clock_handover()?
                    && self.test_repairs()? =>
                {
                    self.test_first_copies()?;
                    self.test_archive()?;
                    self.check_healed()?;
                    return self.elect_offline_partitions();
                }
                None => end = self.schedule.now() + HEALING_TIME_MAX,
                Some(_) if look >= end && self.repeat_interrupted_trims()? => end = look + HEALING_TIME_MAX,
                Some(what) if look >= end => return Err(Violation::NotHealed { what }),
                Some(_) => {}
            }
        }
    }

    fn run_until(&mut self, end: Time) -> Result<(), Violation> {
        while let Some(event) = self.schedule.next(end) {
            self.step(event)?;
        }
        Ok(())
    }

    fn step(&mut self, event: SimEvent) -> Result<(), Violation> {
        self.coverage.steps += 1;
        if self.coverage.steps > self.steps_max {
            return Err(Violation::NotHealed { what: format!("it goes round: {event:?}") });
        }
        self.dispatch(event)
    }

    fn log(&mut self, what: fmt::Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            trace.log(self.schedule.now(), what);
        }
    }

    /// Returns the event if the process can handle it now. Queues it if the process is paused.
    fn deliver_or_defer(&mut self, process: Process, event: SimEvent) -> Option<SimEvent> {
        let (id, incarnation) = process;
        let broker = self.brokers.get(&id)?;
        let running = broker.running.as_ref().filter(|_| broker.incarnation == incarnation)?;
        if running.is_paused {
            self.missed.entry(id).or_default().push(event);
            return None;
        }
        Some(event)
    }

    fn running_broker(&self, id: BrokerId) -> Option<&RunningBroker> {
        self.brokers.get(&id)?.running.as_ref()
    }

    fn process_id(&self, id: BrokerId) -> Process {
        (id, self.brokers[&id].incarnation)
    }

    fn dispatch(&mut self, event: SimEvent) -> Result<(), Violation> {
        let process = match &event {
            SimEvent::Ran { process, .. }
            | SimEvent::ReadForFollower { process, .. }
            | SimEvent::Scrubbed { process, .. }
            | SimEvent::FrameResponse(repairs::FrameRequest { process, .. }, _)
            | SimEvent::Round(process)
            | SimEvent::Tick { process, .. }
            | SimEvent::Dial { process, .. }
            | SimEvent::Heartbeat(process)
            | SimEvent::HeartbeatResponse { sent: Heartbeat { process, .. }, .. }
            | SimEvent::CatchUp(process)
            | SimEvent::Coordinate { process, .. }
            | SimEvent::SendChains(process) => Some(*process),
            _ => None,
        };
        let event = match process {
            Some(process) => match self.deliver_or_defer(process, event) {
                Some(event) => event,
                None => return Ok(()),
            },
            None => event,
        };
        match event {
            SimEvent::Arrival(stream, end) => return self.deliver_messages(stream, end),
            SimEvent::Loss(stream, end) => return self.on_stream_lost(stream, end),
            SimEvent::IdleTimeout(stream) => self.idle_timeout(stream),
            SimEvent::Call { to, from, request } => self.controller_call(to, from, request)?,
            SimEvent::Response { from, answer } => return self.deliver_response(from, answer),
            SimEvent::TryAgain { from, is_last } => return self.retry_controller_call(from, is_last),
            SimEvent::Ran { process, partition, task } => {
                return self.on_task_done(process.0, partition, *task);
            }
            SimEvent::ReadForFollower { process, stream, read } => {
                return self
                    .with_broker(process.0, |running, effects| running.on_read_due(stream, read, effects));
            }
            SimEvent::Scrubbed { process, step } => return self.on_scrub_step(process.0, step),
            SimEvent::Round(process) => return self.run_broker_round(process.0),
            SimEvent::Tick { process, at } => return self.tick(process.0, at),
            SimEvent::Dial { process, leader } => return self.connect_to_leader(process.0, leader),
            SimEvent::Heartbeat(process) => return self.send_heartbeat(process.0),
            SimEvent::HeartbeatArrives { controller, sent } => self.on_heartbeat_arrival(controller, sent)?,
            SimEvent::HeartbeatResponse { sent, is_stale, may_stop, clock } => {
                self.on_clock_status(sent.process, sent.sent_at, clock);
                return self.on_broker_heartbeat_response(sent.process.0, sent.epoch, is_stale, may_stop);
            }
            SimEvent::ClockJumps(broker) => self.jump_clock(broker),
            SimEvent::CatchUp(process) => return self.catch_up_metadata(process.0),
            SimEvent::SendChains(process) => return self.send_chain_checksums(process.0),
            SimEvent::Commit => self.commit_metadata()?,
            SimEvent::Control(at) => self.run_controllers(at)?,
            SimEvent::ElectController => self.elect_controller()?,
            SimEvent::Maintain => self.maintain_cluster(),
            SimEvent::StepDown(controller) => self.step_down(controller)?,
            SimEvent::Produce { client } => self.produce(client)?,
            SimEvent::OpenStream { client, topic, partition, attempt } => {
                self.open_stream(client, (topic, partition), attempt)?;
            }
            SimEvent::ClientTick { client } => self.client_tick(client)?,
            SimEvent::Writer(event) => self.on_writer_event(event)?,
            SimEvent::Transaction(event) => self.on_transaction_event(event)?,
            SimEvent::WriteProfile => self.write_profile_under_faults()?,
            SimEvent::Mirror => self.run_mirror()?,
            SimEvent::Archive => self.run_archive()?,
            SimEvent::ReadOn => self.step_standalone_reader(),
            SimEvent::FetchRequest { leader, fetch } => self.deliver_fetch(leader, fetch)?,
            SimEvent::Read { fetch, result } => self.on_fetched(fetch, result)?,
            SimEvent::MemberWakes(member) => self.wake_member(member),
            SimEvent::ConsumerWakes(consumer) => self.wake_consumer(consumer),
            SimEvent::DisturbConsumer => self.disturb_consumer(),
            SimEvent::GroupRequest { broker, id } => self.deliver_group_request(broker, id)?,
            SimEvent::GroupResponse { id, answer } => self.deliver_group_response(id, answer)?,
            SimEvent::Coordinate { process, at } => self.run_coordinators(process, at)?,
            SimEvent::DisturbMember => self.disturb_member(),
            SimEvent::LateRequest { number, incarnation, request } => {
                self.send_delayed_request(number, incarnation, request)
            }
            SimEvent::DeleteOrUndelete => self.delete_or_undelete(),
            SimEvent::Operate => self.run_operator_step()?,
            SimEvent::LeadAgain { partition, leader, between } => {
                self.restore_leader(partition, leader, between);
            }
            SimEvent::Fault => self.inject_fault()?,
            SimEvent::DamageReplicas => self.damage_replicas(),
            SimEvent::FrameRequest(request) => self.serve_frame_request(request)?,
            SimEvent::FrameResponse(request, response) => self.deliver_frames(request, response)?,
            SimEvent::SendMalformed => self.send_malformed()?,
            SimEvent::SecondStarts(broker) => self.start_cloned_broker(broker)?,
            SimEvent::Snapshot(broker) => self.snapshot_disk(broker),
            SimEvent::PutBack(broker, copy) => self.roll_back_disk(broker, copy),
            SimEvent::DiskFault(fault) => self.fault_random_disk(fault),
            SimEvent::DiskRecovers(broker) => self.end_disk_fault(broker),
            SimEvent::Heal => self.end_all_faults()?,
            SimEvent::Start(broker) => return self.start_broker(broker),
            SimEvent::Resume(broker) => self.resume(broker),
        }
        Ok(())
    }

    /// Checks that every electable replica has all committed records on disk.
    fn check_electable_replicas(&mut self) -> Result<(), Violation> {
        self.prune_hidden_rollbacks()?;
        for partition in self.partitions() {
            self.check_replicas(partition)?;
        }
        Ok(())
    }

    /// Checks the replicas of one partition against the history of committed records.
    fn check_replicas(&self, partition: TopicPartition) -> Result<(), Violation> {
        let image = self.metadata.0.image();
        let Some(known) = image.partition(partition) else { return Ok(()) };
        let (is_synced, exposed) =
            (self.invariants.syncs_before_ack(partition), self.invariants.max_high_watermark(partition));
        for id in known.in_sync.iter().chain(&known.eligible) {
            let Some(broker) = self.brokers.get(id) else { continue };
            let ends = match &broker.running {
                Some(running) => running.log_ends(partition),
                None => broker.left.get(&partition).copied().filter(|_| is_synced),
            };
            let Some(ends) = ends else { continue };
            let end = if is_synced { ends.durable_end } else { ends.log_end };
            // A process reports logs that may lack committed records when it registers.
            let is_trusted = |running: &RunningBroker| {
                image.broker(*id).is_some_and(|known| running.registration == Some(known.epoch))
                    && !running.is_suspect(partition)
            };
            if end.0 < exposed
                && broker.running.as_ref().is_none_or(is_trusted)
                && !broker.unnoticed.contains_key(&partition)
            {
                return Err(Violation::Lacks { broker: *id, partition, end, exposed });
            }
        }
        Ok(())
    }
}
