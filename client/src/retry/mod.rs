//! Exponential backoff with jitter, and a loop that retries with it.

pub(crate) mod deadline;

use std::hash::{BuildHasher, Hasher};
use std::time::{Duration, Instant};

use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::rng::{Random, SplitMix64};

use crate::error::Error;
use crate::telemetry::slow_warning::{self, LastError};
use crate::time::clock::bounded;

/// Pauses between attempts.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Backoff {
    /// The first pause.
    pub first: Duration,
    /// The longest pause.
    pub longest: Duration,
}

impl Default for Backoff {
    /// Returns a backoff that starts at 50 ms and doubles up to 2 s.
    fn default() -> Backoff {
        Backoff { first: Duration::from_millis(50), longest: Duration::from_secs(2) }
    }
}

impl Backoff {
    /// Returns the pause after `failures` in a row (from 1): doubled up to the longest, then scaled randomly
    /// by 0.5 to 1, so that clients do not retry in step.
    pub(crate) fn pause(&self, failures: u32, rng: &mut Jitter) -> Duration {
        let schedule = ExponentialBackoff { first: self.first, longest: self.longest };
        let full = bounded(schedule.nth(failures.saturating_sub(1)));
        full.mul_f64(0.5 + 0.5 * rng.fraction())
    }
}

/// Random numbers for jitter and spreading; not for secrets. SplitMix64.
#[derive(Debug, Clone)]
pub(crate) struct Jitter(SplitMix64);

impl Jitter {
    pub(crate) fn from_seed(seed: u64) -> Jitter {
        Jitter(SplitMix64::new(seed))
    }

    /// Returns a sequence that differs between processes and calls.
    pub(crate) fn from_entropy() -> Jitter {
        Jitter::from_seed(std::hash::RandomState::new().build_hasher().finish())
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number from 0 (inclusive) to 1 (exclusive).
    pub(crate) fn fraction(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1u64 << 53) as f64
    }
}

/// Counts consecutive failures, and schedules the next attempt.
#[derive(Debug)]
pub(crate) struct Retry {
    backoff: Backoff,
    rng: Jitter,
    failures: u32,
    due: Option<Instant>,
}

impl Retry {
    pub(crate) fn new(backoff: Backoff, rng: Jitter) -> Retry {
        Retry { backoff, rng, failures: 0, due: None }
    }

    /// Records a failure, and returns when to retry.
    pub(crate) fn failed(&mut self, now: Instant) -> Instant {
        self.failures = self.failures.saturating_add(1);
        let due = now + self.backoff.pause(self.failures, &mut self.rng);
        self.due = Some(due);
        due
    }

    /// Returns the number of failures since the last success.
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    pub(crate) fn succeeded(&mut self) {
        self.failures = 0;
        self.due = None;
    }

    /// Returns when the next attempt is due, if a pause is under way.
    pub(crate) fn pause_until(&self, now: Instant) -> Option<Instant> {
        self.due.filter(|due| *due > now)
    }
}

/// Repeats a request after retriable errors, for up to `time_max`. After two seconds it logs `what` with the cause.
pub(crate) async fn with_retries<T, F>(
    backoff: Backoff,
    what: &str,
    time_max: Duration,
    request: impl Fn() -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let last_error = LastError::default();
    let retrying = async {
        let started = Instant::now();
        let mut retry = Retry::new(backoff, Jitter::from_entropy());
        loop {
            match request().await {
                Err(error) if error.is_retriable() && started.elapsed() < time_max => last_error.set(&error),
                result => return result,
            }
            tokio::time::sleep_until(retry.failed(Instant::now()).into()).await;
        }
    };
    slow_warning::with_warnings(what, &last_error, retrying).await
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BACKOFF: Backoff = Backoff { first: Duration::from_millis(50), longest: Duration::from_secs(2) };

    proptest! {
        #[test]
        fn a_pause_lies_between_half_and_all_of_its_doubling(failures in 1u32..1000, seed: u64) {
            let full = Duration::from_millis(50).saturating_mul(1 << (failures - 1).min(20)).min(BACKOFF.longest);
            let pause = BACKOFF.pause(failures, &mut Jitter::from_seed(seed));
            prop_assert!(pause >= full / 2 && pause <= full, "{pause:?} for {full:?}");
        }
    }

    #[test]
    fn an_endless_pause_does_not_overflow() {
        let endless = Backoff { first: Duration::MAX, longest: Duration::MAX };
        let now = Instant::now();
        assert!(Retry::new(endless, Jitter::from_seed(1)).failed(now) > now);
    }

    #[test]
    fn one_seed_gives_one_schedule_and_another_seed_another() {
        let schedule = |seed| {
            let mut rng = Jitter::from_seed(seed);
            (1..10).map(|failures| BACKOFF.pause(failures, &mut rng)).collect::<Vec<_>>()
        };
        assert_eq!(schedule(7), schedule(7));
        assert_ne!(schedule(7), schedule(8));
    }

    #[test]
    fn a_circuit_is_open_for_its_pause_and_closes_with_success() {
        let start = Instant::now();
        let mut retry = Retry::new(BACKOFF, Jitter::from_seed(1));
        assert_eq!(retry.pause_until(start), None);
        let due = retry.failed(start);
        assert_eq!(retry.pause_until(start), Some(due));
        assert_eq!(retry.pause_until(due), None, "one attempt is let through when it is due");
        let later = retry.failed(due);
        assert!(later - due >= Duration::from_millis(50), "the second pause is the longer one");
        retry.succeeded();
        assert_eq!(retry.pause_until(due), None);
    }
}
