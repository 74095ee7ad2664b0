//! Runs the jobs of a partition's leader. They block on the disk and hash frames, so their futures belong on a thread that may block.
//!
//! A job can be dropped at any point: it writes only new names, and they count only once the controller has stored the head.

mod adopt;
mod check;
mod draft;
mod expire;
mod sweep;
mod upload;

use quire_protocol::archive::ArchiveHead;
use quire_protocol::archive_job::{ArchiveJob, JobReport, LocalLog, UploadCause, UploadLimits};
use quire_protocol::{LeaderEpoch, Offset, Timestamp, TopicPartition};
use quire_storage::{LogReader, ReadError};

use crate::{ArchiveError, Bucket, BucketError, Manifest, names};
use draft::Draft;
pub use sweep::remove_objects;

type Result<T, E = JobError> = std::result::Result<T, E>;

/// The partition that a job works on.
#[derive(Clone, Copy)]
pub struct JobContext<'a> {
    /// The bucket.
    pub bucket: &'a dyn Bucket,
    /// The id of this cluster.
    pub cluster: &'a str,
    pub partition: TopicPartition,
    /// The epoch in which this broker leads.
    pub leader_epoch: LeaderEpoch,
    /// The head in metadata that have this leader epoch, or the default.
    pub head: &'a ArchiveHead,
    /// The leader's log.
    pub log: &'a LogReader,
    /// Whether the log has other records than a head that could be adopted.
    pub contradicts: &'a (dyn Fn(&ArchiveHead) -> bool + Sync),
    /// The sizes of objects and pages.
    pub limits: UploadLimits,
    /// The time that an append would get.
    pub now: Timestamp,
    /// Makes this job's names unique.
    pub random: u64,
}

/// The result of a job.
#[derive(Debug, Default)]
pub struct JobOutput {
    /// The input for the partition's machine.
    pub report: JobReport,
    /// The manifest of the report's head, or else of the job's; for the readers' cache.
    pub manifest: Option<Manifest>,
}

/// A job failed, and has changed no head.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// The bucket failed, or a manifest or page is damaged.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The log cannot be read.
    #[error("the leader cannot read its log: {0}")]
    Read(#[from] ReadError),
    /// Only the operator may give up the archived records before a gap.
    #[error(
        "the archive ends at offset {end}, but the log starts at {start}; to continue, trim the partition to {start}"
    )]
    Gap {
        /// The head's end.
        end: Offset,
        /// The local log start.
        start: Offset,
    },
}

impl From<BucketError> for JobError {
    fn from(error: BucketError) -> JobError {
        JobError::Archive(error.into())
    }
}

impl JobError {
    /// Returns the input for the partition's machine.
    pub fn to_cause(&self) -> UploadCause {
        match self {
            JobError::Archive(ArchiveError::Bucket(_)) => UploadCause::Bucket(self.to_string()),
            JobError::Archive(_) => UploadCause::Damaged(self.to_string()),
            JobError::Read(_) | JobError::Gap { .. } => UploadCause::Log(self.to_string()),
        }
    }
}

impl JobContext<'_> {
    fn prefix(&self) -> String {
        names::partition_prefix(self.cluster, self.partition)
    }
}

/// Describes a log whose head ends at `archived_end`, without reading the disk.
pub fn observe_log(log: &LogReader, archived_end: Offset) -> LocalLog {
    let (start, stable_end, bounds) = (log.log_start(), log.last_stable_offset(), log.compaction_bounds());
    let unarchived_bytes = log.estimate_bytes_from(archived_end.max(start));
    LocalLog {
        start,
        stable_end,
        high_watermark: log.high_watermark(),
        bytes: log.size_bytes(),
        unarchived_bytes,
        ready_bytes: unarchived_bytes.saturating_sub(log.estimate_bytes_from(stable_end)),
        compacted_to: bounds.compacted_to,
        removed_to: bounds.removed_to,
        awaits_check: log.awaited_permission(),
    }
}

/// Runs one job.
pub async fn run(job: ArchiveJob, context: &JobContext<'_>) -> Result<JobOutput> {
    let draft = Draft::load(*context);
    match job {
        ArchiveJob::Load => draft.await?.describe(None).await,
        ArchiveJob::Adopt => adopt::adopt(*context).await,
        ArchiveJob::Upload(range) => upload::extend(draft.await?, range).await,
        ArchiveJob::Replace { range, stored_cut } => upload::replace(draft.await?, range, stored_cut).await,
        ArchiveJob::Expire { before, keep_bytes } => expire::expire(draft.await?, before, keep_bytes).await,
        ArchiveJob::Check { below, replacement } => check::check(*context, below, replacement).await,
        ArchiveJob::Sweep { generation } => sweep::sweep(draft.await?, generation).await,
    }
}

#[cfg(test)]
mod tests;
