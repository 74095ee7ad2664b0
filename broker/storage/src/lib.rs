//! Stores a partition's records in an append-only log of memory-mapped segment files. It is synchronous and has no clock.
//!
//! One thread owns each [`Log`] and appends to it without waiting for the disk. Slow work is returned as a [`Job`],
//! which another thread runs and passes back as a [`JobDone`].
//!
//! ```text
//!   owner thread                      flusher threads
//!   append ──► pwritev                                          LogReader (any thread)
//!   next_job ─────────────► Job::run  sync, allocate,   segments ─► map (or pread) ─► checked frames
//!   complete ◄───────────── JobDone   roll, checkpoint
//! ```
//!
//! See `log/` for the owner's side, `jobs/` for background work, `reader/` for reads,
//! `recovery/` for opening a log, `key_index/` for lookups by key, `transactions/` for committed reads,
//! `repair/` for filling holes from other replicas, `journal/` for the syncs that logs share, `FORMAT.md` for the files.

mod aside;
mod checked_frame;
mod checkpoint;
mod deferred;
pub mod disk;
pub mod epochs;
mod error;
mod floor;
mod frames;
#[cfg(test)]
mod frozen;
mod index;
pub mod inspect;
mod jobs;
mod journal;
mod key_index;
mod log;
mod manifest;
mod manifest_copy;
mod mmap;
#[cfg(feature = "mutants")]
pub mod mutant;
mod open_segments;
mod output;
mod poison;
mod producers;
mod reader;
mod recency;
mod recovery;
mod removals;
mod repair;
mod retention;
mod room;
mod salvage;
mod segment;
mod shared;
pub mod small_file;
mod suspicion;
mod synced_end;
mod timestamps;
mod transactions;
mod unwritten;

pub use aside::{is_aside_file, set_log_aside};
pub use checked_frame::CheckedFrame;
pub use error::{
    AppendError, AppendErrorKind, AppendFramesError, AppendFramesErrorKind, CloseError, OpenError, ReadError,
};
pub use floor::{FloorLevels, SpaceFloor};
pub use jobs::{Job, JobDone, JobKind, shortage_of};
pub use journal::{Journal, JournalOptions, JournalView, WriteBack, log_dir};
pub use key_index::{KeyLookupError, KeyRecords};
pub use log::{
    AgeLimit, AppendContext, CompactionSettings, JobEffects, JobOptions, Log, LogOptions, MergeSettings,
    NewBatch, RepairEvent, SizeLimit, SplitSettings,
};
pub use mmap::PrefaultedMemory;
pub use open_segments::OpenSegments;
pub use poison::{PoisonReason, ResourceShortage};
pub use producers::ProducerSnapshot;
pub use reader::{
    Frames, LogReader, ReadAhead, Residency, Scrub, ScrubStepResult, Slice, TimesEnd, each_timestamp,
};
pub use recovery::{Corruption, RecoveryReport, TornTail};
pub use removals::CompactionBounds;
pub use repair::SourceState;
pub use retention::{DeletedRange, RetentionClocks, RetentionReason, remove_log};
pub use room::probe_disk_space;
pub use salvage::{each_frame_with_aside, next_intact_offset, read_kept_frames, survey_intact_ranges};
pub use suspicion::Suspicion;
