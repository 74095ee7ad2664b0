//! Limits failed sign-ins.
//!
//! A limit for a user lets a stranger lock that user out, and a limit for an address lets one person lock out an office. So these two
//! do not apply to a user at an address from which that user has signed in before.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

/// How long a failure counts.
const WINDOW: Duration = Duration::from_secs(5 * 60);
const FAILURES_PER_SOURCE_MAX: usize = 5;
const FAILURES_PER_USER_MAX: usize = 20;
const FAILURES_PER_ADDRESS_MAX: usize = 50;
/// Bounds the memory. No failure is forgotten early, because that would reset a limit.
const FAILURES_MAX: usize = 10_000;
const KNOWN_SOURCES_MAX: usize = 4096;

/// A claimed user name at an address.
#[derive(Clone, PartialEq, Eq)]
pub struct Source {
    user: String,
    address: IpAddr,
}

#[derive(Default)]
pub struct Attempts {
    /// The attempts that failed or are under way, newest first.
    failures: VecDeque<(Instant, Source)>,
    /// The sources that have signed in, newest first.
    known: VecDeque<Source>,
}

impl Source {
    pub fn new(user: &str, address: IpAddr) -> Source {
        let address = match address {
            // One machine can use all addresses of its /64 network.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
            IpAddr::V4(_) => address,
        };
        Source { user: user.to_owned(), address }
    }
}

impl Attempts {
    /// Counts an attempt as failed in advance, so that parallel ones cannot exceed a limit. The error is the time to wait.
    pub fn begin(&mut self, source: &Source, now: Instant) -> Result<(), Duration> {
        self.failures.retain(|(at, _)| now < *at + WINDOW);
        let wait_for = |max: usize, counts: &dyn Fn(&Source) -> bool| {
            self.failures
                .iter()
                .filter(|(_, other)| counts(other))
                .nth(max - 1)
                .map(|(at, _)| *at + WINDOW - now)
        };
        let mut wait = wait_for(FAILURES_PER_SOURCE_MAX, &|other| other == source);
        if !self.known.contains(source) {
            wait = wait
                .max(wait_for(FAILURES_PER_USER_MAX, &|other| other.user == source.user))
                .max(wait_for(FAILURES_PER_ADDRESS_MAX, &|other| other.address == source.address))
                .max(wait_for(FAILURES_MAX, &|_| true));
        }
        if let Some(wait) = wait {
            return Err(wait);
        }
        self.failures.push_front((now, source.clone()));
        Ok(())
    }

    /// Withdraws an attempt that no broker has responded to.
    pub fn cancel(&mut self, source: &Source) {
        if let Some(newest) = self.failures.iter().position(|(_, other)| other == source) {
            self.failures.remove(newest);
        }
    }

    pub fn succeed(&mut self, source: Source) {
        self.failures.retain(|(_, other)| *other != source);
        self.known.retain(|other| *other != source);
        self.known.truncate(KNOWN_SOURCES_MAX - 1);
        self.known.push_front(source);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(user: &str, host: u8) -> Source {
        Source::new(user, [192, 0, 2, host].into())
    }

    fn count_admitted(attempts: &mut Attempts, now: Instant, source: impl Fn(u8) -> Source) -> usize {
        (100..200).filter(|number| attempts.begin(&source(*number), now).is_ok()).count()
    }

    #[test]
    fn five_failures_stop_one_user_at_one_address_for_five_minutes() {
        let (mut attempts, now, minute) = (Attempts::default(), Instant::now(), Duration::from_secs(60));
        attempts.succeed(source("a", 1));
        assert_eq!(count_admitted(&mut attempts, now, |_| source("a", 1)), 5);
        attempts.cancel(&source("a", 1));
        assert_eq!(count_admitted(&mut attempts, now, |_| source("a", 1)), 1);
        assert_eq!(attempts.begin(&source("b", 1), now), Ok(()));
        assert_eq!(attempts.begin(&source("a", 2), now), Ok(()));
        attempts.succeed(source("b", 1));
        assert_eq!(attempts.begin(&source("a", 1), now + minute), Err(4 * minute));
        assert_eq!(count_admitted(&mut attempts, now + 5 * minute, |_| source("a", 1)), 5);
    }

    #[test]
    fn spread_guesses_are_limited_and_do_not_lock_out_a_known_source() {
        let (mut attempts, now) = (Attempts::default(), Instant::now());
        attempts.succeed(source("a", 1));
        assert_eq!(count_admitted(&mut attempts, now, |host| source("a", host)), 20);
        assert_eq!(count_admitted(&mut attempts, now, |name| source(&name.to_string(), 1)), 50);
        let in_one_network = |host| Source::new("b", [0x2001, 0xdb8, 0, 0, u16::from(host), 0, 0, 1].into());
        assert_eq!(count_admitted(&mut attempts, now, in_one_network), 5);
        assert_eq!(attempts.begin(&source("a", 1), now), Ok(()));
    }
}
