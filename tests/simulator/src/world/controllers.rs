//! Controller events: elections, proposals, and the distribution of committed metadata.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::brokers::clocks::{ClockStatus, Clocks};
use quire_engine::controller::brokers::liveness::{self, Heartbeat, Liveness};
use quire_engine::controller::brokers::presence::LastHeartbeats;
use quire_engine::controller::brokers::slowness::{Pace, SlowBrokers, TimesReport};
use quire_engine::controller::partitions::preferred::{self, ElectionRateLimit, PreferredLeaders};
use quire_engine::controller::proposals::{Action, Input, ProposalError, ProposalId, Proposals, RaftTerm};
use quire_engine::controller::{Image, Record, Request, Response};
use quire_engine::machine::EventMachine;
use quire_protocol::{BrokerId, CollectBTree, Timestamp, TopicPartition, limits};

use super::super::broker::CallResult;
use super::super::invariants::Violation;
use super::super::network::Node;
use super::super::quorum::{Index, ProposeResult, Term};
use super::super::rng::Rng;
use super::clocks::CLOCK_OFFSET_MAX;
use super::operators::OPERATOR_NODE;
use super::operators::is_plain_topic;
use super::{CONTROLLER_COUNT, Process, SimEvent, World, broker_node};

const PREFERRED_LEADER_DELAY: Duration = Duration::from_millis(700);
/// A controller that lags by more entries may receive a snapshot.
const SNAPSHOT_LAG_ENTRIES: usize = 4;

pub(super) type ProposalResult = Result<Response, ProposalError>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Requester {
    /// A broker's process, and the number of its request.
    Broker(Process, u64),
    /// An operator, and the number of the request.
    Operator(u64),
    /// The controller itself, about a broker's session.
    Liveness(BrokerId),
    /// The controller itself, for preferred leaders.
    Preferred,
    /// A process on a clone of a broker's disk, and whether the original was alive.
    Second(BrokerId, bool),
}

#[derive(Debug)]
pub(super) struct Controller {
    proposals: Proposals,
    random: Rng,
    pub(super) applied: Index,
    asked: BTreeMap<ProposalId, Requester>,
    next: u64,
    /// The state of the active controller; present only while this node is active.
    active: Option<ActiveController>,
    /// Each broker's epoch, and the log index that includes its registration.
    registered: BTreeMap<BrokerId, (u64, Index)>,
}

#[derive(Debug)]
struct ActiveController {
    leadership: RaftTerm,
    liveness: Liveness,
    clocks: Clocks,
    slow_brokers: SlowBrokers,
    preferred: PreferredLeaders,
    presence: LastHeartbeats,
    /// The broker epoch and arrival time of each broker's last heartbeat.
    last_heartbeats: BTreeMap<BrokerId, (u64, Time)>,
}

impl Controller {
    pub(super) fn new(random: Rng) -> Controller {
        Controller {
            proposals: Proposals::new(),
            random,
            applied: 0,
            asked: BTreeMap::new(),
            next: 0,
            active: None,
            registered: BTreeMap::new(),
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// The applied metadata.
    pub(super) fn image(&self) -> &Arc<Image> {
        self.proposals.image()
    }
}

impl World {
    /// Picks a controller, usually one that acts as leader.
    pub(super) fn pick_controller(&mut self) -> Node {
        let nodes: Vec<Node> = self.controllers.keys().copied().collect();
        let claimants: Vec<Node> =
            nodes.iter().copied().filter(|at| self.quorum.claimed_term(*at).is_some()).collect();
        match self.rng.pick(&claimants).copied().filter(|_| self.rng.chance(900)) {
            Some(claimant) => claimant,
            None => *self.rng.pick(&nodes).expect("there are controllers"),
        }
    }

    pub(super) fn controller_call(
        &mut self,
        at: Node,
        from: Requester,
        request: Request,
    ) -> Result<(), Violation> {
        if !self.controllers.contains_key(&at) || !self.prepare_broker_removal(at, &request)? {
            return Ok(());
        }
        self.log(format_args!("controller {}: is asked {request:?} by {from:?}", at.0));
        let controller = self.controllers.get_mut(&at).expect("it exists");
        if let Request::RegisterBroker(starting) = &request
            && let Some(active) = &mut controller.active
            && let Some(refusal) =
                active.presence.reject_duplicate(self.schedule.now(), controller.proposals.image(), starting)
        {
            return self.respond(at, from, Err(ProposalError::Refused(refusal)));
        }
        self.propose(at, from, request)
    }

    /// Whether a broker's session is alive at this controller; `None` if it is not the active one.
    pub(super) fn is_session_alive(&self, at: Node, broker: BrokerId) -> Option<bool> {
        let controller = &self.controllers[&at];
        let (active, now) = (controller.active.as_ref()?, self.schedule.now());
        let epoch = controller.image().broker(broker).map(|known| known.epoch);
        let latest = active.last_heartbeats.get(&broker);
        Some(latest.is_some_and(|(sent, last)| Some(*sent) == epoch && now < *last + self.options.session))
    }

    fn propose(&mut self, at: Node, from: Requester, request: Request) -> Result<(), Violation> {
        let now = Timestamp(1_700_000_000_000 + self.schedule.now().since(Time::ZERO).as_millis() as i64);
        let controller = self.controllers.get_mut(&at).expect("it exists");
        let proposal = ProposalId(controller.next);
        controller.next += 1;
        controller.asked.insert(proposal, from);
        self.feed_controller(at, Input::Propose { proposal, now, request })
    }

    /// Passes input to a controller, and executes its actions.
    fn feed_controller(&mut self, at: Node, input: Input) -> Result<(), Violation> {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let controller = self.controllers.get_mut(&at).expect("it exists");
            let mut actions = Vec::new();
            let fed = controller.proposals.handle(input, &mut controller.random, &mut actions);
            fed.map_err(|conflict| Violation::Metadata { what: conflict.to_string() })?;
            for action in actions {
                match action {
                    Action::Append(entry) => {
                        let (leadership, serial) = (entry.leadership, entry.serial);
                        let is_its_term = self.quorum.claimed_term(at).map(RaftTerm) == Some(leadership);
                        let proposed = match is_its_term {
                            true => self.quorum.propose(at, entry),
                            false => ProposeResult::Dropped,
                        };
                        self.schedule_commit();
                        // A deposed leader gets a rejection, an unknown outcome, or nothing.
                        if proposed == ProposeResult::Dropped {
                            match self.rng.below(3) {
                                0 => inputs.push(Input::AppendRejected { leadership, serial }),
                                1 => inputs.push(Input::Lost(leadership)),
                                _ => {}
                            }
                        }
                    }
                    Action::Publish(image) => {
                        let now = self.schedule.now();
                        self.monitor_brokers(at, now, Some(image), None)?;
                    }
                    Action::Respond { proposal, result } => {
                        let controller = self.controllers.get_mut(&at).expect("it exists");
                        let Some(from) = controller.asked.remove(&proposal) else { continue };
                        self.respond(at, from, result)?;
                    }
                }
            }
        }
        self.update_controller_role(at)
    }

    /// Starts or stops monitoring brokers when the controller becomes active or inactive.
    fn update_controller_role(&mut self, at: Node) -> Result<(), Violation> {
        let now = self.schedule.now();
        let controller = self.controllers.get_mut(&at).expect("it exists");
        let deciding = controller.proposals.active_term();
        if controller.active.as_ref().map(|active| active.leadership) == deciding {
            return Ok(());
        }
        let image = controller.proposals.image();
        let pace = ElectionRateLimit {
            delay: PREFERRED_LEADER_DELAY,
            interval: PREFERRED_LEADER_DELAY / 2,
            partitions_max: 10,
        };
        controller.active = deciding.map(|leadership| ActiveController {
            leadership,
            liveness: Liveness::new(
                now,
                self.options.session,
                Arc::clone(image),
                self.hosting.as_mut().and_then(|it| it.predecessor.take()),
            ),
            clocks: Clocks::new(now, self.options.session, CLOCK_OFFSET_MAX),
            slow_brokers: SlowBrokers::new(super::disks::SLOWNESS_LIMITS),
            preferred: PreferredLeaders::new(now, pace, Arc::clone(image)),
            presence: LastHeartbeats::new(self.options.session),
            last_heartbeats: BTreeMap::new(),
        });
        if let Some(leadership) = deciding {
            self.log(format_args!("controller {}: is the active one, in term {}", at.0, leadership.0));
        }
        Ok(())
    }

    /// Runs the active controller's fencing and preferred leader election.
    fn monitor_brokers(
        &mut self,
        at: Node,
        now: Time,
        image: Option<Arc<Image>>,
        heartbeat: Option<Heartbeat>,
    ) -> Result<(), Violation> {
        let controller = self.controllers.get_mut(&at).expect("it exists");
        let Some(active) = &mut controller.active else { return Ok(()) };
        let (mut fences, mut returns) = (Vec::new(), Vec::new());
        let input = match (&image, heartbeat) {
            (Some(image), _) => liveness::Input::Image(Arc::clone(image)),
            (None, Some(heartbeat)) => liveness::Input::Heartbeat(heartbeat),
            (None, None) => liveness::Input::TimePassed,
        };
        active.liveness.handle(now, input, &mut fences);
        let seen = match image {
            Some(image) => preferred::Input::Image(image),
            None => preferred::Input::TimePassed,
        };
        active.preferred.handle(now, seen, &mut returns);
        for liveness::Action::Propose { broker, request } in fences {
            self.log(format_args!("controller {}: {request:?}", at.0));
            self.propose(at, Requester::Liveness(broker), request)?;
        }
        for preferred::Action::Propose(request) in returns {
            self.log(format_args!("controller {}: {request:?}", at.0));
            self.propose(at, Requester::Preferred, request)?;
        }
        Ok(())
    }

    fn respond(&mut self, at: Node, from: Requester, answer: ProposalResult) -> Result<(), Violation> {
        let now = self.schedule.now();
        let to = match from {
            Requester::Broker(process, number) => {
                if let Some(call) = self.calls.get(&(process, number)) {
                    check_partition_epoch(&call.request, &answer)?;
                    self.registrations.check_isr_broker_epochs(&call.request, &answer)?;
                }
                broker_node(process.0)
            }
            Requester::Operator(_) => OPERATOR_NODE,
            Requester::Second(broker, is_alive) => {
                return match answer {
                    Ok(_) if is_alive => Err(Violation::Ousted { broker }),
                    _ => Ok(()),
                };
            }
            Requester::Liveness(broker) => {
                let controller = self.controllers.get_mut(&at).expect("it exists");
                if let (Err(_), Some(active)) = (&answer, &mut controller.active) {
                    let mut actions = Vec::new();
                    active.liveness.handle(now, liveness::Input::Failed { broker }, &mut actions);
                    // Another broker's session may have expired meanwhile.
                    for liveness::Action::Propose { broker: other, request } in actions {
                        assert!(other != broker, "what came to nothing rests");
                        self.propose(at, Requester::Liveness(other), request)?;
                    }
                }
                return Ok(());
            }
            Requester::Preferred => {
                let controller = self.controllers.get_mut(&at).expect("it exists");
                if let Some(active) = &mut controller.active {
                    let mut actions = Vec::new();
                    active.preferred.handle(now, preferred::Input::Completed, &mut actions);
                    for preferred::Action::Propose(request) in actions {
                        self.propose(at, Requester::Preferred, request)?;
                    }
                }
                return Ok(());
            }
        };
        if let Some(due) = self.network.call_arrival_time(now, at, to) {
            self.schedule.at(due, SimEvent::Response { from, answer });
        }
        Ok(())
    }

    pub(super) fn deliver_response(
        &mut self,
        from: Requester,
        answer: ProposalResult,
    ) -> Result<(), Violation> {
        let (process, number) = match from {
            Requester::Broker(process, number) => (process, number),
            Requester::Operator(number) => {
                self.on_operator_response(number, &answer);
                return Ok(());
            }
            Requester::Liveness(_) | Requester::Preferred | Requester::Second(..) => {
                unreachable!("they are answered at home")
            }
        };
        let again = SimEvent::Response { from, answer: answer.clone() };
        if self.deliver_or_defer(process, again).is_none() {
            return Ok(());
        }
        let answer = match answer {
            Ok(response) => CallResult::Applied(response),
            Err(ProposalError::Refused(quire_engine::controller::Refusal::OtherRegistration {
                epoch,
                ..
            })) => CallResult::OtherRegistration(epoch),
            Err(ProposalError::Refused(_)) => CallResult::Refused,
            Err(ProposalError::Unknown) => CallResult::Unknown,
            // The request had no effect: retry until the deadline.
            Err(ProposalError::NotActive | ProposalError::NotApplied) => {
                let is_open =
                    self.calls.get(&(process, number)).is_some_and(|call| self.schedule.now() < call.until);
                if is_open {
                    let delay = self.rng.latency(Duration::from_millis(5), Duration::from_millis(60));
                    self.schedule.after(delay, SimEvent::TryAgain { from, is_last: false });
                }
                return Ok(());
            }
        };
        self.on_call_result((process, number), answer)
    }

    pub(super) fn on_heartbeat_arrival(&mut self, at: Node, sent: super::Heartbeat) -> Result<(), Violation> {
        let super::Heartbeat { process, epoch, applied, wants_drain, cannot_write, sync, wall, .. } = sent;
        let now = self.schedule.now();
        let broker = process.0;
        let Some(controller) = self.controllers.get_mut(&at) else { return Ok(()) };
        // A deposed controller receives no heartbeats.
        let Some(active) = controller.active.as_mut().filter(|_| self.quorum.leader() == Some(at)) else {
            return Ok(());
        };
        let image = Arc::clone(controller.proposals.image());
        let known = image.broker(broker).filter(|known| known.epoch == epoch);
        let is_known = known.is_some();
        let clock = match known {
            Some(_) => active.clocks.check_skew(now, &image, broker, wall),
            None => ClockStatus::Pending,
        };
        let times = TimesReport { sync, ..TimesReport::default() };
        let is_slow = is_known && active.slow_brokers.judge(now, &image, broker, &times) != Pace::Normal;
        let is_caught_up = controller
            .registered
            .get(&broker)
            .is_some_and(|(known, index)| *known == epoch && *index <= applied);
        let is_draining =
            known.is_some_and(|known| known.state != quire_engine::controller::image::BrokerState::Unfenced);
        let leads_anything = image
            .replicated_topics()
            .flat_map(|topic| &topic.partitions)
            .any(|known| known.leader == Some(broker));
        if let Some(due) = self.network.call_arrival_time(now, at, broker_node(broker)) {
            let (is_stale, may_stop) = (known.is_none(), wants_drain && is_draining && !leads_anything);
            let answered = SimEvent::HeartbeatResponse { sent, is_stale, may_stop, clock };
            self.schedule.at(due, answered);
        }
        let active = self.controllers.get_mut(&at).and_then(|controller| controller.active.as_mut());
        if let Some(active) = active.filter(|_| is_known) {
            active.presence.record_heartbeat(now, broker, epoch, wants_drain);
            match wants_drain {
                true => drop(active.last_heartbeats.remove(&broker)),
                false => drop(active.last_heartbeats.insert(broker, (epoch, now))),
            }
        }
        let heartbeat = Heartbeat {
            broker,
            epoch,
            is_caught_up,
            wants_drain,
            cannot_write,
            is_unreachable: false,
            is_slow,
            clock,
        };
        self.monitor_brokers(at, now, None, Some(heartbeat))
    }

    /// Commits some pending entries.
    pub(super) fn commit_metadata(&mut self) -> Result<(), Violation> {
        self.is_commit_due = false;
        if self.quorum.leader().is_some_and(|leader| !self.electable_controllers().contains(&leader)) {
            // The Raft leader has no majority.
            self.commits_from = self.schedule.now() + limits::RAFT_HEARTBEAT_INTERVAL;
        }
        if self.schedule.now() >= self.commits_from && self.quorum.commit() {
            let (metadata, applied) = &mut self.metadata;
            let before = Arc::clone(metadata.image());
            let entries = self.quorum.committed_from(*applied).to_vec();
            let mut random = Rng::new(0);
            for entry in &entries {
                let committed = metadata.handle(entry.to_input(), &mut random, &mut Vec::new());
                committed.map_err(|conflict| Violation::Metadata { what: conflict.to_string() })?;
            }
            *applied += entries.len();
            for topic in metadata.image().replicated_topics() {
                let is_synced = topic.config.sync == quire_protocol::topic_config::Sync::Always;
                for partition in &topic.partitions {
                    let id = TopicPartition { topic: topic.id, partition: partition.index };
                    self.invariants.track(id, is_synced, !is_plain_topic(&topic.name));
                }
            }
            for entry in entries {
                for record in entry.payload.iter().flat_map(|entry| &entry.records) {
                    if !matches!(record, Record::TopicHeld { .. }) {
                        self.log(format_args!("committed: {record:?}"));
                    }
                    self.registrations.check_record(record)?;
                    self.check_heads(&before, record)?;
                    self.check_topic_record(&before, record)?;
                }
            }
            self.check_epochs_of_names()?;
            self.track_temporary_topic();
            self.check_new_suspects(&before)?;
            self.check_electable_replicas()?;
            self.schedule_controllers(Duration::ZERO, Duration::from_millis(8));
        }
        self.schedule_commit();
        Ok(())
    }

    fn schedule_commit(&mut self) {
        if self.quorum.can_commit() && !std::mem::replace(&mut self.is_commit_due, true) {
            let delay = self.rng.latency(Duration::from_micros(200), Duration::from_millis(6));
            self.schedule.at(self.commits_from.max(self.schedule.now() + delay), SimEvent::Commit);
        }
    }

    fn schedule_controllers(&mut self, shortest: Duration, longest: Duration) {
        let at = self.schedule.now() + self.rng.latency(shortest, longest);
        if self.controls_at.is_none_or(|known| at < known) {
            self.controls_at = Some(at);
            self.schedule.at(at, SimEvent::Control(at));
        }
    }

    /// Distributes committed entries, and fences brokers whose sessions expired.
    pub(super) fn run_controllers(&mut self, due: Time) -> Result<(), Violation> {
        if self.controls_at.take_if(|known| *known == due).is_none() {
            return Ok(());
        }
        let now = self.schedule.now();
        let nodes: Vec<Node> = self.controllers.keys().copied().collect();
        for at in nodes {
            self.apply_metadata_log(at)?;
            self.monitor_brokers(at, now, None, None)?;
        }
        let mut is_busy = self.controllers.values().any(|it| it.applied < self.quorum.committed_count());
        let ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        for id in ids {
            let Some(running) = &self.brokers[&id].running else { continue };
            let is_stalled =
                !self.is_healing && self.metadata_stalls.get(&id).is_some_and(|until| now < *until);
            if running.applied < self.quorum.committed_count() && !is_stalled {
                is_busy = true;
                // Entries come from one of the controllers, sooner or later.
                let from = Node(101 + self.rng.below(CONTROLLER_COUNT.into()) as u32);
                let is_late = !self.is_healing && self.rng.chance(20);
                let longest = Duration::from_millis(if is_late { 800 } else { 30 });
                let delay = self.rng.latency(Duration::from_micros(100), longest);
                if !self.network.is_cut(from, broker_node(id)) {
                    let process = self.process_id(id);
                    self.schedule.after(delay, SimEvent::CatchUp(process));
                }
            }
        }
        let (shortest, longest) = if is_busy { (1, 8) } else { (20, 40) };
        self.schedule_controllers(Duration::from_millis(shortest), Duration::from_millis(longest));
        Ok(())
    }

    /// Applies some committed entries, or a snapshot, at a controller.
    fn apply_metadata_log(&mut self, at: Node) -> Result<(), Violation> {
        let applied = self.controllers[&at].applied;
        let entries = self.quorum.committed_from(applied);
        if entries.is_empty() {
            return Ok(());
        }
        // A node that acts as leader has every entry.
        let is_follower = self.quorum.claimed_term(at).is_none();
        if is_follower && entries.len() > SNAPSHOT_LAG_ENTRIES && self.rng.chance(200) {
            return self.install_snapshot(at);
        }
        let is_slow = !self.is_healing && self.rng.chance(150);
        let count = if is_slow { self.rng.below(entries.len() as u64 + 1) as usize } else { entries.len() };
        let entries = entries[..count].to_vec();
        for entry in entries {
            let controller = self.controllers.get_mut(&at).expect("it exists");
            controller.applied += 1;
            let applied = controller.applied;
            let records = entry.payload.iter().flat_map(|entry| &entry.records);
            let registered = records.filter_map(|record| match record {
                Record::BrokerRegistered(broker) => Some((broker.id, (broker.epoch, applied))),
                _ => None,
            });
            controller.registered.extend(registered);
            self.feed_controller(at, entry.to_input())?;
        }
        Ok(())
    }

    pub(super) fn install_snapshot(&mut self, at: Node) -> Result<(), Violation> {
        let (metadata, index) = &self.metadata;
        let (position, image, index) = (metadata.applied_position(), Arc::clone(metadata.image()), *index);
        let controller = self.controllers.get_mut(&at).expect("it exists");
        controller.applied = index;
        let registered = image.brokers().map(|broker| (broker.id, (broker.epoch, index)));
        controller.registered = registered.collect_map();
        self.coverage.snapshots += 1;
        self.log(format_args!("controller {}: gets a snapshot of {index} entries", at.0));
        self.feed_controller(at, Input::Installed { position, image })
    }

    /// Renews all broker sessions after time was skipped.
    pub(super) fn renew_sessions(&mut self) {
        for controller in self.controllers.values_mut() {
            let image = Arc::clone(controller.image());
            if let Some(active) = &mut controller.active {
                active.liveness = Liveness::new(self.schedule.now(), self.options.session, image, None);
            }
        }
    }

    pub(super) fn elect_controller(&mut self) -> Result<(), Violation> {
        let candidates = self.electable_controllers();
        let Some(node) = self.rng.pick(&candidates) else {
            self.schedule.after(limits::RAFT_ELECTION_TIME_MAX, SimEvent::ElectController);
            return Ok(());
        };
        self.make_leader(*node)
    }

    pub(super) fn make_leader(&mut self, node: Node) -> Result<(), Violation> {
        let nodes: Vec<Node> = self.controllers.keys().copied().collect();
        let before = self.quorum.leader();
        let term: Term = self.quorum.elect(node);
        self.schedule_commit();
        self.coverage.controller_elections += 1;
        self.log(format_args!("controller {}: leads in term {term}", node.0));
        self.feed_controller(node, Input::Leads(RaftTerm(term)))?;
        for other in nodes.into_iter().filter(|other| *other != node) {
            let longest = if before == Some(other) { 400 } else { 5 };
            let delay = self.rng.latency(Duration::ZERO, Duration::from_millis(longest));
            self.schedule.after(delay, SimEvent::StepDown(other));
        }
        Ok(())
    }

    pub(super) fn step_down(&mut self, at: Node) -> Result<(), Violation> {
        if self.quorum.leader() == Some(at) || !self.controllers.contains_key(&at) {
            return Ok(());
        }
        self.quorum.step_down(at);
        self.feed_controller(at, Input::Follows)
    }
}

/// Every ISR change is a compare-and-set on the partition epoch.
fn check_partition_epoch(request: &Request, answer: &ProposalResult) -> Result<(), Violation> {
    let (Request::ChangeInSync(change), Ok(Response::Partition { state, .. })) = (request, answer) else {
        return Ok(());
    };
    let (proposed_for, led_to) = (change.partition_epoch, state.partition_epoch);
    match led_to == proposed_for + 1 {
        true => Ok(()),
        false => Err(Violation::StaleChange { partition: change.partition, proposed_for, led_to }),
    }
}
