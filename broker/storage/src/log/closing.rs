//! Closes logs: a sync, a checkpoint, and last the clean marker. Logs that close together share the syncs of their small files.

use std::sync::Arc;

use super::Log;
use super::schedule::state::DueJob;
use crate::checkpoint::{CLEAN_MARKER_NAME, Checkpoint};
use crate::disk::Barrier;
use crate::error::CloseError;
use crate::jobs::{Change, CheckpointWork, FileChanges, Job, JobContext, MaintenanceWork, run_maintenance};
use crate::key_index::{KeyIndexStep, StepKind};
use crate::recovery::DirectoryState;
use crate::suspicion::Suspicion;
use crate::{small_file, synced_end};

/// A log while it is closed.
struct Closing {
    log: Log,
    index_step: Option<KeyIndexStep>,
    /// The log's end, unless the directory stays as it is.
    end: Result<Option<Checkpoint>, CloseError>,
}

impl Log {
    /// Syncs, writes a checkpoint and the indexes, and marks the log clean. It blocks; readers stay usable.
    ///
    /// # Errors
    /// If the log cannot be marked clean. The next open then recovers it.
    pub fn close(self) -> Result<(), CloseError> {
        close_all(vec![self], None).pop().expect("each log has a result")
    }

    /// Like [`Log::close`], for logs of one disk. They share most syncs if the disk has a barrier for the first log. Returns the
    /// results in order.
    ///
    /// # Errors
    /// Returns the logs if there is no such barrier. They then close faster on several threads.
    pub fn close_with_barrier(logs: Vec<Log>) -> Result<Vec<Result<(), CloseError>>, Vec<Log>> {
        match logs.first().and_then(|log| log.shared.disk.open_barrier(&log.shared.dir)) {
            Some(barrier) => Ok(close_all(logs, Some(&*barrier))),
            None => Err(logs),
        }
    }

    /// Ends the work that does not outlast a close. Fails if the log must not be marked clean.
    fn check_closable(&mut self) -> Result<(), CloseError> {
        if self.flush.is_running
            || self.maintenance.running.is_some()
            || self.compacting.is_running
            || self.key_indexing.is_running()
            || self.repairs.is_running
        {
            return Err(CloseError::JobUnderWay);
        }
        self.discard_compaction();
        self.discard_repair();
        if let Some(reason) = self.poison.reason() {
            return Err(CloseError::Poisoned(Arc::clone(reason)));
        }
        if self.is_corrupt() {
            self.remove_clean_marker()?;
            // The job that stores the mark has not run yet, or has failed on a full disk.
            if self.is_marked_corrupt && !self.suspicion.is_damaged {
                Suspicion::DAMAGED.add_if_possible(&*self.shared.disk, &self.shared.dir);
            }
            return Err(CloseError::Corrupt);
        }
        Ok(())
    }

    /// Forces the next open to run recovery, even if nothing was written since the last close.
    fn remove_clean_marker(&self) -> Result<(), CloseError> {
        if self.maintenance.directory != DirectoryState::MarkedClean {
            return Ok(());
        }
        small_file::remove(&*self.shared.disk, &self.shared.dir, CLEAN_MARKER_NAME)
            .map(drop)
            .map_err(|source| CloseError::Io { operation: "removing the clean marker", source })
    }

    /// Syncs the log to its end, and returns its last checkpoint. Returns `None` if the directory needs no change.
    fn sync_for_close(&mut self) -> Result<Option<CheckpointWork>, CloseError> {
        if let Some(suspicion_update) = self.maintenance.due.suspicion_update.take() {
            self.maintenance_job(MaintenanceWork::UpdateSuspicion(suspicion_update)).run().into_result()?;
            self.maintenance.directory.leave(DirectoryState::MarkedClean);
        }
        let is_untouched = self.maintenance.directory == DirectoryState::MarkedClean
            && !self.maintenance.due.contains(DueJob::Checkpoint)
            && !self.maintenance.has_postponed_epoch;
        if is_untouched || self.maintenance.directory == DirectoryState::Unwritten {
            return Ok(None);
        }

        // The segments keep their own sync, because only their descriptors are sure to report an earlier lost write.
        if let Some(work) = self.next_sync() {
            let done = self.complete(Job::sync(work).run());
            if let Some(reason) = done.poisoned {
                return Err(CloseError::Poisoned(Arc::new(reason)));
            }
        }
        if self.maintenance.directory == DirectoryState::StaleManifest
            && let Err(source) = self.manifest.store(&*self.shared.disk, &self.shared.dir)
        {
            self.note_synced_end();
            return Err(CloseError::Io { operation: "replacing the manifest", source });
        }
        Ok(Some(self.checkpoint_work(false)))
    }

    /// Stands in for a checkpoint that could not be written.
    fn note_synced_end(&self) {
        synced_end::write_marker(&*self.shared.disk, &self.shared.dir, self.durable.next_offset);
    }

    fn clean_marker_changes(&self, end: &Checkpoint) -> Result<FileChanges, CloseError> {
        // A clean open removes nothing, so a note would outlast a later truncation.
        let operation = "removing the note of the synced end";
        let names =
            self.shared.disk.list(&self.shared.dir).map_err(|source| CloseError::Io { operation, source })?;
        let notes = names.into_iter().filter(|name| synced_end::is_marker(name));
        let mut changes = FileChanges::default();
        changes.add_step(notes.map(|name| Change::Remove(operation, name)));
        changes.add_step([Change::Replace("marking the log clean", end.to_clean_marker())]);
        Ok(changes)
    }
}

fn close_all(logs: Vec<Log>, barrier: Option<&dyn Barrier>) -> Vec<Result<(), CloseError>> {
    let mut checkpoints = Vec::new();
    let start = |mut log: Log| {
        let closable = log.check_closable();
        let index_step = if closable.is_ok() { log.key_index_step(StepKind::Close) } else { None };
        let end = match closable.and_then(|()| log.sync_for_close()) {
            Ok(Some(work)) => {
                let end = work.checkpoint;
                checkpoints.push((log.job_context(), MaintenanceWork::Checkpoint(work)));
                Ok(Some(end))
            }
            unchanged => unchanged.map(|_| None),
        };
        Closing { log, index_step, end }
    };
    let mut logs: Vec<Closing> = logs.into_iter().map(start).collect();

    let changing = logs.iter_mut().filter(|closing| matches!(closing.end, Ok(Some(_))));
    for (closing, done) in changing.zip(run_maintenance(checkpoints, barrier)) {
        if let Err(error) = done.into_result() {
            closing.log.note_synced_end();
            closing.end = Err(error);
        }
    }
    mark_clean(&mut logs, barrier);
    logs.into_iter().map(Closing::finish).collect()
}

/// Writes the clean marker of each log that has stored its last checkpoint.
fn mark_clean(logs: &mut [Closing], barrier: Option<&dyn Barrier>) {
    let mut marking: Vec<(&mut Closing, JobContext, FileChanges)> = Vec::new();
    for closing in logs {
        let Ok(Some(end)) = &closing.end else { continue };
        let context = closing.log.job_context();
        match closing.log.clean_marker_changes(end) {
            Ok(changes) => marking.push((closing, context, changes)),
            Err(error) => closing.end = Err(error),
        }
    }
    let results =
        FileChanges::apply_all(marking.iter().map(|(_, context, changes)| (context, changes)), barrier);
    for ((closing, ..), result) in marking.into_iter().zip(results) {
        if let Err(failure) = result {
            closing.end = Err(CloseError::Io { operation: failure.operation, source: failure.error });
        }
    }
}

impl Closing {
    fn finish(self) -> Result<(), CloseError> {
        drop(self.log);
        self.end?;
        // The index comes last, so that it takes no space that the checkpoint needs. After a failure the next open catches up.
        let _ = self.index_step.map(|step| step.run());
        Ok(())
    }
}
