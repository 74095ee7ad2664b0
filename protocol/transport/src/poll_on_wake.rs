//! Skips the polls of a future that has not been woken.
//!
//! `select!` polls all its branches for each event. With a task for each of hundreds of partitions, the state of a branch that is
//! rarely ready has often left the processor's caches by then, and must be loaded again.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::Stream;
use futures_util::task::AtomicWaker;

/// A future or stream that is polled again only after it has woken its task, or has returned an item.
#[derive(Debug)]
pub struct PollOnWake<T> {
    inner: T,
    signal: Arc<Signal>,
    /// Sets `signal`.
    waker: Waker,
}

#[derive(Debug)]
struct Signal {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl<T: Unpin> PollOnWake<T> {
    /// Wraps a future or a stream.
    pub fn new(inner: T) -> PollOnWake<T> {
        let signal = Arc::new(Signal { is_woken: AtomicBool::new(true), task: AtomicWaker::new() });
        PollOnWake { inner, waker: Waker::from(Arc::clone(&signal)), signal }
    }

    fn poll_if_woken<R>(
        &mut self,
        context: &Context<'_>,
        poll: impl FnOnce(Pin<&mut T>, &mut Context<'_>) -> Poll<R>,
    ) -> Poll<R> {
        // The task is registered first, so that a wake-up after the check reaches it.
        self.signal.task.register(context.waker());
        if !self.signal.is_woken.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }

        let polled = poll(Pin::new(&mut self.inner), &mut Context::from_waker(&self.waker));
        if polled.is_ready() {
            self.signal.is_woken.store(true, Ordering::Release);
        }
        polled
    }
}

impl<T: Future + Unpin> Future for PollOnWake<T> {
    type Output = T::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T::Output> {
        self.poll_if_woken(context, T::poll)
    }
}

impl<T: Stream + Unpin> Stream for PollOnWake<T> {
    type Item = T::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T::Item>> {
        self.poll_if_woken(context, T::poll_next)
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::{FutureExt, StreamExt, stream};
    use tokio::sync::mpsc;
    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    #[test]
    fn a_stream_is_polled_only_after_a_wake_up_or_an_item() {
        let (sender, mut receiver) = mpsc::channel(2);
        let mut polls = 0;
        let mut items = PollOnWake::new(stream::poll_fn(|context| {
            polls += 1;
            receiver.poll_recv(context)
        }));
        let mut poll_four_times = || [(); 4].map(|()| items.next().now_or_never().flatten());

        assert_eq!(poll_four_times(), [None; 4]);
        for item in [1, 2] {
            sender.try_send(item).expect("the channel has room");
        }
        assert_eq!(poll_four_times(), [Some(1), Some(2), None, None]);
        assert_eq!(polls, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn the_task_of_the_latest_poll_is_woken() {
        let start = Instant::now();
        let mut timer = PollOnWake::new(Box::pin(sleep(Duration::from_secs(1))));
        assert_eq!((&mut timer).now_or_never(), None);

        timeout(Duration::from_secs(9), timer).await.expect("the timer has fired");
        assert_eq!(start.elapsed().as_secs(), 1);
    }
}
