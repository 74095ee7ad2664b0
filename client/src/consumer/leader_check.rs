//! Checks with other brokers whether to fetch from another replica. Runs concurrently with fetching.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_protocol::backoff::ExponentialBackoff;
use tokio::time::timeout;

use super::near;
use crate::error::Error;
use crate::metadata::{Racks, TopicMetadata};
use crate::time::alarm::Alarm;

/// After this long without data, other brokers are asked for the leader: an isolated leader still claims to
/// lead, and a frozen one sends nothing.
const IDLE_TIME_MAX: Duration = Duration::from_secs(1);
/// The partition may just be idle, so the interval doubles.
const IDLE_BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: IDLE_TIME_MAX, longest: Duration::from_secs(10) };
/// The timeout of one check of which broker leads the partition.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct CheckResult {
    pub topic: Arc<TopicMetadata>,
    /// The brokers' racks, if the consumer has a rack.
    pub racks: Option<Arc<Racks>>,
}

#[derive(Debug)]
pub(super) enum CheckEvent {
    /// A check of which broker leads the partition is due.
    Due,
    /// A check has ended; `None` if it failed.
    Done(Option<CheckResult>),
}

type CheckFuture = Pin<Box<dyn Future<Output = Option<CheckResult>> + Send>>;

/// Checks from time to time whether a stream's broker still leads the partition.
pub(super) struct LeaderCheck {
    schedule: CheckSchedule,
    running: Option<CheckFuture>,
    alarm: Alarm,
}

impl LeaderCheck {
    pub(super) fn new(now: Instant, policy: CheckPolicy) -> LeaderCheck {
        LeaderCheck { schedule: CheckSchedule::new(now, policy), running: None, alarm: Alarm::default() }
    }

    /// Notes that data arrived from the broker.
    pub(super) fn on_received(&mut self) {
        self.schedule.has_received = true;
    }

    /// Waits until a leader check is due or has ended, and returns which. Cancel-safe.
    pub(super) async fn next(&mut self) -> CheckEvent {
        match (&mut self.running, self.schedule.due) {
            (Some(running), _) => {
                let seen = running.await;
                self.running = None;
                self.schedule.on_check_finished(Instant::now());
                CheckEvent::Done(seen)
            }
            (None, Some(due)) => {
                self.alarm.fire_by(due);
                self.alarm.wait_until_fired().await;
                CheckEvent::Due
            }
            (None, None) => std::future::pending().await,
        }
    }

    /// Starts a check, unless it is no longer needed.
    pub(super) fn check(
        &mut self,
        time_max: Duration,
        check: impl Future<Output = Result<CheckResult, Error>> + Send + 'static,
    ) {
        if self.schedule.is_needed(Instant::now()) {
            let time_max = time_max.min(CHECK_TIMEOUT);
            // A failed check changes nothing.
            self.running =
                Some(Box::pin(async move { timeout(time_max, check).await.ok().and_then(Result::ok) }));
        }
    }
}

/// When a stream's leader is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckPolicy {
    /// The leader is never checked, because the partition has no other replica.
    Never,
    /// The leader is checked while no data arrives.
    WhenIdle,
    /// Periodically, because a replica in the consumer's rack may become available.
    Always,
}

#[derive(Debug)]
struct CheckSchedule {
    policy: CheckPolicy,
    due: Option<Instant>,
    pause: Duration,
    /// Whether data arrived since the last check was due.
    has_received: bool,
}

impl CheckSchedule {
    fn new(now: Instant, policy: CheckPolicy) -> CheckSchedule {
        let pause = match policy {
            CheckPolicy::Always => near::RESELECT_INTERVAL,
            CheckPolicy::WhenIdle | CheckPolicy::Never => IDLE_TIME_MAX,
        };
        let due = (policy != CheckPolicy::Never).then(|| now + pause);
        CheckSchedule { policy, due, pause, has_received: false }
    }

    /// Returns whether the due check is needed, and postpones it if data arrived meanwhile.
    fn is_needed(&mut self, now: Instant) -> bool {
        let has_received = std::mem::take(&mut self.has_received);
        if self.policy != CheckPolicy::WhenIdle || !has_received {
            return true;
        }
        self.pause = IDLE_TIME_MAX;
        self.due = Some(now + self.pause);
        false
    }

    fn on_check_finished(&mut self, now: Instant) {
        if self.policy == CheckPolicy::WhenIdle {
            self.pause = IDLE_BACKOFF.after(self.pause);
        }
        self.due = Some(now + self.pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_checks_back_off_and_busy_partitions_skip_them() {
        let mut now = Instant::now();
        let mut schedule = CheckSchedule::new(now, CheckPolicy::WhenIdle);
        let mut pauses = Vec::new();
        for has_received in [true, false, false, false, false, false, false, true, false] {
            schedule.has_received = has_received;
            let due = schedule.due.expect("there are followers");
            pauses.push(due.duration_since(now).as_secs());
            now = due;
            assert_eq!(schedule.is_needed(now), !has_received);
            if !has_received {
                schedule.on_check_finished(now);
            }
        }
        assert_eq!(pauses, [1, 1, 2, 4, 8, 10, 10, 10, 1]);
        assert_eq!(CheckSchedule::new(now, CheckPolicy::Never).due, None);
    }

    #[test]
    fn rack_check_runs_even_while_data_arrives() {
        let now = Instant::now();
        let mut schedule = CheckSchedule::new(now, CheckPolicy::Always);
        schedule.has_received = true;
        assert!(schedule.is_needed(now));
        schedule.on_check_finished(now);
        assert_eq!(schedule.due, Some(now + near::RESELECT_INTERVAL));
    }
}
