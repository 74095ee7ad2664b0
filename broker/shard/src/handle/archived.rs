//! The archive's head as request handlers see it, and the log start that follows from it.

use std::sync::Arc;

use quire_protocol::Offset;
use quire_protocol::archive::ArchiveHead;
use quire_storage::LogReader;

use crate::handle::PartitionHandle;

impl PartitionHandle {
    /// Returns the log start that clients see. The records between it and the reader's log start are only in the archive.
    pub fn log_start(&self) -> Offset {
        // The local start is loaded first, because a head is published before any deletion that relies on it.
        let local = self.reader().log_start();
        self.archive().map_or(local, |archive| archive.log_start(local).min(self.reader().high_watermark()))
    }

    /// Returns the archive's head, as the shard has applied it.
    pub fn archive_head(&self) -> Option<Arc<ArchiveHead>> {
        self.archive()?.head.clone()
    }

    /// Whether this broker leads with a log that continues [`PartitionHandle::archive_head`]. A damaged only replica leads without one.
    pub fn is_continuing_archive(&self) -> bool {
        let continues = |head: Arc<ArchiveHead>| {
            self.reader().end_offset() >= head.end && !self.contradicts_archive(&head)
        };
        self.role().is_leading && self.archive_head().is_none_or(continues)
    }

    /// Whether the log has another record before the end of `head` than the archive.
    pub fn contradicts_archive(&self, head: &ArchiveHead) -> bool {
        has_other_epoch(self.reader(), head)
    }

    /// Whether [`PartitionHandle::trim`] stops at the head's start, which the controller must raise first.
    pub fn is_trimmed_by_archive(&self) -> bool {
        self.archive().is_some_and(|archive| archive.deletable_end().is_some())
    }
}

/// Whether the log has another leader epoch at the head's last offset than the head.
pub(crate) fn has_other_epoch(log: &LogReader, head: &ArchiveHead) -> bool {
    let epochs = log.epochs();
    let end = log.end_offset();
    let has_last =
        log.log_start() < head.end && head.end <= end && epochs.epoch_at(Offset(head.end.0 - 1)).is_some();
    let own = epochs.end_offset_for(head.leader_epoch, end);
    head.chain.is_some()
        && has_last
        && own.is_none_or(|(epoch, end)| epoch != head.leader_epoch || end < head.end)
}
