//! The jobs of a key index. Each is one bounded step, and a failure leaves the index correct.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quire_protocol::ids::Offset;

use super::buffer::{EntryBuffer, ReadLimits};
use super::coverage::{self, CompactedPrefix, Span};
use super::merge::RunMerge;
use super::run::{Run, RunName, RunTrailer, RunWriter};
use super::source::SourceSegments;
use super::{KeyIndex, KeyIndexError, KeyIndexSizes, LoadedIndex, WriterState, lock};
use crate::reader::LogReader;
use crate::recovery;

#[derive(Debug)]
pub(crate) struct KeyIndexStep {
    pub(crate) kind: StepKind,
    pub(crate) index: Arc<KeyIndex>,
    pub(crate) log: LogReader,
    pub(crate) compacted: CompactedPrefix,
    /// Records below this offset are committed and durable. Only their runs are merged, so that a truncation or a power loss
    /// invalidates only small runs.
    pub(crate) settled_end: Offset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepKind {
    /// Extends the tail, writes it if it is full, and continues merges.
    Update,
    /// Like `Update`, and frees the memory of the tail and of the runs' filters.
    Idle,
    /// Writes the tail, so that the next open reads little, and drops unfinished merges.
    Close,
    /// Indexes old records: those in a gap, those of a run without ids, or those that were compacted.
    Build,
}

/// The work that a step has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Backlog {
    pub(crate) needs_update: bool,
    pub(crate) needs_build: bool,
    /// Another run may be merged once the log is settled up to this offset.
    pub(crate) unsettled_run_end: Option<Offset>,
}

/// A step that holds the locks it needs.
struct RunningStep<'a> {
    step: &'a KeyIndexStep,
    sizes: KeyIndexSizes,
    loaded: &'a LoadedIndex,
    writer: &'a mut WriterState,
}

impl KeyIndexStep {
    /// The bytes of log that count against the broker's pace of background reads.
    pub(crate) fn paced_bytes(&self) -> u64 {
        if self.kind == StepKind::Build && !self.is_cancelled() {
            self.index.sizes.build_step_bytes
        } else {
            0
        }
    }

    pub(crate) fn run(&self) -> Result<Backlog, KeyIndexError> {
        let files = self.log.shared().lock_key_index_files();
        if self.is_cancelled() {
            return Ok(Backlog::default());
        }
        let loaded = self.index.load(&self.log, &files)?;
        let mut writer = lock(&loaded.writer);
        let mut running = RunningStep { step: self, sizes: self.index.sizes, loaded, writer: &mut writer };
        // Deleting comes first, because it frees space on a full disk.
        running.drop_obsolete_runs();
        running.delete_garbage();
        let backlog = match self.kind {
            StepKind::Update | StepKind::Idle | StepKind::Close => running.update_index(),
            StepKind::Build => running.build_old_range(),
        };
        running.delete_garbage();
        backlog
    }

    fn is_cancelled(&self) -> bool {
        self.index.is_retired()
            || match self.kind {
                StepKind::Build => self.index.is_stopped.load(Ordering::Relaxed),
                StepKind::Close => self.index.loaded.get().is_none(),
                StepKind::Update | StepKind::Idle => false,
            }
    }
}

impl RunningStep<'_> {
    fn update_index(&mut self) -> Result<Backlog, KeyIndexError> {
        let is_behind = self.update_tail()?;
        let is_merging = self.step.kind != StepKind::Close && self.continue_merges()?;
        let spans = self.current_spans();
        if self.step.kind == StepKind::Idle {
            for run in spans.iter().filter_map(|span| span.run.as_ref()) {
                run.filter.release();
            }
        }

        let mut run_ends = spans.iter().filter(|span| span.run.is_some()).map(|span| span.offsets.end);
        Ok(Backlog {
            needs_update: is_behind || is_merging,
            needs_build: coverage::next_range_to_build(&spans, self.step.compacted).is_some(),
            unsettled_run_end: run_ends.find(|end| *end > self.step.settled_end),
        })
    }

    /// Extends the tail, and writes it as a run if that is due. Returns whether the log has more to index.
    fn update_tail(&mut self) -> Result<bool, KeyIndexError> {
        let (log, compacted, sizes) = (&self.step.log, self.step.compacted, self.sizes);
        let below = log.end_offset();
        let mut contents = lock(&self.loaded.contents);
        let tail = &mut contents.tail;
        if compacted.outdates(tail.offsets.start, tail.compaction_generation)
            || tail.offsets.end <= log.log_start()
        {
            *tail = EntryBuffer::new(tail.offsets.start.max(log.log_start()), compacted.generation);
        }
        tail.compaction_generation = compacted.generation;
        let read = ReadLimits { below, entries_max: sizes.run_entries, bytes_max: sizes.run_log_bytes };
        tail.extend_from_log(log, &self.loaded.seed, read)?;
        let is_behind = tail.offsets.end < below;
        let (entries_min, bytes_min) = match self.step.kind {
            StepKind::Idle | StepKind::Close => (sizes.idle_entries_min, sizes.lag_bytes_max),
            StepKind::Update | StepKind::Build => (sizes.run_entries, sizes.run_log_bytes),
        };
        if (tail.entries.len() >= entries_min || tail.log_bytes >= bytes_min) && !tail.offsets.is_empty() {
            // Lookups use and extend the tail while its copy is written.
            let (copy, log_bytes) = (tail.clone(), tail.log_bytes);
            drop(contents);
            let run = self.write_run(copy)?;
            let mut contents = lock(&self.loaded.contents);
            contents.tail.remove_prefix(run.trailer.name.end, log_bytes);
            self.writer.garbage.extend(coverage::insert_run(&mut contents.runs, run));
        }
        Ok(is_behind)
    }

    fn build_old_range(&mut self) -> Result<Backlog, KeyIndexError> {
        let (log, compacted) = (&self.step.log, self.step.compacted);
        let unfinished = self.writer.build.take();
        let Some(range) = coverage::next_range_to_build(&self.current_spans(), compacted) else {
            return Ok(Backlog { needs_update: true, ..Backlog::default() });
        };
        // A buffer outlives a compaction, or frequent compactions would stop the build.
        let continues =
            |buffer: &EntryBuffer| buffer.offsets.contains(&range.start) && buffer.offsets.end <= range.end;
        let mut buffer = unfinished
            .filter(continues)
            .unwrap_or_else(|| EntryBuffer::new(range.start, compacted.generation));
        let (entries_max, bytes_max) = (self.sizes.run_entries, self.sizes.build_step_bytes);
        buffer.extend_from_log(
            log,
            &self.loaded.seed,
            ReadLimits { below: range.end, entries_max, bytes_max },
        )?;
        let is_complete = buffer.offsets.end >= range.end
            || buffer.entries.len() >= entries_max
            || buffer.log_bytes >= self.sizes.run_log_bytes;
        if !is_complete {
            self.writer.build = Some(buffer);
        } else if !buffer.offsets.is_empty() {
            let run = self.write_run(buffer)?;
            self.publish_run(run);
        }
        Ok(Backlog { needs_update: is_complete, needs_build: true, unsettled_run_end: None })
    }

    /// Writes a small run. It is not synced: after a power loss its checksums fail, and its few records are indexed again.
    fn write_run(&mut self, buffer: EntryBuffer) -> io::Result<Arc<Run>> {
        let EntryBuffer { offsets, mut entries, last_frame, incomplete_end, compaction_generation, .. } =
            buffer;
        let name = RunName { start: offsets.start, end: offsets.end, serial: self.take_serial() };
        let mut writer = RunWriter::new(RunTrailer {
            name,
            seed: self.loaded.seed,
            compaction_generation,
            entry_count: 0,
            last_frame,
            source: SourceSegments::of(&self.step.log, offsets.start..incomplete_end),
            has_ids: true,
        });
        entries.sort_unstable();
        entries.into_iter().for_each(|entry| writer.push(entry));
        let shared = self.step.log.shared();
        let written = writer.finish(&*shared.disk, &shared.dir, false);
        written.inspect_err(|_| self.writer.garbage.push(writer.temporary_name()))
    }

    /// Works on the smallest merges, so that a large one does not let small runs pile up. Returns whether any is left.
    fn continue_merges(&mut self) -> io::Result<bool> {
        let shared = self.step.log.shared();
        let mut budget = self.sizes.merge_step_entries;
        loop {
            self.plan_run_merge();
            let merges = &mut self.writer.merges;
            let Some(at) = (0..merges.len()).min_by_key(|at| merges[*at].entries_left()) else {
                return Ok(false);
            };
            if budget == 0 {
                return Ok(true);
            }
            // A merge leaves at least half of the free space to the log. If the smallest does not fit, none does.
            if merges[at].bytes_left() > shared.disk.free_bytes(&shared.dir)? / 2 {
                self.writer.garbage.extend(merges.drain(..).map(|merge| merge.temporary_name()));
                return Ok(false);
            }
            let mut merge = merges.remove(at);
            // The minimum bounds the number of syncs in one step.
            let cost = merge.entries_left().max(self.sizes.run_entries as u64 * 4);
            match merge.step(&*shared.disk, &shared.dir, budget) {
                Ok(Some(run)) => self.publish_run(run),
                Ok(None) => self.writer.merges.push(merge),
                Err(error) => {
                    self.writer.garbage.push(merge.temporary_name());
                    // The next step turns a damaged input into a gap.
                    return if merge.input_runs().any(|run| run.is_damaged()) {
                        Ok(true)
                    } else {
                        Err(error)
                    };
                }
            }
            budget = budget.saturating_sub(cost);
        }
    }

    /// Adds a merge of runs that no other merge reads, if one is due.
    fn plan_run_merge(&mut self) {
        let spans = self.current_spans();
        let entry_count = |span: &Span| {
            let run = span.run.as_ref()?;
            let is_busy =
                self.writer.merges.iter().flat_map(RunMerge::input_runs).any(|it| Arc::ptr_eq(it, run));
            let is_ready =
                span.offsets.end <= self.step.settled_end && !span.is_outdated(self.step.compacted);
            (is_ready && !is_busy).then_some(run.trailer.entry_count)
        };
        let counts: Vec<_> = spans.iter().map(entry_count).collect();
        let wasteful = || (0..spans.len()).find(|at| counts[*at].is_some() && spans[*at].is_mostly_unused());
        if let Some(inputs) = coverage::choose_merge(&counts).or_else(|| wasteful().map(|at| at..at + 1)) {
            let merge = RunMerge::new(
                &self.step.log,
                &spans[inputs],
                self.take_serial(),
                self.step.compacted.generation,
            );
            self.writer.merges.push(merge);
        }
    }

    /// Drops the runs that are damaged or below the log start, and the merges that cannot finish.
    fn drop_obsolete_runs(&mut self) {
        let log_start = self.step.log.log_start();
        let is_obsolete = |run: &mut Arc<Run>| run.is_damaged() || run.trailer.name.end <= log_start;
        for run in lock(&self.loaded.contents).runs.extract_if(.., is_obsolete) {
            let file = run.trailer.name.file_name();
            if run.is_damaged() {
                let log = self.step.log.shared().dir.display();
                tracing::warn!(%log, file, "a file of the key index is damaged or missing, and is rebuilt from the log");
            }
            self.writer.garbage.push(file);
        }
        // A build replaces outdated runs, so merging them would undo its work.
        let mut spans = self.current_spans();
        spans.retain(|span| !span.is_outdated(self.step.compacted));
        let is_usable =
            |run: &Arc<Run>| spans.iter().filter_map(|span| span.run.as_ref()).any(|it| Arc::ptr_eq(it, run));
        let is_closing = self.step.kind == StepKind::Close;
        let dropped =
            self.writer.merges.extract_if(.., |merge| is_closing || !merge.input_runs().all(is_usable));
        self.writer.garbage.extend(dropped.map(|merge| merge.temporary_name()));
    }

    fn publish_run(&mut self, run: Arc<Run>) {
        self.writer.garbage.extend(coverage::insert_run(&mut lock(&self.loaded.contents).runs, run));
    }

    /// The spans from the log start to the tail.
    fn current_spans(&self) -> Vec<Span> {
        let contents = lock(&self.loaded.contents);
        coverage::split_into_spans(&contents.runs, self.step.log.log_start()..contents.tail.offsets.start)
    }

    fn take_serial(&mut self) -> u64 {
        self.writer.next_serial += 1;
        self.writer.next_serial - 1
    }

    fn delete_garbage(&mut self) {
        let shared = self.step.log.shared();
        for name in std::mem::take(&mut self.writer.garbage) {
            recovery::remove_garbage(&*shared.disk, &shared.dir, &name);
        }
    }
}
