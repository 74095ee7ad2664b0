//! Several logs that share a journal on a simulated disk.

mod barrier;
mod cases;
mod erasure;
mod loss;
mod model;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quire_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_storage::disk::{CrashOptions, Disk, SimDisk, Survival};
use quire_storage::{
    AppendErrorKind, Job, Journal, JournalOptions, Log, LogOptions, OpenError, RecoveryReport, log_dir,
};

use crate::harness::{ModelFrame, NO_SYNC, SYNC, context, new_batch, read_all, split_frames};

const DATA_DIR: &str = "/data";
const LOSE_EVERYTHING: CrashOptions = CrashOptions { data: Survival::Nothing, names: Survival::Nothing };

/// One process of a broker.
struct Broker {
    disk: SimDisk,
    journal: Journal,
    options: LogOptions,
    logs: Vec<Log>,
    reports: Vec<RecoveryReport>,
}

fn partition(number: usize) -> TopicPartition {
    TopicPartition { topic: TopicId([3; 16]), partition: PartitionIndex(number as u32) }
}

fn dir(number: usize) -> PathBuf {
    log_dir(&Path::new(DATA_DIR).join("topics"), partition(number))
}

fn new_disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir_all(Path::new(DATA_DIR)).expect("an empty disk");
    disk.sync_dir(Path::new("/")).expect("an empty disk");
    disk
}

fn ring_file(disk: &SimDisk) -> Option<PathBuf> {
    let names = disk.list(Path::new(DATA_DIR)).expect("the directory");
    names.iter().find(|name| name.starts_with("journal-")).map(|name| Path::new(DATA_DIR).join(name))
}

impl Broker {
    fn start(disk: &SimDisk, logs: usize, capacity: u64, options: &LogOptions) -> io::Result<Broker> {
        let journal =
            Journal::open(JournalOptions::new(Arc::new(disk.clone()), Path::new(DATA_DIR), capacity))?;
        let options = LogOptions { journal: Some(journal.clone()), ..options.clone() };
        let mut broker =
            Broker { disk: disk.clone(), journal, options, logs: Vec::new(), reports: Vec::new() };
        for number in 0..logs {
            let (log, report) = broker.open(number).map_err(io::Error::other)?;
            broker.logs.push(log);
            broker.reports.push(report);
        }
        Ok(broker)
    }

    fn open(&self, number: usize) -> Result<(Log, RecoveryReport), OpenError> {
        Log::open(Arc::new(self.disk.clone()), &dir(number), partition(number), self.options.clone())
    }

    /// Appends one record of `len` bytes, each of them `tag`. Returns its frame, unless the log refuses it.
    fn append(&mut self, number: usize, len: usize, tag: u8) -> Option<ModelFrame> {
        let log = &mut self.logs[number];
        let batch = new_batch(1, len, tag, Timestamp(5));
        for _ in 0..4 {
            match log.append(vec![batch.clone()], context(log, LeaderEpoch(0), Timestamp(5))) {
                Ok(headers) => return Some(ModelFrame::new(headers[0], batch.bytes.to_vec())),
                Err(error) if error.kind == AppendErrorKind::NoSpaceYet => drop(log.run_jobs(NO_SYNC)),
                Err(_) => break,
            }
        }
        None
    }

    /// Runs all jobs as shards do, with one commit for those of the journal, and commits what is durable.
    fn sync(&mut self) {
        loop {
            let mut shared = Vec::new();
            for (number, log) in self.logs.iter_mut().enumerate() {
                while let Some(job) = log.next_job(SYNC) {
                    match job.uses_journal() {
                        true => shared.push((number, job)),
                        false => drop(log.complete(job.run())),
                    }
                }
                log.set_high_watermark(log.durable_end());
            }
            if shared.is_empty() {
                return;
            }
            let (numbers, jobs): (Vec<_>, Vec<_>) = shared.into_iter().unzip();
            for (number, done) in numbers.into_iter().zip(Job::run_together(jobs)) {
                self.logs[number].complete(done);
            }
        }
    }

    fn frames(&self, number: usize) -> Result<Vec<ModelFrame>, String> {
        let log = &self.logs[number];
        let bytes = read_all(&log.reader(), log.start_offset(), log.end_offset());
        bytes.map(|bytes| split_frames(&bytes)).map_err(|error| error.to_string())
    }

    fn ends(&self) -> Vec<Offset> {
        self.logs.iter().map(Log::end_offset).collect()
    }
}
