//! Which process of a broker is alive: a copy of its data directory makes a second one, which is refused while the first is there.
//!
//! The active controller notes each heartbeat. One that has just become active has received none, and refuses nobody.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::BrokerId;

use super::{Image, Refusal, RegisterBroker};
use crate::Time;
use crate::mutant::{self, Mutant};

/// A process that starts at the address of the registered one is most often its successor. The registered one counts as ended
/// after this part of a session without a heartbeat, in which more than one is due.
const MISSED_AFTER_PART: u32 = 3;

/// The last heartbeat of each broker.
#[derive(Debug, Clone)]
pub struct Presence {
    session: Duration,
    alive: BTreeMap<BrokerId, Alive>,
}

/// A process that sent a heartbeat.
#[derive(Debug, Clone, Copy)]
struct Alive {
    /// The registration that it lives in.
    epoch: u64,
    last: Time,
    /// Another process asks for its place: since when, and when it last did.
    asked: Option<(Time, Time)>,
}

impl Presence {
    /// Of a controller that has received no heartbeat yet.
    pub fn new(session: Duration) -> Presence {
        Presence { session, alive: BTreeMap::new() }
    }

    /// A broker is alive in a registration. One that is about to stop is not counted on to be there.
    pub fn note(&mut self, now: Time, broker: BrokerId, epoch: u64, wants_drain: bool) {
        if wants_drain {
            self.alive.remove(&broker);
            return;
        }
        let before = self.alive.get(&broker).filter(|before| before.epoch == epoch);
        let asked = before.and_then(|before| before.asked);
        self.alive.insert(broker, Alive { epoch, last: now, asked });
    }

    /// Where clients reach the registered process of a broker, if it is alive. Another process asks, which other brokers will
    /// reach at this host and port.
    ///
    /// A successor starts once the process before it has ended. If a heartbeat arrives while the new process asks, the other one
    /// runs beside it: then a late heartbeat does not make the new process its successor.
    pub fn served_at(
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
            alive.asked.filter(|(_, last)| now < *last + self.session).map_or(now, |(since, _)| since);
        alive.asked = Some((since, now));
        let is_successor = (known.peer_host.as_str(), known.peer_port) == at && alive.last <= since;
        let missed_after = if is_successor { self.session / MISSED_AFTER_PART } else { self.session };
        (now < alive.last + missed_after).then(|| format!("{}:{}", known.host, known.port))
    }

    /// Why a process is not registered: another one is alive under its number.
    pub fn refuse(&mut self, now: Time, image: &Image, request: &RegisterBroker) -> Option<Refusal> {
        let broker = request.broker;
        if image.broker(broker)?.incarnation == request.incarnation || mutant::is_on(Mutant::OneProcess) {
            return None;
        }
        let address = self.served_at(now, image, broker, (&request.peer_host, request.peer_port))?;
        Some(Refusal::ServedElsewhere { broker, address })
    }
}
