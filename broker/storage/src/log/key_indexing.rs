//! Schedules the jobs of the key index (`key_index/`), and replaces the index when the log is truncated.
//!
//! One update and one step of a build can be outstanding. A truncation waits for a running step; no other job and no append does.

use std::sync::Arc;

use quire_protocol::ids::Offset;

use super::Log;
use crate::error::ReadError;
use crate::jobs::{Job, shortage_of};
use crate::key_index::{Backlog, CompactedPrefix, KeyIndex, KeyIndexError, KeyIndexStep, StepKind};

#[derive(Debug, Default)]
pub(super) struct KeyIndexing {
    /// `None` while the index is switched off.
    index: Option<Arc<KeyIndex>>,
    /// The directory may hold files of an index.
    pub(super) may_have_files: bool,
    is_updating: bool,
    is_building: bool,
    is_stopped: bool,
    /// A job failed. The backlog waits for the next retention check, or for more records.
    is_postponed: bool,
    /// The last update failed, and its next failure is not logged.
    is_update_failing: bool,
    /// A step of the build failed since it last wrote a run, and its next failure is not logged.
    is_build_failing: bool,
    backlog: Backlog,
    /// The log's end offset and written bytes at the start of the last update.
    updated_at: (Offset, u64),
    /// The log's end offset when it was last found idle.
    idle_at: Option<Offset>,
    is_idle_step_due: bool,
}

impl KeyIndexing {
    pub(super) fn new(has_files: bool) -> KeyIndexing {
        KeyIndexing { may_have_files: has_files, ..KeyIndexing::default() }
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_updating || self.is_building
    }

    /// Schedules an update, because segments were deleted or compacted.
    pub(super) fn request_update(&mut self) {
        self.backlog.needs_update = true;
    }

    /// Invalidates the index before a truncation or a reset runs.
    pub(super) fn retire_index(&self) {
        self.index.iter().for_each(|index| index.retire());
    }

    /// Makes lookups that need a build fail, because a corrupt log runs no job of the index.
    pub(super) fn report_corrupt_log(&self) {
        let cause = "the log is damaged; repair it or restore it from a backup";
        self.index.iter().for_each(|index| index.set_build_failure(Some(cause.to_owned())));
    }

    pub(super) fn is_retired(&self) -> bool {
        self.index.as_ref().is_some_and(|index| index.is_retired())
    }
}

impl Log {
    /// Schedules no more jobs for the key index, because the log is about to be closed. Lookups still work.
    pub fn stop_key_indexing(&mut self) {
        self.key_indexing.is_stopped = true;
        self.key_indexing.index.iter().for_each(|index| index.stop());
    }

    /// Replaces the index with one that loads itself from the files, or with none if it is switched off.
    pub(super) fn renew_key_index(&mut self) {
        let index =
            self.options.has_key_index.then(|| Arc::new(KeyIndex::new(self.options.key_index_run_entries)));
        let old = std::mem::take(&mut self.key_indexing);
        self.key_indexing = KeyIndexing {
            may_have_files: old.may_have_files || index.is_some(),
            is_updating: old.is_updating,
            is_building: old.is_building,
            is_stopped: old.is_stopped,
            backlog: Backlog { needs_update: true, ..Backlog::default() },
            index: index.clone(),
            ..KeyIndexing::default()
        };
        old.retire_index();
        if self.is_truncation_running() {
            self.key_indexing.retire_index();
        }
        self.shared.publish_key_index(index);
    }

    /// Lets the index retry after a failure. Retention checks call this, because the log has no clock.
    pub(crate) fn resume_key_indexing(&mut self) {
        self.key_indexing.is_postponed = false;
    }

    /// Schedules freeing the index's memory, once for each time that the log becomes idle, and again if lookups have used filters since.
    pub(crate) fn release_key_index_memory(&mut self) {
        let end = self.tail.next_offset;
        self.key_indexing.is_idle_step_due |= self.key_indexing.idle_at.replace(end) != Some(end);
        self.key_indexing.is_idle_step_due |=
            self.key_indexing.index.as_ref().is_some_and(|index| index.take_filter_report());
    }

    pub(super) fn next_key_index_job(&mut self) -> Option<Job> {
        if !self.key_indexing.may_have_files || self.key_indexing.is_stopped || self.is_truncating() {
            return None;
        }
        let (end, written, settled_end) =
            (self.tail.next_offset, self.shared.bytes_written(), self.settled_end());
        let has_room = !self.is_floor_reached();
        let state = &mut self.key_indexing;
        let Some(index) = &state.index else {
            let is_due = !state.is_updating && !state.is_postponed;
            state.is_updating |= is_due;
            return is_due.then(|| Job::delete_key_index(Arc::clone(&self.shared)));
        };
        if !state.is_updating {
            state.backlog.needs_update |= index.take_damage_report()
                || state.is_idle_step_due
                || state.backlog.unsettled_run_end.is_some_and(|end| end <= settled_end);
            let is_lagging = end.since(state.updated_at.0) >= index.sizes.lag_offsets_max
                || written.saturating_sub(state.updated_at.1) >= index.sizes.lag_bytes_max;
            if is_lagging || (state.backlog.needs_update && !state.is_postponed) {
                state.is_updating = true;
                state.backlog.needs_update = false;
                state.updated_at = (end, written);
                let kind = if std::mem::take(&mut state.is_idle_step_due) {
                    StepKind::Idle
                } else {
                    StepKind::Update
                };
                return self.key_index_step(kind).map(Job::index_keys);
            }
        }
        if state.backlog.needs_build && !state.is_building && !state.is_postponed && has_room {
            state.is_building = true;
            return self.key_index_step(StepKind::Build).map(Job::index_keys);
        }
        None
    }

    pub(super) fn key_index_step(&self, kind: StepKind) -> Option<KeyIndexStep> {
        Some(KeyIndexStep {
            kind,
            index: self.key_indexing.index.clone()?,
            log: self.reader(),
            compacted: CompactedPrefix::of(&self.manifest),
            settled_end: self.settled_end(),
        })
    }

    pub(super) fn on_key_index_step(&mut self, step: &KeyIndexStep, result: Result<Backlog, KeyIndexError>) {
        let state = &mut self.key_indexing;
        let is_build = step.kind == StepKind::Build;
        *if is_build { &mut state.is_building } else { &mut state.is_updating } = false;
        // A truncation may have caused an error, and the next index has its own backlog.
        if step.index.is_retired() {
            return;
        }
        match result {
            Ok(left) => {
                state.backlog.needs_update |= left.needs_update;
                state.backlog.needs_build = left.needs_build;
                if !is_build {
                    state.backlog.unsettled_run_end = left.unsettled_run_end;
                    state.is_update_failing = false;
                    state.is_idle_step_due |= step.kind == StepKind::Idle && left.needs_update;
                } else if left.needs_update {
                    state.is_build_failing = false;
                    step.index.set_build_failure(None);
                }
            }
            Err(error) => {
                state.is_idle_step_due |= step.kind == StepKind::Idle;
                self.on_key_index_failure(error, is_build);
            }
        }
    }

    pub(super) fn on_key_index_deleted(&mut self, result: std::io::Result<()>) {
        self.key_indexing.is_updating = false;
        match result {
            Ok(()) => self.key_indexing.may_have_files = self.key_indexing.index.is_some(),
            Err(error) => self.on_key_index_failure(error.into(), false),
        }
    }

    /// Postpones the work. The index never fails the log, but damage that it finds in the log is reported like a reader's.
    fn on_key_index_failure(&mut self, error: KeyIndexError, is_build: bool) {
        let state = &mut self.key_indexing;
        state.is_postponed = true;
        state.backlog.needs_update = true;
        let is_failing = if is_build { &mut state.is_build_failing } else { &mut state.is_update_failing };
        let is_first = !std::mem::replace(is_failing, true);
        if is_first {
            tracing::warn!(log = %self.shared.dir.display(), %error, "work on the key index is postponed");
        }
        let error = match error {
            KeyIndexError::Log(ReadError::Io { source, .. }) if shortage_of(&source).is_some() => return,
            KeyIndexError::Log(error @ (ReadError::Corrupt { .. } | ReadError::Io { .. })) => error,
            KeyIndexError::Log(_) | KeyIndexError::File(_) => return,
        };
        if is_build {
            state.index.iter().for_each(|index| index.set_build_failure(Some(error.to_string())));
        }
        if is_first || matches!(error, ReadError::Corrupt { .. }) {
            self.compacting.damage = Some(error);
        }
    }

    /// The end of the records that are both committed and durable.
    pub(super) fn settled_end(&self) -> Offset {
        self.high_watermark().min(self.durable.next_offset)
    }
}
