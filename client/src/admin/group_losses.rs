//! A group's losses: the records that it has passed without processing them.

use std::ops::Range;

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};

use super::Admin;
use crate::error::Error;
use crate::group::coordinator::wrong_response_error;
use crate::group::membership::encode_partitions;

/// The records of one partition that a group has passed without processing them. The group's coordinator stores the loss until it is
/// [dismissed](Admin::dismiss_group_losses).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupLoss {
    /// The topic's name.
    pub topic: String,
    /// The topic's id and the partition.
    pub id: TopicPartition,
    /// Why the group did not get the records.
    pub cause: LossCause,
    /// From the first lost offset to the end of the last.
    pub offsets: Range<Offset>,
    /// How many of these offsets were lost. Compaction and transactions can leave offsets without a record.
    pub records: u64,
    /// When the latest of them was lost.
    pub at: Timestamp,
}

/// Why a group did not get records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossCause {
    /// Retention or a trim has deleted the records.
    Deleted,
    /// Compaction has removed tombstones among the offsets, so the group may keep deleted keys.
    Tombstones,
    /// A Kafka consumer has started after the records, because the group had no committed offset. The log may still have them.
    Start,
}

impl LossCause {
    /// Returns the name that JSON output uses.
    pub fn name(self) -> &'static str {
        match self {
            LossCause::Deleted => "deleted",
            LossCause::Tombstones => "tombstones",
            LossCause::Start => "start",
        }
    }
}

impl Admin {
    /// Dismisses these losses from a group's [report](Admin::group_report). A loss that has grown since that report stays.
    ///
    /// # Errors
    /// If there is no such group, or its coordinator is unreachable.
    pub async fn dismiss_group_losses(&self, group: &str, losses: &[GroupLoss]) -> Result<(), Error> {
        let Some(until) = losses.iter().map(|loss| loss.at).max() else { return Ok(()) };
        let body = request::Body::DismissLosses(control::DismissLossesRequest {
            group: group.to_owned(),
            partitions: encode_partitions(losses.iter().map(|loss| loss.id)),
            until: until.0,
        });
        match self.call_coordinator(group, "dismiss losses", body).await? {
            response::Body::DismissLosses(_) => Ok(()),
            _ => Err(wrong_response_error("dismiss losses")),
        }
    }
}

pub(super) fn decode_loss(loss: &control::GroupLoss) -> Option<GroupLoss> {
    Some(GroupLoss {
        topic: loss.topic.clone(),
        id: decode_partition(&loss.topic_id, loss.partition)?,
        cause: match loss.cause() {
            control::LossCause::Deleted => LossCause::Deleted,
            control::LossCause::Tombstones => LossCause::Tombstones,
            control::LossCause::Start => LossCause::Start,
        },
        offsets: Offset(loss.from)..Offset(loss.to),
        records: loss.records,
        at: Timestamp(loss.at),
    })
}

pub(super) fn decode_unknown_start(start: &control::UnknownStart) -> Option<(TopicPartition, Offset)> {
    Some((decode_partition(&start.topic_id, start.partition)?, Offset(start.end)))
}

fn decode_partition(topic_id: &[u8], partition: u32) -> Option<TopicPartition> {
    Some(TopicPartition { topic: TopicId::from_slice(topic_id)?, partition: PartitionIndex(partition) })
}
