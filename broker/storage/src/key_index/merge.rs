//! Merges neighbouring runs into one, in steps. Between steps a merge holds only positions.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use quire_protocol::ids::Offset;

use super::coverage::Span;
use super::run::{ENTRY_LEN, Run, RunName, RunReader, RunTrailer, RunWriter};
use super::source::SourceSegments;
use crate::disk::Disk;
use crate::reader::LogReader;

#[derive(Debug)]
pub(super) struct RunMerge {
    inputs: Vec<MergeInput>,
    output: RunWriter,
}

#[derive(Debug)]
struct MergeInput {
    run: Arc<Run>,
    /// Entries with other offsets are dropped.
    offsets: Range<Offset>,
    /// The number of entries that were read.
    position: u64,
}

impl RunMerge {
    /// Plans the merge of consecutive spans that all have a run. One span alone loses its unused entries.
    pub(super) fn new(log: &LogReader, spans: &[Span], serial: u64, compaction_generation: u32) -> RunMerge {
        let input = |span: &Span| {
            let run = span.run.clone().expect("gaps are not merged");
            assert!(run.trailer.has_ids, "a run without ids is rebuilt, not merged");
            MergeInput { run, offsets: span.offsets.clone(), position: 0 }
        };
        let inputs: Vec<_> = spans.iter().map(input).collect();
        let name = RunName { start: spans[0].offsets.start, end: spans[spans.len() - 1].offsets.end, serial };
        let last_frame = inputs.iter().filter_map(|input| input.run.trailer.last_frame).next_back();
        let last_frame = last_frame.filter(|(end, _)| *end > name.start);
        let incomplete_end = inputs.iter().map(|input| input.run.trailer.source.end).max();
        let source = SourceSegments::of(log, name.start..incomplete_end.unwrap_or_default());
        let output = RunWriter::new(RunTrailer {
            name,
            compaction_generation,
            last_frame,
            source,
            ..inputs[0].run.trailer
        });
        RunMerge { inputs, output }
    }

    pub(super) fn input_runs(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.inputs.iter().map(|input| &input.run)
    }

    pub(super) fn entries_left(&self) -> u64 {
        self.inputs.iter().map(|input| input.run.trailer.entry_count - input.position).sum()
    }

    /// An upper bound on the disk space that the rest of the output needs (bytes).
    pub(super) fn bytes_left(&self) -> u64 {
        self.entries_left() * (ENTRY_LEN + 1)
    }

    pub(super) fn temporary_name(&self) -> String {
        self.output.temporary_name()
    }

    /// Reads up to `entries_max` entries, and returns the new run after the last. After an error the merge must be dropped.
    pub(super) fn step(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        entries_max: u64,
    ) -> io::Result<Option<Arc<Run>>> {
        let (mut readers, mut heads) = (Vec::new(), Vec::new());
        for input in &self.inputs {
            let mut reader = RunReader::open(disk, dir, &input.run)?;
            heads.push(reader.entry_at(input.position)?);
            readers.push(reader);
        }
        for _ in 0..entries_max {
            let remaining = heads.iter().enumerate().filter_map(|(at, head)| Some(((*head)?, at)));
            let Some((entry, at)) = remaining.min() else { break };
            let input = &mut self.inputs[at];
            if input.offsets.contains(&entry.offset) {
                self.output.push(entry);
            }
            input.position += 1;
            heads[at] = readers[at].entry_at(input.position)?;
        }
        drop(readers);
        match self.entries_left() {
            // The inputs are deleted next, and indexing their records again could take long.
            0 => self.output.finish(disk, dir, true).map(Some),
            _ => self.output.write_full_blocks(disk, dir).map(|()| None),
        }
    }
}
