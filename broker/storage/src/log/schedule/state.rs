//! The state of a log's maintenance: all file work except syncs and compaction steps.

use quire_protocol::ids::Offset;

use crate::error::AppendErrorKind;
use crate::jobs::{JobKind, SuspicionUpdate, TruncateTarget};
use crate::manifest::SegmentName;
use crate::recovery::DirectoryState;
use crate::retention::RetentionReason;

/// The maintenance jobs that are due, the one that runs, and the results of earlier ones.
#[derive(Debug, Default)]
pub(crate) struct Maintenance {
    pub(crate) due: DueJobs,
    pub(crate) running: Option<JobKind>,
    /// A roll failed fatally, so the manifest on disk may have sealed the active segment.
    pub(crate) is_roll_abandoned: bool,
    pub(crate) directory: DirectoryState,
    pub(crate) allocation: Allocation,
    pub(crate) checkpoint: StoredCheckpoint,
    /// A leader epoch has started without a checkpoint, so a close must write one.
    pub(crate) has_postponed_epoch: bool,
    /// The synced end in the last marker that a job was started for.
    pub(crate) marked_end: Offset,
    /// The segment that was active when the manifest was marked as transactional, until the first such frame is written.
    pub(crate) segment_at_mark: Option<SegmentName>,
    /// The reason of the latest request to delete segments.
    pub(crate) retention_reason: Option<RetentionReason>,
    /// The owner's uptime (ms) at the last check of record ages.
    pub(crate) ages_checked_at_ms: Option<u64>,
}

impl Maintenance {
    /// Creates the state of a log that was just opened or cut, with the offsets of its checkpoint.
    pub(crate) fn new(directory: DirectoryState, offset: Offset, high_watermark: Offset) -> Maintenance {
        let checkpoint = StoredCheckpoint { offset, high_watermark, ..StoredCheckpoint::default() };
        Maintenance { directory, checkpoint, ..Maintenance::default() }
    }

    /// Whether the active segment is being sealed. It accepts no appends meanwhile.
    pub(crate) fn is_rolling(&self) -> bool {
        self.running == Some(JobKind::Roll) || self.is_roll_abandoned
    }
}

/// The set of jobs that wait to run, each at most once. `Log::next_maintenance` defines their order.
#[derive(Debug, Default)]
pub(crate) struct DueJobs {
    /// Stays set, and blocks appends, until the cut is complete.
    pub(crate) cut: Option<TruncateTarget>,
    /// The frame that the log starts inside, once it is reset.
    pub(crate) first_frame: Option<bytes::Bytes>,
    /// Whether the reset drops only records that the archive has or overrules.
    pub(crate) is_for_archive: bool,
    /// Whether the truncation may drop committed frames of a compacted log.
    pub(crate) is_compaction_known: bool,
    pub(crate) suspicion_update: Option<SuspicionUpdate>,
    pub(crate) space: Option<SpaceJob>,
    pub(crate) deletion: Option<Deletion>,
    /// One bit for each [`DueJob`].
    bits: u8,
}

/// A job without arguments.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DueJob {
    /// An append waits for a manifest that allows compacted frames, and for the offset of its leader's removals.
    MarkCompacted,
    /// An append waits for a manifest that allows transactional frames.
    MarkTransactional,
    /// An append waits for a manifest that allows copied frames.
    MarkCopied,
    /// An append waits for a checkpoint that marks this follower's disk as behind the high watermark.
    MarkBehind,
    Seal,
    Checkpoint,
    /// An idle log records how far its segments are synced.
    MarkSynced,
}

impl DueJobs {
    pub(crate) fn insert(&mut self, job: DueJob) {
        self.bits |= 1 << job as u8;
    }

    pub(crate) fn contains(&self, job: DueJob) -> bool {
        self.bits & (1 << job as u8) != 0
    }

    /// Removes `job`, and returns whether it was due.
    pub(crate) fn remove(&mut self, job: DueJob) -> bool {
        let was_due = self.contains(job);
        self.bits &= !(1 << job as u8);
        was_due
    }
}

/// The job that an append needs before it can write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpaceJob {
    /// Open the active segment's file.
    Open,
    /// Allocate the active segment's file up to `end` (bytes).
    Grow { end: u64 },
    /// Start a new segment with space for `bytes`.
    Roll { bytes: u64 },
}

/// A request to move the log start to `before` and delete the segments below it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deletion {
    pub(crate) before: Offset,
    /// Retention chose a segment boundary. The request is dropped if compaction removes that boundary.
    pub(crate) is_segment_end: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Allocation {
    pub(crate) status: AllocationStatus,
    /// A waiting append caused the latest job. Jobs that take precedence over allocation leave this unchanged.
    pub(crate) is_for_append: bool,
    /// The error of a failed job, until an append has received it.
    pub(crate) error: Option<AppendErrorKind>,
    /// The size of the last append that received such an error (bytes).
    pub(crate) rejected_bytes: u64,
    /// A write into allocated space hit a full disk, so this file system does not reserve what it allocates.
    pub(crate) is_unreserved: bool,
    /// The floor of free space has refused the last job that failed.
    pub(crate) was_below_floor: bool,
    /// The next allocation may use a part of the floor.
    pub(crate) may_use_floor: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AllocationStatus {
    #[default]
    Healthy,
    /// A job failed for lack of a resource. Preallocation pauses.
    Failed,
    /// Preallocation runs again, but has not succeeded yet. Another failure is not logged.
    Recovering,
}

#[derive(Debug, Default)]
pub(crate) struct StoredCheckpoint {
    /// All records below this offset were synced when the checkpoint was written.
    pub(crate) offset: Offset,
    /// Every recovery finds at least this high watermark.
    pub(crate) high_watermark: Offset,
    /// Every recovery finds at least this last stable offset. Only logs with transactions keep it up to date.
    pub(crate) stable_offset: Offset,
    /// Whether the checkpoint tells recovery not to trust the durable floors of later frames.
    pub(crate) is_behind: bool,
    /// An attempt to replace it has started and not succeeded.
    pub(crate) is_overdue: bool,
    pub(crate) bytes_synced_since: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_job_is_due_once_and_independently_of_the_others() {
        let jobs = [DueJob::MarkCompacted, DueJob::MarkBehind, DueJob::Seal, DueJob::Checkpoint];
        for subset in 0..16 {
            let wanted = [1, 2, 4, 8].map(|bit| subset & bit != 0);
            let mut due = DueJobs::default();
            jobs.iter().zip(wanted).cycle().take(8).filter(|it| it.1).for_each(|it| due.insert(*it.0));
            assert_eq!(jobs.map(|job| due.remove(job)), wanted);
            assert_eq!(jobs.map(|job| due.contains(job)), [false; 4]);
        }
    }
}
