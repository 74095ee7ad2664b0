//! Spawns and joins boxed work.
//!
//! tokio's task harness and `FuturesUnordered` are compiled again for each type of future or closure, with about a hundred
//! functions each time. Boxed work has one type, at the price of an allocation. For a `JoinSet`, call `boxed` on the future.
//! Code that runs for each produce or fetch request calls tokio directly.

use std::any::Any;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;

/// Starts a task, as [`tokio::spawn`] does.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Starts `work` on tokio's blocking pool at once. The future fails if the work panics, or the runtime stops first.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let task = spawn_blocking_boxed(Box::new(move || Box::new(work())));
    async move { Ok(*task.await?.downcast().expect("the work returns this type")) }
}

/// Runs `work` on tokio's blocking pool, and passes its panic on to the caller.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    spawn_blocking(work).await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

/// Awaits all futures concurrently, and returns their outputs in the order of the futures.
pub fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let mut boxed = Vec::new();
    for future in futures {
        boxed.push(future.boxed());
    }
    Box::pin(collect_outputs(boxed))
}

fn spawn_blocking_boxed(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

async fn collect_outputs<T: Send>(futures: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    let mut outputs = Vec::new();
    outputs.resize_with(futures.len(), || None);
    let mut stores = Vec::with_capacity(futures.len());
    for (future, output) in futures.into_iter().zip(&mut outputs) {
        stores.push(async move { *output = Some(future.await) }.boxed());
    }
    futures_util::future::join_all(stores).await;
    outputs.into_iter().map(|output| output.expect("every future has finished")).collect()
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn outputs_keep_their_order_if_a_later_future_finishes_first() {
        let (sender, receiver) = oneshot::channel();
        let first = async { receiver.await.map(|()| 1).ok() }.boxed();
        let second = async { sender.send(()).map(|()| 2).ok() }.boxed();
        assert_eq!(join_all([first, second]).await, [Some(1), Some(2)]);
    }

    #[tokio::test]
    async fn blocking_work_runs_without_being_awaited() {
        let (sender, receiver) = oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(receiver.await, Ok(7));
    }

    #[tokio::test]
    async fn blocking_work_returns_its_output_or_its_panic() {
        assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");
        assert!(spawn_blocking::<()>(|| panic!("on purpose")).await.unwrap_err().is_panic());
    }
}
