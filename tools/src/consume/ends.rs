//! The end of a topic: the stop condition of `--group --no-follow`, and the notice that open transactions hide later records.

use std::collections::{BTreeMap, BTreeSet};

use quire_client::{Client, Error, IsolationLevel, Offset, PartitionIndex, Position, TopicDescription};
use quire_command::flags::PartitionRange;
use quire_command::output::{self, counted};
use tokio::time::timeout;

use super::LIST_OFFSETS_TIMEOUT;

/// The end offsets of a topic's non-empty partitions at startup.
pub(super) struct EndOffsets<'a> {
    client: &'a Client,
    group: &'a str,
    topic: String,
    ends: BTreeMap<PartitionIndex, Offset>,
}

impl<'a> EndOffsets<'a> {
    /// Fetches the end offsets from the partition leaders.
    pub(super) async fn fetch(
        client: &'a Client,
        group: &'a str,
        topic: &TopicDescription,
        isolation: IsolationLevel,
    ) -> Result<EndOffsets<'a>, Error> {
        let at = topic.partitions.iter().map(|partition| (partition.partition, Position::End));
        let ends = client.admin().list_offsets_with(&topic.name, at, isolation).await?;
        let ends = ends.into_iter().filter(|end| end.offset > end.log_start);
        let ends = ends.map(|end| (end.partition, end.offset)).collect();
        Ok(EndOffsets { client, group, topic: topic.name.clone(), ends })
    }

    /// Returns whether the group has committed every end offset, even in other members' partitions.
    pub(super) async fn are_reached(&self) -> bool {
        // After an error, the caller polls again.
        let Ok(group) = self.client.admin().describe_group(self.group).await else {
            return self.ends.is_empty();
        };
        let ours = group.offsets.iter().filter(|offset| offset.topic == self.topic);
        let committed: BTreeMap<_, _> = ours.map(|offset| (offset.id.partition, offset.offset)).collect();
        self.ends.iter().all(|(partition, end)| committed.get(partition).is_some_and(|offset| offset >= end))
    }
}

/// Prints a notice if open transactions keep the end of some of the chosen partitions from committed readers.
pub(super) async fn note_open_transactions(client: &Client, topic: &str, chosen: &[PartitionRange]) {
    let Ok(Ok(open)) = timeout(LIST_OFFSETS_TIMEOUT, client.admin().open_transactions(topic)).await else {
        return;
    };
    let mut partitions: BTreeSet<_> = open.iter().map(|open| open.partition).collect();
    if !chosen.is_empty() {
        partitions =
            chosen.iter().flat_map(PartitionRange::partitions).filter(|it| partitions.contains(it)).collect();
    }
    if !partitions.is_empty() {
        let partitions = counted(partitions.len() as u64, "partition");
        output::note(&format!(
            "an open transaction holds back later records in {partitions}: --uncommitted reads them"
        ));
    }
}
