//! Repeats a measurement while it has watchers, and withholds results that are out of date.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{self, Stream};
use quire_base::tasks::spawn;
use quire_client::{Admin, Timestamp};
use quire_command::failure::{Exit, Failure};
use quire_command::time;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::elapsed;
use crate::deadline;

const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);
/// How much later than expected the next sample may arrive before the last one is withdrawn.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// How long a page waits for a first sample. Its stream delivers a later one.
const PAGE_WAIT: Duration = Duration::from_millis(100);

/// A measurement, with the history that it needs.
pub trait Source: Send + 'static {
    type Output: Send + Sync + 'static;

    /// The most of a round's duration that counts as load on the cluster. A longer round has only waited for a broker.
    const WORK_TIME_MAX: Duration = ROUND_TIMEOUT;

    /// Takes a sample. `follows_previous` is false after a failure, and after a time without watchers.
    fn sample(
        &mut self,
        admin: &Admin,
        follows_previous: bool,
    ) -> impl Future<Output = Result<Self::Output, Failure>> + Send;
}

/// The state of a measurement.
pub enum Reading<T> {
    /// No sample is recent enough.
    Pending,
    Failed(Failure),
    Current(Arc<T>),
}

/// The handle of a task that samples a [`Source`].
pub struct Sampler<T> {
    shared: Arc<Shared<T>>,
    task: AbortHandle,
}

struct Shared<T> {
    /// Each receiver is a watcher.
    latest: watch::Sender<Option<Sample<T>>>,
    watcher_added: Notify,
    invalidated: Notify,
}

struct Sample<T> {
    result: Result<Arc<T>, Failure>,
    /// Wall-clock time, which also passes while the machine sleeps.
    finished_at: Timestamp,
    lifetime: Duration,
}

impl<T: Send + Sync + 'static> Sampler<T> {
    pub(super) fn start(admin: Admin, source: impl Source<Output = T>) -> Sampler<T> {
        let shared = Arc::new(Shared {
            latest: watch::Sender::new(None),
            watcher_added: Notify::new(),
            invalidated: Notify::new(),
        });
        Sampler { task: spawn(run(shared.clone(), admin, source)).abort_handle(), shared }
    }

    /// Returns the current reading. Starts a round if there is none, and waits for it briefly.
    pub async fn read(&self) -> Reading<T> {
        let mut latest = self.subscribe();
        let is_current =
            |sample: &Option<Sample<T>>| !matches!(reading(sample.as_ref(), time::now()), Reading::Pending);
        drop(timeout(PAGE_WAIT, latest.wait_for(is_current)).await);
        self.current()
    }

    /// Returns the current reading without starting a round.
    pub fn current(&self) -> Reading<T> {
        reading(self.shared.latest.borrow().as_ref(), time::now())
    }

    /// Returns the last sample, even if it is out of date. Only its history may be shown.
    pub fn last(&self) -> Option<Arc<T>> {
        self.shared.latest.borrow().as_ref()?.result.clone().ok()
    }

    /// Yields the reading at once, after each round, and when it may have expired. Sampling continues until the stream is dropped.
    pub fn watch(&self) -> impl Stream<Item = Reading<T>> + use<T> {
        let mut latest = self.subscribe();
        latest.mark_changed();
        stream::unfold(latest, |mut latest| async move {
            drop(timeout(DELAY_MAX / 2, latest.changed()).await);
            let reading = reading(latest.borrow_and_update().as_ref(), time::now());
            Some((reading, latest))
        })
    }

    pub(super) fn invalidate(&self) {
        // Watchers are not woken, because the next sample usually arrives before they look again.
        self.shared.latest.send_if_modified(|sample| {
            *sample = None;
            false
        });
        self.shared.invalidated.notify_waiters();
    }

    pub(super) fn stop(&self) {
        self.task.abort();
    }

    fn subscribe(&self) -> watch::Receiver<Option<Sample<T>>> {
        let latest = self.shared.latest.subscribe();
        self.shared.watcher_added.notify_one();
        latest
    }
}

impl<T> Reading<T> {
    pub fn value(&self) -> Option<&T> {
        match self {
            Reading::Current(value) => Some(value),
            _ => None,
        }
    }

    /// Whether the user lacks the permission that the measurement needs.
    pub fn is_refused(&self) -> bool {
        matches!(self, Reading::Failed(failure) if failure.exit() == Exit::Refused)
    }
}

async fn run<S: Source>(shared: Arc<Shared<S::Output>>, admin: Admin, mut source: S) {
    let mut has_previous = false;
    loop {
        let idle_since = Instant::now();
        while shared.latest.receiver_count() == 0 {
            shared.watcher_added.notified().await;
        }
        // A browser has no stream for a moment while it goes to the next page.
        let follows_previous = has_previous && idle_since.elapsed() < PAUSE_MIN;
        let started = Instant::now();
        // A round that began before a change would show the state before it.
        let mut invalidated = std::pin::pin!(shared.invalidated.notified());
        let result = deadline::within(ROUND_TIMEOUT, source.sample(&admin, follows_previous))
            .await
            .and_then(|result| result);
        has_previous = result.is_ok();
        let (pause, lifetime) = schedule(started.elapsed(), result.is_ok(), S::WORK_TIME_MAX);
        if invalidated.as_mut().now_or_never().is_some() {
            continue;
        }
        shared.latest.send_replace(Some(Sample {
            result: result.map(Arc::new),
            finished_at: time::now(),
            lifetime,
        }));
        drop(timeout(pause, invalidated).await);
    }
}

/// Returns the pause after a round, and how long its sample may be shown. Samples keep the cluster busy for at most a fifth of
/// the time, unless a round takes many seconds.
fn schedule(took: Duration, has_succeeded: bool, work_time_max: Duration) -> (Duration, Duration) {
    let work = took.min(work_time_max);
    let (pause, next_round) = match has_succeeded {
        true => ((4 * work).clamp(PAUSE_MIN, PAUSE_MAX), work),
        // A failure stays until the next attempt has ended.
        false => (PAUSE_MIN, took),
    };
    (pause, pause + 2 * next_round + DELAY_MAX)
}

fn reading<T>(sample: Option<&Sample<T>>, now: Timestamp) -> Reading<T> {
    let is_recent = |sample: &&Sample<T>| {
        let age = elapsed(sample.finished_at, now).max(elapsed(now, sample.finished_at));
        age <= sample.lifetime
    };
    match sample.filter(is_recent).map(|sample| sample.result.clone()) {
        None => Reading::Pending,
        Some(Ok(value)) => Reading::Current(value),
        Some(Err(failure)) => Reading::Failed(failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_expires_soon_after_the_next_one_was_due() {
        let is_current = |took_s, now_s: i64| {
            let sample = Sample {
                result: Ok(Arc::new(())),
                finished_at: Timestamp(0),
                lifetime: schedule(Duration::from_secs(took_s), true, ROUND_TIMEOUT).1,
            };
            reading(Some(&sample), Timestamp(now_s * 1000)).value().is_some()
        };
        assert_eq!([is_current(0, 7), is_current(0, 8), is_current(0, -60)], [true, false, false]);
        assert_eq!([is_current(2, 17), is_current(2, 18)], [true, false]);
    }

    #[test]
    fn slow_rounds_are_repeated_less_often() {
        let pauses =
            [0, 3, 20].map(|took| schedule(Duration::from_secs(took), true, ROUND_TIMEOUT).0.as_secs());
        assert_eq!(pauses, [2, 12, 30]);
    }

    #[test]
    fn waiting_for_a_broker_delays_neither_the_health_nor_the_next_attempt() {
        let seconds = Duration::from_secs;
        let of_health = super::super::health::HealthSource::WORK_TIME_MAX;
        assert_eq!(schedule(seconds(8), true, of_health), (seconds(2), seconds(8)));
        assert_eq!(schedule(seconds(8), false, ROUND_TIMEOUT), (seconds(2), seconds(23)));
    }
}
