//! Processes the topics or groups of a request concurrently, so their changes share syncs and round trips.

use futures_util::stream::{self, StreamExt};
use quire_protocol::limits;

/// Awaits the work for each item, at most [`limits::KAFKA_ITEMS_AT_ONCE`] at a time. The results are in the order of the items.
pub(super) async fn concurrently<T, F: Future>(items: Vec<T>, work: impl Fn(T) -> F) -> Vec<F::Output> {
    let numbered = stream::iter(items.into_iter().enumerate()).map(|(at, item)| {
        let working = work(item);
        async move { (at, working.await) }
    });
    // Unordered, so that one slow item does not keep later ones from starting.
    let mut results: Vec<_> = numbered.buffer_unordered(limits::KAFKA_ITEMS_AT_ONCE).collect().await;
    results.sort_unstable_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn slow_item_blocks_no_others_and_order_is_kept() {
        let (started, gates) = (&Cell::new(0), &[Semaphore::new(0), Semaphore::new(0)]);
        let items: Vec<usize> = (0..limits::KAFKA_ITEMS_AT_ONCE + 5).collect();
        let mut all = Box::pin(tokio::task::unconstrained(concurrently(items.clone(), |item| async move {
            started.set(started.get() + 1);
            drop(gates[item.min(1)].acquire().await);
            item
        })));
        assert!((&mut all).now_or_never().is_none());
        assert_eq!(started.get(), limits::KAFKA_ITEMS_AT_ONCE);
        gates[1].close();
        assert!((&mut all).now_or_never().is_none());
        assert_eq!(started.get(), items.len());
        gates[0].close();
        assert_eq!(all.await, items);
    }
}
