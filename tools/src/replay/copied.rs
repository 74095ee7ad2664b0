//! `--skip-copied`: finds the records that an earlier run has copied, by the headers of their copies.
//!
//! Source offsets alone cannot continue a failed replay. One destination partition may fail while the others accept later records,
//! and a record that timed out may have been appended.

use std::collections::HashMap;

use quire_client::{
    Client, ConsumeError, ConsumedRecord, Error, IsolationLevel, PartitionIndex, PartitionOffset, Position,
    TopicDescription,
};
use quire_command::offset_list::OffsetList;
use quire_command::output;
use quire_command::replay::copy::{CopyProgress, OFFSET_HEADER, PARTITION_HEADER, TOPIC_HEADER};
use quire_protocol::CollectBTree;

/// The source records that the destination has.
#[derive(Debug, Default)]
pub(super) struct CopiedRecords {
    /// One bit for each offset, by partition and by the offset divided by 64.
    bits: HashMap<(PartitionIndex, u64), u64>,
    /// The destination's offsets before the copies; `None` if a later run cannot search there.
    since: Option<OffsetList>,
}

impl CopiedRecords {
    /// Returns no records, and keeps the destination's end for a later run.
    pub(super) async fn at_end(client: &Client, into: &str) -> CopiedRecords {
        // The replay itself needs only the permission to produce, so a failed lookup does not stop it.
        let ends = match client.admin().describe_topic_metadata(into).await {
            // Compaction removes copies. A later run would send a key's old value again, and skip the newest.
            Ok(topic) if !is_compacted(&topic) => list_ends(client, &topic).await.ok(),
            _ => None,
        };
        let since =
            ends.map(|ends| OffsetList(ends.iter().map(|end| (end.partition, end.offset)).collect_map()));
        CopiedRecords { bits: HashMap::new(), since }
    }

    /// Reads the destination from `since` to its end, and other partitions from their beginning.
    pub(super) async fn find(
        client: &Client,
        into: &str,
        since: &OffsetList,
        source: &str,
    ) -> Result<CopiedRecords, ConsumeError> {
        let mut since = since.clone();
        let topic = client.admin().describe_topic_metadata(into).await?;
        for end in list_ends(client, &topic).await? {
            let start = since.0.entry(end.partition).or_default();
            if *start < end.log_start {
                output::note(&format!(
                    "warning: partition {} of \"{into}\" now begins at offset {}: deleted copies are sent again",
                    end.partition, end.log_start
                ));
                *start = end.log_start;
            }
        }

        // Another producer's open transaction must not hide the copies after it.
        let consumer = client.consumer().topic(into).isolation_level(IsolationLevel::ReadUncommitted);
        let mut consumer = consumer.start_offsets(since.0.clone()).build().await?;
        let mut bits = HashMap::new();
        while let Some(copy) = consumer.try_next().await? {
            if let Some((partition, offset)) = origin_in(source, &copy) {
                *bits.entry((partition, offset / 64)).or_default() |= 1u64 << (offset % 64);
            }
        }
        Ok(CopiedRecords { bits, since: Some(since) })
    }

    pub(super) fn contains(&self, record: &ConsumedRecord) -> bool {
        let offset = record.offset.0;
        self.bits.get(&(record.partition, offset / 64)).is_some_and(|bits| bits & (1 << (offset % 64)) != 0)
    }

    /// Returns the offsets from which a run that continues after `progress` must read the destination.
    pub(super) fn search_start(&self, progress: &CopyProgress) -> Option<OffsetList> {
        let mut since = self.since.clone()?;
        // The copies of an earlier run lie before those of this one, and the next run may need them too.
        if self.bits.is_empty() {
            since.0.extend(&progress.destination_ends);
        }
        Some(since)
    }
}

fn is_compacted(topic: &TopicDescription) -> bool {
    topic.config.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
}

async fn list_ends(client: &Client, topic: &TopicDescription) -> Result<Vec<PartitionOffset>, Error> {
    let ends = topic.partitions.iter().map(|partition| (partition.partition, Position::End));
    client.admin().list_offsets_with(&topic.name, ends, IsolationLevel::ReadUncommitted).await
}

/// Returns the partition and offset of the original, if the last replay of this record was from `source`.
fn origin_in(source: &str, copy: &ConsumedRecord) -> Option<(PartitionIndex, u64)> {
    if copy.header_str(TOPIC_HEADER)? != source {
        return None;
    }
    let partition = PartitionIndex(copy.header_str(PARTITION_HEADER)?.parse().ok()?);
    Some((partition, copy.header_str(OFFSET_HEADER)?.parse().ok()?))
}
