//! Finds the open transactions that keep committed readers of a partition waiting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{Offset, PartitionIndex};

use super::{Admin, unexpected_response};
use crate::error::Error;
use crate::lookup::offsets::PARTITIONS_PER_REQUEST;
use crate::lookup::position::Position;
use crate::metadata::TopicMetadata;

/// A transaction that has records in a partition, and is neither committed nor aborted there yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenTransaction {
    /// The partition.
    pub partition: PartitionIndex,
    /// The id of the transaction's producer.
    pub producer_id: u64,
    /// The epoch of the transaction's producer.
    pub producer_epoch: u32,
    /// The offset of its first record in the partition. Committed readers stop before the lowest one.
    pub first_offset: Offset,
    /// The time since that record was appended.
    pub age: Duration,
}

impl Admin {
    /// Returns the four oldest open transactions in each partition of a topic, by partition and first offset. Partitions without a
    /// leader are left out.
    ///
    /// # Errors
    /// If the topic does not exist, or a leader does not respond.
    pub async fn open_transactions(&self, topic: &str) -> Result<Vec<OpenTransaction>, Error> {
        let known = self.client.metadata().topic(topic).await?;
        let topic = self.client.metadata().refresh(&known).await?;
        let mut by_leader: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for partition in (0..topic.partitions()).map(PartitionIndex) {
            if let Some(leader) = topic.leadership(partition).and_then(|leadership| leadership.leader) {
                by_leader.entry(leader).or_default().push(partition);
            }
        }
        let chunks = by_leader.values().flat_map(|partitions| partitions.chunks(PARTITIONS_PER_REQUEST));
        let mut open = try_join_all(chunks.map(|chunk| self.open_at_leader(&topic, chunk))).await?.concat();
        open.sort_by_key(|open| (open.partition, open.first_offset));
        Ok(open)
    }

    /// Asks the one leader of these partitions.
    async fn open_at_leader(
        &self,
        topic: &Arc<TopicMetadata>,
        partitions: &[PartitionIndex],
    ) -> Result<Vec<OpenTransaction>, Error> {
        let Some(first) = partitions.first() else { return Ok(Vec::new()) };
        let connection = self.client.metadata().leader(topic, *first).await?;
        let position = |partition: &PartitionIndex| control::PartitionPosition {
            partition: partition.0,
            position: Some(Position::Beginning.to_wire()),
        };
        let body = request::Body::ListOffsets(control::ListOffsetsRequest {
            topic_id: topic.id.as_bytes().to_vec(),
            partitions: partitions.iter().map(position).collect(),
            with_ages: true,
            read_committed: false,
        });
        let response::Body::ListOffsets(answer) = connection.rpc("list offsets", body).await? else {
            return Err(unexpected_response(&connection, "list offsets"));
        };
        let decode = |listed: control::PartitionOffset| {
            listed.open_transactions.into_iter().map(move |open| OpenTransaction {
                partition: PartitionIndex(listed.partition),
                producer_id: open.producer_id,
                producer_epoch: open.producer_epoch,
                first_offset: Offset(open.first_offset),
                age: Duration::from_millis(open.age_ms),
            })
        };
        Ok(answer.partitions.into_iter().flat_map(decode).collect())
    }
}
