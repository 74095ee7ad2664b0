//! Reads the records that dead letters name, and compares them with the letters' copies.

use std::collections::{BTreeMap, HashMap};

use quire_client::{
    Client, ConsumeError, ConsumedRecord, Consumer, DeadLetter, IsolationLevel, Offset, PartitionIndex,
    Position, Timestamp,
};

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

/// Keeps a consumer open for each origin, because its letters mostly have ascending offsets.
#[derive(Default)]
pub(super) struct Originals {
    /// Each consumer, with the offset of its last record. The key says whether it reads only committed records.
    consumers: BTreeMap<(String, PartitionIndex, bool), (Consumer, Offset)>,
    created_at: HashMap<String, Option<Timestamp>>,
}

impl Originals {
    /// Looks up the record that `letter` names. Cancel safe.
    pub(super) async fn read(
        &mut self,
        client: &Client,
        letter: &ConsumedRecord,
        origin: &DeadLetter,
    ) -> Result<Original, ConsumeError> {
        if !self.created_at.contains_key(&origin.topic) {
            let created_at = client.admin().topic_created_at(&origin.topic).await?;
            self.created_at.insert(origin.topic.clone(), created_at);
        }
        // A topic that was deleted and created again has other records at the same offsets.
        if origin.is_from_share_group && self.created_at[&origin.topic] > Some(letter.timestamp) {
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

/// Whether a letter has the key and value of its record. A worker pool's always has them.
pub fn has_copy(letter: &ConsumedRecord, origin: &DeadLetter) -> bool {
    !origin.is_from_share_group || letter.key.is_some() || letter.value.is_some()
}

fn agrees_with(letter: &ConsumedRecord, origin: &DeadLetter, found: &ConsumedRecord) -> bool {
    let has_same_content = found.key == letter.key && found.value == letter.value;
    (has_same_content || !has_copy(letter, origin))
        && (origin.is_from_share_group || found.timestamp == origin.timestamp)
}

async fn advance_to(consumer: &mut Consumer, offset: Offset) -> Result<Option<ConsumedRecord>, ConsumeError> {
    loop {
        match consumer.try_next().await? {
            Some(record) if record.offset < offset => {}
            next => return Ok(next.filter(|record| record.offset == offset)),
        }
    }
}
