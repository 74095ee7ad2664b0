//! Prepares the heads with which a returning topic gives up its archived records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::try_join_all;
use quire_archive::rewind::Rewind;
use quire_base::budget::{Account, Budget};
use quire_base::offload::offload;
use quire_base::random::random;
use quire_engine::controller::archive::HeadProposal;
use quire_engine::controller::image::Topic;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::sync::lock;
use quire_protocol::{Offset, TopicPartition};
use quire_shard::error::{RequestError, Result};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Archive;

/// Each holds one object in memory.
const REWINDS_AT_ONCE: usize = 4;
/// This is below a client's request timeout.
const TIME_MAX: Duration = Duration::from_secs(15);

pub(super) struct Rewinds {
    permits: Semaphore,
    threads: Account,
    /// The heads that are written and not committed, so that a repeated request continues with the others.
    written: Mutex<BTreeMap<TopicPartition, (Rewind, ArchiveHead)>>,
}

impl Default for Rewinds {
    fn default() -> Rewinds {
        Rewinds {
            permits: Semaphore::new(REWINDS_AT_ONCE),
            threads: Budget::new(REWINDS_AT_ONCE, REWINDS_AT_ONCE).open_account("rewinds"),
            written: Mutex::default(),
        }
    }
}

impl Archive {
    /// Returns a head for each partition whose archive has some of its dropped offsets. The call can be repeated after an error.
    pub async fn rewind(&self, topic: &Topic, dropped: &[Range<Offset>]) -> Result<Vec<HeadProposal>> {
        let image = self.cluster.metadata.image();
        lock(&self.rewinds.written)
            .retain(|id, (rewind, _)| image.archive_head(*id).is_some_and(|head| **head == rewind.head));

        let rewinds =
            Vec::from_iter(topic.partition_ids().zip(dropped).filter_map(|(partition, dropped)| {
                let head = ArchiveHead::clone(
                    image.archive_head(partition).filter(|head| head.end > dropped.start)?,
                );
                let leader_epoch = image.partition(partition)?.leader_epoch;
                Some(self.rewind_partition(Rewind { partition, leader_epoch, head, to: dropped.start }))
            }));
        let finished = timeout(TIME_MAX, try_join_all(rewinds)).await;
        finished.map_err(|_| RequestError::unavailable("not every partition is written yet"))?
    }

    async fn rewind_partition(&self, rewind: Rewind) -> Result<HeadProposal> {
        let Rewind { partition, leader_epoch, .. } = rewind;
        let _permit = self.rewinds.permits.acquire().await;
        let written = lock(&self.rewinds.written).get(&partition).cloned();
        let head = match written {
            Some((earlier, head)) if earlier == rewind => head,
            _ => {
                let now = self.clock.now().timestamp;
                let stored =
                    rewind.store(&**self.bucket()?, &self.cluster_id, now, u64::from_le_bytes(random()));
                offload(Some(&self.rewinds.threads), pin!(stored))
                    .await
                    .map_err(|error| RequestError::unavailable(&error.to_string()))?
            }
        };
        lock(&self.rewinds.written).insert(partition, (rewind, head.clone()));
        Ok(HeadProposal { partition, leader_epoch, head, is_adopted: false })
    }
}
