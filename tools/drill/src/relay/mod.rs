//! A proxy that injects network faults: delay, jitter, loss, duplication, reordering, corruption and cuts, configured per
//! direction and per sender.
//!
//! ```text
//! sender ──► [conditions ─► injector (seed)] ─► queue by due time ─► target
//! sender ◄── queue by due time ◄─ [injector (seed) ◄─ conditions] ◄── target
//! ```
//! The faults of the n-th datagram of a sender and direction depend only on the seed and the conditions ([`FaultInjector`]); only
//! timing depends on the machine. Sockets, senders and queues are bounded. TCP turns these faults into delays: see `tcp.rs`.

mod tcp;
mod udp;

pub use udp::UdpRelay;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use quire_command::random::hash;
use quire_protocol::sync::{read_lock, write_lock};
use tokio::net::TcpListener;

use tcp::TcpRelay;

/// Most senders per relay. The UDP relay evicts the one that has been idle longest, and the TCP relay closes further connections.
pub const SENDERS_MAX: usize = 256;
/// Most delayed datagrams per sender and direction. Further ones are dropped, as in a router.
pub const QUEUED_MAX: usize = 2048;

/// How many ports the system may pick before one is free for both protocols.
const FREE_PORT_ATTEMPTS: usize = 32;

/// A relay in front of a broker's native port: UDP and TCP on one port number, under the same conditions. Dropping it stops it.
#[derive(Debug)]
pub struct Relay {
    udp: UdpRelay,
    _tcp: TcpRelay,
}

impl Relay {
    /// Starts a relay to `target` on a free loopback port.
    ///
    /// # Errors
    /// If no port is free for both protocols.
    pub async fn start(target: SocketAddr, seed: u64) -> io::Result<Relay> {
        for _ in 0..FREE_PORT_ATTEMPTS {
            let udp = UdpRelay::start(target, seed).await?;
            if let Ok(listener) = TcpListener::bind(udp.address()).await {
                return Ok(Relay { _tcp: TcpRelay::start(listener, target, udp.link().clone(), seed), udp });
            }
        }
        Err(io::ErrorKind::AddrInUse.into())
    }

    /// Returns the address to connect to.
    pub fn address(&self) -> SocketAddr {
        self.udp.address()
    }

    /// Returns the handle to the relay's network conditions.
    pub fn link(&self) -> &LinkControl {
        self.udp.link()
    }
}

/// A direction through a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Direction {
    /// From a sender to the process behind the relay.
    ToTarget,
    /// From the process behind the relay back to the sender.
    FromTarget,
}

/// The network faults applied in one direction. The default has none.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Conditions {
    /// Whether the link is down.
    pub is_cut: bool,
    /// A fixed delay.
    pub delay: Duration,
    /// The maximum random extra delay of each datagram, which can reorder datagrams.
    pub jitter: Duration,
    /// The fraction of datagrams that is lost, from 0 to 1.
    pub loss: f64,
    /// The fraction of datagrams that arrives twice.
    pub duplication: f64,
    /// The fraction that is delayed by another [`FaultInjector::HELD_BACK`], so that others overtake it.
    pub reordering: f64,
    /// The fraction of datagrams that arrives with one bit flipped.
    pub corruption: f64,
}

impl Conditions {
    /// A link that is down.
    pub const CUT: Conditions = Conditions {
        is_cut: true,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        loss: 0.0,
        duplication: 0.0,
        reordering: 0.0,
        corruption: 0.0,
    };
}

/// One copy of a datagram to deliver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// The copy's delay.
    pub after: Duration,
    /// The index of a bit to flip, modulo the datagram's length in bits.
    pub flipped_bit: Option<u64>,
}

/// Decides from a seed which faults hit each successive datagram.
#[derive(Debug, Clone)]
pub struct FaultInjector {
    seed: u64,
    decided: u64,
}

impl FaultInjector {
    /// The extra delay of a reordered datagram.
    pub const HELD_BACK: Duration = Duration::from_millis(10);

    /// Starts the sequence of decisions for `seed`.
    pub fn new(seed: u64) -> FaultInjector {
        FaultInjector { seed, decided: 0 }
    }

    /// Returns the copies of the next datagram that arrive: none, one or two.
    pub fn next_arrivals(&mut self, conditions: &Conditions) -> impl Iterator<Item = Arrival> + use<> {
        // Each decision has its own random number, so enabling one fault does not change the others.
        let place = hash(self.seed, self.decided);
        self.decided += 1;
        let happens = |question: u64, share: f64| share > 0.0 && unit_fraction(hash(place, question)) < share;
        let copy = |number: u64| {
            let jitter = conditions.jitter.mul_f64(unit_fraction(hash(place, 10 + number)));
            let held_back = happens(20 + number, conditions.reordering).then_some(FaultInjector::HELD_BACK);
            let flipped_bit = happens(30 + number, conditions.corruption).then(|| hash(place, 40 + number));
            Arrival { after: conditions.delay + jitter + held_back.unwrap_or_default(), flipped_bit }
        };
        let passes = !conditions.is_cut && !happens(0, conditions.loss);
        let second = passes && happens(1, conditions.duplication);
        [passes.then(|| copy(0)), second.then(|| copy(1))].into_iter().flatten()
    }
}

fn unit_fraction(number: u64) -> f64 {
    (number >> 11) as f64 / (1u64 << 53) as f64
}

/// A shared handle to a relay's network conditions, which can be changed while it runs. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct LinkControl {
    shared: Arc<RwLock<LinkRules>>,
}

#[derive(Debug, Default)]
struct LinkRules {
    general: BTreeMap<Direction, Conditions>,
    /// Conditions by IP address. They override `general`.
    of_hosts: BTreeMap<(IpAddr, Direction), Conditions>,
    /// Conditions by socket address. They override `general` and `of_hosts`.
    particular: BTreeMap<(SocketAddr, Direction), Conditions>,
}

impl LinkControl {
    /// Sets the conditions for senders that have none of their own.
    pub fn set(&self, direction: Direction, conditions: Conditions) {
        self.change(|rules| {
            rules.general.insert(direction, conditions);
        });
    }

    /// Sets the conditions for one socket address. A broker sends from the port that it listens on.
    pub fn set_for_sender(&self, sender: SocketAddr, direction: Direction, conditions: Conditions) {
        self.change(|rules| {
            rules.particular.insert((sender, direction), conditions);
        });
    }

    /// Sets the conditions for all senders at an IP address.
    pub fn set_for_host(&self, host: IpAddr, direction: Direction, conditions: Conditions) {
        self.change(|rules| {
            rules.of_hosts.insert((host, direction), conditions);
        });
    }

    /// Cuts both directions for every sender.
    pub fn cut(&self) {
        self.change(|rules| {
            rules.particular.clear();
            rules.of_hosts.clear();
            for direction in [Direction::ToTarget, Direction::FromTarget] {
                rules.general.insert(direction, Conditions::CUT);
            }
        });
    }

    /// Removes all faults.
    pub fn clear(&self) {
        self.change(|rules| *rules = LinkRules::default());
    }

    /// Returns the current conditions for a sender.
    pub fn conditions_for(&self, sender: SocketAddr, direction: Direction) -> Conditions {
        let rules = read_lock(&self.shared);
        let of_host = || rules.of_hosts.get(&(sender.ip(), direction));
        let found = rules.particular.get(&(sender, direction)).or_else(of_host);
        found.or_else(|| rules.general.get(&direction)).copied().unwrap_or_default()
    }

    fn change(&self, change: impl FnOnce(&mut LinkRules)) {
        change(&mut write_lock(&self.shared));
    }
}

/// Flips the bit at index `bit`, modulo the length of `bytes` in bits.
fn flip_bit(bytes: &mut [u8], bit: u64) {
    let bits = bytes.len() as u64 * 8;
    if let Some(bit) = bit.checked_rem(bits) {
        bytes[(bit / 8) as usize] ^= 1 << (bit % 8);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAULTY_LINK: Conditions = Conditions {
        is_cut: false,
        delay: Duration::from_millis(5),
        jitter: Duration::from_millis(3),
        loss: 0.1,
        duplication: 0.2,
        reordering: 0.3,
        corruption: 0.4,
    };

    fn decisions(seed: u64, conditions: &Conditions) -> Vec<Vec<Arrival>> {
        let mut injector = FaultInjector::new(seed);
        (0..10_000).map(|_| injector.next_arrivals(conditions).collect()).collect()
    }

    #[test]
    fn same_seed_gives_the_same_faults() {
        assert_eq!(decisions(7, &FAULTY_LINK), decisions(7, &FAULTY_LINK));
        assert_ne!(decisions(7, &FAULTY_LINK), decisions(8, &FAULTY_LINK));
    }

    #[test]
    fn fault_rates_match_the_conditions() {
        let decided = decisions(7, &FAULTY_LINK);
        let share = |is_one: &dyn Fn(&Vec<Arrival>) -> bool| {
            decided.iter().filter(|copies| is_one(copies)).count() as f64 / decided.len() as f64
        };
        let is_near = |found: f64, expected: f64| (found - expected).abs() < 0.02;
        assert!(is_near(share(&|copies| copies.is_empty()), 0.1));
        assert!(is_near(share(&|copies| copies.len() == 2), 0.9 * 0.2));
        assert!(is_near(
            share(&|copies| copies.first().is_some_and(|copy| copy.flipped_bit.is_some())),
            0.9 * 0.4
        ));
        let late = FAULTY_LINK.delay + FAULTY_LINK.jitter;
        assert!(is_near(share(&|copies| copies.first().is_some_and(|copy| copy.after > late)), 0.9 * 0.3));
        let all = decided.iter().flatten();
        assert!(
            all.into_iter()
                .all(|copy| (FAULTY_LINK.delay..late + FaultInjector::HELD_BACK).contains(&copy.after))
        );
    }

    #[test]
    fn enabling_one_fault_does_not_change_the_others() {
        let more = Conditions { corruption: 0.0, duplication: 0.0, ..FAULTY_LINK };
        let lost = |conditions| -> Vec<bool> { decisions(7, conditions).iter().map(Vec::is_empty).collect() };
        assert_eq!(lost(&FAULTY_LINK), lost(&more));
    }

    #[test]
    fn cut_drops_everything_and_default_drops_nothing() {
        assert!(decisions(7, &Conditions::CUT).iter().all(Vec::is_empty));
        let untouched = Arrival { after: Duration::ZERO, flipped_bit: None };
        assert!(decisions(7, &Conditions::default()).iter().all(|copies| *copies == [untouched]));
    }

    #[test]
    fn sender_conditions_override_general_ones() {
        let one = SocketAddr::from(([127, 0, 0, 1], 1));
        let other = SocketAddr::from(([127, 0, 0, 1], 2));
        let link = LinkControl::default();
        link.set(Direction::ToTarget, FAULTY_LINK);
        link.set_for_sender(one, Direction::ToTarget, Conditions::CUT);
        assert_eq!(link.conditions_for(one, Direction::ToTarget), Conditions::CUT);
        assert_eq!(link.conditions_for(other, Direction::ToTarget), FAULTY_LINK);
        assert_eq!(link.conditions_for(one, Direction::FromTarget), Conditions::default());
        link.set_for_host(one.ip(), Direction::FromTarget, Conditions::CUT);
        assert_eq!(link.conditions_for(other, Direction::FromTarget), Conditions::CUT);
        let elsewhere = SocketAddr::from(([127, 0, 0, 2], 1));
        assert_eq!(link.conditions_for(elsewhere, Direction::FromTarget), Conditions::default());
        link.clear();
        assert_eq!(link.conditions_for(one, Direction::ToTarget), Conditions::default());
    }

    #[test]
    fn flip_wraps_the_bit_index() {
        let mut bytes = [0; 3];
        flip_bit(&mut bytes, 24 + 9);
        assert_eq!(bytes, [0, 2, 0]);
        flip_bit(&mut [], 5);
    }
}
