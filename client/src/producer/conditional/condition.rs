//! The condition of an append, and the partition that it applies to.

use bytes::Bytes;
use quire_protocol::batch::Record;
use quire_protocol::condition::AppendCondition;
use quire_protocol::{Offset, PartitionIndex, limits};

use crate::error::Error;
use crate::lookup::leader_requests::check_key_len;

/// The state that a partition must have for [`Producer::send_if`](crate::Producer::send_if) to append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    pub(super) expected: AppendCondition,
    /// `None` leaves the choice to the partitioner.
    partition: Option<PartitionIndex>,
    /// The count by which the caller has chosen the partition.
    pub(in crate::producer) partition_count: Option<u32>,
}

impl Condition {
    /// The partition ends at `offset`, which the first record then gets. Works on every topic.
    pub fn end_offset(partition: PartitionIndex, offset: Offset) -> Condition {
        Condition {
            expected: AppendCondition::EndOffset(offset),
            partition: Some(partition),
            partition_count: None,
        }
    }

    /// The key's last record has this offset; with `None`, the key has no record. The topic needs `key.index.enable=true`.
    pub fn last_offset(key: impl AsRef<[u8]>, offset: impl Into<Option<Offset>>) -> Condition {
        let key = Bytes::copy_from_slice(key.as_ref());
        Condition {
            expected: AppendCondition::KeyOffset { key, offset: offset.into() },
            partition: None,
            partition_count: None,
        }
    }

    /// The key has no record. A tombstone is a record until compaction removes it.
    pub fn no_record(key: impl AsRef<[u8]>) -> Condition {
        Condition::last_offset(key, None)
    }

    /// Looks for the key in this partition, and appends there, whatever the producer's partitioner would choose.
    #[must_use]
    pub fn in_partition(mut self, partition: PartitionIndex) -> Condition {
        self.partition = Some(partition);
        self
    }

    /// Also requires that the topic has not grown beyond `count`, which the caller has read and has chosen the partition by. Otherwise
    /// the append fails with [`ErrorCode::InvalidPartitionCount`](crate::ErrorCode::InvalidPartitionCount).
    #[must_use]
    pub fn with_partition_count(mut self, count: u32) -> Condition {
        self.partition_count = Some(count);
        self
    }

    pub(in crate::producer) fn needs_key_index(&self) -> bool {
        matches!(self.expected, AppendCondition::KeyOffset { .. })
    }

    /// Returns whether the partitioner chooses the partition.
    pub(in crate::producer) fn is_placed_by_key(&self) -> bool {
        self.partition.is_none()
    }

    /// Returns the condition's key, if the partitioner chooses its partition.
    pub(in crate::producer) fn placed_key(&self) -> Option<&Bytes> {
        match (&self.expected, self.partition) {
            (AppendCondition::KeyOffset { key, .. }, None) => Some(key),
            _ => None,
        }
    }

    /// Returns whether the condition expects records, which a new topic of the same name does not have.
    pub(in crate::producer) fn expects_records(&self) -> bool {
        !matches!(
            self.expected,
            AppendCondition::EndOffset(Offset::ZERO) | AppendCondition::KeyOffset { offset: None, .. }
        )
    }

    /// Rejects a condition that cannot be sent, or that would still hold after `records`, so that every racing writer would succeed.
    pub(in crate::producer) fn check(&self, records: &[Record]) -> Result<(), Error> {
        if let Some(count) = self.partition_count
            && !(1..=limits::TOPIC_PARTITIONS_MAX).contains(&count)
        {
            return Err(Error::InvalidRequest(format!("no topic has {count} partitions")));
        }
        let offset = match &self.expected {
            AppendCondition::EndOffset(offset) => Some(*offset),
            AppendCondition::NewIds => None,
            AppendCondition::KeyOffset { key, offset } => {
                check_key_len(key)?;
                if !records.iter().any(|record| record.key.as_ref() == Some(key)) {
                    let message = "no record has the condition's key, so racing writers would all succeed; give a record that key";
                    return Err(Error::InvalidRequest(message.into()));
                }
                *offset
            }
        };
        match offset.filter(|offset| *offset > Offset::MAX) {
            Some(offset) => Err(Error::InvalidRequest(format!("no partition reaches offset {offset}"))),
            None => Ok(()),
        }
    }

    /// Returns the partition to append `records` to. `place` is the partitioner; it returns `None` if it ignores the key.
    ///
    /// # Errors
    /// If the key has no fixed partition, or a record's key belongs to another one: a read of that key would miss the record.
    pub(in crate::producer) fn choose_partition(
        &self,
        records: &[Record],
        place: impl Fn(&Record) -> Option<PartitionIndex>,
    ) -> Result<PartitionIndex, Error> {
        let (None, AppendCondition::KeyOffset { key, .. }) = (self.partition, &self.expected) else {
            return Ok(self.partition.expect("a condition without a key has a partition"));
        };
        let with_key = records.iter().find(|record| record.key.as_ref() == Some(key));
        let partition = with_key.and_then(&place).ok_or_else(|| {
            let message = "the producer's partitioner ignores keys; name the key's partition with Condition::in_partition";
            Error::InvalidRequest(message.into())
        })?;
        for (number, record) in (1..).zip(records).filter(|(_, record)| record.key.is_some()) {
            if let Some(other) = place(record).filter(|other| *other != partition) {
                return Err(Error::InvalidRequest(format!(
                    "the key of record {number} belongs to partition {other}, and the condition's key to partition {partition}; one \
                     conditional append writes to one partition"
                )));
            }
        }
        Ok(partition)
    }
}
