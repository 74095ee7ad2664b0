//! The active controller's background work: it handles heartbeats, fences brokers whose sessions expire,
//! elects preferred leaders, and adds replicas to topics as brokers join.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quire_engine::Time;
use quire_engine::controller::brokers::clocks::{ClockStatus, Clocks};
use quire_engine::controller::brokers::liveness::{self, Action, Input, Liveness};
use quire_engine::controller::brokers::slowness::{Pace, SlowBrokers, SlownessLimits, TimesReport};
use quire_engine::controller::image::BrokerState;
use quire_engine::controller::partitions::maintenance::{self, TopicMaintenance};
use quire_engine::controller::partitions::preferred::{self, ElectionRateLimit, PreferredLeaders};
use quire_engine::controller::proposals::RaftTerm;
use quire_engine::controller::{Image, Record, Request};
use quire_engine::machine::EventMachine;
use quire_host::clock::sleep_or_forever;
use quire_protocol::{BrokerId, CollectBTree, Timestamp, limits};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{Attempt, Node, RaftMetadata};

/// A broker's heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sender, according to its certificate.
    pub broker: BrokerId,
    /// The sender's broker epoch.
    pub epoch: u64,
    /// Entries of the metadata log that the sender has applied.
    pub applied: u64,
    /// The sender requests a controlled shutdown.
    pub wants_drain: bool,
    /// It cannot write records: its leaderships must move away until it can.
    pub cannot_write: bool,
    /// The controller has failed for a while to connect to the sender.
    pub is_unreachable: bool,
    /// Its wall clock.
    pub wall: Timestamp,
}

/// A heartbeat, and how the sender's wall clock and times compare with the other brokers'.
pub(super) type CheckedHeartbeat = (Heartbeat, ClockStatus, Pace);

/// The controller's response to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeartbeatOutcome {
    /// The active controller accepted the heartbeat.
    Accepted {
        /// The broker leads nothing, and cannot join an ISR.
        is_fenced: bool,
        /// The broker has handed over every leadership that can move, and may stop.
        may_stop: bool,
        /// Whether the broker's wall clock agrees with the other brokers' clocks.
        clock: ClockStatus,
        /// Whether the broker is much slower than its peers.
        pace: Pace,
    },
    /// The broker epoch is stale, so the broker must register again.
    Stale,
    /// This node is not the active controller. Names the controller's broker, if known.
    NotController(Option<BrokerId>),
}

/// The log position of each broker's registration, to check whether a broker has caught up with it.
#[derive(Debug, Default)]
pub(super) struct RegistrationIndexes {
    /// For each broker: its epoch, and how many entries must be applied to see that registration.
    seen: BTreeMap<BrokerId, (u64, u64)>,
}

impl RegistrationIndexes {
    /// Records the registrations in the entry with index `applied - 1`.
    pub(super) fn record_entry(&mut self, records: &[Record], applied: u64) {
        for record in records {
            if let Record::BrokerRegistered(broker) = record {
                self.seen.insert(broker.id, (broker.epoch, applied));
            }
        }
    }

    /// Resets the positions after a snapshot that covers `applied` entries.
    pub(super) fn reset_to_snapshot(&mut self, image: &Image, applied: u64) {
        self.seen = image.brokers().map(|broker| (broker.id, (broker.epoch, applied))).collect_map();
    }

    pub(super) fn is_applied_by(&self, heartbeat: &Heartbeat) -> bool {
        let registered = self.seen.get(&heartbeat.broker);
        registered.is_some_and(|(epoch, applied)| *epoch == heartbeat.epoch && *applied <= heartbeat.applied)
    }
}

impl RaftMetadata {
    /// Handles a broker's heartbeat. Only the active controller accepts it.
    pub async fn heartbeat(&self, heartbeat: Heartbeat, times: &TimesReport) -> HeartbeatOutcome {
        let node = &self.node;
        // A leader that is cut off from its quorum must accept no heartbeat, not even its own broker's.
        if node.lock_driver().active_term().is_none() || !self.has_quorum() {
            let elsewhere = node.leader().filter(|(leader, _)| *leader != node.id);
            return HeartbeatOutcome::NotController(elsewhere.map(|(_, member)| member.broker));
        }
        let image = node.image.borrow().clone();
        let Some(known) = image.broker(heartbeat.broker).filter(|known| known.epoch == heartbeat.epoch)
        else {
            return HeartbeatOutcome::Stale;
        };
        let clock = node.compare_clock(&heartbeat, &image);
        let pace = node.compare_times(heartbeat.broker, times, &image);
        let Heartbeat { broker, epoch, wants_drain, .. } = heartbeat;
        node.presence.lock().expect("the lock is not poisoned").record_heartbeat(
            node.now(),
            broker,
            epoch,
            wants_drain,
        );
        // A full queue means that heartbeats are plentiful, and the next one serves as well.
        let _ = node.heartbeats.try_send((heartbeat, clock, pace));
        HeartbeatOutcome::Accepted {
            is_fenced: known.state == BrokerState::Fenced,
            may_stop: heartbeat.wants_drain
                && known.state != BrokerState::Unfenced
                && !has_movable_leaderships(&image, heartbeat.broker),
            clock,
            pace,
        }
    }
}

/// Whether the broker leads partitions that an unfenced broker could lead, now or once it has caught up. When
/// a whole cluster stops there is no such broker, so no broker waits.
fn has_movable_leaderships(image: &Image, broker: BrokerId) -> bool {
    let led = image.topics().flat_map(|topic| &topic.partitions).filter(|it| it.leader == Some(broker));
    led.flat_map(|partition| &partition.replicas)
        .any(|other| *other != broker && image.is_fully_active(*other))
}

/// The active controller's timeouts and tolerances for brokers.
#[derive(Debug, Clone, Copy)]
pub(super) struct ActiveSettings {
    /// How long a broker may miss heartbeats before it is fenced.
    pub(super) session: Duration,
    /// How long after its return a preferred leader gets its leaderships back; `None` means never.
    pub(super) leader_return: Option<Duration>,
    /// The largest tolerated difference between two brokers' wall clocks.
    pub(super) clock_offset_max: Duration,
    pub(super) slowness: SlownessLimits,
    pub(super) relieves_slow_brokers: bool,
}

/// Runs the background work whenever this node is the active controller, with fresh state in each term.
pub(super) async fn run_when_active(node: Arc<Node>, mut heartbeats: mpsc::Receiver<CheckedHeartbeat>) {
    let settings = node.settings;
    let mut deciding = node.lock_driver().watch_active_term();
    loop {
        let leadership = *deciding.borrow_and_update();
        match leadership {
            Some(leadership) => run_active_term(&node, leadership, &mut heartbeats, settings).await,
            None => {
                if deciding.changed().await.is_err() {
                    return;
                }
                // Drop the heartbeats from an earlier term.
                while heartbeats.try_recv().is_ok() {}
            }
        }
    }
}

/// The state machines that run on the active controller.
struct ActiveMachines {
    liveness: Liveness,
    preferred: Option<PreferredLeaders>,
    maintenance: TopicMaintenance,
}

/// The state machine that a proposal came from.
#[derive(Debug, Clone, Copy)]
enum ProposalSource {
    Broker(BrokerId),
    PreferredLeaders,
    TopicMaintenance,
}

enum Event {
    Heartbeat(liveness::Heartbeat),
    Image(Arc<Image>),
    /// A proposal has completed; the flag is whether it succeeded.
    Completed(ProposalSource, bool),
    TimePassed,
}

impl ActiveMachines {
    fn new(
        now: Time,
        settings: ActiveSettings,
        image: &Arc<Image>,
        predecessor: Option<(BrokerId, Time)>,
    ) -> ActiveMachines {
        let pace = |delay| ElectionRateLimit {
            delay,
            interval: limits::LEADER_RETURN_INTERVAL.min(delay),
            partitions_max: limits::LEADER_RETURN_PARTITIONS,
        };
        let preferred = |delay| PreferredLeaders::new(now, pace(delay), Arc::clone(image));
        ActiveMachines {
            liveness: Liveness::new(now, settings.session, Arc::clone(image), predecessor),
            preferred: settings.leader_return.map(preferred),
            maintenance: TopicMaintenance::new(now, limits::TOPIC_MAINTENANCE_INTERVAL, Arc::clone(image)),
        }
    }

    fn deadline(&self) -> Option<Time> {
        let preferred = self.preferred.as_ref().and_then(EventMachine::deadline);
        [self.liveness.deadline(), preferred, self.maintenance.deadline()].into_iter().flatten().min()
    }

    /// Passes an event to all machines, and returns their proposals.
    fn handle(&mut self, now: Time, event: Event) -> Vec<(ProposalSource, Request)> {
        let of_maintenance = match &event {
            Event::Image(image) => maintenance::Input::Image(Arc::clone(image)),
            Event::Completed(ProposalSource::TopicMaintenance, _) => maintenance::Input::Completed,
            _ => maintenance::Input::TimePassed,
        };
        let of_leaders = match &event {
            Event::Image(image) => preferred::Input::Image(Arc::clone(image)),
            Event::Completed(ProposalSource::PreferredLeaders, _) => preferred::Input::Completed,
            _ => preferred::Input::TimePassed,
        };
        let of_brokers = match event {
            Event::Heartbeat(heartbeat) => Input::Heartbeat(heartbeat),
            Event::Image(image) => Input::Image(image),
            Event::Completed(ProposalSource::Broker(broker), false) => Input::Failed { broker },
            Event::Completed(..) | Event::TimePassed => Input::TimePassed,
        };
        let mut actions = Vec::new();
        let mut elections = Vec::new();
        let mut changes = Vec::new();
        self.liveness.handle(now, of_brokers, &mut actions);
        if let Some(preferred) = &mut self.preferred {
            preferred.handle(now, of_leaders, &mut elections);
        }
        self.maintenance.handle(now, of_maintenance, &mut changes);
        let about_broker =
            |Action::Propose { broker, request }: Action| (ProposalSource::Broker(broker), request);
        let about_leaders = |preferred::Action::Propose(request)| (ProposalSource::PreferredLeaders, request);
        let about_maintenance =
            |maintenance::Action::Propose(request)| (ProposalSource::TopicMaintenance, request);
        let proposals = actions.into_iter().map(about_broker).chain(elections.into_iter().map(about_leaders));
        proposals.chain(changes.into_iter().map(about_maintenance)).collect()
    }
}

/// Runs the state machines until the term ends.
async fn run_active_term(
    node: &Arc<Node>,
    leadership: RaftTerm,
    heartbeats: &mut mpsc::Receiver<CheckedHeartbeat>,
    settings: ActiveSettings,
) {
    let mut deciding = node.lock_driver().watch_active_term();
    let mut image = node.image.clone();
    // Take the value, because this node may lead again with no other leader in between.
    let predecessor = node.last_leader_contact.lock().expect("the lock is not poisoned").take();
    let mut watch =
        ActiveMachines::new(node.now(), settings, &image.borrow_and_update().clone(), predecessor);
    let mut asked = FuturesUnordered::new();
    tracing::info!(term = leadership.0, "this broker is the active controller");
    loop {
        let deadline = watch.deadline().map(|deadline| deadline.since(node.now()));
        let event = tokio::select! {
            heartbeat = heartbeats.recv() => match heartbeat {
                Some(judged) => Event::Heartbeat(node.to_liveness_heartbeat(judged)),
                None => return,
            },
            changed = image.changed() => match changed {
                Ok(()) => Event::Image(image.borrow_and_update().clone()),
                Err(_) => return,
            },
            Some((source, is_done)) = asked.next(), if !asked.is_empty() => Event::Completed(source, is_done),
            changed = deciding.changed() => {
                if changed.is_err() || *deciding.borrow() != Some(leadership) {
                    return;
                }
                continue;
            }
            () = sleep_or_forever(deadline) => Event::TimePassed,
        };
        for (source, request) in watch.handle(node.now(), event) {
            asked.push(propose(node.clone(), source, request));
        }
    }
}

async fn propose(node: Arc<Node>, source: ProposalSource, request: Request) -> (ProposalSource, bool) {
    let fenced = match &request {
        Request::FenceBroker { broker, .. } => Some(*broker),
        Request::ElectPreferred { partitions } => {
            tracing::info!(partitions = partitions.len(), "preferred leaders are back and lead again");
            None
        }
        Request::Reassign(asked) => {
            let partition = node.image.borrow().partition_name(asked.partition);
            tracing::info!(partition, replicas = ?asked.replicas, "a partition gets more replicas");
            None
        }
        _ => None,
    };
    let deadline = Instant::now() + node.timing.propose;
    let attempt = node.propose_locally(request, deadline).await;
    let is_made = matches!(attempt, Attempt::Committed(..));
    // Log only on success: without a majority this is retried many times per second.
    if let Some(broker) = fenced.filter(|_| is_made) {
        tracing::warn!(broker = broker.0, "a broker sends no heartbeats and is fenced");
    }
    (source, is_made)
}

impl Node {
    pub(super) fn now(&self) -> Time {
        self.clock.now().time
    }

    /// Compares a broker's wall clock with those received in this term. A broker that sends none passes.
    fn compare_clock(&self, heartbeat: &Heartbeat, image: &Image) -> ClockStatus {
        let leadership = self.lock_driver().active_term();
        let now = self.now();
        let mut current = self.clocks.lock().expect("the lock is not poisoned");
        if current.as_ref().is_none_or(|(term, _)| Some(*term) != leadership) {
            let clocks = Clocks::new(now, self.settings.session, self.settings.clock_offset_max);
            *current = leadership.map(|leadership| (leadership, clocks));
        }
        match &mut *current {
            Some((_, clocks)) => clocks.check_skew(now, image, heartbeat.broker, heartbeat.wall),
            None => ClockStatus::Pending,
        }
    }

    /// Compares a broker's times with those received in this term.
    fn compare_times(&self, broker: BrokerId, times: &TimesReport, image: &Image) -> Pace {
        let leadership = self.lock_driver().active_term();
        let mut current = self.slow_brokers.lock().expect("the lock is not poisoned");
        if current.as_ref().is_none_or(|(term, _)| Some(*term) != leadership) {
            *current = leadership.map(|leadership| (leadership, SlowBrokers::new(self.settings.slowness)));
        }
        current.as_mut().map_or(Pace::Normal, |(_, brokers)| brokers.judge(self.now(), image, broker, times))
    }

    fn to_liveness_heartbeat(&self, (heartbeat, clock, pace): CheckedHeartbeat) -> liveness::Heartbeat {
        liveness::Heartbeat {
            broker: heartbeat.broker,
            epoch: heartbeat.epoch,
            is_caught_up: self.lock_driver().registrations().is_applied_by(&heartbeat),
            wants_drain: heartbeat.wants_drain,
            cannot_write: heartbeat.cannot_write,
            is_unreachable: heartbeat.is_unreachable,
            is_slow: pace != Pace::Normal && self.settings.relieves_slow_brokers,
            clock,
        }
    }
}
