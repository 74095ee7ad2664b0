//! After every append, cut, reset and stop, a log's transactions equal those that a search of its batches finds.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::Index;
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Disk, Fault, SimDisk};
use quire_storage::{AppendErrorKind, Job, Log, MergeSettings};

use super::{Batch, consume, producer};
use crate::harness::{
    DIR, Harness, NO_SYNC, SYNC, context, open, placed_at, proptest_cases, small_options, test_partition,
};
use crate::merging::EAGER_MERGE;

const PRODUCERS: u64 = 3;

#[derive(Debug, Clone)]
enum Step {
    Append(Vec<(Batch, usize)>),
    /// A mirror appends a bridge over this many offsets, and then the batches.
    Copy(u64, Vec<(Batch, usize)>),
    Sync,
    /// Raises the high watermark to a batch that need not be durable.
    Raise(Index),
    Commit,
    Checkpoint,
    /// A job is taken, and other steps happen before it runs.
    HandOut,
    Retain(u64),
    Trim(Index),
    Merge,
    Cut(Index),
    Reset,
    Salvage,
    Close,
    Crash,
    /// The log is reopened as after a failed sync, and keeps its readers.
    Reopen,
    StopsAfter(u64),
    /// Removes or damages one of the derived files.
    Spoil(Index, bool),
}

fn any_steps() -> impl Strategy<Value = Vec<Step>> {
    let batch = prop_oneof![
        1 => Just(Batch::Plain),
        5 => (0..PRODUCERS).prop_map(Batch::Records),
        2 => (0..PRODUCERS).prop_map(Batch::Commit),
        4 => (0..PRODUCERS).prop_map(Batch::Abort),
    ];
    let batches = prop::collection::vec((batch, 1usize..3), 1..8);
    let gap = prop_oneof![1u64..5, Just(i32::MAX as u64)];
    let step = prop_oneof![
        6 => (gap, batches.clone()).prop_map(|(gap, batches)| Step::Copy(gap, batches)),
        30 => batches.prop_map(Step::Append),
        4 => Just(Step::Sync),
        6 => any::<Index>().prop_map(Step::Raise),
        8 => Just(Step::Commit),
        8 => Just(Step::Checkpoint),
        4 => Just(Step::HandOut),
        2 => (0u64..20_000).prop_map(Step::Retain),
        2 => any::<Index>().prop_map(Step::Trim),
        2 => Just(Step::Merge),
        4 => any::<Index>().prop_map(Step::Cut),
        1 => prop_oneof![Just(Step::Reset), Just(Step::Salvage)],
        3 => Just(Step::Close),
        3 => Just(Step::Crash),
        2 => Just(Step::Reopen),
        8 => (0u64..30).prop_map(Step::StopsAfter),
        3 => any::<(Index, bool)>().prop_map(|(file, is_removed)| Step::Spoil(file, is_removed)),
    ];
    prop::collection::vec(step, 20..120)
}

struct World {
    disk: SimDisk,
    log: Log,
    jobs: Vec<Job>,
    /// Every batch by its base offset, also those before the log start.
    batches: Vec<(u64, Batch)>,
    /// The process stops during the next step, after this many operations.
    stop: Option<u64>,
}

/// The marker that ends the transaction of the records at `batches[0]`.
fn marker_of(batches: &[(u64, Batch)], id: u64) -> Option<(u64, Batch)> {
    batches.iter().copied().find(|(_, batch)| [Batch::Commit(id), Batch::Abort(id)].contains(batch))
}

/// The offsets and producers of the records that have no marker below `end`.
fn unended(batches: &[(u64, Batch)], end: u64) -> Vec<(u64, u64)> {
    let unended = batches.iter().enumerate().filter_map(|(at, (offset, batch))| match *batch {
        Batch::Records(id) if marker_of(&batches[at..], id).is_none_or(|marker| marker.0 >= end) => {
            Some((*offset, id))
        }
        _ => None,
    });
    unended.collect()
}

impl World {
    fn run(&mut self, step: &Step) {
        if let Some(operations) = self.stop.take() {
            self.disk.inject(Fault::StopsAfter { operations });
        }
        match step {
            Step::Append(batches) => self.append(batches, false),
            Step::Copy(gap, batches) => {
                self.append(&[&[(Batch::Bridge(*gap), 0)], &batches[..]].concat(), true)
            }
            Step::Sync => self.run_jobs(),
            Step::Raise(to) => self.log.set_high_watermark(self.boundary(to, self.log.high_watermark())),
            Step::Commit => {
                self.run_jobs();
                self.log.set_high_watermark(self.log.end_offset());
            }
            Step::Checkpoint => {
                self.log.request_checkpoint();
                self.run_jobs();
            }
            Step::HandOut => {
                self.log.request_checkpoint();
                self.jobs.extend(self.log.next_job(NO_SYNC));
            }
            Step::Retain(bytes) => self.delete(|log| log.retain(Timestamp(1), None, Some(*bytes))),
            Step::Trim(to) => {
                let (start, high_watermark) = (self.log.start_offset(), self.log.high_watermark());
                // Few offsets of each batch, because a long bridge would get nearly all trims.
                let near = self.batches.iter().flat_map(|(base, _)| [Offset(*base), Offset(base + 1)]);
                let offsets =
                    near.filter(|offset| (start..high_watermark).contains(offset)).chain([high_watermark]);
                let to = *to.get(&Vec::from_iter(offsets));
                self.delete(|log| log.delete_before(to));
            }
            Step::Merge => {
                self.log.merge(Timestamp(1), &MergeSettings { growth: 1, ..EAGER_MERGE });
                self.run_jobs();
            }
            Step::Cut(to) => {
                self.run_jobs();
                self.log.truncate(self.boundary(to, self.log.start_offset()));
                self.run_jobs();
            }
            Step::Reset => {
                self.run_jobs();
                self.log.restart_at(self.log.end_offset());
                self.run_jobs();
            }
            Step::Salvage => {
                self.run_jobs();
                // A salvage would bring back the records that an earlier reset has set aside.
                if files_with_suffix_or_none(&self.disk, ".aside").is_empty() && !self.disk.is_stopped() {
                    let _ = self.log.salvage();
                }
            }
            Step::Close => {
                self.run_jobs();
                let (fresh, _) = open(&SimDisk::new(0), &small_options()).expect("an empty disk");
                let _ = std::mem::replace(&mut self.log, fresh).close();
                self.restart(SimDisk::kill);
            }
            Step::Crash => self.restart(|disk| disk.crash(&CrashOptions::default())),
            Step::Reopen => self.reopen(),
            Step::StopsAfter(operations) => self.stop = Some(*operations),
            Step::Spoil(file, is_removed) => self.spoil(file, *is_removed),
        }
        if self.disk.is_stopped() {
            self.restart(|disk| disk.crash(&CrashOptions::default()));
        }
        self.disk.heal();
        let end = self.log.end_offset().0;
        self.batches.retain(|(offset, _)| *offset < end);
    }

    fn append(&mut self, new: &[(Batch, usize)], is_copied: bool) {
        let mut batches: Vec<_> = new.iter().map(|(batch, records)| batch.build(*records)).collect();
        // The model gets them first, because an interrupted write may leave some of them.
        let mut offset = self.log.end_offset().0;
        for ((batch, _), built) in new.iter().zip(&mut batches) {
            *built = placed_at(Offset(offset), &built.bytes);
            self.batches.push((offset, *batch));
            offset += u64::from(built.header.last_offset_delta) + 1;
        }
        let append = if is_copied { Log::append_copied } else { Log::append };
        let at = context(&self.log, LeaderEpoch(0), Timestamp(1));
        while let Err(error) = append(&mut self.log, batches, at) {
            if self.disk.is_stopped() {
                return;
            }
            assert_matches!(error.kind, AppendErrorKind::NoSpaceYet, "{error}");
            batches = error.batches;
            let job = self.log.next_job(NO_SYNC).or_else(|| self.jobs.pop()).expect("a job makes space");
            self.log.complete(job.run());
        }
    }

    fn delete(&mut self, request: impl FnOnce(&mut Log)) {
        let stable = self.log.last_stable_offset();
        request(&mut self.log);
        self.run_jobs();
        assert!(self.log.start_offset() <= stable, "the log start stops at {stable}");
    }

    fn run_jobs(&mut self) {
        for job in std::mem::take(&mut self.jobs) {
            self.log.complete(job.run());
        }
        self.log.run_jobs(SYNC);
    }

    fn restart(&mut self, stop: impl FnOnce(&SimDisk)) {
        self.jobs.clear();
        stop(&self.disk);
        self.disk.heal();
        let (log, report) = open(&self.disk, &small_options()).expect("no frame is damaged");
        assert_eq!(report.corruption, None);
        self.log = log;
    }

    fn reopen(&mut self) {
        self.jobs.clear();
        let disk = Arc::new(self.disk.clone());
        match Log::reopen_after_failure(disk, Path::new(DIR), test_partition(), small_options()) {
            Ok((mut log, _)) => {
                log.adopt_readers(&self.log.reader());
                self.log = log;
            }
            Err(error) => assert!(self.disk.is_stopped(), "{error}"),
        }
    }

    fn spoil(&mut self, file: &Index, is_removed: bool) {
        let files =
            [".aborted", "transactions"].map(|suffix| files_with_suffix_or_none(&self.disk, suffix)).concat();
        if files.is_empty() {
            return;
        }
        let path = &files[file.index(files.len())];
        match is_removed {
            true => drop(self.disk.remove(path)),
            false => self.disk.flip_bit(path, 20, 1),
        }
        self.log.close_idle_files();
    }

    /// Picks the start of a batch from `from` on, or the log end.
    fn boundary(&self, pick: &Index, from: Offset) -> Offset {
        let starts = self.batches.iter().map(|(offset, _)| Offset(*offset)).filter(|offset| *offset >= from);
        *pick.get(&starts.chain([self.log.end_offset()]).collect::<Vec<_>>())
    }

    fn check(&self) {
        let reader = self.log.reader();
        let (start, high_watermark) = (reader.log_start().0, reader.high_watermark().0);
        // The log start may lie inside the first batch.
        let first =
            reader.frames_since(Offset(start)).next().map(|frame| frame.expect("intact").0.base_offset.0);
        let kept =
            &self.batches[self.batches.partition_point(|(offset, _)| *offset < first.unwrap_or(start))..];
        // A replay cannot see the deleted records of a transaction, and a snapshot can. Either answer is right.
        let stable_in = |batches| {
            let oldest = unended(batches, high_watermark).first().map_or(u64::MAX, |(offset, _)| *offset);
            oldest.clamp(start, high_watermark)
        };
        let stable = reader.last_stable_offset().0;
        assert!((stable_in(&self.batches)..=stable_in(kept)).contains(&stable), "stable at {stable}");
        let open = reader.open_transactions();
        assert!(open.is_sorted_by_key(|open| open.first_offset));
        for id in 0..PRODUCERS {
            let first_in = |batches| unended(batches, u64::MAX).iter().find(|it| it.1 == id).map(|it| it.0);
            let found =
                open.iter().find(|open| open.producer == producer(id)).map(|open| open.first_offset.0);
            let is_deleted = first_in(&self.batches).is_some_and(|first| first < start)
                && found.is_some_and(|first| first < start);
            assert!(found == first_in(kept) || is_deleted, "producer {id}: {found:?}");
            assert_eq!(reader.has_open_transaction(producer(id)), found.is_some());
        }
        let is_visible = |at: usize| match kept[at].1 {
            Batch::Records(id) => matches!(marker_of(&kept[at..], id), Some((_, Batch::Commit(_)))),
            batch => batch == Batch::Plain,
        };
        let visible: Vec<_> = (0..kept.len())
            .filter(|at| kept[*at].0.max(start) < stable && is_visible(*at))
            .map(|at| kept[at].0)
            .collect();
        for max_bytes in [1, 1500] {
            assert_eq!(consume(&reader, Offset(start), max_bytes), visible);
        }
    }
}

fn files_with_suffix_or_none(disk: &SimDisk, suffix: &str) -> Vec<std::path::PathBuf> {
    let names = disk.list(Path::new(DIR)).unwrap_or_default();
    names.iter().filter(|name| name.ends_with(suffix)).map(|name| Path::new(DIR).join(name)).collect()
}

proptest! {
    #![proptest_config(proptest_cases(300))]

    #[test]
    fn transactions_equal_a_replay(seed in any::<u64>(), steps in any_steps()) {
        let Harness { disk, log, .. } = Harness::new(SimDisk::new(seed), small_options());
        let mut world = World { disk, log, jobs: Vec::new(), batches: Vec::new(), stop: None };
        for step in &steps {
            world.run(step);
            world.check();
        }
        let report = quire_storage::inspect::verify(&world.disk, Path::new(DIR), None).expect("there is a log");
        prop_assert!(report.is_intact(), "{:?}", report.finding);
    }
}
