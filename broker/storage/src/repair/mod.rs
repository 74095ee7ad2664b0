//! Repairs a damaged segment with frames from other replicas.
//!
//! ```text
//!   segment          ████████░░░████░░██      █ intact   ░ hole
//!   other replicas           ███    ██
//!   replacement      ███████████████████      written beside the segment, synced, renamed
//! ```
//! Frames that are not compacted have the same bytes on every replica, so the replacement usually equals the segment as it was written.
//! Otherwise it is a new segment, as after a compaction. `holes` finds the damage, `source` reads frames for other replicas, `fill` proves
//! them, and `replace` writes the replacement. `log/repairing.rs` schedules these steps.

mod fill;
mod holes;
mod replace;
mod source;
pub(crate) mod stored;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::frame::Chain;
use quire_protocol::ids::Offset;

use crate::index::SegmentIndex;
use crate::manifest::SealedBounds;
use crate::reader::{LogReader, Residency};
use crate::recovery;
use crate::segment::Segment;
use crate::shared::SharedLog;

use fill::Fills;
pub(crate) use holes::Hole;
use holes::SegmentBytes;
pub(crate) use replace::{InstallWork, Replacement};
pub use source::SourceState;

/// The end of the names of the files that a repair writes before it replaces the segment.
const SCRATCH_SUFFIX: &str = ".repair.tmp";

/// A segment to repair, as the log knew it when the work began.
#[derive(Debug, Clone)]
pub(crate) struct DamagedSegment {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) segment: Arc<Segment>,
    pub(crate) bounds: SealedBounds,
    /// An unsealed segment is repaired only in a log that accepts no appends.
    pub(crate) is_sealed: bool,
    /// The chain at the end of the segment, if the log ends there.
    pub(crate) end_chain: Option<Chain>,
    pub(crate) log_start: Offset,
    /// Whether the log may hold compacted frames.
    pub(crate) may_be_compacted: bool,
}

/// The repair of one segment, from its first request for frames to its replacement.
#[derive(Debug)]
pub(crate) struct SegmentRepair {
    pub(crate) target: DamagedSegment,
    /// The segment behind the target, if it has frames and gets no more.
    next: Option<DamagedSegment>,
    /// A fill was left for a later round, because it needs that segment.
    pub(crate) needs_next_sealed: bool,
    holes: Vec<Hole>,
    /// The bytes of the target outside its holes.
    intact_len: u64,
    fills: Fills,
}

/// One piece of blocking work of a repair.
#[derive(Debug)]
pub(crate) enum RepairStep {
    FindHoles(DamagedSegment),
    Fill(Box<SegmentRepair>, Vec<Bytes>, Option<SourceState>),
    /// Writes the replacement, if a hole was filled.
    Finish(Box<SegmentRepair>),
    /// Removes the files of a repair that has lost its segment.
    Discard(DamagedSegment),
    StoreHoles(Arc<SharedLog>, Vec<Range<Offset>>),
}

#[derive(Debug)]
pub(crate) enum RepairOutcome {
    Found(DamagedSegment, Vec<Hole>),
    Filled { repair: Box<SegmentRepair>, is_mismatch: bool },
    Written(Box<Replacement>),
    Done,
}

impl RepairStep {
    pub(crate) fn run(self) -> io::Result<RepairOutcome> {
        match self {
            RepairStep::FindHoles(target) => {
                let (holes, _) = target.find_holes(&target.open()?)?;
                // Readers may have a descriptor of a file that was replaced from outside.
                target.segment.release_file();
                Ok(RepairOutcome::Found(target, holes))
            }
            RepairStep::Fill(mut repair, frames, source) => match repair.fill(&frames, source.as_ref()) {
                Ok(fits) => Ok(RepairOutcome::Filled { repair, is_mismatch: !fits }),
                Err(error) => {
                    repair.target.remove_scratch_files();
                    Err(error)
                }
            },
            RepairStep::Finish(repair) => {
                let written = repair.write_replacement();
                match &written {
                    Ok(Some(_)) => repair.target.remove_scratch_file(Scratch::Frames),
                    _ => repair.target.remove_scratch_files(),
                }
                Ok(written?.map_or(RepairOutcome::Done, |it| RepairOutcome::Written(Box::new(it))))
            }
            RepairStep::Discard(target) => {
                target.remove_scratch_files();
                Ok(RepairOutcome::Done)
            }
            RepairStep::StoreHoles(shared, holes) => {
                stored::store(&*shared.disk, &shared.dir, &holes).map(|()| RepairOutcome::Done)
            }
        }
    }
}

impl SegmentRepair {
    pub(crate) fn new(
        target: DamagedSegment,
        next: Option<DamagedSegment>,
        holes: Vec<Hole>,
    ) -> SegmentRepair {
        let intact_len = target.bounds.len.saturating_sub(holes.iter().map(Hole::len).sum());
        SegmentRepair { target, next, needs_next_sealed: false, holes, intact_len, fills: Fills::default() }
    }
}

/// The files that a repair writes beside the segment.
#[derive(Debug, Clone, Copy)]
enum Scratch {
    /// The fetched frames, one after another. They are not kept in memory, because a whole segment may be missing.
    Frames,
    Replacement,
}

impl DamagedSegment {
    fn open(&self) -> io::Result<SegmentBytes> {
        SegmentBytes::open(&*self.shared.disk, &self.shared.dir.join(self.segment.file_name()))
    }

    fn reader(&self) -> LogReader {
        LogReader::new(Arc::clone(&self.shared))
    }

    fn find_holes(&self, bytes: &SegmentBytes) -> io::Result<(Vec<Hole>, SegmentIndex)> {
        let base_offset = self.segment.base_offset();
        let before = self.reader().chain_at(base_offset, Residency::Any).ok().flatten();
        let chain = before.filter(|(end, _)| *end == base_offset).map(|(_, chain)| chain);
        holes::find(bytes, self, base_offset, self.bounds.len, chain)
    }

    fn scratch_name(&self, file: Scratch) -> String {
        let kind = match file {
            Scratch::Frames => "frames",
            Scratch::Replacement => "segment",
        };
        format!("{}.{kind}{SCRATCH_SUFFIX}", self.segment.name())
    }

    fn scratch_path(&self, file: Scratch) -> PathBuf {
        self.shared.dir.join(self.scratch_name(file))
    }

    fn remove_scratch_file(&self, file: Scratch) {
        recovery::remove_garbage(&*self.shared.disk, &self.shared.dir, &self.scratch_name(file));
    }

    pub(crate) fn remove_scratch_files(&self) {
        self.remove_scratch_file(Scratch::Frames);
        self.remove_scratch_file(Scratch::Replacement);
    }
}

/// Whether an interrupted repair left this file.
pub(crate) fn is_scratch_file(name: &str) -> bool {
    name.ends_with(SCRATCH_SUFFIX)
}
