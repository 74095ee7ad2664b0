//! The head of a partition's archive: the entry in the metadata that decides which objects in the bucket count.

use std::sync::Arc;
use std::time::Duration;

use crate::archive_job::OldestObject;
use crate::frame::Chain;
use crate::rpc::metadata as stored;
use crate::{LeaderEpoch, Offset, Timestamp, limits};

/// Names an object and its content.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectRef {
    /// The whole key below the archive's URL.
    pub name: Arc<str>,
    /// BLAKE3 of the object.
    pub hash: [u8; 32],
}

/// The committed state of a partition's archive. The default, of generation 0, stands for a partition without a head.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ArchiveHead {
    /// Rises with each change. A trim raises it without a new manifest.
    pub generation: u64,
    /// The list of the objects; `None` if a trim came before the first upload.
    pub manifest: Option<ObjectRef>,
    /// The log start offset that clients see. It may lie inside a batch.
    pub start: Offset,
    /// The first offset that is not archived. After a trim beyond the archived records, it may lie inside a batch.
    pub end: Offset,
    /// The size of the archived frames. It includes trimmed objects until the next manifest.
    pub bytes: u64,
    /// The chain at `end`; `None` after a trim beyond the archived records.
    pub chain: Option<Chain>,
    /// The leader epoch of the last archived frame.
    pub leader_epoch: LeaderEpoch,
    /// The timestamps in the objects that the manifest no longer lists.
    pub deleted: DeletedTimes,
}

/// An upper bound on the timestamps of a partition's deleted records.
///
/// The bound names the offsets that it covers, so it stays true if a trim or an earlier release deletes more. The default covers no
/// offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeletedTimes {
    /// The bound covers the records before this offset.
    pub end: Offset,
    /// None of those records has a later timestamp.
    pub highest: Timestamp,
}

/// The content of the object by which an active controller shows that it is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Renewal {
    /// When the object was written.
    pub at: Timestamp,
    /// The longest time until the next renewal.
    pub interval: Duration,
    /// Whether the cluster may write catalogs. One that runs on older copies of its data directories only reads.
    pub is_writing: bool,
}

impl DeletedTimes {
    /// Extends the bound to an object that is dropped from the manifest.
    pub fn add(&mut self, object: &OldestObject) {
        // One timestamp in the far future would otherwise make every later range incomplete.
        let mut highest = object.max_timestamp.min(with_lead(object.max_append_time));
        if object.start > self.end {
            highest = DeletedTimes::bound_before(highest);
        }
        *self = DeletedTimes { end: self.end.max(object.end), highest: self.highest.max(highest) };
    }

    /// Returns the bound for deleted records whose timestamps are unknown, if the record after them has the timestamp `next`.
    ///
    /// Append times would give a bound for any disorder. But a mirror appends its whole history at once, so every read of that history
    /// would report a loss.
    pub fn bound_before(next: Timestamp) -> Timestamp {
        with_lead(next)
    }
}

impl ArchiveHead {
    /// Whether no offset is archived.
    pub fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// Returns the next generation, without the offsets before `to`.
    #[must_use]
    pub fn trimmed(&self, to: Offset) -> ArchiveHead {
        ArchiveHead {
            generation: self.generation + 1,
            start: self.start.max(to),
            end: self.end.max(to),
            bytes: if to < self.end { self.bytes } else { 0 },
            chain: self.chain.filter(|_| to <= self.end),
            ..self.clone()
        }
    }

    /// Returns the protobuf form.
    pub fn to_stored(&self) -> stored::ArchiveHead {
        stored::ArchiveHead {
            generation: self.generation,
            manifest: self.manifest.as_ref().map(|it| it.name.to_string()),
            manifest_hash: self.manifest.as_ref().map_or_else(Vec::new, |it| it.hash.to_vec()),
            start: self.start.0,
            end: self.end.0,
            bytes: self.bytes,
            chain: self.chain.map(|chain| chain.0.to_vec()),
            leader_epoch: self.leader_epoch.0,
            deleted_end: self.deleted.end.0,
            deleted_timestamp: self.deleted.highest.0,
        }
    }

    /// Reads the protobuf form; `None` if a field is out of range.
    pub fn from_stored(stored: stored::ArchiveHead) -> Option<ArchiveHead> {
        let manifest = match stored.manifest {
            Some(name) => Some(ObjectRef { name: name.into(), hash: stored.manifest_hash.try_into().ok()? }),
            None => None,
        };
        let head = ArchiveHead {
            generation: stored.generation,
            manifest,
            start: Offset(stored.start),
            end: Offset(stored.end),
            bytes: stored.bytes,
            chain: stored.chain.map(<[u8; 32]>::try_from).transpose().ok()?.map(Chain),
            leader_epoch: LeaderEpoch(stored.leader_epoch),
            deleted: DeletedTimes {
                end: Offset(stored.deleted_end),
                highest: Timestamp(stored.deleted_timestamp),
            },
        };
        head.is_valid().then_some(head)
    }

    /// Whether the numbers are in range, and archived offsets have a manifest.
    pub fn is_valid(&self) -> bool {
        self.start <= self.end
            && self.end <= Offset::MAX
            && i64::try_from(self.generation).is_ok()
            && (self.is_empty() || self.manifest.is_some())
    }
}

fn with_lead(time: Timestamp) -> Timestamp {
    Timestamp(time.0.saturating_add(limits::DELETED_TIMESTAMP_LEAD_MAX.as_millis() as i64))
}
