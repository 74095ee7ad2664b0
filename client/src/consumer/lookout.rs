//! Checks with other brokers whether to fetch from another replica. Runs concurrently with fetching.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep_until, timeout};

use crate::error::Error;
use crate::metadata::{Racks, TopicMetadata};

use super::near;

/// After this long without data, other brokers are asked for the leader: an isolated leader still claims to
/// lead, and a frozen one sends nothing.
const QUIET_TIME_MAX: Duration = Duration::from_secs(1);
/// The partition may just be idle, so the interval doubles up to this.
const QUIET_LOOK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The timeout of one check.
const LOOK_TIME_MAX: Duration = Duration::from_secs(2);

/// The metadata that a check returned.
#[derive(Debug)]
pub(super) struct Seen {
    pub topic: Arc<TopicMetadata>,
    /// The brokers' racks, if the consumer has a rack.
    pub racks: Option<Arc<Racks>>,
}

#[derive(Debug)]
pub(super) enum Sight {
    /// A check is due.
    Due,
    /// A check has ended; `None` if it failed.
    Seen(Option<Seen>),
}

type Looking = Pin<Box<dyn Future<Output = Option<Seen>> + Send>>;

/// The leader checks of one stream.
pub(super) struct Lookout {
    schedule: Schedule,
    looking: Option<Looking>,
}

impl Lookout {
    pub(super) fn new(now: Instant, occasion: Occasion) -> Lookout {
        Lookout { schedule: Schedule::new(now, occasion), looking: None }
    }

    /// Notes that data arrived from the broker.
    pub(super) fn received(&mut self) {
        self.schedule.has_received = true;
    }

    /// Waits for the next event. Cancel-safe.
    pub(super) async fn next(&mut self) -> Sight {
        match (&mut self.looking, self.schedule.due) {
            (Some(looking), _) => {
                let seen = looking.await;
                self.looking = None;
                self.schedule.looked(Instant::now());
                Sight::Seen(seen)
            }
            (None, Some(due)) => {
                sleep_until(due.into()).await;
                Sight::Due
            }
            (None, None) => std::future::pending().await,
        }
    }

    /// Starts a check, unless it is no longer needed.
    pub(super) fn look(
        &mut self,
        time_max: Duration,
        look: impl Future<Output = Result<Seen, Error>> + Send + 'static,
    ) {
        if self.schedule.is_needed(Instant::now()) {
            let time_max = time_max.min(LOOK_TIME_MAX);
            // A failed check changes nothing.
            self.looking =
                Some(Box::pin(async move { timeout(time_max, look).await.ok().and_then(Result::ok) }));
        }
    }
}

/// When a stream's leader is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    /// The partition has no other replica.
    Never,
    /// While no data arrives.
    Quiet,
    /// Periodically, because a replica in the consumer's rack may become available.
    Always,
}

#[derive(Debug)]
struct Schedule {
    occasion: Occasion,
    due: Option<Instant>,
    pause: Duration,
    /// Whether data arrived since the last check was due.
    has_received: bool,
}

impl Schedule {
    fn new(now: Instant, occasion: Occasion) -> Schedule {
        let pause = match occasion {
            Occasion::Always => near::LOOK_INTERVAL,
            Occasion::Quiet | Occasion::Never => QUIET_TIME_MAX,
        };
        let due = (occasion != Occasion::Never).then(|| now + pause);
        Schedule { occasion, due, pause, has_received: false }
    }

    /// Returns whether the due check is needed, and postpones it if data arrived meanwhile.
    fn is_needed(&mut self, now: Instant) -> bool {
        let has_received = std::mem::take(&mut self.has_received);
        if self.occasion != Occasion::Quiet || !has_received {
            return true;
        }
        self.pause = QUIET_TIME_MAX;
        self.due = Some(now + self.pause);
        false
    }

    fn looked(&mut self, now: Instant) {
        if self.occasion == Occasion::Quiet {
            self.pause = (self.pause * 2).min(QUIET_LOOK_INTERVAL_MAX);
        }
        self.due = Some(now + self.pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quiet_partition_is_looked_at_less_and_less_and_one_that_is_not_never() {
        let mut now = Instant::now();
        let mut schedule = Schedule::new(now, Occasion::Quiet);
        let mut pauses = Vec::new();
        for has_received in [true, false, false, false, false, false, false, true, false] {
            schedule.has_received = has_received;
            let due = schedule.due.expect("there are followers");
            pauses.push(due.duration_since(now).as_secs());
            now = due;
            assert_eq!(schedule.is_needed(now), !has_received);
            if !has_received {
                schedule.looked(now);
            }
        }
        assert_eq!(pauses, [1, 1, 2, 4, 8, 10, 10, 10, 1]);
        assert_eq!(Schedule::new(now, Occasion::Never).due, None);
    }

    #[test]
    fn whether_a_replica_is_nearer_is_looked_at_however_much_comes() {
        let now = Instant::now();
        let mut schedule = Schedule::new(now, Occasion::Always);
        schedule.has_received = true;
        assert!(schedule.is_needed(now));
        schedule.looked(now);
        assert_eq!(schedule.due, Some(now + near::LOOK_INTERVAL));
    }
}
