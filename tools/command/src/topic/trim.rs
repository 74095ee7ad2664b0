//! Plans the deletion of a topic's oldest records.

use std::collections::{BTreeMap, BTreeSet};

use quire_client::{Client, Offset, PartitionIndex, PartitionOffset, Position, TopicDescription};
use quire_protocol::CollectBTree;

use crate::connect;
use crate::failure::Failure;
use crate::flags::PartitionRange;
use crate::needs::{self, Needs, Records, Removal};
use crate::output::counted;
use crate::position::reject_time_as_offset;

/// The result of a trim's dry run.
#[derive(Debug)]
pub struct TrimPlan {
    topic: String,
    partitions: Vec<PartitionTrim>,
}

/// The effect of a trim on one partition.
#[derive(Debug)]
#[non_exhaustive]
pub struct PartitionTrim {
    pub partition: PartitionIndex,
    /// The log start offset before the trim.
    pub log_start: Offset,
    /// The log start offset after the trim. It is below the requested one if that lies behind an open transaction.
    pub new_log_start: Offset,
    requested: Offset,
    high_watermark: Offset,
}

impl PartitionTrim {
    /// Counts the offsets that the trim removes.
    pub fn deleted_records(&self) -> u64 {
        self.new_log_start.since(self.log_start)
    }
}

impl TrimPlan {
    /// Resolves `before` in the partitions of `ranges`, or in all if there are none, and runs the trim as a dry run.
    ///
    /// # Errors
    /// If a partition does not exist, or the broker would refuse the trim.
    pub async fn new(
        client: &Client,
        topic: &TopicDescription,
        before: Position,
        ranges: &[PartitionRange],
    ) -> Result<TrimPlan, Failure> {
        let unchanged = |at: PartitionOffset| PartitionTrim {
            partition: at.partition,
            log_start: at.log_start,
            new_log_start: at.log_start,
            requested: at.offset,
            high_watermark: at.high_watermark,
        };
        let partitions =
            resolve_offsets(client, topic, before, ranges).await?.into_iter().map(unchanged).collect();
        let mut plan = TrimPlan { topic: topic.name.clone(), partitions };
        let starts = client.admin().plan_trim(&topic.name, plan.requests()).await;
        plan.set_log_starts(&starts.map_err(|error| connect::existing_topic_failure(&topic.name, error))?);
        Ok(plan)
    }

    /// Returns who still needs the records.
    pub async fn find_needs(&self, client: &Client) -> Needs {
        let ranges = self.partitions.iter().map(|at| (at.partition, at.log_start..at.new_log_start));
        let records = [Records::within(&self.topic, ranges)];
        needs::find(&client.admin(), Removal::Trim, &records).await
    }

    /// Deletes the records, and updates the plan with the log start offsets that result.
    ///
    /// # Errors
    /// If a request fails. Records of other partitions may have been deleted.
    pub async fn apply(&mut self, client: &Client) -> Result<(), Failure> {
        let starts = client.admin().trim_topic(&self.topic, self.requests()).await;
        self.set_log_starts(&starts.map_err(|error| connect::existing_topic_failure(&self.topic, error))?);
        Ok(())
    }

    /// Returns every selected partition.
    pub fn partitions(&self) -> &[PartitionTrim] {
        &self.partitions
    }

    /// Returns the partitions that lose records.
    pub fn changed(&self) -> impl Iterator<Item = &PartitionTrim> {
        self.partitions.iter().filter(|at| at.deleted_records() > 0)
    }

    /// Counts the offsets that the trim removes from all partitions.
    pub fn deleted_records(&self) -> u64 {
        self.partitions.iter().map(PartitionTrim::deleted_records).sum()
    }

    /// Returns whether the position is the end of a partition, so that a later trim can also delete records that arrive until then.
    pub fn reaches_log_end(&self) -> bool {
        self.partitions.iter().any(|at| at.requested >= at.high_watermark)
    }

    /// Describes the records before the position that stay, because of an open transaction.
    pub fn kept_note(&self) -> Option<String> {
        let kept: u64 = self.partitions.iter().map(|at| at.requested.since(at.new_log_start)).sum();
        (kept > 0).then(|| {
            format!(
                "{} before that position stay: a trim stops at an open transaction",
                counted(kept, "record")
            )
        })
    }

    fn requests(&self) -> Vec<(PartitionIndex, Offset)> {
        let older = self.partitions.iter().filter(|at| at.requested > at.log_start);
        older.map(|at| (at.partition, at.requested)).collect()
    }

    fn set_log_starts(&mut self, starts: &BTreeMap<PartitionIndex, Offset>) {
        for at in &mut self.partitions {
            at.new_log_start = starts.get(&at.partition).copied().unwrap_or(at.log_start);
        }
    }
}

/// Resolves `before` in each partition, clamping an out-of-range offset.
async fn resolve_offsets(
    client: &Client,
    topic: &TopicDescription,
    before: Position,
    ranges: &[PartitionRange],
) -> Result<Vec<PartitionOffset>, Failure> {
    let partitions: BTreeSet<PartitionIndex> = match ranges.is_empty() {
        true => topic.partitions.iter().map(|partition| partition.partition).collect_set(),
        false => ranges.iter().flat_map(PartitionRange::partitions).collect_set(),
    };
    let (requested, position) = match before {
        Position::Offset(offset) => (Some(offset), Position::End),
        position => (None, position),
    };
    let at: Vec<_> = partitions.into_iter().map(|partition| (partition, position)).collect();
    let found = client.admin().list_offsets(&topic.name, at).await;
    let mut found = found.map_err(|error| connect::existing_topic_failure(&topic.name, error))?;
    reject_time_as_offset(before, |requested| found.iter().any(|at| at.high_watermark >= requested))?;
    if let Some(requested) = requested {
        for partition in &mut found {
            partition.offset =
                requested.clamp(partition.log_start, partition.high_watermark.max(partition.log_start));
        }
    }
    Ok(found)
}
