//! One error enum for each operation.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::frame::FrameError;
use quire_protocol::ids::Offset;

use crate::log::NewBatch;
use crate::poison::PoisonReason;

/// A log could not be opened. A later attempt is safe.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A log that is known to exist is missing.
    #[error(
        "{directory} holds no log, but this broker kept one there: mount or restore it; it is not recreated, which \
         would hide what is lost"
    )]
    Missing {
        /// Where the log should be.
        directory: PathBuf,
    },
    /// The manifest is missing while segments exist. Opening an empty log would hide them.
    #[error("{manifest} is missing, but {segment} exists: restore the manifest, or move the directory away")]
    ManifestMissing {
        /// The file that should be there.
        manifest: PathBuf,
        /// One segment that is there.
        segment: String,
    },
    /// The manifest is damaged.
    #[error("{manifest} is damaged ({what}): restore it, or move the directory away")]
    ManifestDamaged {
        /// The damaged file.
        manifest: PathBuf,
        /// The defect of the manifest.
        what: String,
    },
    /// The directory holds another partition's log.
    #[error("{directory} holds the log of {found}, not of {expected}")]
    WrongPartition {
        /// The log's directory.
        directory: PathBuf,
        /// The requested partition.
        expected: String,
        /// The partition that the directory names.
        found: String,
    },
    /// An I/O error.
    #[error("{operation} {path}: {source}")]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl OpenError {
    pub(crate) fn io(
        operation: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> OpenError {
        let path = path.into();
        move |source| OpenError::Io { operation, path, source }
    }
}

/// Batches were not appended; none of them is in the log.
#[derive(Debug, thiserror::Error)]
#[error("{kind}")]
pub struct AppendError {
    /// Why the batches were not appended.
    pub kind: AppendErrorKind,
    /// The batches, returned for a retry.
    pub batches: Vec<NewBatch>,
}

/// Why batches were not appended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendErrorKind {
    /// A job must allocate space first. Run the next job, and retry when a completion has `space` set.
    #[error("space for the batch is being allocated")]
    NoSpaceYet,
    /// The disk is full. Retriable: the next append tries to allocate again.
    #[error("the disk is full")]
    DiskFull,
    /// The operating system is out of file descriptors or memory. Retriable later: the next append tries again.
    #[error("{0}")]
    Exhausted(String),
    /// The log has as many segments as its manifest can list. Retriable once some are deleted.
    #[error(
        "the partition has reached the limit of {} segments: trim it or lower its retention, and raise segment.bytes",
        quire_protocol::limits::SEGMENTS_MAX
    )]
    TooManySegments,
    /// A write or a sync failed. The log rejects appends until it is reopened.
    #[error("the log refuses writes since {0}")]
    Poisoned(Arc<PoisonReason>),
    /// Synced records are damaged. The log serves the intact ones and rejects appends.
    #[error("the log is corrupt")]
    Corrupt,
    /// There are no offsets left.
    #[error("the log has used up its offsets")]
    OffsetsExhausted,
}

/// Frames of a leader were not appended; none of them is in the log.
#[derive(Debug, thiserror::Error)]
#[error("{kind}")]
pub struct AppendFramesError {
    /// Why the frames were not appended.
    pub kind: AppendFramesErrorKind,
    /// The frames, returned for a retry.
    pub frames: Vec<Bytes>,
}

/// Why frames of a leader were not appended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendFramesErrorKind {
    /// An error that a leader's append can have too.
    #[error(transparent)]
    Append(#[from] AppendErrorKind),
    /// A frame is damaged, or belongs to another partition.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A frame does not continue the log.
    #[error("the frame at offset {offset} does not continue the log: it has {what}")]
    Unfitting {
        /// The frame's base offset.
        offset: Offset,
        /// How the frame fails to continue the log.
        what: &'static str,
    },
}

impl AppendErrorKind {
    /// Whether the same append may succeed later without reopening the log.
    pub fn is_retriable(&self) -> bool {
        matches!(
            self,
            AppendErrorKind::NoSpaceYet
                | AppendErrorKind::DiskFull
                | AppendErrorKind::Exhausted(_)
                | AppendErrorKind::TooManySegments
        )
    }
}

/// Records could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is outside the log.
    #[error("offset is out of range: the log holds {log_start} to {end} (exclusive)")]
    OutOfRange {
        /// The first offset in the log.
        log_start: Offset,
        /// The next offset to be written.
        end: Offset,
    },
    /// The data may have left the page cache: read again with [`crate::Residency::Any`] on a thread that may block.
    #[error("the data may not be in memory")]
    NotResident,
    /// The bytes on disk are not what was written.
    #[error("damaged record at offset {offset}: {segment}, byte {position}: {what}")]
    Corrupt {
        /// The offset that cannot be read.
        offset: Offset,
        /// File name of the segment.
        segment: String,
        /// Where the damaged frame starts in the segment (bytes).
        position: u64,
        /// What is wrong.
        what: String,
    },
    /// An I/O error.
    #[error("reading {segment}: {source}")]
    Io {
        /// File name of the segment.
        segment: String,
        /// The operating system's error.
        source: io::Error,
    },
}

/// A log was not closed cleanly; the next open recovers it.
#[derive(Debug, thiserror::Error)]
pub enum CloseError {
    /// A job is still running, or its result was not applied.
    #[error("a file job is still under way")]
    JobUnderWay,
    /// An earlier write or sync failed, so the log cannot be marked clean.
    #[error("the log refuses writes since {0}")]
    Poisoned(Arc<PoisonReason>),
    /// Records are damaged; marking the log clean would hide that from the next open.
    #[error("the log is corrupt")]
    Corrupt,
    /// An I/O error.
    #[error("{operation}: {source}")]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
}
