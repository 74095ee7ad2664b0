//! State that a connection keeps between fetches: its subscriptions to partition changes, its read-ahead and its quota.
//!
//! A subscription lasts until its partition changes. A poll of a thousand idle partitions therefore registers
//! only its timer, and a change costs one check of one partition.

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quire_handlers::authorized::ReadablePartition;
use quire_handlers::caller::Caller;
use quire_handlers::group_gaps::GapReporter;
use quire_handlers::reading::{ArchiveCursor, ReadAheadState};
use quire_handlers::throttle::Throttle;
use quire_protocol::TopicPartition;
use quire_protocol::quota::QuotaKind;
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::task::coop::unconstrained;

/// State is kept for twice the partitions of a fetch plus this many, because clients omit partitions whose
/// records they still buffer.
const SPARE_PARTITIONS: usize = 64;

/// The keys are partitions that this broker has, and brokers choose their ids. So the hash needs no secret.
#[derive(Default)]
pub(crate) struct FetchState {
    watched: FxHashSet<TopicPartition>,
    /// One future for each watched partition; it completes at the partition's next change.
    changes: FuturesUnordered<BoxFuture<'static, TopicPartition>>,
    pub(super) ahead: FxHashMap<TopicPartition, ReadAheadState>,
    pub(super) cursors: FxHashMap<TopicPartition, ArchiveCursor>,
    /// Only for the partitions in which the client has read in a gap.
    pub(super) gaps: FxHashMap<TopicPartition, GapReporter>,
    /// `None` before the first fetch, and during a fetch.
    pub(crate) throttle: Option<Throttle>,
}

impl FetchState {
    /// Takes the quota on fetched bytes for one request, which puts it back.
    pub(crate) fn take_throttle(&mut self, caller: &Caller, client_id: &str) -> Throttle {
        let mut throttle =
            self.throttle.take().unwrap_or_else(|| Throttle::new(caller, QuotaKind::ConsumeBytes, client_id));
        throttle.set_client_id(client_id);
        throttle
    }

    /// Clears the state once most of it concerns partitions that are no longer fetched. Returns whether it did.
    pub(super) fn shrink_to(&mut self, partitions: usize) -> bool {
        let is_oversized = self.watched.len().max(self.ahead.len()) > 2 * partitions + SPARE_PARTITIONS;
        if is_oversized {
            let mut cursors = std::mem::take(&mut self.cursors);
            cursors.retain(|_, cursor| !cursor.is_expired());
            *self = FetchState { cursors, throttle: self.throttle.take(), ..FetchState::default() };
        }
        is_oversized
    }

    /// Subscribes to the partition's next change. Call before reading its state, so that no change is missed.
    pub(super) fn watch_partition(&mut self, partition: &ReadablePartition<'_>) {
        let id = partition.id();
        if self.watched.insert(id) {
            let mut changes = partition.changes();
            self.changes.push(Box::pin(async move {
                // The closing of the partition counts as a change.
                let _ = changes.changed().await;
                id
            }));
        }
    }

    /// Waits for a change and returns the changed partitions in order. Stops watching them. Cancel-safe.
    pub(super) async fn wait_for_changes(&mut self) -> Vec<TopicPartition> {
        let Some(first) = self.changes.next().await else { return std::future::pending().await };
        self.collect_changes(vec![first])
    }

    /// Like [`FetchState::wait_for_changes`], but returns at once.
    pub(super) fn take_changes(&mut self) -> Vec<TopicPartition> {
        self.collect_changes(Vec::new())
    }

    fn collect_changes(&mut self, mut changed: Vec<TopicPartition>) -> Vec<TopicPartition> {
        // The task's budget would hide changes, and a fetch that does not wait would return without their records.
        changed.extend(std::iter::from_fn(|| unconstrained(self.changes.next()).now_or_never().flatten()));
        changed.iter().for_each(|id| _ = self.watched.remove(id));
        changed.sort_unstable();
        changed
    }
}
