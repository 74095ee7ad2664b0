//! A timer for a deadline that moves with every batch.

use std::pin::Pin;
use std::time::Instant;

use tokio::time::{Sleep, sleep_until};

/// Fires at the earliest deadline set since it last fired, so it may fire early. Postponing a deadline is
/// free, whereas a new timer takes a runtime lock twice.
#[derive(Debug, Default)]
pub(crate) struct Alarm(Option<Pin<Box<Sleep>>>);

impl Alarm {
    /// Sets the timer to fire at this time or earlier.
    pub(crate) fn fire_by(&mut self, deadline: Instant) {
        let deadline = deadline.into();
        match &mut self.0 {
            Some(sleep) if sleep.deadline() <= deadline => {}
            Some(sleep) => sleep.as_mut().reset(deadline),
            None => self.0 = Some(Box::pin(sleep_until(deadline))),
        }
    }

    /// Waits until it rings, forever if it is not set. Cancel-safe.
    pub(crate) async fn wait_until_fired(&mut self) {
        match &mut self.0 {
            Some(sleep) => sleep.await,
            None => std::future::pending().await,
        }
        self.0 = None;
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
