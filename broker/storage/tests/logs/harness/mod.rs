//! A log on a simulated disk, checked against a model: a plain list of frames.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::ProptestConfig;
use quire_protocol::batch::{self, BatchBuilder, BatchHeader, Compression, Record, Records, TimestampType};
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_storage::disk::{Disk, SimDisk};
use quire_storage::{
    AppendContext, AppendError, AppendErrorKind, Job, JobEffects, JobKind, JobOptions, Journal,
    JournalOptions, Log, LogOptions, LogReader, NewBatch, OpenError, ReadError, RecoveryReport, Residency,
};

pub const DIR: &str = "/topics/t/0";
pub const SYNC: JobOptions = JobOptions { sync: true };
pub const NO_SYNC: JobOptions = JobOptions { sync: false };

pub fn test_partition() -> TopicPartition {
    TopicPartition { topic: TopicId([3; 16]), partition: PartitionIndex(7) }
}

/// Whether sweeps are done in full, as in the gate.
pub fn is_full_run() -> bool {
    std::env::var_os("QUIRE_CHAOS").is_some()
}

/// Returns all rounds in a full run, and a tenth otherwise.
pub fn scaled_rounds(all: u32) -> u32 {
    if is_full_run() { all } else { all.div_ceil(10) }
}

/// How many cases a property test runs: `QUIRE_CASES` overrides.
pub fn proptest_cases(default: u32) -> ProptestConfig {
    let cases = std::env::var("QUIRE_CASES")
        .ok()
        .and_then(|cases| cases.parse().ok())
        .unwrap_or(scaled_rounds(default));
    ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() }
}

/// Small, so that a few records fill segments and need checkpoints.
pub fn small_options() -> LogOptions {
    LogOptions {
        segment_bytes: 4096,
        index_interval_bytes: 512,
        checkpoint_interval_bytes: 6000,
        segment_age_ms: 1000,
        ..LogOptions::default()
    }
}

/// A batch of `records` records of `len` bytes each, filled with `tag`.
pub fn new_batch(records: usize, len: usize, tag: u8, timestamp: Timestamp) -> NewBatch {
    let mut builder = BatchBuilder::new(Compression::None);
    for number in 0..records {
        let record = Record { value: Some(Bytes::from(vec![tag ^ number as u8; len])), ..Record::default() };
        builder.push(&record, Timestamp(timestamp.0 + number as i64)).expect("small records fit");
    }
    let bytes = builder.finish().expect("nothing to compress").to_vec();
    NewBatch { header: BatchHeader::check(&bytes).expect("just built"), bytes: bytes[..].into() }
}

/// A frame as it must be on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModelFrame {
    pub header: FrameHeader,
    pub bytes: Vec<u8>,
}

impl ModelFrame {
    pub fn new(header: FrameHeader, mut batch: Vec<u8>) -> ModelFrame {
        batch::stamp(&mut batch, header.base_offset, header.leader_epoch);
        ModelFrame { header, bytes: [header.encode().as_slice(), &batch].concat() }
    }

    /// Offset and timestamp of each record.
    pub fn records(&self) -> Vec<(Offset, Timestamp)> {
        let batch = Bytes::copy_from_slice(&self.bytes[frame::HEADER_LEN..]);
        let header = BatchHeader::parse(&batch).expect("a batch");
        let records = Records::open(&header, &batch).expect("not compressed");
        records
            .map(|record| record.map(|record| (record.offset, record.timestamp)).expect("intact"))
            .collect()
    }
}

/// A log, with a model of its appended frames and its reported durable end.
pub struct Harness {
    pub disk: SimDisk,
    pub options: LogOptions,
    pub log: Log,
    /// Jobs handed out and not run yet.
    pub out: Vec<Job>,
    /// Every frame appended and not known to be lost, from the log start on.
    pub frames: Vec<ModelFrame>,
    /// Stamped batches whose write was interrupted. A prefix of them may turn out to be in the log.
    pub in_doubt: Vec<Vec<u8>>,
    pub durable_end: Offset,
    pub log_start: Offset,
    /// The log start may lie within a segment.
    pub is_trimmed: bool,
    pub epoch: LeaderEpoch,
    pub now: Timestamp,
    pub may_set_back: bool,
}

pub fn open(disk: &SimDisk, options: &LogOptions) -> Result<(Log, RecoveryReport), OpenError> {
    // Each open stands for a new process, which reads the journal again.
    let journal = options.journal.as_ref().map(|_| open_journal(disk)).transpose()?;
    let options = LogOptions { journal, ..options.clone() };
    Log::open(Arc::new(disk.clone()), Path::new(DIR), test_partition(), options)
}

fn open_journal(disk: &SimDisk) -> Result<Journal, OpenError> {
    Journal::open(JournalOptions::new(Arc::new(disk.clone()), Path::new("/"), 128 * 1024))
        .map_err(|source| OpenError::Io { operation: "reading the journal in", path: "/".into(), source })
}

/// Like [`small_options`], with a journal for odd seeds.
pub fn small_options_for(seed: u64) -> LogOptions {
    let journal = (seed % 2 == 1).then(|| open_journal(&SimDisk::new(0)).expect("an empty disk"));
    LogOptions { journal, ..small_options() }
}

/// The paths of the log's files whose names end with `suffix`, in order.
pub fn files_with_suffix(disk: &SimDisk, suffix: &str) -> Vec<PathBuf> {
    let names = disk.list(Path::new(DIR)).expect("the directory");
    names.iter().filter(|name| name.ends_with(suffix)).map(|name| Path::new(DIR).join(name)).collect()
}

pub fn context(log: &Log, leader_epoch: LeaderEpoch, now: Timestamp) -> AppendContext {
    let (high_watermark, timestamp_type) = (log.high_watermark(), TimestampType::CreateTime);
    AppendContext { leader_epoch, may_set_back: false, now, high_watermark, timestamp_type }
}

/// Appends to a log that has no model, making space as needed.
pub fn append_to(log: &mut Log, mut batches: Vec<NewBatch>, context: AppendContext) -> Vec<FrameHeader> {
    loop {
        match log.append(batches, context) {
            Ok(frames) => return frames,
            Err(AppendError { kind: AppendErrorKind::NoSpaceYet, batches: back }) => batches = back,
            Err(error) => panic!("{error}"),
        }
        log.run_jobs(NO_SYNC);
    }
}

/// Like [`append_to`], for a batch that a mirror has copied.
pub fn copy_to(log: &mut Log, bytes: &[u8], context: AppendContext) {
    let mut batches = vec![placed_at(log.end_offset(), bytes)];
    while let Err(error) = log.append_copied(batches, context) {
        assert_eq!(error.kind, AppendErrorKind::NoSpaceYet);
        batches = error.batches;
        log.run_jobs(NO_SYNC);
    }
}

/// Returns the batch as a source has it at this offset.
pub fn placed_at(offset: Offset, bytes: &[u8]) -> NewBatch {
    let mut bytes = bytes::BytesMut::from(bytes);
    quire_protocol::batch::stamp(&mut bytes, offset, LeaderEpoch(99));
    NewBatch { header: BatchHeader::check_stored(&bytes).expect("it is intact"), bytes }
}

/// Returns the first job of this kind, after running those due before it.
pub fn next_job(log: &mut Log, want: JobOptions, kind: JobKind) -> Job {
    loop {
        match log.next_job(want).expect("such a job is due") {
            job if job.kind() == kind => return job,
            job => drop(log.complete(job.run())),
        }
    }
}

impl Harness {
    pub fn new(disk: SimDisk, options: LogOptions) -> Harness {
        disk.create_dir_all(Path::new("/topics")).expect("an empty disk");
        disk.sync_dir(Path::new("/")).expect("an empty disk");
        let (log, report) = open(&disk, &options).expect("an empty directory");
        assert!(report.was_clean);
        Harness {
            disk,
            options,
            log,
            out: Vec::new(),
            frames: Vec::new(),
            in_doubt: Vec::new(),
            durable_end: Offset::ZERO,
            log_start: Offset::ZERO,
            is_trimmed: false,
            epoch: LeaderEpoch(0),
            now: Timestamp(1_000),
            may_set_back: false,
        }
    }

    pub fn context(&self) -> AppendContext {
        AppendContext { may_set_back: self.may_set_back, ..context(&self.log, self.epoch, self.now) }
    }

    pub fn end(&self) -> Offset {
        self.frames.last().map_or(self.log_start, |frame| frame.header.next_offset())
    }

    pub fn try_append(&mut self, batches: Vec<NewBatch>) -> Result<(), AppendError> {
        let contents: Vec<_> = batches.iter().map(|batch| batch.bytes.to_vec()).collect();
        let end = self.log.end_offset();
        match self.log.append(batches, self.context()) {
            Ok(headers) => {
                let frames = headers.into_iter().zip(contents);
                self.frames.extend(frames.map(|(header, batch)| ModelFrame::new(header, batch)));
                assert_eq!(self.log.end_offset(), self.end());
                Ok(())
            }
            Err(error) => {
                assert_eq!(self.log.end_offset(), end, "all or nothing");
                if self.disk.is_stopped() && self.in_doubt.is_empty() {
                    self.in_doubt = error.batches.iter().map(|batch| batch.bytes.to_vec()).collect();
                }
                Err(error)
            }
        }
    }

    /// Appends, making space as needed.
    pub fn append(&mut self, mut batches: Vec<NewBatch>) -> Result<(), AppendErrorKind> {
        for _ in 0..12 {
            match self.try_append(batches) {
                Ok(()) => return Ok(()),
                Err(AppendError { kind: AppendErrorKind::NoSpaceYet, batches: back }) => batches = back,
                Err(AppendError { kind, .. }) => return Err(kind),
            }
            let job = self.log.next_job(NO_SYNC).or_else(|| self.out.pop()).expect("something makes space");
            let completed = self.log.complete(job.run());
            self.record_effects(&completed);
        }
        panic!("the log makes no progress towards space");
    }

    /// Takes the next job, to run it later.
    pub fn defer_next_job(&mut self, want: JobOptions) {
        self.out.extend(self.log.next_job(want));
    }

    pub fn run_deferred_jobs(&mut self) {
        for job in std::mem::take(&mut self.out) {
            let completed = self.log.complete(job.run());
            self.record_effects(&completed);
        }
    }

    /// Runs every outstanding or due job.
    pub fn run_all_jobs(&mut self, want: JobOptions) -> JobEffects {
        self.run_deferred_jobs();
        let completed = self.log.run_jobs(want);
        self.record_effects(&completed);
        completed
    }

    /// Syncs everything and moves the high watermark to it.
    pub fn commit(&mut self) {
        self.run_all_jobs(SYNC);
        if !self.log.is_poisoned() {
            self.log.set_high_watermark(self.log.durable_end());
        }
    }

    /// Appends a batch for which there is room, and commits it.
    #[track_caller]
    pub fn commit_batch(&mut self, batch: NewBatch) {
        self.append(vec![batch]).expect("room");
        self.commit();
    }

    pub fn record_effects(&mut self, completed: &JobEffects) {
        if let Some(end) = completed.durable_end {
            assert!(end > self.durable_end, "the durable end moves forward");
            self.durable_end = end;
        }
        if let Some(log_start) = completed.log_start {
            self.trim_model(log_start);
        }
        assert_eq!(self.log.durable_end(), self.durable_end);
    }

    /// Stops the process with `stop`, and reopens the log.
    pub fn restart(&mut self, stop: impl FnOnce(&SimDisk)) -> RecoveryReport {
        stop(&self.disk);
        let (log, report) = open(&self.disk, &self.options).expect("nothing is damaged");
        self.check_reopened(log, &report);
        report
    }

    /// Reopens the log in the same process, after a failed sync.
    pub fn open_failed(&mut self) -> RecoveryReport {
        let (log, report) = self.try_open_failed().expect("nothing is damaged");
        self.check_reopened(log, &report);
        report
    }

    pub fn try_open_failed(&self) -> Result<(Log, RecoveryReport), OpenError> {
        let (disk, offset) = (Arc::new(self.disk.clone()), self.log.reader().unsynced_from());
        Log::reopen_unsynced_from(disk, Path::new(DIR), test_partition(), self.options.clone(), offset)
    }

    /// Checks a reopened log against the model, and updates the model to it.
    pub fn check_reopened(&mut self, log: Log, report: &RecoveryReport) {
        assert_eq!(report.corruption, None, "nothing is damaged: {report:?}");
        self.log = log;
        self.out.clear();
        let (start, end) = (self.log.start_offset(), self.log.end_offset());
        assert!(end >= self.durable_end, "durable to {}, found {end}: {report:?}", self.durable_end);
        self.adopt_in_doubt_frames(end);
        assert!(end <= self.end(), "written to {}, found {end}", self.end());
        assert_eq!(self.log.durable_end(), end, "what is kept was made durable");
        assert!(start >= self.log_start, "the log start never moves back");
        self.trim_model(start);
        self.frames.retain(|frame| frame.header.next_offset() <= end);
        assert_eq!(self.end().max(start), end, "the log ends with a whole frame");
        let last = self.frames.last().map(|frame| frame.header);
        if let Some(last) = last {
            assert_eq!(self.log.chain(), last.chain);
            assert_eq!(self.log.last_append_time(), last.append_time);
        }
        self.durable_end = end;
        self.check();
    }

    /// Adds the frames that an interrupted write left in the log to the model, after checking their contents.
    fn adopt_in_doubt_frames(&mut self, end: Offset) {
        let in_doubt = std::mem::take(&mut self.in_doubt);
        if end <= self.end() {
            return;
        }
        let found = read_all(&self.log.reader(), self.end(), end).expect("intact");
        let found = split_frames(&found);
        assert!(found.len() <= in_doubt.len(), "nothing is invented");
        for (frame, batch) in found.into_iter().zip(in_doubt) {
            assert_eq!(frame.bytes[frame::HEADER_LEN..], batch, "what was to be written");
            self.frames.push(frame);
        }
    }

    /// Checks that the whole log reads back as it was written.
    pub fn check(&self) {
        assert!(self.log.start_offset() <= self.log.high_watermark());
        assert!(self.log.high_watermark() <= self.log.end_offset());
        let reader = self.log.reader();
        let end = self.log.end_offset();
        assert_eq!(
            read_all(&reader, self.log_start, end).expect("intact"),
            self.expected_bytes_from(self.log_start)
        );
        let (size, expected) = (self.log.size_bytes(), self.expected_bytes_from(self.log_start).len() as u64);
        assert!(size == expected || self.is_trimmed && size > expected, "{size} bytes, expected {expected}");
    }

    /// Checks one read against the model.
    pub fn check_read(&self, from: Offset, max_bytes: usize, below: Offset) {
        let end = self.log.end_offset();
        match self.log.reader().read(from, max_bytes, below, Residency::Any) {
            Err(ReadError::OutOfRange { log_start, end: reported }) => {
                assert_eq!((log_start, reported), (self.log_start, end));
                assert!(from < log_start || from > end);
            }
            Err(error) => panic!("reading {from}: {error}"),
            Ok(slice) => {
                let bytes = slice.frames.concat();
                assert_eq!(bytes.len(), slice.bytes);
                let expected: Vec<u8> = self
                    .frames
                    .iter()
                    .filter(|frame| frame.header.last_offset() >= from)
                    .take_while(|frame| frame.header.next_offset() <= below)
                    .flat_map(|frame| frame.bytes.iter().copied())
                    .collect();
                assert!(expected.starts_with(&bytes), "reading {from}");
                assert!(!bytes.is_empty() || expected.is_empty(), "at least one frame, if there is one");
                let first = self.frames.iter().find(|frame| frame.header.last_offset() >= from);
                let first_len = first.map_or(0, |frame| frame.bytes.len());
                assert!(bytes.len() <= max_bytes.max(first_len));
            }
        }
    }

    pub fn trim_model(&mut self, log_start: Offset) {
        self.log_start = log_start;
        self.frames.retain(|frame| frame.header.next_offset() > log_start);
    }

    fn expected_bytes_from(&self, from: Offset) -> Vec<u8> {
        let frames = self.frames.iter().filter(|frame| frame.header.last_offset() >= from);
        frames.flat_map(|frame| frame.bytes.iter().copied()).collect()
    }
}

/// All frames from `from` to `end`.
pub fn read_all(reader: &LogReader, mut from: Offset, end: Offset) -> Result<Vec<u8>, ReadError> {
    let mut bytes = Vec::new();
    while from < end {
        let slice = reader.read(from, 1000, end, Residency::Any)?;
        assert!(slice.next_offset > from, "a read makes progress");
        bytes.extend(slice.frames.iter().flatten());
        from = slice.next_offset;
    }
    Ok(bytes)
}

/// Splits `bytes` into frames.
pub fn split_frames(mut bytes: &[u8]) -> Vec<ModelFrame> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        let header = FrameHeader::parse(bytes).expect("a frame");
        let (frame, rest) = bytes.split_at(header.frame_len());
        frames.push(ModelFrame { header, bytes: frame.to_vec() });
        bytes = rest;
    }
    frames
}
