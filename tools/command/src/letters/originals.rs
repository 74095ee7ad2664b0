//! Reads the records that dead letters name, and compares them with the letters' copies.

use std::collections::{BTreeMap, HashMap};

use quire_client::{
    Client, ConsumeError, ConsumedRecord, Consumer, DeadLetter, ErrorCode, IsolationLevel, Offset,
    PartitionIndex, Position, Timestamp,
};
use quire_protocol::dead_letter::TIMESTAMP_HEADER;

const CONSUMERS_MAX: usize = 64;
const CONSUMER_MEMORY_BYTES: usize = 256 * 1024;
/// A consumer reads across this many offsets to reach a record. For a longer gap, a new consumer starts at the record.
const GAP_MAX: u64 = 1000;

/// The result of reading the offset that a letter names.
pub(super) enum Original {
    Committed(Box<ConsumedRecord>),
    /// The record was aborted, or is not below the last stable offset.
    Uncommitted,
    /// The offset has no record.
    Missing,
    /// The offset belongs to another record than the letter's.
    Different,
}

/// Keeps a consumer open for each origin, because a run reads its originals in ascending order.
#[derive(Default)]
pub(super) struct Originals {
    /// Each consumer, with the offset of its last record. The key says whether it reads only committed records.
    consumers: BTreeMap<(String, PartitionIndex, bool), (Consumer, Offset)>,
    created_at: HashMap<String, Option<Timestamp>>,
    partitions: HashMap<String, u32>,
}

impl Originals {
    /// Returns 0 for a topic that does not exist.
    pub(super) async fn count_partitions(
        &mut self,
        client: &Client,
        topic: &str,
    ) -> Result<u32, ConsumeError> {
        if let Some(known) = self.partitions.get(topic) {
            return Ok(*known);
        }
        let partitions = match client.admin().describe_topic_metadata(topic).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => 0,
            described => described?.partitions.len() as u32,
        };
        self.partitions.insert(topic.to_owned(), partitions);
        Ok(partitions)
    }

    /// Returns whether the origin was deleted and created again after the letter, so that it has other records at the same offsets.
    pub(super) async fn is_replaced(
        &mut self,
        client: &Client,
        letter: &ConsumedRecord,
        origin: &DeadLetter,
    ) -> Result<bool, ConsumeError> {
        if !self.created_at.contains_key(&origin.topic) {
            let created_at = client.admin().topic_created_at(&origin.topic).await?;
            self.created_at.insert(origin.topic.clone(), created_at);
        }
        Ok(self.created_at[&origin.topic] > Some(letter.timestamp))
    }

    /// Looks up the record that `letter` names. Cancel safe.
    pub(super) async fn read(
        &mut self,
        client: &Client,
        letter: &ConsumedRecord,
        origin: &DeadLetter,
    ) -> Result<Original, ConsumeError> {
        // Other letters have their original's timestamp as evidence.
        if (origin.is_from_share_group || !has_copy(letter))
            && self.is_replaced(client, letter, origin).await?
        {
            return Ok(Original::Different);
        }
        // Only the second read tells an uncommitted record from a deleted one.
        for isolation in [IsolationLevel::ReadCommitted, IsolationLevel::ReadUncommitted] {
            let found = match self.read_offset(client, origin, isolation).await {
                Err(ConsumeError::OffsetOutOfRange { .. }) => None,
                found => found?,
            };
            match found {
                None => {}
                Some(found) if !agrees_with(letter, origin, &found) => return Ok(Original::Different),
                Some(found) if isolation == IsolationLevel::ReadCommitted => {
                    return Ok(Original::Committed(Box::new(found)));
                }
                Some(_) => return Ok(Original::Uncommitted),
            }
        }
        Ok(Original::Missing)
    }

    async fn read_offset(
        &mut self,
        client: &Client,
        origin: &DeadLetter,
        isolation: IsolationLevel,
    ) -> Result<Option<ConsumedRecord>, ConsumeError> {
        let id = (origin.topic.clone(), origin.partition, isolation == IsolationLevel::ReadCommitted);
        let offset = origin.offset;
        // After an error or at its end, an old consumer proves nothing about the record.
        if let Some((mut consumer, last)) = self.consumers.remove(&id)
            && (1..=GAP_MAX).contains(&offset.0.saturating_sub(last.0))
            && let Ok(Some(record)) = advance_to(&mut consumer, offset).await
        {
            self.consumers.insert(id, (consumer, offset));
            return Ok(Some(record));
        }
        if self.consumers.len() >= CONSUMERS_MAX {
            self.consumers.pop_last();
        }
        let builder = client
            .consumer()
            .topic(&origin.topic)
            .partitions([origin.partition])
            .from(Position::Offset(offset));
        let builder = builder.isolation_level(isolation).memory_bytes(CONSUMER_MEMORY_BYTES);
        let mut consumer = Box::pin(builder.build()).await?;
        let record = advance_to(&mut consumer, offset).await?;
        self.consumers.insert(id, (consumer, offset));
        Ok(record)
    }
}

/// Whether a letter has the key and value of its record. The share groups of 0.2.0 did not mark their copies.
pub fn has_copy(letter: &ConsumedRecord) -> bool {
    letter.header(TIMESTAMP_HEADER).is_some() || letter.key.is_some() || letter.value.is_some()
}

fn agrees_with(letter: &ConsumedRecord, origin: &DeadLetter, found: &ConsumedRecord) -> bool {
    let has_same_content = found.key == letter.key && found.value == letter.value;
    !has_copy(letter)
        || (has_same_content && (origin.is_from_share_group || found.timestamp == origin.timestamp))
}

async fn advance_to(consumer: &mut Consumer, offset: Offset) -> Result<Option<ConsumedRecord>, ConsumeError> {
    loop {
        match consumer.try_next().await? {
            Some(record) if record.offset < offset => {}
            next => return Ok(next.filter(|record| record.offset == offset)),
        }
    }
}
