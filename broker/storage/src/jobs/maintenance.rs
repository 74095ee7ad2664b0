//! Runs maintenance jobs. A first roll and a checkpoint end with [`FileChanges`], so those of many logs can share their syncs.

use super::file_changes::{Change, FileChanges};
use super::{
    CheckpointWork, Failure, FailureKind, IndexToStore, Job, JobContext, JobDone, MaintenanceDone,
    MaintenanceWork, Outcome, Task,
};
use crate::checkpoint::CLEAN_MARKER_NAME;
use crate::disk::Barrier;
use crate::manifest::Manifest;
use crate::suspicion::Suspicion;
use crate::{manifest_copy, small_file, timestamps, unwritten};

impl Job {
    /// Whether the job gains from [`Job::run_with_barrier`]: it creates a log's first segment, and has no zeros to sync.
    pub fn can_share_barrier(&self) -> bool {
        let Task::Maintenance(_, work) = &self.task else { return false };
        matches!(&**work, MaintenanceWork::Roll(roll) if roll.is_first && !roll.is_zeroed)
    }

    /// Runs jobs of different logs of one disk, on the calling thread. They share their syncs if the disk has a barrier for the first
    /// log. Returns their results in order.
    ///
    /// # Errors
    /// Returns the jobs if there is no such barrier. They are then faster on several threads.
    ///
    /// # Panics
    /// If a job is a sync, or a step of a compaction, a repair or the key index.
    pub fn run_with_barrier(jobs: Vec<Job>) -> Result<Vec<JobDone>, Vec<Job>> {
        let barrier = match jobs.first().map(|job| &job.task) {
            Some(Task::Maintenance(context, _)) => context.disk.open_barrier(&context.dir),
            _ => None,
        };
        let Some(barrier) = barrier else { return Err(jobs) };
        let works = jobs.into_iter().map(|job| match job.task {
            Task::Maintenance(context, work) => (context, *work),
            _ => panic!("only maintenance jobs share a barrier"),
        });
        Ok(run_maintenance(works, Some(&*barrier)))
    }
}

/// Runs one job of each log, and returns their results in order.
pub(crate) fn run_maintenance(
    works: impl IntoIterator<Item = (JobContext, MaintenanceWork)>,
    barrier: Option<&dyn Barrier>,
) -> Vec<JobDone> {
    let start = |(context, work): (JobContext, MaintenanceWork)| {
        let mut changes = FileChanges::default();
        let result = context.start(work, &mut changes);
        (context, changes, result)
    };
    let started: Vec<_> = works.into_iter().map(start).collect();
    let applied =
        FileChanges::apply_all(started.iter().map(|(context, changes, _)| (context, changes)), barrier);
    let results = started.into_iter().zip(applied);
    results.map(|((context, _, result), applied)| context.finish(applied.and(result))).collect()
}

impl JobContext {
    /// Runs the job, except for the changes that it leaves in `changes`. The result counts once those are durable.
    fn start(&self, work: MaintenanceWork, changes: &mut FileChanges) -> Result<MaintenanceDone, Failure> {
        if self.is_marked_clean && !matches!(work, MaintenanceWork::CutNothing) {
            small_file::remove(&*self.disk, &self.dir, CLEAN_MARKER_NAME)
                .map_err(Failure::of("removing the clean marker"))?;
        }
        self.run(work, changes)
    }

    fn finish(&self, result: Result<MaintenanceDone, Failure>) -> JobDone {
        match &result {
            Ok(MaintenanceDone::Checkpointed { transactions: Some(snapshot), .. }) => {
                snapshot.remove_other_blocks(&*self.disk, &self.dir);
            }
            Err(failure) if failure.kind == FailureKind::Fatal => {
                Suspicion::LOST_WRITES.add_if_possible(&*self.disk, &self.dir);
            }
            _ => {}
        }
        JobDone { outcome: Outcome::Maintenance { result: result.map(Box::new) } }
    }
}

/// Returns the changes that make a new segment the first of its log.
pub(super) fn first_roll_changes(manifest: &Manifest, has_copy: bool) -> FileChanges {
    // A manifest that lists a segment must not be durable before the segment's name is.
    let mut changes = FileChanges::after_new_file();
    changes.add_step([Change::Replace("replacing the manifest", manifest.to_file())]);

    // A leftover marker would make the log look empty if the manifest were ever lost.
    let marker = unwritten::file_name(manifest.partition);
    let mut last = vec![Change::Remove("removing the marker of an unwritten log", marker)];
    if has_copy {
        last.push(Change::Replace("writing the copy of the manifest", manifest_copy::to_file(manifest)));
    }
    changes.add_step(last);
    changes
}

impl CheckpointWork {
    /// Adds the checkpoint's files to `changes`, and returns the job's result.
    pub(super) fn into_changes(self, changes: &mut FileChanges) -> MaintenanceDone {
        let mut derived = Vec::new();
        for IndexToStore { segment, sealed, index, .. } in &self.indexes {
            derived.extend(
                index.to_files(segment.name(), sealed).map(|file| Change::Replace("writing an index", file)),
            );
        }
        if let Some(producers) = &self.producers {
            derived.push(Change::Replace("writing what is known of the producers", producers.to_file()));
        }
        if let Some(body) = &self.timestamps {
            derived.push(Change::Replace("writing the bounds of the timestamps", timestamps::to_file(body)));
        }
        derived.push(Change::Replace("writing the leader epochs", self.epochs.to_file()));
        changes.add_step(derived);
        changes.add_step([Change::Replace("writing a checkpoint", self.checkpoint.to_file())]);

        // After the checkpoint, because an open uses a snapshot only up to the high watermark that it recovers.
        if let Some(snapshot) = &self.transactions {
            let replace = |file| Change::Replace("writing the state of the transactions", file);
            changes.add_step(snapshot.new_block_files().map(replace));
            changes.add_step([replace(snapshot.to_file())]);
        }
        if let Some(removals) = self.removals {
            changes
                .add_step([Change::Replace("writing the offset of removed tombstones", removals.to_file())]);
        }

        let stored = self.indexes.into_iter().filter(|index| index.is_final).map(|index| index.segment);
        MaintenanceDone::Checkpointed {
            checkpoint: self.checkpoint,
            stored: stored.collect(),
            transactions: self.transactions,
        }
    }
}
