//! Random histories of a log. A lookup may report that the index is being built, but it never differs from a scan.

use std::path::PathBuf;

use bytes::Bytes;
use quire_protocol::batch::{self, BatchHeader, Compression, Header, Record};
use quire_protocol::ids::{Offset, Timestamp};
use quire_protocol::rng::SplitMix64;
use quire_storage::disk::{CrashOptions, Disk, Fault, SimDisk};
use quire_storage::{Job, JobDone, JobKind, JobOptions, KeyLookupError, Log, LogOptions, NewBatch};

use super::{
    ALL, assert_matches_scan, batch_of, indexed_options, read_files, read_history, read_index_files,
    restore_files, restore_log, scan_by_key,
};
use crate::harness::{Harness, SYNC, context, files_with_suffix, open, scaled_rounds};
use crate::keyed::eager_compaction;

const KEYS: u64 = 24;

struct World {
    rng: SplitMix64,
    disk: SimDisk,
    options: LogOptions,
    log: Log,
    /// Jobs that were taken and not run yet.
    jobs: Vec<Job>,
    /// Results that the log has not received yet.
    results: Vec<JobDone>,
    is_truncating: bool,
    now: Timestamp,
    backup: Vec<(PathBuf, Vec<u8>)>,
    /// Copies of all files of the closed log.
    log_backups: Vec<Vec<(PathBuf, Vec<u8>)>>,
    /// Lookups that had a result, and those that reported a build.
    outcomes: [u32; 2],
}

#[test]
fn lookups_agree_with_a_scan_whatever_happens_to_the_log() {
    let seeds =
        std::env::var("QUIRE_CASES").map_or(scaled_rounds(600), |cases| cases.parse().expect("a number"));
    let mut outcomes = [0; 2];
    for seed in 0..seeds {
        // The output appears only after a failure.
        println!("seed {seed}");
        let world = World::run(seed.into());
        outcomes = [outcomes[0] + world.outcomes[0], outcomes[1] + world.outcomes[1]];
    }
    let [found, building] = outcomes;
    assert!(building > 0 && found > 3 * building, "{found} results, {building} reports of a build");
}

#[test]
fn a_seed_repeats_every_operation_and_every_byte() {
    let [first, second] = [5, 5].map(|seed| World::run(seed).disk);
    assert_eq!(first.take_trace(), second.take_trace());
    assert_eq!(read_index_files(&first), read_index_files(&second));
    assert!(!read_index_files(&first).is_empty());
}

/// Key 0 is empty.
fn key_of(number: u64) -> Bytes {
    "k".repeat(number as usize).into()
}

impl World {
    fn run(seed: u64) -> World {
        let options = indexed_options([4, 8, 16, 64][seed as usize % 4]);
        let Harness { disk, log, options, now, .. } = Harness::new(SimDisk::new(seed), options);
        let (jobs, results, backup, rng) = (Vec::new(), Vec::new(), Vec::new(), SplitMix64::new(seed));
        let mut world = World {
            rng,
            disk,
            options,
            log,
            jobs,
            results,
            is_truncating: false,
            now,
            backup,
            log_backups: Vec::new(),
            outcomes: [0; 2],
        };
        for _ in 0..700 {
            world.take_random_step();
        }
        world.check_after_healing();
        world
    }

    fn take_random_step(&mut self) {
        self.now.0 += 20;
        match self.rng.below(400) {
            0..130 => self.append_batch(),
            130..200 => self.jobs.extend(self.log.next_job(JobOptions { sync: self.rng.coin() })),
            200..250 => self.run_random_job(),
            250..300 => self.complete_random_job(),
            300..315 => self.run_all_jobs(),
            315..345 => self.check_random_lookup(),
            345..355 if !self.is_truncating => {
                self.log.set_high_watermark(self.log.durable_end().max(self.log.start_offset()));
            }
            355..362 => self.log.compact(self.now, &eager_compaction()),
            362..365 => self.log.retain(self.now, None, Some(self.rng.below(60_000))),
            365 if !self.is_truncating => {
                let (start, end) = (self.log.start_offset(), self.log.high_watermark());
                self.log.delete_before(Offset(start.0 + self.rng.below(40)).min(end));
            }
            366..368 if !self.is_truncating => self.truncate_or_reset(),
            368..371 => self.restart_process(),
            371..375 => self.damage_index_file(),
            375..377 => self.disk.set_capacity(Some(self.rng.below(50_000))),
            377..387 => self.disk.set_capacity(None),
            387..392 => self.switch_index(),
            392..395 => self.log.close_idle_files(),
            395 => self.back_up_or_restore_log(),
            396..398 => self.backup = read_index_files(&self.disk),
            398 => self.check_after_healing(),
            399 => self.back_up_or_restore_log(),
            _ => {}
        }
    }

    fn random_batch(&mut self) -> NewBatch {
        let (rng, now) = (&mut self.rng, self.now.0);
        let count = 1 + rng.below(12);
        let compression = [Compression::None, Compression::None, Compression::Lz4][rng.below(3) as usize];
        let record = |number| {
            // Low numbers are frequent, and high ones are rare.
            let (frequent, rare) = (rng.below(KEYS), rng.below(KEYS));
            Record {
                key: (rng.below(10) > 0).then(|| key_of(frequent.min(rare))),
                value: (rng.below(10) > 0).then(|| format!("{now}.{number}").into()),
                headers: Vec::from_iter(rng.coin().then(|| Header { key: "name".into(), value: None })),
                ..Record::default()
            }
        };
        let mut new = batch_of((0..count).map(record), compression);
        if compression == Compression::None && self.rng.below(20) == 0 {
            // The last record becomes malformed, as in logs of earlier releases.
            *new.bytes.last_mut().expect("not empty") = 0x7e;
            batch::seal(&mut new.bytes);
            new.header = BatchHeader::check(&new.bytes).expect("its checksum is right");
        }
        new
    }

    fn append_batch(&mut self) {
        let (batch, at) = (self.random_batch(), context(&self.log, self.log.leader_epoch(), self.now));
        if self.log.append(vec![batch], at).is_err() && self.rng.coin() {
            self.run_all_jobs();
        }
    }

    fn run_random_job(&mut self) {
        if !self.jobs.is_empty() {
            let job = self.jobs.swap_remove(self.rng.below(self.jobs.len() as u64) as usize);
            let is_cut = job.kind() == JobKind::Cut;
            let done = job.run();
            // A scan fails between a truncation and its completion.
            if is_cut { self.complete_job(done) } else { self.results.push(done) }
        }
    }

    fn complete_random_job(&mut self) {
        if !self.results.is_empty() {
            let done = self.results.swap_remove(self.rng.below(self.results.len() as u64) as usize);
            self.complete_job(done);
        }
    }

    fn complete_job(&mut self, done: JobDone) {
        let effects = self.log.complete(done);
        let damage = self.log.take_compaction_error();
        if self.disk.is_stopped() {
            return;
        }
        assert!(damage.is_none(), "{damage:?}");
        if let Some(reason) = effects.poisoned {
            assert!(self.is_truncating, "only a truncation fails the log on a full disk: {reason}");
            self.disk.kill();
            self.reopen_log();
        }
        self.is_truncating &= effects.cut.is_none() && !effects.is_cut_refused;
    }

    fn run_all_jobs(&mut self) {
        for _ in 0..10_000 {
            self.jobs.extend(self.log.next_job(SYNC));
            if self.jobs.is_empty() && self.results.is_empty() {
                return;
            }
            self.run_random_job();
            self.complete_random_job();
        }
        panic!("the jobs never end");
    }

    fn truncate_or_reset(&mut self) {
        // Retention must not pass the truncation point meanwhile. Jobs of the index stay outstanding.
        while self.jobs.iter().any(|job| job.kind() == JobKind::Retain) {
            self.run_random_job();
        }
        let (start, end) = (self.log.start_offset(), self.log.end_offset());
        self.is_truncating = true;
        match self.rng.below(5) {
            0 => self.log.restart_at(Offset(self.rng.below(end.0 + 10))),
            _ => self.log.truncate(Offset(end.0.saturating_sub(self.rng.below(120))).max(start)),
        }
    }

    fn restart_process(&mut self) {
        self.disk.set_capacity(None);
        match self.rng.below(4) {
            0 => self.disk.kill(),
            1 => self.close_log(),
            _ => {
                self.disk.inject(Fault::StopsAfter { operations: self.rng.below(30) });
                self.run_all_jobs();
                self.disk.crash(&CrashOptions::default());
                self.disk.heal();
            }
        }
        if self.rng.below(3) == 0 {
            restore_files(&self.disk, &self.backup);
        }
        self.reopen_log();
    }

    fn close_log(&mut self) {
        self.disk.set_capacity(None);
        self.run_all_jobs();
        let placeholder = Harness::new(SimDisk::new(0), self.options.clone()).log;
        std::mem::replace(&mut self.log, placeholder).close().expect("no job is running");
    }

    /// Keeps a backup, and may restore any earlier one, also of a history that another restore has abandoned.
    fn back_up_or_restore_log(&mut self) {
        self.close_log();
        self.log_backups.push(read_files(&self.disk, ""));
        restore_log(&self.disk, &self.log_backups[self.rng.below(self.log_backups.len() as u64) as usize]);
        self.reopen_log();
    }

    fn reopen_log(&mut self) {
        self.disk.set_capacity(None);
        (self.jobs, self.results, self.is_truncating) = (Vec::new(), Vec::new(), false);
        let (log, report) = open(&self.disk, &self.options).expect("the log opens");
        assert_eq!(report.corruption, None);
        self.log = log;
    }

    fn damage_index_file(&mut self) {
        let files = read_index_files(&self.disk);
        match files.get(self.rng.below(files.len() as u64) as usize) {
            Some((path, bytes)) if !bytes.is_empty() && self.rng.below(4) > 0 => {
                self.disk.flip_bit(path, self.rng.below(bytes.len() as u64), self.rng.below(8) as u8);
            }
            Some((path, _)) => self.disk.remove(path).expect("listed"),
            None => {}
        }
    }

    fn switch_index(&mut self) {
        self.options.has_key_index = self.rng.below(4) > 0;
        self.log.set_options(self.options.clone());
    }

    fn check_random_lookup(&mut self) {
        let (reader, key, end) = (self.log.reader(), key_of(self.rng.below(KEYS + 1)), self.log.end_offset());
        let offsets = match self.rng.coin() {
            true => ALL,
            false => Offset(self.rng.below(end.0))..Offset(self.rng.below(end.0 + 20)),
        };
        let mut expected = scan_by_key(&reader).remove(&key).unwrap_or_default();
        expected.retain(|record| record.offset < offsets.end);
        let last = reader.last_record_of_key(&key, offsets.end);
        self.count_outcome(last.map(|last| assert_eq!(last.as_ref(), expected.last())));
        expected.retain(|record| record.offset >= offsets.start);
        let history = read_history(&reader, &key, offsets, self.rng.below(500) as usize);
        self.count_outcome(history.map(|history| assert_eq!(history, expected)));
    }

    fn count_outcome(&mut self, outcome: Result<(), KeyLookupError>) {
        assert_eq!(matches!(outcome, Err(KeyLookupError::Disabled)), !self.options.has_key_index);
        match outcome {
            Ok(()) => self.outcomes[0] += 1,
            Err(KeyLookupError::Building { .. }) => self.outcomes[1] += 1,
            Err(KeyLookupError::Disabled) => {}
            Err(error) => panic!("the log is intact and has no transactions: {error}"),
        }
    }

    /// With space and time, the index repairs itself and serves every key.
    fn check_after_healing(&mut self) {
        self.disk.set_capacity(None);
        self.options.has_key_index = true;
        self.log.set_options(self.options.clone());
        // An outstanding failure must arrive before the retention check that resumes the work.
        self.run_all_jobs();
        // Each round finds at least one of the damaged files.
        for _ in 0..20 {
            self.log.record_segment_growth(self.now.into());
            self.run_all_jobs();
            let reader = self.log.reader();
            // The two kinds of lookups read different blocks of a run.
            let is_served = |key: Bytes| {
                read_history(&reader, &key, ALL, 1000).is_ok()
                    && reader.last_record_of_key(&key, Offset::MAX).is_ok()
            };
            if (0..=KEYS).map(key_of).chain([Bytes::from("never written")]).all(is_served) {
                break;
            }
        }
        assert_matches_scan(&self.log.reader());
        assert_eq!(files_with_suffix(&self.disk, ".keys.tmp"), Vec::<PathBuf>::new());
    }
}
