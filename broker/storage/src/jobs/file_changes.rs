//! Replaces and removes small files of a log in a fixed order, alone or in step with other logs.
//!
//! ```text
//!   write all temporary files ─ sync ─ step 1: rename, remove ─ sync ─ step 2: rename, remove ─ sync …
//! ```
//! A power loss keeps any subset of the running step, and all earlier steps. A log alone syncs each new file, and its directory after each
//! step. Logs that share a [`Barrier`] take the same steps together, and sync the barrier once for all.

use std::io;
use std::path::Path;

use super::{Failure, FailureKind, JobContext};
use crate::disk::{Barrier, Disk};
use crate::small_file::SmallFile;

/// Changes of one directory.
#[derive(Debug, Default)]
pub(crate) struct FileChanges {
    steps: Vec<Vec<Change>>,
    /// Whether the steps rely on a file that was just created. A failure after their first change is then fatal.
    follows_new_file: bool,
}

#[derive(Debug)]
pub(crate) enum Change {
    /// Creates or replaces a file. The text names the operation in errors.
    Replace(&'static str, SmallFile),
    /// Removes the file of this name, if it exists.
    Remove(&'static str, String),
}

/// The changes of one log while they are applied.
struct Progress<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    changes: &'a FileChanges,
    has_changed: bool,
    result: Result<(), Failure>,
}

const DIRECTORY_SYNC: &str = "syncing the log's directory";

impl FileChanges {
    /// Starts changes that take effect only once the name of a file that was just created is durable.
    pub(crate) fn after_new_file() -> FileChanges {
        FileChanges { steps: Vec::new(), follows_new_file: true }
    }

    /// Adds changes that may become durable in any order, but only after all earlier steps.
    pub(crate) fn add_step(&mut self, changes: impl IntoIterator<Item = Change>) {
        let step: Vec<Change> = changes.into_iter().collect();
        if !step.is_empty() {
            self.steps.push(step);
        }
    }

    /// Durably applies the changes of each log, and returns the results in order. The barrier must be older than the logs' new files.
    pub(crate) fn apply_all<'a>(
        logs: impl Iterator<Item = (&'a JobContext, &'a FileChanges)>,
        barrier: Option<&dyn Barrier>,
    ) -> Vec<Result<(), Failure>> {
        let start = |(context, changes): (&'a JobContext, &'a FileChanges)| Progress {
            disk: &*context.disk,
            dir: &context.dir,
            changes,
            has_changed: false,
            result: Ok(()),
        };
        let mut logs: Vec<Progress<'_>> = logs.map(start).collect();
        let (mut sharing, mut alone): (Vec<_>, Vec<_>) = logs
            .iter_mut()
            .filter(|log| !log.changes.steps.is_empty())
            .partition(|log| barrier.is_some_and(|barrier| barrier.covers(log.dir)));

        if let Some(barrier) = barrier.filter(|_| !sharing.is_empty()) {
            sharing.iter_mut().for_each(|log| log.attempt(|log| log.write_files(false)));
            // The error may belong to any file of the file system. Nothing has changed yet, so each log can start again with new files.
            match barrier.sync() {
                Ok(()) => take_steps_together(&mut sharing, barrier),
                Err(_) => alone.append(&mut sharing),
            }
        }
        alone.into_iter().for_each(|log| log.attempt(Progress::apply_alone));
        logs.into_iter().map(Progress::finish).collect()
    }

    fn new_files(&self) -> impl Iterator<Item = (&'static str, &SmallFile)> {
        self.steps.iter().flatten().filter_map(|change| match change {
            Change::Replace(operation, file) => Some((*operation, file)),
            Change::Remove(..) => None,
        })
    }
}

fn take_steps_together(logs: &mut Vec<&mut Progress<'_>>, barrier: &dyn Barrier) {
    for step in 0.. {
        logs.retain(|log| log.result.is_ok() && step < log.changes.steps.len());
        if logs.is_empty() {
            return;
        }
        logs.iter_mut().for_each(|log| log.attempt(|log| log.take_step(step)));
        // No sync is repeated, so this error counts as a failed sync of each directory.
        if let Err(error) = barrier.sync() {
            logs.iter_mut()
                .for_each(|log| log.attempt(|log| Err(log.failure(DIRECTORY_SYNC, copy_of(&error)))));
        }
    }
}

fn copy_of(error: &io::Error) -> io::Error {
    error
        .raw_os_error()
        .map_or_else(|| io::Error::new(error.kind(), error.to_string()), io::Error::from_raw_os_error)
}

impl Progress<'_> {
    /// Runs `work`, unless earlier work has failed.
    fn attempt(&mut self, work: impl FnOnce(&mut Self) -> Result<(), Failure>) {
        if self.result.is_ok() {
            self.result = work(self);
        }
    }

    fn apply_alone(&mut self) -> Result<(), Failure> {
        self.write_files(true)?;
        if self.changes.follows_new_file {
            self.disk.sync_dir(self.dir).map_err(Failure::of_sync(DIRECTORY_SYNC))?;
        }
        for step in 0..self.changes.steps.len() {
            self.take_step(step)?;
            self.disk.sync_dir(self.dir).map_err(|error| self.failure(DIRECTORY_SYNC, error))?;
        }
        Ok(())
    }

    fn write_files(&self, syncs_each: bool) -> Result<(), Failure> {
        for (operation, file) in self.changes.new_files() {
            let written = file.write_temporary(self.disk, self.dir).map_err(Failure::of(operation))?;
            if syncs_each {
                written.sync_data().map_err(Failure::of(operation))?;
            }
        }
        Ok(())
    }

    fn take_step(&mut self, step: usize) -> Result<(), Failure> {
        for change in &self.changes.steps[step] {
            let (operation, result) = match change {
                Change::Replace(operation, file) => (operation, file.install(self.disk, self.dir)),
                Change::Remove(operation, name) => match self.disk.remove(&self.dir.join(name)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => (operation, Ok(())),
                    removed => (operation, removed),
                },
            };
            result.map_err(|error| self.failure(operation, error))?;
            self.has_changed = true;
        }
        Ok(())
    }

    fn failure(&self, operation: &'static str, error: io::Error) -> Failure {
        let is_fatal = self.has_changed && self.changes.follows_new_file;
        let kind = if is_fatal { FailureKind::Fatal } else { FailureKind::of(&error) };
        Failure { operation, error, kind }
    }

    fn finish(self) -> Result<(), Failure> {
        if self.result.is_err() {
            self.changes.new_files().for_each(|(_, file)| file.discard(self.disk, self.dir));
        }
        self.result
    }
}
