//! The work of a partition's leader on its archive. The engine decides it, and the archive's crate runs it.

use std::fmt;
use std::time::Duration;

use crate::archive::ArchiveHead;
use crate::ids::{Offset, Timestamp};

/// The sizes and times of uploads. A broker takes `grace` and `interval_min` from its configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UploadLimits {
    /// The frames in one object (bytes). An upload starts when this many wait.
    pub object_bytes: u64,
    /// The frames in one block of an object (bytes).
    pub block_bytes: usize,
    /// The objects that one job puts at the same time.
    pub objects_at_once: usize,
    /// The entries in one page.
    pub page_entries: usize,
    /// How long an object stays after the last manifest that references it is superseded.
    pub grace: Duration,
    /// The floor under every topic's `archive.interval.ms`.
    pub interval_min: Duration,
    /// How often an idle partition is searched for orphans and missing objects.
    pub orphan_interval: Duration,
    /// The delay after a first failure. It doubles with each further one.
    pub retry_delay_min: Duration,
    /// The longest delay after a failure.
    pub retry_delay_max: Duration,
}

impl Default for UploadLimits {
    fn default() -> UploadLimits {
        UploadLimits {
            object_bytes: 32 * 1024 * 1024,
            block_bytes: 1024 * 1024,
            objects_at_once: 4,
            page_entries: 1024,
            grace: Duration::from_secs(24 * 3600),
            interval_min: Duration::ZERO,
            orphan_interval: Duration::from_secs(7 * 24 * 3600),
            retry_delay_min: Duration::from_millis(250),
            retry_delay_max: Duration::from_secs(15),
        }
    }
}

/// The state of the leader's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LocalLog {
    /// The local log start.
    pub start: Offset,
    /// The last stable offset.
    pub stable_end: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
    /// The size of the log.
    pub bytes: u64,
    /// About how many bytes lie beyond the head's end.
    pub unarchived_bytes: u64,
    /// About how many of those lie below the last stable offset.
    pub ready_bytes: u64,
    /// The log is compacted up to this offset.
    pub compacted_to: Offset,
    /// The log may lack tombstones and markers below this offset.
    pub removed_to: Offset,
    /// Local retention waits to delete the records below this offset, until a check has found their objects.
    pub awaits_check: Option<Offset>,
}

/// One piece of work on a partition's archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveJob {
    /// Reads the head's manifest.
    Load,
    /// Continues from the newest manifest in the bucket, after the metadata were set back.
    Adopt,
    /// Adds frames from the head's end on.
    Upload(UploadRange),
    /// Replaces all objects with the frames of the compacted log.
    Replace {
        /// The end of the new objects.
        range: UploadRange,
        /// The job does nothing if the log is compacted beyond this offset.
        stored_cut: Offset,
    },
    /// Drops the objects that are below the head's start, or beyond the retention.
    Expire {
        /// Objects whose records were all appended before this time are dropped.
        before: Option<Timestamp>,
        /// The topic's `retention.bytes`.
        keep_bytes: Option<u64>,
    },
    /// Looks for objects in the bucket, and uploads the missing ones again.
    Check {
        /// Checks only the records that are on disk below this offset, and then permits their local deletion.
        below: Option<Offset>,
        /// The arguments of [`ArchiveJob::Replace`], if the log has everything that the archive must have.
        replacement: Option<(UploadRange, Offset)>,
    },
    /// Deletes orphans, and notices missing objects. It changes no manifest, so it can run beside another job.
    Sweep {
        /// Also deletes the objects that the manifest of this generation had left behind.
        generation: Option<u64>,
    },
}

/// The frames that a job uploads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UploadRange {
    /// The job uploads no frame from this offset on.
    pub below: Offset,
    /// The longest span of append times in one object, because retention drops only whole objects.
    pub span_max: Option<Duration>,
    /// The largest object (bytes), if retention needs smaller ones than [`UploadLimits::object_bytes`].
    pub bytes_max: Option<u64>,
    /// Whether the topic is compacted. The archive of any other is replaced only after damage, because its log may have lost records.
    pub is_compacted: bool,
}

impl UploadRange {
    /// Returns the size of a full object (bytes).
    pub fn object_bytes(&self, limits: &UploadLimits) -> u64 {
        self.bytes_max.map_or(limits.object_bytes, |bytes| bytes.min(limits.object_bytes))
    }
}

/// The result of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobReport {
    /// The head to propose, if the job has made one.
    pub head: Option<ArchiveHead>,
    /// Describes that head, or else the one that the job started from. A sweep leaves it empty.
    pub summary: ManifestSummary,
    /// Whether a sweep has found that the manifest names a missing object.
    pub lacks_objects: bool,
}

/// The facts about a manifest that decide the next job. A leader keeps only these in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ManifestSummary {
    /// The object that retention drops next.
    pub oldest: Option<OldestObject>,
    /// The generations that a sweep can use, each with the time of its manifest, oldest first.
    pub generations: Vec<(u64, Timestamp)>,
    /// The objects may lack tombstones and markers below this offset.
    pub removed_to: Offset,
    /// When the first object was uploaded, or all were last replaced.
    pub replaced_at: Timestamp,
    /// The append time of the first committed frame beyond the head's end.
    pub next_append_time: Option<Timestamp>,
}

/// The first object of a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OldestObject {
    /// Its first offset.
    pub start: Offset,
    /// The offset after its last frame.
    pub end: Offset,
    /// Its size.
    pub bytes: u64,
    /// The largest timestamp of its records.
    pub max_timestamp: Timestamp,
    /// The latest append time of its frames.
    pub max_append_time: Timestamp,
}

/// Why a partition's archive does not advance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UploadCause {
    /// A request to the bucket failed, or the broker has no bucket.
    Bucket(String),
    /// A manifest or a page is missing or altered.
    Damaged(String),
    /// The leader's log cannot supply the frames.
    Log(String),
    /// The controller has not stored the new head.
    Controller(String),
    /// The transaction that starts at this offset is still open.
    OpenTransaction(Offset),
    /// A sweep cannot run, because another cluster may use this one's objects.
    /// Or a local deletion waits, because the controller has not stored it.
    DeletionPaused,
}

impl UploadCause {
    /// Returns one word for metrics and JSON.
    pub fn label(&self) -> &'static str {
        match self {
            UploadCause::Bucket(_) => "bucket",
            UploadCause::Damaged(_) => "damaged",
            UploadCause::Log(_) => "log",
            UploadCause::Controller(_) => "controller",
            UploadCause::OpenTransaction(_) => "transaction",
            UploadCause::DeletionPaused => "paused",
        }
    }
}

impl fmt::Display for UploadCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UploadCause::Bucket(why) | UploadCause::Damaged(why) | UploadCause::Log(why) => f.write_str(why),
            UploadCause::Controller(why) => write!(f, "the controller has not stored the upload: {why}"),
            UploadCause::DeletionPaused => {
                f.write_str("another cluster may use this cluster's folder in the bucket")
            }
            UploadCause::OpenTransaction(offset) => {
                write!(f, "the transaction that starts at offset {offset} is still open")
            }
        }
    }
}
