//! A timer for a deadline that moves with every batch.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use tokio::task::unconstrained;
use tokio::time::{Sleep, sleep_until};

/// Fires at the earliest deadline set since it last fired, so it may fire early. Postponing a deadline is
/// free, whereas a new timer takes a runtime lock twice.
#[derive(Debug, Default)]
pub(crate) struct Alarm(Option<Timer>);

/// A timer with copies of its deadline and its waker, so that a poll before the deadline loads no other memory.
#[derive(Debug)]
struct Timer {
    sleep: Pin<Box<Sleep>>,
    deadline: tokio::time::Instant,
    waker: Option<Waker>,
}

impl Alarm {
    /// Sets the timer to fire at this time or earlier.
    pub(crate) fn fire_by(&mut self, deadline: Instant) {
        let deadline = deadline.into();
        if self.0.as_ref().is_none_or(|timer| deadline < timer.deadline) {
            self.0 = Some(Timer { sleep: Box::pin(sleep_until(deadline)), deadline, waker: None });
        }
    }

    /// Waits until it rings, forever if it is not set. Cancel-safe.
    pub(crate) async fn wait_until_fired(&mut self) {
        poll_fn(|context| self.poll(context)).await;
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(timer) = &mut self.0 else { return Poll::Pending };
        let is_registered = timer.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker()));
        if is_registered && tokio::time::Instant::now() < timer.deadline {
            return Poll::Pending;
        }

        // A task that has used up its budget would otherwise not register its waker.
        timer.waker = Some(context.waker().clone());
        ready!(pin!(unconstrained(&mut timer.sleep)).poll(context));
        self.0 = None;
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn it_rings_once_at_the_earliest_deadline() {
        let mut alarm = Alarm::default();
        for (deadlines, rings_after) in [([5, 9, 7], 5), ([9, 3, 7], 3)] {
            let began = tokio::time::Instant::now();
            deadlines.into_iter().for_each(|seconds| alarm.fire_by(began.into_std() + seconds * SECOND));
            assert!(
                timeout(SECOND, alarm.wait_until_fired()).await.is_err(),
                "a wait that is given up leaves it set"
            );
            alarm.wait_until_fired().await;
            assert_eq!(began.elapsed().as_secs(), rings_after);
            assert!(timeout(60 * SECOND, alarm.wait_until_fired()).await.is_err(), "it is not set any more");
        }
    }
}
