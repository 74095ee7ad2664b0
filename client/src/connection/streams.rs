//! Shares a connection's limited streams among partitions, after a reserve for requests.
//!
//! A producer waits until another partition releases an idle stream, so it may have more partitions than
//! streams. A consumer keeps its streams, so one too many is rejected at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, TryAcquireError};

use crate::config::{ClientConfig, PARTITION_STREAMS_MAX};

/// Streams that consumers leave to producers, who can share them; at most half of all.
const PRODUCER_RESERVED_STREAMS: usize = 96;

/// Partitions that a client with these settings may consume at once from one broker.
pub(crate) fn consume_streams_max(config: &ClientConfig) -> usize {
    let all = config.partition_streams.clamp(2, PARTITION_STREAMS_MAX);
    all - PRODUCER_RESERVED_STREAMS.min(all / 2)
}

/// One connection's streams for partitions.
#[derive(Debug)]
pub(crate) struct StreamPool {
    all: Arc<Semaphore>,
    consume: Arc<Semaphore>,
    consume_max: usize,
    /// Callers that wait for a stream.
    waiting: AtomicUsize,
    /// How many streams are being released for callers that wait for one.
    promised: AtomicUsize,
    /// Notified when a caller starts to wait; wakes the longest-idle stream first.
    wanted: Notify,
}

/// A permit for one stream, until it is dropped.
#[derive(Debug)]
pub(crate) struct StreamPermit {
    _all: OwnedSemaphorePermit,
    _consume: Option<OwnedSemaphorePermit>,
}

/// A commitment to release a stream for a waiting caller. Held until the stream is closed.
#[derive(Debug)]
pub(crate) struct PendingRelease(Arc<StreamPool>);

impl StreamPool {
    pub(crate) fn new(config: &ClientConfig) -> Arc<StreamPool> {
        let all = config.partition_streams.clamp(2, PARTITION_STREAMS_MAX);
        let consume_max = consume_streams_max(config);
        Arc::new(StreamPool {
            all: Arc::new(Semaphore::new(all)),
            consume: Arc::new(Semaphore::new(consume_max)),
            consume_max,
            waiting: AtomicUsize::new(0),
            promised: AtomicUsize::new(0),
            wanted: Notify::new(),
        })
    }

    pub(crate) async fn acquire_for_produce(&self) -> StreamPermit {
        StreamPermit { _all: self.acquire().await, _consume: None }
    }

    /// Acquires a permit to consume, waiting only for producers to release one.
    ///
    /// # Errors
    /// Returns the limit if consumers have reached it.
    pub(crate) async fn acquire_for_consume(&self) -> Result<StreamPermit, usize> {
        let consume = Arc::clone(&self.consume).try_acquire_owned().map_err(|_| self.consume_max)?;
        Ok(StreamPermit { _all: self.acquire().await, _consume: Some(consume) })
    }

    /// Whether the next caller must wait for a stream.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.all.available_permits() == 0
    }

    /// Waits until the caller should release its stream for another partition. Cancel-safe.
    pub(crate) async fn release_requested(self: &Arc<Self>) -> PendingRelease {
        loop {
            let wanted = self.wanted.notified();
            if let Some(promise) = self.promise_release() {
                return promise;
            }
            wanted.await;
        }
    }

    async fn acquire(&self) -> OwnedSemaphorePermit {
        match Arc::clone(&self.all).try_acquire_owned() {
            Ok(permit) => return permit,
            Err(TryAcquireError::NoPermits) => {}
            Err(TryAcquireError::Closed) => unreachable!("the semaphore is never closed"),
        }
        let _waiting = WaiterGuard::new(self);
        Arc::clone(&self.all).acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Promises to release a stream, unless every waiting caller has been promised one already.
    fn promise_release(self: &Arc<Self>) -> Option<PendingRelease> {
        let waiting = self.waiting.load(Ordering::Acquire);
        let one_more = |promised| (promised < waiting).then_some(promised + 1);
        self.promised.try_update(Ordering::AcqRel, Ordering::Acquire, one_more).ok()?;
        Some(PendingRelease(Arc::clone(self)))
    }
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        self.0.promised.fetch_sub(1, Ordering::AcqRel);
        // Another caller may have taken the stream, while a new waiter counted on this release.
        if self.0.waiting.load(Ordering::Acquire) > 0 {
            self.0.wanted.notify_one();
        }
    }
}

/// Counts a waiting caller until it is dropped.
struct WaiterGuard<'a>(&'a StreamPool);

impl WaiterGuard<'_> {
    fn new(pool: &StreamPool) -> WaiterGuard<'_> {
        pool.waiting.fetch_add(1, Ordering::AcqRel);
        pool.wanted.notify_one();
        WaiterGuard(pool)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use quire_protocol::limits::GROUP_MEMBER_READS_DEFAULT;

    fn test_pool(partition_streams: usize) -> Arc<StreamPool> {
        StreamPool::new(&ClientConfig { partition_streams, ..ClientConfig::default() })
    }

    /// Brokers assume this for members of groups that do not report what they can read.
    #[test]
    fn a_client_can_consume_so_many_partitions_by_default() {
        assert_eq!(consume_streams_max(&ClientConfig::default()), GROUP_MEMBER_READS_DEFAULT);
    }

    #[tokio::test]
    async fn waiter_gets_a_released_stream() {
        let pool = test_pool(2);
        let (first, _second) = (pool.acquire_for_produce().await, pool.acquire_for_produce().await);
        let (mut one, mut other) = (Box::pin(pool.release_requested()), Box::pin(pool.release_requested()));
        assert!((&mut one).now_or_never().is_none(), "no caller waits");
        assert!((&mut other).now_or_never().is_none());
        let mut third = Box::pin(pool.acquire_for_produce());
        assert!((&mut third).now_or_never().is_none());
        let promise = (&mut one).now_or_never().expect("one is asked for");
        assert!((&mut other).now_or_never().is_none(), "and one only");
        drop((first, promise));
        let third = (&mut third).now_or_never().expect("given up for it");
        assert!((&mut other).now_or_never().is_none());
        drop(third);
    }

    #[tokio::test]
    async fn release_is_requested_again_for_a_later_waiter() {
        let pool = test_pool(2);
        let (first, _second) = (pool.acquire_for_produce().await, pool.acquire_for_produce().await);
        let mut idle = Box::pin(pool.release_requested());
        assert!((&mut idle).now_or_never().is_none());
        let mut third = Box::pin(pool.acquire_for_produce());
        assert!((&mut third).now_or_never().is_none());
        let promise = pool.release_requested().now_or_never().expect("one is asked for");
        drop(first);
        let _third = (&mut third).now_or_never().expect("given up for it");
        let mut fourth = Box::pin(pool.acquire_for_produce());
        assert!((&mut fourth).now_or_never().is_none());
        assert!((&mut idle).now_or_never().is_none(), "a promise is still under way");
        drop(promise);
        assert!((&mut idle).now_or_never().is_some(), "which was not for the fourth");
    }

    #[tokio::test]
    async fn cancelled_waiter_requests_no_release() {
        let pool = test_pool(2);
        let _held = [pool.acquire_for_produce().await, pool.acquire_for_produce().await];
        let mut waiting = Box::pin(pool.acquire_for_produce());
        assert!((&mut waiting).now_or_never().is_none());
        drop(waiting);
        assert!(pool.release_requested().now_or_never().is_none());
    }

    #[tokio::test]
    async fn consumer_waits_for_producers_but_fails_at_its_limit() {
        let pool = test_pool(3);
        let produce = [pool.acquire_for_produce().await, pool.acquire_for_produce().await];
        let _consume = pool.acquire_for_consume().await.expect("one is free");
        let mut another = Box::pin(pool.acquire_for_consume());
        assert!((&mut another).now_or_never().is_none(), "a producer has it");
        drop(produce);
        let _another = another.await.expect("consumers may have two");
        assert_eq!(pool.acquire_for_consume().now_or_never().expect("at once").expect_err("a third"), 2);
        assert!(pool.acquire_for_produce().now_or_never().is_some(), "producers keep theirs");
    }
}
