//! The request to end a transform.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// How long a transform waits for brokers after the request. With the 5 s for leaving the group, a stop during an outage fits the 30 s
/// that Kubernetes allows by default.
pub(super) const STOP_TIME_MAX: Duration = Duration::from_secs(20);

pub(super) struct Stop<'a, F> {
    signal: Pin<&'a mut F>,
    /// Set once the signal has completed.
    deadline: Option<Instant>,
}

impl<'a, F: Future<Output = ()>> Stop<'a, F> {
    pub(super) fn new(signal: Pin<&'a mut F>) -> Stop<'a, F> {
        Stop { signal, deadline: None }
    }

    pub(super) fn is_requested(&self) -> bool {
        self.deadline.is_some()
    }

    /// Is ready with the deadline once the stop is requested.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Instant> {
        if self.deadline.is_none() && self.signal.as_mut().poll(context).is_ready() {
            self.deadline = Some(Instant::now() + STOP_TIME_MAX);
        }
        self.deadline.map_or(Poll::Pending, Poll::Ready)
    }

    /// Runs `work`, and gives it up as soon as the stop is requested.
    pub(super) async fn cancel<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = std::future::poll_fn(|context| self.poll(context)) => None,
        }
    }

    /// Runs `work`, and gives it up at the stop's deadline.
    pub(super) async fn limit<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let is_over = async { sleep_until(std::future::poll_fn(|context| self.poll(context)).await).await };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = is_over => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_work_after_the_signal_shares_one_deadline() {
        let (started, second) = (Instant::now(), Duration::from_secs(1));
        let signal = pin!(tokio::time::sleep(second));
        let mut stop = Stop::new(signal);
        assert_eq!(stop.cancel(pending::<()>()).await, None);
        assert_eq!(stop.limit(tokio::time::sleep(second)).await, Some(()));
        assert_eq!(stop.limit(pending::<()>()).await, None);
        assert_eq!(started.elapsed(), second + STOP_TIME_MAX);
    }
}
