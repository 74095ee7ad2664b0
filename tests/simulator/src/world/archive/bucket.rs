//! A bucket in virtual time: requests are slow, fail before or after their effect, and take effect after their sender has gone.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use quire_archive::{Bucket, BucketError, BucketErrorKind, BucketFuture, MemoryBucket};
use quire_engine::Time;
use quire_protocol::CollectBTree;

use crate::rng::Rng;

/// A stale list lacks the changes of this time.
const LIST_LAG: Duration = Duration::from_millis(400);

#[derive(Debug)]
pub(super) struct SimBucket {
    /// The objects, without delays and faults.
    pub(super) contents: MemoryBucket,
    state: Mutex<Requests>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    Healthy,
    Faulty,
    Away,
}

/// A put or a delete.
#[derive(Debug, Clone)]
pub(super) struct Change {
    pub(super) name: String,
    pub(super) bytes: Option<Bytes>,
    at: Time,
}

#[derive(Debug)]
struct Requests {
    now: Time,
    rng: Rng,
    service: Service,
    under_way: Vec<Change>,
    recent: Vec<Change>,
}

impl SimBucket {
    pub(super) fn new(rng: Rng) -> SimBucket {
        let state = Requests {
            now: Time::ZERO,
            rng,
            service: Service::Healthy,
            under_way: Vec::new(),
            recent: Vec::new(),
        };
        SimBucket { contents: MemoryBucket::new(), state: Mutex::new(state) }
    }

    /// Sets the time. Applies the changes that have arrived, and returns them.
    pub(super) fn advance(&self, now: Time, service: Service) -> Vec<Change> {
        let mut state = self.lock();
        (state.now, state.service) = (now, service);
        let arrived = Vec::from_iter(state.under_way.extract_if(.., |change| change.at <= now));
        arrived.iter().for_each(|change| self.contents.set(&change.name, change.bytes.clone()));
        state.recent.retain(|change| now.since(change.at) < LIST_LAG);
        state.recent.extend(arrived.iter().cloned());
        arrived
    }

    fn lock(&self) -> MutexGuard<'_, Requests> {
        self.state.lock().expect("a panic ends the run")
    }

    async fn request(&self, change: Option<(&str, Option<Bytes>)>) -> Result<(), BucketError> {
        let (ends_at, fails) = self.lock().start(change);
        wait_for(|| (self.lock().now >= ends_at).then_some(())).await;
        if fails { Err(BucketError::new(BucketErrorKind::Unavailable, "the bucket fails")) } else { Ok(()) }
    }
}

impl Requests {
    /// Returns when the request ends, and whether it fails.
    fn start(&mut self, change: Option<(&str, Option<Bytes>)>) -> (Time, bool) {
        let is_faulty = self.service == Service::Faulty;
        let longest = Duration::from_millis(if is_faulty && self.rng.chance(30) { 1500 } else { 30 });
        let ends_at = self.now + self.rng.latency(Duration::from_millis(1), longest);
        let fails = self.service == Service::Away || (is_faulty && self.rng.chance(30));
        if let Some((name, bytes)) = change.filter(|_| !fails || (is_faulty && self.rng.chance(500))) {
            let delay =
                if fails { self.rng.latency(Duration::ZERO, Duration::from_secs(2)) } else { Duration::ZERO };
            self.under_way.push(Change { name: name.to_owned(), bytes, at: ends_at + delay });
        }
        (ends_at, fails)
    }
}

impl Bucket for SimBucket {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BucketFuture<'a, ()> {
        Box::pin(self.request(Some((name, Some(parts.concat().into())))))
    }

    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes> {
        Box::pin(async move {
            self.request(None).await?;
            self.contents.get(name, range).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        Box::pin(async move {
            self.request(None).await?;
            let names = self.contents.list(prefix).await?;
            let mut is_listed = names.into_iter().map(|name| (name, true)).collect_map();
            let mut state = self.lock();
            if state.service == Service::Faulty && state.rng.chance(200) {
                let missed = state.recent.iter().rev().filter(|change| change.name.starts_with(prefix));
                is_listed.extend(missed.map(|change| (change.name.clone(), change.bytes.is_none())));
            }
            Ok(is_listed.into_iter().filter(|(_, is_listed)| *is_listed).map(|(name, _)| name).collect())
        })
    }

    fn list_folders<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        self.contents.list_folders(prefix)
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(self.request(Some((name, None))))
    }
}

/// Waits until `ready` has a value. The world polls every future at every tick.
pub(super) fn wait_for<T>(ready: impl Fn() -> Option<T>) -> impl Future<Output = T> {
    poll_fn(move |context| {
        // Some combinators poll only the futures that were woken.
        context.waker().wake_by_ref();
        ready().map_or(Poll::Pending, Poll::Ready)
    })
}

pub(super) fn poll_once<F: Future + ?Sized>(future: Pin<&mut F>) -> Option<F::Output> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// Runs a future that uses only [`SimBucket::contents`].
pub(super) fn at_once<T>(future: impl Future<Output = T>) -> T {
    poll_once(pin!(future)).expect("a bucket in memory never waits")
}
