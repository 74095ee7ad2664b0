//! The end of a topic: the stop condition of `--group --no-follow`, and the notice that open transactions hide later records.

use std::collections::{BTreeMap, BTreeSet};

use quire_client::acl::{Operation, ResourceType};
use quire_client::{Client, Error, IsolationLevel, Offset, PartitionIndex, Position, TopicDescription};
use quire_command::group::outstanding::retry_group;
use quire_command::output::{self, counted};
use quire_protocol::CollectBTree;
use quire_protocol::{command, retry};
use tokio::time::timeout;

use super::{LIST_OFFSETS_TIMEOUT, ReadRange};

/// The end offsets at startup, of the non-empty partitions of a topic and of its group's retry topic.
pub(super) struct EndOffsets<'a> {
    client: &'a Client,
    group: &'a str,
    ends: BTreeMap<(String, PartitionIndex), Offset>,
}

impl<'a> EndOffsets<'a> {
    /// Fetches the end offsets from the partition leaders.
    pub(super) async fn fetch(
        client: &'a Client,
        group: &'a str,
        topic: &TopicDescription,
        isolation: IsolationLevel,
    ) -> Result<EndOffsets<'a>, Error> {
        let retries = find_retry_topic(client, group).await?;
        let mut ends = BTreeMap::new();
        for (topic, isolation) in
            retries.iter().map(|it| (it, IsolationLevel::ReadCommitted)).chain([(topic, isolation)])
        {
            let at =
                Vec::from_iter(topic.partitions.iter().map(|partition| (partition.partition, Position::End)));
            let found = client.admin().list_offsets_with(&topic.name, at, isolation).await?;
            let found = found.into_iter().filter(|end| end.offset > end.log_start);
            ends.extend(found.map(|end| ((topic.name.clone(), end.partition), end.offset)));
        }
        Ok(EndOffsets { client, group, ends })
    }

    /// Returns whether the group has committed every end offset, even in other members' partitions.
    pub(super) async fn are_reached(&self) -> bool {
        // After an error, the caller polls again.
        let Ok(group) = self.client.admin().describe_group(self.group).await else {
            return self.ends.is_empty();
        };
        let committed =
            group.offsets.into_iter().map(|it| ((it.topic, it.id.partition), it.offset)).collect_map();
        self.ends.iter().all(|(partition, end)| committed.get(partition).is_some_and(|offset| offset >= end))
    }
}

/// Returns the group's retry topic, if it exists and this member gets it.
async fn find_retry_topic(client: &Client, group: &str) -> Result<Option<TopicDescription>, Error> {
    let (admin, name) = (client.admin(), retry::topic_of(group));
    let topic = match admin.describe_topic_metadata(&name).await {
        Ok(topic) if retry_group(&topic).is_some() => topic,
        Err(error) if error.is_retriable() => return Err(error),
        _ => return Ok(None),
    };
    let check = admin.check_acl(client.principal(), Operation::Read, ResourceType::Topic, &name).await?;
    Ok(check.is_allowed.then_some(topic))
}

/// The number of partitions in which an open transaction stops a committed reader before the end of its range.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HeldPartitions(u64);

impl HeldPartitions {
    /// Looks at the chosen partitions, or at all if none is chosen. A failed lookup finds none.
    pub(crate) async fn find(
        client: &Client,
        topic: &str,
        range: &ReadRange,
        isolation: IsolationLevel,
    ) -> HeldPartitions {
        if isolation != IsolationLevel::ReadCommitted {
            return HeldPartitions::default();
        }
        let held = timeout(LIST_OFFSETS_TIMEOUT, count_held(client, topic, range)).await;
        HeldPartitions(held.ok().and_then(Result::ok).unwrap_or_default() as u64)
    }

    /// Returns the reason why a read stopped at the end of its range.
    pub(crate) fn describe_end(self, has_until: bool) -> &'static str {
        match (self.0, has_until) {
            (0, true) => "stopped by --until",
            (0, false) => "reached the end",
            _ => "stopped at an open transaction",
        }
    }

    /// Prints a notice if there are any.
    pub(crate) fn note(self) {
        if self.0 > 0 {
            let partitions = counted(self.0, "partition");
            output::note(&format!(
                "an open transaction holds back later records in {partitions}: --uncommitted reads them"
            ));
        }
    }
}

async fn count_held(client: &Client, topic: &str, range: &ReadRange) -> Result<usize, Error> {
    let admin = client.admin();
    let partitions: BTreeSet<_> = match range.partitions.is_empty() {
        true => {
            admin.describe_topic_metadata(topic).await?.partitions.iter().map(|it| it.partition).collect_set()
        }
        false => range.partitions.clone(),
    };
    let at = partitions.into_iter().map(|partition| (partition, Position::End));
    let ends = admin.list_offsets_with(topic, at, IsolationLevel::ReadCommitted).await?;
    let held = ends.into_iter().filter(|end| end.offset < end.high_watermark);
    let held =
        held.filter(|end| range.end_offsets.get(&end.partition).is_none_or(|until| end.offset < *until));
    let oldest = held.map(|end| (end.partition, end.offset)).collect_map();
    match range.until {
        _ if oldest.is_empty() => Ok(0),
        None | Some(Position::End) => Ok(oldest.len()),
        Some(Position::Offset(until)) => Ok(oldest.values().filter(|first| **first < until).count()),
        Some(Position::Timestamp(_)) => {
            let partitions = Vec::from_iter(oldest.keys().copied());
            let ranges = admin
                .list_time_range(topic, partitions, range.times(), IsolationLevel::ReadUncommitted)
                .await?;
            Ok(ranges
                .iter()
                .filter(|found| !found.offsets.is_empty() && oldest[&found.partition] < found.offsets.end)
                .count())
        }
        Some(until) => {
            let at: Vec<_> = oldest.keys().map(|partition| (*partition, until)).collect();
            let ends = admin.list_offsets_with(topic, at, IsolationLevel::ReadUncommitted).await?;
            Ok(ends
                .iter()
                .filter(|end| oldest.get(&end.partition).is_some_and(|first| *first < end.offset))
                .count())
        }
    }
}

/// Returns a notice if an open transaction holds back records of this partition, for a command without `--uncommitted`.
pub(crate) async fn held_partition_notice(
    client: &Client,
    topic: &str,
    partition: PartitionIndex,
) -> Option<String> {
    let admin = client.admin();
    let ends = admin.list_offsets_with(topic, [(partition, Position::End)], IsolationLevel::ReadCommitted);
    let ends = timeout(LIST_OFFSETS_TIMEOUT, ends).await.ok()?.ok()?;
    let end = ends.first().filter(|end| end.offset < end.high_watermark)?;
    let flags = format!("--partition {partition} --from {} --uncommitted", end.offset);
    let command = output::advise(command!("consume {}", topic).flags(&flags));
    Some(format!(
        "an open transaction holds back later records in partition {partition}; read them: {command}"
    ))
}
