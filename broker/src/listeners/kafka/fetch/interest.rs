//! What a connection keeps between its fetches: its subscriptions to partitions, and how far the disk was asked ahead.
//!
//! A subscription stays until its partition changes. A poll of a thousand quiet partitions therefore registers nothing but its timer, and
//! a change costs one look at one partition.

use std::collections::{HashMap, HashSet};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quire_protocol::TopicPartition;

use crate::handlers::authorized::ReadablePartition;
use crate::handlers::reading::Ahead;

/// So many partitions are kept beside twice those of a fetch: clients leave out those whose records they still hold.
const SPARE_PARTITIONS: usize = 64;

#[derive(Default)]
pub(in crate::listeners::kafka) struct Interest {
    watched: HashSet<TopicPartition>,
    /// One for each watched partition; it ends with the partition's next change.
    changes: FuturesUnordered<BoxFuture<'static, TopicPartition>>,
    pub(super) ahead: HashMap<TopicPartition, Ahead>,
}

impl Interest {
    /// Forgets everything once most of it is about partitions that are not fetched any more.
    pub(super) fn shrink_to(&mut self, partitions: usize) {
        if self.watched.len().max(self.ahead.len()) > 2 * partitions + SPARE_PARTITIONS {
            *self = Interest::default();
        }
    }

    /// Call it before looking at the partition: every change from here on is reported.
    pub(super) fn watch(&mut self, partition: &ReadablePartition<'_>) {
        let id = partition.id();
        if self.watched.insert(id) {
            let mut changes = partition.changes();
            self.changes.push(Box::pin(async move {
                // The end of the partition is a change too.
                let _ = changes.changed().await;
                id
            }));
        }
    }

    /// Waits for a change; returns the changed partitions, sorted. They are not watched any more. Cancel-safe.
    pub(super) async fn changed(&mut self) -> Vec<TopicPartition> {
        let Some(first) = self.changes.next().await else { return std::future::pending().await };
        let mut changed = vec![first];
        changed.extend(std::iter::from_fn(|| self.changes.next().now_or_never().flatten()));
        changed.iter().for_each(|id| _ = self.watched.remove(id));
        changed.sort_unstable();
        changed
    }
}
