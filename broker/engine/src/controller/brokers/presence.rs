//! Rejects a second process with a live broker's id, such as one started on a copy of its data directory.
//!
//! The active controller records each heartbeat. A newly active one has none, and rejects no process.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::BrokerId;

use crate::Time;
use crate::controller::{Image, Refusal, RegisterBroker};
use crate::mutant::{self, Mutant};

/// A new process at the registered address is usually a restart. The old process then counts as dead after
/// the session timeout divided by this, which spans more than one heartbeat interval.
const RESTART_TIMEOUT_DIVISOR: u32 = 3;

/// The last heartbeat of each broker.
#[derive(Debug, Clone)]
pub struct LastHeartbeats {
    session: Duration,
    alive: BTreeMap<BrokerId, LiveProcess>,
}

#[derive(Debug, Clone, Copy)]
struct LiveProcess {
    epoch: u64,
    last: Time,
    /// The times of the first and the last attempt by another process to take its place.
    challenged: Option<(Time, Time)>,
}

impl LastHeartbeats {
    /// Creates the state with no heartbeats.
    pub fn new(session: Duration) -> LastHeartbeats {
        LastHeartbeats { session, alive: BTreeMap::new() }
    }

    /// Records a heartbeat. A broker that is shutting down does not count as alive.
    pub fn record_heartbeat(&mut self, now: Time, broker: BrokerId, epoch: u64, wants_drain: bool) {
        if wants_drain {
            self.alive.remove(&broker);
            return;
        }
        let before = self.alive.get(&broker).filter(|before| before.epoch == epoch);
        let challenged = before.and_then(|before| before.challenged);
        self.alive.insert(broker, LiveProcess { epoch, last: now, challenged });
    }

    /// Returns the registered process's client address, if it is alive. `at` is the new one's peer address.
    ///
    /// In a restart the old process ends before the new one starts. If a heartbeat arrives after the new
    /// process's first attempt, both are running, and the full session timeout applies.
    pub fn live_broker_address(
        &mut self,
        now: Time,
        image: &Image,
        broker: BrokerId,
        at: (&str, u16),
    ) -> Option<String> {
        self.alive.retain(|id, _| image.broker(*id).is_some());
        let known = image.broker(broker)?;
        let alive = self.alive.get_mut(&broker).filter(|alive| alive.epoch == known.epoch)?;
        let since =
            alive.challenged.filter(|(_, last)| now < *last + self.session).map_or(now, |(since, _)| since);
        alive.challenged = Some((since, now));
        let is_successor = (known.peer_host.as_str(), known.peer_port) == at && alive.last <= since;
        let missed_after = if is_successor { self.session / RESTART_TIMEOUT_DIVISOR } else { self.session };
        (now < alive.last + missed_after).then(|| format!("{}:{}", known.host, known.port))
    }

    /// Rejects a registration if another process with this broker id is alive.
    pub fn reject_duplicate(
        &mut self,
        now: Time,
        image: &Image,
        request: &RegisterBroker,
    ) -> Option<Refusal> {
        let broker = request.broker;
        if image.broker(broker)?.incarnation == request.incarnation || mutant::is_on(Mutant::OneProcess) {
            return None;
        }
        let address =
            self.live_broker_address(now, image, broker, (&request.peer_host, request.peer_port))?;
        Some(Refusal::ServedElsewhere { broker, address })
    }
}
