//! The active controller tracks broker heartbeats, and proposes to fence, unfence, drain or relieve brokers.
//!
//! Each heartbeat extends a session by one timeout. A newly active controller gives every broker a full
//! session, so that a failover fences no broker. The exception is the previous controller, whose silence
//! caused the election: its session runs from its last Raft message.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::BrokerId;

use super::clocks::ClockStatus;
use super::slowness;
use crate::Time;
use crate::controller::Request;
use crate::controller::image::{BrokerState, Image};
use crate::machine::EventMachine;
use crate::mutant::{self, Mutant};

/// A broker's heartbeat, as evaluated by the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// The broker that sent the heartbeat.
    pub broker: BrokerId,
    /// The broker epoch in the heartbeat.
    pub epoch: u64,
    /// Whether the broker has applied the metadata log up to its own registration.
    pub is_caught_up: bool,
    /// Whether the broker requests a controlled shutdown.
    pub wants_drain: bool,
    /// Whether it cannot write records, for example because its disk is full.
    pub cannot_write: bool,
    /// Whether the controller has failed for a while to connect to the broker.
    pub is_unreachable: bool,
    /// Whether it is much slower than its peers, and slow brokers must be relieved.
    pub is_slow: bool,
    /// The result of comparing its wall clock with the others.
    pub clock: ClockStatus,
}

/// An event for [`Liveness`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// A heartbeat arrived.
    Heartbeat(Heartbeat),
    /// The cluster metadata has changed. Sending the same image again is cheap.
    Image(std::sync::Arc<Image>),
    /// A proposal was rejected, or its outcome is unknown. It may need a retry.
    Failed {
        /// The broker that the proposal was about.
        broker: BrokerId,
    },
    /// The deadline that this state machine asked for has passed.
    TimePassed,
}

/// An output of [`Liveness`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Propose this request. Success shows in the image; report a failure as [`Input::Failed`].
    Propose {
        /// The broker that the proposal is about.
        broker: BrokerId,
        /// The request to propose to the controller.
        request: Request,
    },
}

/// A failed proposal is retried after the session timeout divided by this, to avoid a busy loop.
const RETRIES_PER_SESSION: u32 = 8;

/// Sessions of all registered brokers.
#[derive(Debug)]
pub struct Liveness {
    session: Duration,
    image: std::sync::Arc<Image>,
    sessions: BTreeMap<BrokerId, Session>,
}

#[derive(Debug, Clone, Copy)]
struct Session {
    epoch: u64,
    ends: Time,
    /// The proposed state, until the image shows it.
    requested: Option<BrokerState>,
    /// The earliest time to retry a failed proposal.
    retry_at: Time,
}

impl Liveness {
    /// Creates the sessions for a newly active controller. `predecessor` is the previous controller and the
    /// time of its last message, if known.
    pub fn new(
        now: Time,
        session: Duration,
        image: std::sync::Arc<Image>,
        predecessor: Option<(BrokerId, Time)>,
    ) -> Liveness {
        let mut liveness = Liveness { session, image: Default::default(), sessions: BTreeMap::new() };
        liveness.on_image(now, image);
        if let Some((broker, last_contact)) = predecessor
            && let Some(known) = liveness.sessions.get_mut(&broker)
        {
            known.ends = known.ends.min(last_contact + session);
        }
        liveness
    }

    fn on_image(&mut self, now: Time, image: std::sync::Arc<Image>) {
        let (ends, retry_at) = (now + self.session, now);
        self.sessions.retain(|id, _| image.broker(*id).is_some());
        for broker in image.brokers() {
            let fresh = Session { epoch: broker.epoch, ends, requested: None, retry_at };
            let session = self.sessions.entry(broker.id).or_insert(fresh);
            if session.epoch != broker.epoch {
                *session = fresh;
            }
            let is_relief_of_drained =
                session.requested == Some(BrokerState::Relieved) && broker.state == BrokerState::Draining;
            if session.requested == Some(broker.state) || is_relief_of_drained {
                session.requested = None;
            }
        }
        self.image = image;
    }

    /// Ignores a heartbeat whose broker epoch differs from the one in the image.
    fn on_heartbeat(&mut self, now: Time, heartbeat: Heartbeat, actions: &mut Vec<Action>) {
        let Heartbeat { broker, epoch, is_caught_up, wants_drain, .. } = heartbeat;
        let Some(known) = self.image.broker(broker).filter(|known| known.epoch == epoch) else { return };
        let is_slow = heartbeat.is_slow && slowness::may_relieve(&self.image, broker);
        if is_slow != known.is_slow {
            actions.push(Action::Propose { broker, request: Request::MarkSlow { broker, epoch, is_slow } });
        }
        let is_unfit = (known.is_slow || must_give_up_leadership(&heartbeat, known.state))
            && !mutant::is_on(Mutant::RelievedOfLeading);
        let Some(session) = self.sessions.get_mut(&broker) else { return };
        session.ends = now + self.session;
        let wanted = match known.state {
            BrokerState::Fenced if is_caught_up && !wants_drain => BrokerState::Unfenced,
            BrokerState::Unfenced | BrokerState::Relieved if wants_drain => BrokerState::Draining,
            BrokerState::Unfenced if is_unfit => BrokerState::Relieved,
            BrokerState::Relieved if !is_unfit => BrokerState::Unfenced,
            // Leaderships that could not move before may be able to move now.
            BrokerState::Draining if wants_drain => {
                actions.push(propose_broker_state(broker, epoch, BrokerState::Draining));
                return;
            }
            // The same holds for a relieved broker, but only after an image change, which clears `requested`.
            BrokerState::Relieved => BrokerState::Relieved,
            // A broker that stays drained is relieved too. A second drain could arrive after the operator's undo, and would last.
            BrokerState::Draining if self.image.marks().drained.contains(&broker) => BrokerState::Relieved,
            _ => return,
        };
        if session.requested != Some(wanted) && session.retry_at <= now {
            session.requested = Some(wanted);
            actions.push(match wanted {
                BrokerState::Relieved if heartbeat.is_unreachable => {
                    Action::Propose { broker, request: Request::ReplaceUnreachable { broker, epoch } }
                }
                _ => propose_broker_state(broker, epoch, wanted),
            });
        }
    }

    /// A cluster's only broker is never fenced: no other could lead, and it runs in this process.
    fn is_only_broker(&self) -> bool {
        self.sessions.len() == 1
    }

    fn expire_sessions(&mut self, now: Time, actions: &mut Vec<Action>) {
        if self.is_only_broker() {
            return;
        }
        for (broker, session) in &mut self.sessions {
            let is_fenced = self.image.broker(*broker).is_none_or(|known| known.state == BrokerState::Fenced);
            let is_due = session.ends.max(session.retry_at) <= now;
            if is_due && !is_fenced && session.requested != Some(BrokerState::Fenced) {
                session.requested = Some(BrokerState::Fenced);
                actions.push(propose_broker_state(*broker, session.epoch, BrokerState::Fenced));
            }
        }
    }
}

/// Whether the broker must give up its leaderships: it cannot write or replicate records, or would give them wrong
/// timestamps. While the verdict on its clock is pending, the current state stands.
fn must_give_up_leadership(heartbeat: &Heartbeat, state: BrokerState) -> bool {
    let is_clock_wrong = match heartbeat.clock {
        ClockStatus::Wrong { .. } => true,
        ClockStatus::Pending | ClockStatus::Uncompared => state == BrokerState::Relieved,
        ClockStatus::Alone | ClockStatus::Right => false,
    };
    heartbeat.cannot_write || heartbeat.is_unreachable || is_clock_wrong
}

fn propose_broker_state(broker: BrokerId, epoch: u64, wanted: BrokerState) -> Action {
    let request = match wanted {
        BrokerState::Fenced => Request::FenceBroker { broker, epoch },
        BrokerState::Unfenced => Request::UnfenceBroker { broker, epoch },
        BrokerState::Draining => Request::DrainBroker { broker, epoch },
        BrokerState::Relieved => Request::RelieveBroker { broker, epoch },
    };
    Action::Propose { broker, request }
}

impl EventMachine for Liveness {
    type Input = Input;
    type Action = Action;

    fn handle(&mut self, now: Time, input: Input, actions: &mut Vec<Action>) {
        match input {
            Input::Heartbeat(heartbeat) => self.on_heartbeat(now, heartbeat, actions),
            Input::Image(image) => self.on_image(now, image),
            Input::Failed { broker } => {
                if let Some(session) = self.sessions.get_mut(&broker) {
                    session.requested = None;
                    session.retry_at = now + self.session / RETRIES_PER_SESSION;
                }
            }
            Input::TimePassed => {}
        }
        self.expire_sessions(now, actions);
    }

    fn deadline(&self) -> Option<Time> {
        if self.is_only_broker() {
            return None;
        }
        let is_open = |(id, session): &(&BrokerId, &Session)| {
            session.requested != Some(BrokerState::Fenced) && self.image.is_active(**id)
        };
        self.sessions.iter().filter(is_open).map(|(_, session)| session.ends.max(session.retry_at)).min()
    }
}
