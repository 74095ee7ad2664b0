//! The stop condition of `--group --no-follow`: the group has committed the end offsets seen at startup.

use std::collections::BTreeMap;

use quire_client::{Client, Error, Offset, PartitionIndex, Position, TopicDescription};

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
    ) -> Result<EndOffsets<'a>, Error> {
        let at = topic.partitions.iter().map(|partition| (partition.partition, Position::End));
        let ends = client.admin().list_offsets(&topic.name, at).await?;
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
