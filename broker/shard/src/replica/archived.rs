//! Applies the archive's head to a partition: the check before it leads, and the deletion of local copies.

use std::sync::Arc;

use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::controller::image::origin::EPOCHS_SKIPPED;
use quire_engine::mutant::{self, Mutant};
use quire_engine::replication::{ArchiveAssignment, ArchiveCheck, LogAtHead};
use quire_host::clock::Now;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::topic_config::Sync;
use quire_protocol::{Offset, Timestamp, command, sentence};
use quire_storage::Residency;

use crate::assignment::{Assignment, Election};
use crate::error::RequestError;
use crate::handle::archived::has_other_epoch;
use crate::replica::{PartitionCore, retention_clocks};

impl PartitionCore {
    /// As [`crate::PartitionHandle::log_start`].
    pub(crate) fn log_start(&self) -> Offset {
        let local = self.log.start_offset();
        self.archive.as_ref().map_or(local, |archive| archive.log_start(local).min(self.log.high_watermark()))
    }

    pub(crate) fn archive_head(&self) -> Option<&Arc<ArchiveHead>> {
        self.archive.as_ref()?.head.as_ref()
    }

    pub(crate) fn archive_end(&self) -> Offset {
        self.archive_head().map_or(Offset::ZERO, |head| head.end)
    }

    #[cfg(feature = "mutants")]
    pub(crate) fn awaits_upload(&self) -> bool {
        mutant::is_on(Mutant::AppendWithoutBucket)
            && self.archive.is_some()
            && self.archive_end() < self.log.reader().last_stable_offset()
    }

    /// As [`ArchiveAssignment::deletable_end`].
    pub(crate) fn deletable_end(&self) -> Option<Offset> {
        self.archive.as_deref().and_then(ArchiveAssignment::deletable_end)
    }

    /// Returns the error that rejects a leader's appends. While the head may be outdated, the bucket can hold the next offsets already,
    /// and adopting it would drop acknowledged records.
    pub(crate) fn append_error(&self) -> Option<RequestError> {
        let must_adopt = self.archive.as_ref().is_some_and(|archive| archive.must_adopt);
        let message = || {
            sentence!(
                "the cluster was recovered, and the partition's leader has not read its archive yet; see: {}",
                command!("archive status")
            )
        };
        self.health
            .write_error()
            .cloned()
            .or_else(|| must_adopt.then(|| RequestError::unavailable(&message())))
    }

    /// Returns what the replica must do before it leads. A log that takes no records is left as it is.
    pub(crate) fn check_archive(&self) -> ArchiveCheck {
        let (Some(archive), Some(head), None) =
            (&self.archive, self.archive_head(), self.health.write_error())
        else {
            return ArchiveCheck::Continues;
        };
        let reader = self.log.reader();
        let end = self.log.end_offset();
        let chain = match end == head.end {
            true => self.log.known_chain(),
            false => reader.chain_at(head.end, Residency::Resident).ok().flatten().map(|(_, chain)| chain),
        };
        // A mirror gets its markers from the source.
        let open =
            reader.open_transactions().first().copied().filter(|_| self.mirror == MirrorState::Writable);
        let first_open = open.map(|open| open.first_offset);
        archive.check(&LogAtHead { end, has_other_epoch: has_other_epoch(&reader, head), chain, first_open })
    }

    /// Whether the log lacks archived records that every electable replica must have, as in an older copy of the data directory.
    /// Continuing from the archive would hide that from the other replicas, which may have later committed records.
    pub(crate) fn is_rolled_back(&self, assignment: &Assignment) -> bool {
        // A trim can move an empty head beyond the logs of followers.
        let Some(head) = self.archive_head().filter(|head| !head.is_empty()) else { return false };
        // A broker that starts on an older copy leads only in a later epoch.
        if assignment.leader_epoch <= head.leader_epoch {
            return false;
        }

        // A recovery skips epochs from those in its metadata, which can be older than the head.
        let is_restored = assignment.leader_epoch.0 - head.leader_epoch.0 >= EPOCHS_SKIPPED / 2;
        let is_loss_accepted = assignment.election != Election::Clean
            || assignment.unclean_epoch > Some(head.leader_epoch)
            || assignment.truncation.as_ref().is_some_and(|it| it.leader_epoch > head.leader_epoch)
            || self.config.sync == Sync::Interval;
        if is_restored || is_loss_accepted || assignment.membership.replicas.len() < 2 {
            return false;
        }

        matches!(self.check_archive(), ArchiveCheck::Restart | ArchiveCheck::Refill)
            && (self.log.end_offset() < head.end || has_other_epoch(&self.log.reader(), head))
    }

    /// Gives an empty log at the head's end the head's chain, so that consumers can verify it across both tiers.
    pub(crate) fn continue_archived_chain(&mut self) {
        if let Some(chain) =
            self.archive_head().filter(|head| head.end == self.log.end_offset()).and_then(|head| head.chain)
        {
            self.log.continue_chain(chain);
        }
    }

    /// On a leader, follows the head's start and applies the local retention. Returns `false` if the ordinary retention applies.
    pub(crate) fn delete_archived(&mut self, now: Now) -> bool {
        let Some(archive) = self.archive.clone() else { return false };
        let deletable_end = archive.deletable_end();
        // A salvage leaves gaps in the log, which readers would skip although the archive has the records.
        let gaps_end = self.log.removed_to().min(deletable_end.unwrap_or_default());
        self.log.delete_before(archive.start().max(gaps_end).min(self.log.high_watermark()));
        let Some(end) = deletable_end else { return false };
        let end = if mutant::is_on(Mutant::DeleteOnlyArchived) { Offset::MAX } else { end };
        // A new replica learns of producers only from the local log, so batches stay there while they may be sent again.
        let hold_ms = i64::try_from(self.limits.producer_hold.as_millis()).unwrap_or(i64::MAX);
        let since = if now.is_trusted { now.timestamp.0.saturating_sub(hold_ms) } else { i64::MIN };
        let end = self.producers.first_offset_since(Timestamp(since)).map_or(end, |first| first.min(end));
        let retention = archive.policy.local_retention.filter(|_| now.is_trusted);
        self.log.retain_copied(end, retention_clocks(now), retention, archive.policy.local_retention_bytes);
        true
    }
}
