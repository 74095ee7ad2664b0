//! Orders concurrent sends of one record id to different partitions.
//!
//! A client first opens its stream, then searches the other partitions for its ids, and then writes its batch. Of two such attempts, the
//! one that was opened later therefore searches the other's partition while that attempt is open, or after it. The search decides the race:
//!
//! - If the batch has not arrived yet, the leader will refuse it. Its client starts again, and then finds the other record.
//! - If the batch is on its way to the log, the search waits, and then finds it.
//!
//! Both attempts can be refused. Their clients pause for random times, as in optimistic concurrency control. No state outlives an attempt.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use quire_base::tasks::blocking;
use quire_protocol::batch::{BatchHeader, scan_indexed_records};
use quire_protocol::sync::lock;
use quire_protocol::{TopicPartition, limits};
use quire_shard::error::{RequestError, Result};
use tokio::time::{sleep, timeout};

/// An attempt is refused once this many ids were searched while it was open, which bounds its memory.
const SEARCHED_IDS_MAX: usize = 256 * 1024;
/// A search counts as at least this many ids.
const SEARCH_COST_MIN: usize = 64;
/// How long a search waits for batches before it fails with a retriable error.
const WRITE_WAIT_MAX: Duration = Duration::from_millis(1500);
const WRITE_POLL_PAUSE: Duration = Duration::from_millis(1);

/// The attempts to append new ids to the partitions of one broker.
#[derive(Debug, Default)]
pub struct IdRaces {
    hasher: RandomState,
    partitions: Mutex<HashMap<TopicPartition, Attempts>>,
}

#[derive(Debug, Default)]
struct Attempts {
    next_number: u64,
    /// The attempts whose batches have not arrived, by number.
    open: HashMap<u64, Searches>,
    /// The tokens of the batches that have arrived. A batch holds its token until it is written or refused.
    arrived: Vec<Weak<()>>,
}

/// The searches of a partition since an attempt was opened.
#[derive(Debug, Default)]
struct Searches {
    /// The hashes of each search's ids. A collision only repeats an attempt.
    hashes: Vec<Arc<[u64]>>,
    cost: usize,
}

/// An attempt whose batch has not arrived.
#[derive(Debug)]
pub(super) struct OpenAttempt<'a> {
    races: &'a IdRaces,
    partition: TopicPartition,
    number: u64,
}

impl IdRaces {
    /// Starts an attempt. Call it before the client learns that its stream is open.
    pub(super) fn open(&self, partition: TopicPartition) -> OpenAttempt<'_> {
        let mut partitions = lock(&self.partitions);
        let attempts = partitions.entry(partition).or_default();
        attempts.next_number += 1;
        attempts.open.insert(attempts.next_number, Searches::default());
        OpenAttempt { races: self, partition, number: attempts.next_number }
    }

    /// Returns once each earlier attempt with one of these ids is in the log, or will be refused.
    pub(super) async fn settle(&self, partition: TopicPartition, ids: &[Bytes]) -> Result<()> {
        let hashes: Arc<[u64]> = ids.iter().map(|id| self.hasher.hash_one(&id[..])).collect();
        let arrived = lock(&self.partitions).get_mut(&partition).map_or_else(Vec::new, |attempts| {
            attempts.open.values_mut().for_each(|searches| searches.add(&hashes));
            attempts.arrived.clone()
        });

        let writing = async {
            while arrived.iter().any(is_held) {
                sleep(WRITE_POLL_PAUSE).await;
            }
        };
        timeout(WRITE_WAIT_MAX, writing)
            .await
            .map_err(|_| RequestError::unavailable("earlier records with ids are not written yet"))
    }
}

impl OpenAttempt<'_> {
    /// Returns the token that the batch must hold until it is written. Fails with a retriable error if another sender has searched for
    /// one of its ids.
    pub(super) async fn admit(self, header: BatchHeader, batch: &[u8]) -> Result<Arc<()>> {
        let token = Arc::new(());
        let searches = self.on_arrival(&token);
        if searches.cost == 0 {
            return Ok(token);
        }

        let (hasher, batch) = (self.races.hasher.clone(), Bytes::copy_from_slice(batch));
        match blocking(move || searches.may_have_id_of(&hasher, &header, &batch)).await {
            true => Err(RequestError::unavailable(
                "another producer may be sending a record with one of these ids to another partition",
            )),
            false => Ok(token),
        }
    }

    fn on_arrival(&self, token: &Arc<()>) -> Searches {
        let mut partitions = lock(&self.races.partitions);
        let attempts = partitions.get_mut(&self.partition).expect("an open attempt keeps its partition");
        attempts.arrived.push(Arc::downgrade(token));
        // The entry stays until the attempt is dropped, so that the partition's numbers do not start again.
        std::mem::take(attempts.open.get_mut(&self.number).expect("the attempt is open"))
    }
}

impl Drop for OpenAttempt<'_> {
    fn drop(&mut self) {
        let mut partitions = lock(&self.races.partitions);
        if let Some(attempts) = partitions.get_mut(&self.partition) {
            attempts.open.remove(&self.number);
            attempts.arrived.retain(is_held);
        }

        // A batch ends without a call, so the idle partitions are removed before the table would grow.
        if partitions.len() == partitions.capacity() {
            partitions
                .retain(|_, attempts| !attempts.open.is_empty() || attempts.arrived.iter().any(is_held));
        }
    }
}

impl Searches {
    fn add(&mut self, hashes: &Arc<[u64]>) {
        self.cost = self.cost.saturating_add(hashes.len().max(SEARCH_COST_MIN));
        match self.cost > SEARCHED_IDS_MAX {
            true => self.hashes = Vec::new(),
            false => self.hashes.push(Arc::clone(hashes)),
        }
    }

    fn may_have_id_of(&self, hasher: &RandomState, header: &BatchHeader, batch: &[u8]) -> bool {
        let mut own = HashSet::new();
        scan_indexed_records(header, batch, |record| {
            own.extend(record.id.map(|id| hasher.hash_one(id)));
            // The shard refuses a larger batch.
            if own.len() > limits::NEW_IDS_RECORDS_MAX {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        self.cost > SEARCHED_IDS_MAX
            || self.hashes.iter().any(|hashes| hashes.iter().any(|hash| own.contains(hash)))
    }
}

fn is_held(token: &Weak<()>) -> bool {
    token.strong_count() > 0
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use quire_protocol::batch::{BatchBuilder, Compression, Record};
    use quire_protocol::condition::ID_HEADER;
    use quire_protocol::{PartitionIndex, Timestamp, TopicId};

    use super::*;

    fn partition(index: u32) -> TopicPartition {
        TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) }
    }

    async fn admit(attempt: OpenAttempt<'_>, id: &'static str) -> Result<Arc<()>> {
        let mut builder = BatchBuilder::new(Compression::None);
        let record = Record::new("key", "value").with_header(ID_HEADER, Bytes::from(id));
        builder.push(&record, Timestamp(1)).expect("a small record fits");
        let batch = builder.finish().expect("nothing to compress");
        attempt.admit(BatchHeader::check(&batch).expect("it was just built"), &batch).await
    }

    #[tokio::test]
    async fn a_search_refuses_only_the_open_attempts_with_its_ids_in_its_partition() -> Result<()> {
        let races = IdRaces::default();
        let [same, other_id, elsewhere] = [0, 0, 1].map(|index| races.open(partition(index)));
        races.settle(partition(0), &["a".into()]).await?;
        let later = races.open(partition(0));

        assert!(admit(same, "a").await.is_err_and(|error| error.code.is_retriable()));
        admit(other_id, "b").await?;
        admit(elsewhere, "a").await?;
        admit(later, "a").await.map(drop)
    }

    #[tokio::test]
    async fn a_search_waits_for_a_batch_that_is_on_its_way_to_the_log() -> Result<()> {
        let (races, ids) = (IdRaces::default(), ["a".into()]);
        let token = admit(races.open(partition(0)), "a").await?;
        let mut search = pin!(races.settle(partition(0), &ids));
        assert!(search.as_mut().now_or_never().is_none());
        drop(token);
        search.await
    }

    #[tokio::test]
    async fn an_attempt_that_has_forgotten_searches_is_refused() -> Result<()> {
        let races = IdRaces::default();
        let attempt = races.open(partition(0));
        for _ in 0..=SEARCHED_IDS_MAX / SEARCH_COST_MIN {
            races.settle(partition(0), &["a".into()]).await?;
        }
        assert!(admit(attempt, "b").await.is_err());
        Ok(())
    }
}
