//! Keeps long computations of requests off the threads that serve connections.
//!
//! Decoding, handling and encoding a request borrow from its connection, so they cannot move to another thread. Instead the thread
//! hands its other tasks to a spare one for as long as it computes. That takes microseconds, so frequent small requests do without it.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

use crate::budget::Account;

/// Awaits `work`. With an account, each poll takes a thread from it, and does not delay the runtime's other tasks.
///
/// A current-thread runtime cannot hand its tasks over, so there `work` runs like any other future.
pub async fn offload<F: Future>(threads: Option<&Account>, mut work: Pin<&mut F>) -> F::Output {
    let can_hand_over = |_: &_| Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    let Some(threads) = threads.filter(can_hand_over) else { return work.await };
    loop {
        let thread = threads.reserve_briefly().await;
        let polled = poll_fn(|context| Poll::Ready(block_in_place(|| work.as_mut().poll(context)))).await;
        drop(thread);
        match polled {
            Poll::Ready(output) => return output,
            Poll::Pending => wait_for_wake_up().await,
        }
    }
}

/// Suspends the task until a waker that is already registered wakes it.
async fn wait_for_wake_up() {
    let mut next = Poll::Pending;
    poll_fn(|_| std::mem::replace(&mut next, Poll::Ready(()))).await;
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;
    use crate::budget::Budget;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_computation() {
        let account = Budget::new(2, 1).open_account("user");
        let computation = async {
            tokio::task::yield_now().await;
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            receiver.recv_timeout(Duration::from_secs(60))
        };
        let task = tokio::spawn(async move { offload(Some(&account), pin!(computation)).await });
        assert_eq!(task.await.expect("no panic"), Ok(()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn request_holds_a_thread_only_while_it_computes() {
        let budget = Budget::new(2, 1);
        let (account, (sender, receiver)) = (budget.open_account("user"), oneshot::channel());
        let work = pin!(receiver.map(|_| budget.used()));
        let mut request = pin!(offload(Some(&account), work));
        assert_eq!((request.as_mut().now_or_never(), budget.used()), (None, 0));
        let other = account.reserve(1).await;
        sender.send(()).expect("the request waits");
        assert_eq!(request.as_mut().now_or_never(), None);
        drop(other);
        assert_eq!((request.await, budget.used()), (1, 0));
    }

    #[tokio::test]
    async fn current_thread_runtime_computes_in_place() {
        let budget = Budget::new(2, 1);
        assert_eq!(offload(Some(&budget.open_account("user")), pin!(async { budget.used() })).await, 0);
    }
}
