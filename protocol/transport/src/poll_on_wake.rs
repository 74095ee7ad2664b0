//! Skips the polls of a future that has not been woken.
//!
//! `select!` polls all its branches for each event. With a task for each of hundreds of partitions, the state of a branch that is
//! rarely ready has often left the processor's caches by then, and must be loaded again.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::Stream;
use quire_protocol::sync::lock;

/// A future or stream that is polled again only after it has woken its task, or has returned an item.
#[derive(Debug)]
pub struct PollOnWake<T> {
    inner: T,
    signal: Arc<Signal>,
    /// Sets `signal`.
    waker: Waker,
    /// A copy of the signal's task, so that a poll without a wake-up takes no lock.
    task: Waker,
}

#[derive(Debug)]
struct Signal {
    is_woken: AtomicBool,
    task: Mutex<Waker>,
}

impl<T: Unpin> PollOnWake<T> {
    /// Wraps a future or a stream.
    pub fn new(inner: T) -> PollOnWake<T> {
        let task = Waker::noop().clone();
        let signal = Arc::new(Signal { is_woken: AtomicBool::new(true), task: Mutex::new(task.clone()) });
        PollOnWake { inner, waker: Waker::from(Arc::clone(&signal)), signal, task }
    }

    /// Returns the future or stream.
    pub fn get_ref(&self) -> &T {
        &self.inner
    }

    /// Returns the future or stream. The next poll reaches it, because a change may make it ready.
    pub fn get_mut(&mut self) -> &mut T {
        self.signal.is_woken.store(true, Ordering::Release);
        &mut self.inner
    }

    fn poll_if_woken<R>(
        &mut self,
        context: &Context<'_>,
        poll: impl FnOnce(Pin<&mut T>, &mut Context<'_>) -> Poll<R>,
    ) -> Poll<R> {
        // The task is registered first, so that a wake-up after the check reaches it.
        if !self.task.will_wake(context.waker()) {
            self.task = context.waker().clone();
            lock(&self.signal.task).clone_from(&self.task);
        }
        if !self.signal.is_woken.load(Ordering::Acquire) {
            return Poll::Pending;
        }

        // Unlike a store, a swap also acquires the writes before a wake-up that has followed the check.
        self.signal.is_woken.swap(false, Ordering::AcqRel);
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
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        lock(&self.task).wake_by_ref();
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
