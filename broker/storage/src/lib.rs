//! Keeps a partition's records: an append-only log of memory-mapped segment files, synchronous and without a clock.
//!
//! One [`Log`] per partition is owned by one thread, which appends to it and never waits for the disk: whatever is
//! slow is handed out as a [`Job`], run on any other thread, and its [`JobDone`] brought back.
//!
//! ```text
//!   owner thread                      flusher threads
//!   append ──► pwritev                                          LogReader (any thread)
//!   next_job ─────────────► Job::run  sync, allocate,   segments ─► map (or pread) ─► checked frames
//!   complete ◄───────────── JobDone   roll, checkpoint
//! ```
//!
//! Where to read on: `log/` for the owner's side, `jobs/` for what runs elsewhere, `reader/` for reads,
//! `recovery/` for what a start trusts, `FORMAT.md` for the files.

mod aside;
mod checkpoint;
pub mod disk;
pub mod epochs;
mod error;
mod frames;
#[cfg(test)]
mod frozen;
mod index;
pub mod inspect;
mod jobs;
mod log;
mod manifest;
mod mmap;
#[cfg(feature = "mutants")]
pub mod mutant;
mod output;
mod poison;
mod producers;
mod reader;
mod recency;
mod recovery;
mod retention;
mod room;
mod salvage;
mod segment;
mod shared;
pub mod small_file;
mod suspicion;
mod synced_end;
mod unwritten;

pub use aside::{is_aside_file, set_log_aside};
pub use error::{
    AppendError, AppendErrorKind, AppendFramesError, AppendFramesErrorKind, CloseError, OpenError, ReadError,
};
pub use jobs::{Job, JobDone, JobKind, lack_of};
pub use log::{AppendContext, CompactionSettings, Completed, Log, LogOptions, MergeSettings, NewBatch, Want};
pub use mmap::HeldMemory;
pub use poison::{Lack, PoisonReason};
pub use producers::ProducerSnapshot;
pub use reader::{Frames, LogReader, ReadAhead, Residency, Scrub, Scrubbed, Slice};
pub use recovery::{Corruption, RecoveryReport, TornTail};
pub use retention::{Retained, RetentionClocks, RetentionReason, remove_log};
pub use room::prove_room;
pub use salvage::{each_frame_with_aside, survey};
pub use suspicion::Suspicion;
