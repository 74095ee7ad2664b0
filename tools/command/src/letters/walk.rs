//! Reads the outstanding letters of each partition in order, to find those that a run passes over, and to count them.

use std::collections::BTreeMap;

use quire_client::{
    Client, ConsumeError, ConsumedRecord, Consumer, IsolationLevel, Offset, PartitionIndex, Position,
};
use quire_protocol::sent_letters::{self, SentLetters};

use super::topic::{LetterTopic, SentByPartition};
use crate::advice;
use crate::failure::Failure;

const CONSUMERS_MAX: usize = 64;
const CONSUMER_MEMORY_BYTES: usize = 1024 * 1024;

/// The positions of a run in its dead-letter topic. None is before the committed offset, so the brokers delete no letter that it needs.
#[derive(Default)]
pub(super) struct Walk {
    positions: BTreeMap<PartitionIndex, Offset>,
    consumers: BTreeMap<PartitionIndex, Consumer>,
}

impl Walk {
    /// Returns a partition's next outstanding letter, or `None` at its end.
    ///
    /// # Errors
    /// Also at an unreadable batch, whose letters can neither be sent nor appended again.
    pub(super) async fn next(
        &mut self,
        client: &Client,
        topic: &LetterTopic,
        partition: PartitionIndex,
    ) -> Result<Option<ConsumedRecord>, Failure> {
        if !self.consumers.contains_key(&partition) {
            if self.consumers.len() >= CONSUMERS_MAX {
                self.consumers.pop_last();
            }
            let committed = topic.finished(partition).next_offset();
            let start = self.positions.get(&partition).map_or(committed, |position| committed.max(*position));
            self.consumers.insert(partition, open(client, topic, partition, start, None).await?);
        }

        let consumer = self.consumers.get_mut(&partition).expect("it was opened above");
        let none = SentLetters::default();
        let finished = topic.committed.get(&partition).unwrap_or(&none);
        loop {
            match consumer.next().await.transpose() {
                Ok(None) => return Ok(None),
                Ok(Some(record)) if finished.contains(record.offset) => {}
                Ok(Some(record)) => {
                    self.positions.insert(partition, Offset(record.offset.0 + 1));
                    return Ok(Some(record));
                }
                Err(ConsumeError::UnreadableBatch { base_offset, last_offset, .. })
                    if finished.unfinished(base_offset..Offset(last_offset.0 + 1)) == 0 => {}
                Err(error) => return Err(explain(topic, error)),
            }
        }
    }
}

/// Counts the outstanding letters by reading them. Returns the progress of the partitions whose stored gaps are wrong, as they are
/// after an aborted transaction or a reset.
pub(super) async fn correct_gaps(client: &Client, topic: &LetterTopic) -> Result<SentByPartition, Failure> {
    let positions = Vec::from_iter(topic.logs().keys().map(|partition| (*partition, Position::End)));
    let ends =
        client.admin().list_offsets_with(topic.name(), positions, IsolationLevel::ReadCommitted).await?;

    let mut corrected = SentByPartition::new();
    for end in ends {
        let stored = topic.finished(end.partition);
        let start = stored.next_offset();
        if start >= end.offset {
            continue;
        }

        let mut consumer = open(client, topic, end.partition, start, Some(end.offset)).await?;
        let (mut letters, mut position) = (0, start);
        while let Some(record) = consumer.next().await {
            let offsets = match record {
                Ok(record) => record.offset..Offset(record.offset.0 + 1),
                Err(ConsumeError::UnreadableBatch { base_offset, last_offset, .. }) => {
                    base_offset.max(position)..Offset(last_offset.0 + 1)
                }
                Err(error) => return Err(error.into()),
            };
            position = offsets.end;
            letters += stored.unfinished(offsets);
            tokio::task::coop::consume_budget().await;
        }

        let mut counted = stored.clone();
        counted.set_outstanding(end.offset, letters);
        if counted != stored {
            corrected.insert(end.partition, counted);
        }
    }
    Ok(corrected)
}

async fn open(
    client: &Client,
    topic: &LetterTopic,
    partition: PartitionIndex,
    start: Offset,
    end: Option<Offset>,
) -> Result<Consumer, ConsumeError> {
    let builder = client.consumer().topic(topic.name()).partitions([partition]).from(Position::Offset(start));
    let builder = builder.until(end.map_or(Position::End, Position::Offset));
    Box::pin(
        builder.isolation_level(IsolationLevel::ReadCommitted).memory_bytes(CONSUMER_MEMORY_BYTES).build(),
    )
    .await
}

fn explain(topic: &LetterTopic, error: ConsumeError) -> Failure {
    let ConsumeError::UnreadableBatch { partition, last_offset, .. } = &error else { return error.into() };
    let (name, group) = (topic.name(), sent_letters::group_of(topic.name()));
    let reset = advice!(
        "group reset {} --topic {} --partition {} --to {}",
        group,
        name,
        partition,
        last_offset.0 + 1
    );
    Failure::failed(error.to_string())
        .hint("the letters after that batch stay outstanding, because a run cannot pass it over")
        .hint(format!("finish the letters before it, and then give it up: {reset}"))
}
