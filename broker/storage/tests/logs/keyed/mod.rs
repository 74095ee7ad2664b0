//! A log of keyed records on a simulated disk, checked against a model of every record ever appended.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quire_protocol::batch::{
    self, BatchBuilder, BatchHeader, Compression, Numbering, ProducerIdentity, Record, Records,
};
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use quire_storage::disk::{Disk, OpenMode, SimDisk};
use quire_storage::epochs::EpochCache;
use quire_storage::{
    AppendErrorKind, CompactionSettings, Job, JobOptions, Log, LogReader, NewBatch, ReadError, Residency,
    inspect,
};

use crate::harness::{
    DIR, Harness, NO_SYNC, SYNC, context, files_with_suffix, open, small_options, test_partition,
};

/// Settings that compact at any dirty ratio.
pub fn eager_compaction() -> CompactionSettings {
    CompactionSettings { dirty_millionths_min: 0, ..CompactionSettings::default() }
}

#[derive(Debug, Clone, Copy)]
pub struct NewRecord {
    pub key: Option<u8>,
    pub has_value: bool,
    pub len: usize,
}

#[derive(Debug, Clone)]
pub struct BatchSpec {
    pub records: Vec<NewRecord>,
    pub compression: Compression,
    pub producer: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModelRecord {
    pub offset: Offset,
    pub timestamp: Timestamp,
    pub key: Option<u8>,
    /// The record's value, which is unique within the test.
    pub value: Option<Bytes>,
}

pub struct KeyedLog {
    pub disk: SimDisk,
    pub log: Log,
    /// Jobs that were taken and not run yet.
    pub out: Vec<Job>,
    /// Every appended record that may be in the log, indexed by offset.
    pub records: Vec<ModelRecord>,
    /// Base offset and numbering of each batch of a producer.
    sent: Vec<(Offset, ProducerIdentity, Numbering)>,
    sequences: BTreeMap<u64, u32>,
    starts: EpochCache,
    durable_end: Offset,
    /// The highest offset that was ever committed.
    committed: Offset,
    pub epoch: LeaderEpoch,
    pub now: Timestamp,
    appended: u64,
}

impl KeyedLog {
    pub fn new(seed: u64) -> KeyedLog {
        let Harness { disk, log, .. } = Harness::new(SimDisk::new(seed), small_options());
        KeyedLog::from_log(disk, log)
    }

    fn from_log(disk: SimDisk, mut log: Log) -> KeyedLog {
        log.allow_tombstone_removal(Offset::MAX);
        KeyedLog {
            disk,
            log,
            out: Vec::new(),
            records: Vec::new(),
            sent: Vec::new(),
            sequences: BTreeMap::new(),
            starts: EpochCache::new(),
            durable_end: Offset::ZERO,
            committed: Offset::ZERO,
            epoch: LeaderEpoch(0),
            now: Timestamp(1_000_000),
            appended: 0,
        }
    }

    pub fn fork(&mut self) -> KeyedLog {
        let disk = self.disk.fork(1);
        let (log, _) = open(&disk, &small_options()).expect("intact");
        KeyedLog::from_log(disk, log)
    }

    /// Appends a batch, unless the disk has stopped: the previous batch may be in the log after all.
    pub fn append(&mut self, sent: &BatchSpec) {
        if self.disk.is_stopped() {
            return;
        }
        let batch = self.build_batch(sent);
        let context = context(&self.log, self.epoch, self.now);
        let mut batches = vec![batch];
        for _ in 0..20 {
            let error = match self.log.append(batches, context) {
                Ok(frames) => return self.record_epoch_start(&frames[0]),
                Err(error) => error,
            };
            match error.kind {
                AppendErrorKind::NoSpaceYet => {}
                // The batch may have been written anyway.
                kind => return assert!(self.disk.is_stopped(), "{kind}"),
            }
            batches = error.batches;
            let Some(job) = self.log.next_job(NO_SYNC).or_else(|| self.out.pop()) else { break };
            self.complete(job);
        }
        assert!(self.disk.is_stopped(), "the log makes no progress towards space");
    }

    fn record_epoch_start(&mut self, frame: &FrameHeader) {
        self.starts.assign(frame.leader_epoch, frame.base_offset).expect("epochs and offsets increase");
    }

    fn build_batch(&mut self, sent: &BatchSpec) -> NewBatch {
        let mut builder = BatchBuilder::new(sent.compression);
        let base = self.log.end_offset();
        self.records.truncate(base.0 as usize);
        self.sent.retain(|(offset, ..)| *offset < base);
        for record in &sent.records {
            self.appended += 1;
            let text = format!("{:06}{}", self.appended, "x".repeat(record.len));
            let known = ModelRecord {
                offset: Offset(self.records.len() as u64),
                timestamp: Timestamp(self.now.0 - (self.appended % 3) as i64),
                key: record.key,
                value: record.has_value.then(|| text.into()),
            };
            let key = known.key.map(|key| Bytes::from(vec![b'k', key]));
            let new = Record {
                key,
                value: known.value.clone(),
                timestamp: Some(known.timestamp),
                ..Record::default()
            };
            builder.push(&new, self.now).expect("small records fit");
            self.records.push(known);
        }
        let mut bytes = builder.finish().expect("it compresses").to_vec();
        if let Some(id) = sent.producer {
            let producer = ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(0) };
            let next = self.sequences.entry(id).or_default();
            batch::number(&mut bytes, producer, Sequence(*next));
            *next += sent.records.len() as u32;
            let numbering = BatchHeader::check(&bytes).expect("built").numbering().expect("consistent");
            self.sent.push((base, producer, numbering.expect("numbered")));
        }
        NewBatch { header: BatchHeader::check(&bytes).expect("just built"), bytes: bytes[..].into() }
    }

    pub fn defer_next_job(&mut self, want: JobOptions) {
        self.out.extend(self.log.next_job(want));
    }

    pub fn run_deferred_jobs(&mut self) {
        for job in std::mem::take(&mut self.out) {
            self.complete(job);
        }
    }

    fn complete(&mut self, job: Job) {
        let completed = self.log.complete(job.run());
        self.durable_end = completed.durable_end.unwrap_or(self.durable_end);
        assert!(self.log.take_compaction_error().is_none() || self.disk.is_stopped(), "nothing is damaged");
    }

    pub fn run_all_jobs(&mut self, want: JobOptions) {
        self.run_deferred_jobs();
        while let Some(job) = self.log.next_job(want) {
            self.complete(job);
        }
    }

    pub fn commit(&mut self) {
        self.run_all_jobs(SYNC);
        if !self.log.is_poisoned() {
            self.log.set_high_watermark(self.log.durable_end());
            self.committed = self.log.high_watermark();
        }
    }

    /// Seals the active segment, as retention does with an old one.
    pub fn roll(&mut self) {
        let later = Timestamp(self.now.0 + 10_000_000);
        self.log.retain(later, None, None);
        self.run_all_jobs(NO_SYNC);
    }

    pub fn commit_and_roll(&mut self) {
        self.commit();
        self.roll();
    }

    /// Starts a compaction if one is due, and returns whether the log is compacting.
    pub fn start_compaction(&mut self, settings: &CompactionSettings) -> bool {
        self.log.compact(self.now, settings);
        self.log.is_compacting()
    }

    /// Runs a compaction to its end, if one is due.
    pub fn compact(&mut self, settings: &CompactionSettings) {
        self.log.compact(self.now, settings);
        self.run_all_jobs(NO_SYNC);
    }

    /// Commits and seals everything, and compacts it fully.
    pub fn compact_all(&mut self) {
        self.compact_by_keys(eager_compaction().keys_max);
    }

    /// Like [`KeyedLog::compact_all`], in three rounds of at most `keys_max` keys.
    pub fn compact_by_keys(&mut self, keys_max: usize) {
        self.commit_and_roll();
        for _ in 0..3 {
            self.compact(&CompactionSettings { keys_max, ..eager_compaction() });
        }
    }

    pub fn close(&mut self) {
        self.run_deferred_jobs();
        let (fresh, _) = open(&SimDisk::new(0), &small_options()).expect("an empty disk");
        let end = self.log.end_offset();
        if std::mem::replace(&mut self.log, fresh).close().is_ok() {
            self.durable_end = end;
        }
        match open(&self.disk, &small_options()) {
            Err(_) if self.disk.is_stopped() => {}
            opened => self.check_reopened(opened.expect("nothing is damaged").0),
        }
    }

    pub fn restart(&mut self, stop: impl FnOnce(&SimDisk)) {
        stop(&self.disk);
        let (log, report) = open(&self.disk, &small_options()).expect("nothing is damaged");
        assert_eq!(report.corruption, None, "{report:?}");
        self.check_reopened(log);
    }

    fn check_reopened(&mut self, log: Log) {
        self.log = log;
        // There is no other replica.
        self.log.allow_tombstone_removal(Offset::MAX);
        self.out.clear();
        let end = self.log.end_offset();
        assert!(end >= self.durable_end, "durable to {}, found {end}", self.durable_end);
        assert!(end.0 <= self.records.len() as u64, "nothing is invented");
        self.truncate_model(end);
        self.durable_end = end;
        self.check();
    }

    fn truncate_model(&mut self, end: Offset) {
        self.records.truncate(end.0 as usize);
        self.sent.retain(|(offset, ..)| *offset < end);
        self.starts.truncate(end);
        for (id, next) in &mut self.sequences {
            let last = self.sent.iter().rev().find(|(_, producer, _)| producer.id.0 == *id);
            *next = last.map_or(0, |(.., numbering)| numbering.next_sequence().0);
        }
    }

    /// Truncates like a follower whose leader lacks the uncommitted records.
    pub fn truncate_uncommitted(&mut self) {
        self.run_deferred_jobs();
        // A restarted log's high watermark may be behind, but every leader has all committed records.
        let committed = self.committed.max(self.log.high_watermark());
        // Once the truncation is requested, later records may or may not survive.
        self.durable_end = self.durable_end.min(committed);
        self.log.truncate(committed);
        self.run_all_jobs(NO_SYNC);
        let end = self.log.end_offset();
        if !self.disk.is_stopped() {
            assert_eq!(end, committed, "what is committed ends with a frame");
            self.truncate_model(end);
            self.durable_end = end;
            self.check();
        }
    }

    pub fn segment_count(&self) -> usize {
        files_with_suffix(&self.disk, ".log").len()
    }

    /// The file of the first segment that the manifest lists, and its frames' length (bytes).
    pub fn first_segment(&self) -> (PathBuf, u64) {
        let report = inspect::inspect(&self.disk, Path::new(DIR)).expect("a log");
        let first = &report.segments[0];
        (Path::new(DIR).join(&first.file_name), first.log_bytes.expect("it is sealed"))
    }

    pub fn log_version(&self) -> u16 {
        let manifest = self.disk.open(&Path::new(DIR).join("manifest"), OpenMode::Read).expect("there");
        let mut head = [0; 14];
        manifest.read_exact_at(0, &mut head).expect("longer");
        u16::from_le_bytes([head[12], head[13]])
    }

    pub fn flip_bit(&mut self, path: &Path, bit: u64) {
        self.disk.flip_bit(path, bit / 8, (bit % 8) as u8);
    }

    /// Every frame's header, and its batch's.
    pub fn frames(&self) -> Vec<(FrameHeader, BatchHeader)> {
        let frames = self.log.reader().frames_since(Offset::ZERO);
        let header = |bytes: &Bytes| BatchHeader::parse(&bytes[frame::HEADER_LEN..]).expect("checked");
        frames.map(|frame| frame.map(|(head, bytes)| (head, header(&bytes))).expect("intact")).collect()
    }

    pub fn read(&self) -> Result<Vec<ModelRecord>, ReadError> {
        self.read_with(&self.log.reader())
    }

    pub fn read_with(&self, reader: &LogReader) -> Result<Vec<ModelRecord>, ReadError> {
        let (mut found, mut from) = (Vec::new(), reader.log_start());
        while from < reader.end_offset() {
            from = read_slice(reader, from, 500, &mut found)?;
        }
        let log_start = reader.log_start();
        found.retain(|record| record.offset >= log_start);
        Ok(found)
    }

    /// Reads records from `from` up to the first damage, and returns whether that reached the end.
    pub fn read_until_damage(&self, mut from: Offset) -> (Vec<ModelRecord>, bool) {
        let (reader, start, mut found) = (self.log.reader(), from, Vec::new());
        while from < reader.end_offset() {
            match read_slice(&reader, from, 5000, &mut found) {
                Ok(next) => from = next,
                Err(_) => break,
            }
        }
        found.retain(|record| record.offset >= start);
        (found, from == reader.end_offset())
    }

    /// Checks that every record is the one written at its offset, that each key's last record is present, and
    /// that no deleted key is back.
    pub fn check(&self) {
        if self.disk.is_stopped() {
            return;
        }
        let (start, end) = (self.log.start_offset(), self.log.end_offset());
        let records = &self.records[..end.0 as usize];
        let found = self.read().expect("intact");
        assert!(found.windows(2).all(|pair| pair[0].offset < pair[1].offset), "each offset once, in order");
        for record in &found {
            assert_eq!(record, &records[record.offset.0 as usize], "what was written there");
        }
        let offsets: BTreeSet<_> = found.iter().map(|record| record.offset).collect();
        let mut last = BTreeMap::new();
        for record in records {
            match record.key {
                Some(key) => drop(last.insert(key, record)),
                None => assert!(record.offset < start || offsets.contains(&record.offset), "{record:?}"),
            }
        }
        for (key, record) in last {
            let is_there = offsets.contains(&record.offset);
            assert!(is_there || record.offset < start || record.value.is_none(), "{record:?} is gone");
            let is_left = |other: &ModelRecord| other.key == Some(key) && other.offset < record.offset;
            assert!(is_there || !found.iter().any(is_left), "key {key} is back");
        }
        // A read from any offset finds the next record.
        for from in start.0..end.0 {
            let mut next = Vec::new();
            let then = read_slice(&self.log.reader(), Offset(from), 1, &mut next).expect("intact");
            assert!(then > Offset(from));
            let next = next.iter().find(|record| record.offset.0 >= from).map(|record| record.offset);
            let expected = offsets.range(Offset(from)..).next().copied();
            assert!(next == expected || next.is_none() && expected.is_none_or(|at| at >= then));
        }
        self.check_frames(start);
    }

    /// Checks that the frames still hold everything needed to rebuild leader epochs and producer state.
    fn check_frames(&self, start: Offset) {
        let frames = self.frames();
        for (producer, (base, numbering)) in self.last_producer_batches(start) {
            let found = frames.iter().rfind(|(_, batch)| batch.producer_id == producer.id.0 as i64);
            let (frame, batch) = found.expect("its last batch stays");
            assert_eq!((frame.base_offset, batch.numbering()), (base, Ok(Some(numbering))));
        }
        let mut next = start;
        for (frame, batch) in &frames {
            assert!(frame.base_offset <= next || frame.is_compacted, "gaps are flagged");
            assert!(batch.is_whole() || frame.is_compacted);
            next = frame.next_offset();
        }
        assert_eq!(next.max(start), self.log.end_offset());
    }

    /// The last batch of each producer that has not expired, which takes a day.
    fn last_producer_batches(&self, start: Offset) -> BTreeMap<ProducerIdentity, (Offset, Numbering)> {
        let is_there = |base: &Offset| {
            let record = &self.records[base.0 as usize];
            *base >= start && self.now.0 - record.timestamp.0 < 24 * 3600 * 1000 - 10
        };
        let sent = self.sent.iter().filter(|(base, ..)| is_there(base));
        sent.map(|(base, producer, numbering)| (*producer, (*base, *numbering))).collect()
    }

    /// Checks that the log is the same after its checkpoint, epochs and indexes are deleted.
    pub fn check_small_files_are_rebuilt(&mut self) {
        self.commit();
        let mut epochs = self.log.epochs().clone();
        // A crash can lose all frames of the last epoch. Recovery keeps its entry, which no rebuild can restore.
        assert!(
            epochs
                .latest()
                .is_none_or(|last| last.epoch <= self.epoch && last.start_offset <= self.log.end_offset())
        );
        epochs.truncate(self.log.end_offset());
        if self.log.start_offset() == Offset::ZERO {
            assert_eq!(epochs.entries(), self.starts.entries());
        }
        let found = self.read().expect("intact");
        self.close();
        for name in self.disk.list(Path::new(DIR)).expect("there") {
            if !name.ends_with(".log") && name != "manifest" && !name.starts_with("unwritten") {
                self.disk.remove(&Path::new(DIR).join(name)).expect("there");
            }
        }
        self.restart(SimDisk::kill);
        assert_eq!(self.read().expect("intact"), found);
        // Epochs before the log start cannot be rebuilt.
        if self.log.start_offset() == Offset::ZERO {
            assert_eq!(self.log.epochs().entries(), epochs.entries());
        }
        let report = inspect::verify(&self.disk, Path::new(DIR), Some(test_partition())).expect("a log");
        assert!(report.finding.is_none(), "{:?}", report.finding);
    }

    /// Checks that a follower, and that follower's follower, stay correct however they compact their copies.
    pub fn check_follower(&mut self) {
        for keys_max in [1, 3, eager_compaction().keys_max] {
            self.check_follower_by_keys(keys_max);
        }
    }

    fn check_follower_by_keys(&mut self, keys_max: usize) {
        self.commit();
        let mut follower = self.new_follower();
        assert_eq!(follower.read().expect("intact"), self.read().expect("intact"));
        // Frames carry the chain, so a follower of a log that was trimmed to its end learns it with the next append.
        let is_trimmed_to_end =
            self.log.start_offset() > Offset::ZERO && self.log.start_offset() == self.log.end_offset();
        assert_eq!(follower.log.known_chain(), self.log.known_chain().filter(|_| !is_trimmed_to_end));
        follower.compact_by_keys(keys_max);
        follower.check();
        follower.restart(SimDisk::kill);
        let mut next = follower.new_follower();
        next.check();
        next.append(&uncompressed_batch(vec![keyed_record(1, 3)]));
        next.commit();
        next.check();
    }

    fn new_follower(&self) -> KeyedLog {
        let mut follower = KeyedLog::new(77);
        let start = self.log.start_offset();
        if start > Offset::ZERO {
            follower.log.restart_at(start);
            follower.run_all_jobs(NO_SYNC);
        }
        let reader = self.log.reader();
        for frame in reader.frames_since(start) {
            let mut frames = vec![frame.expect("intact").1];
            if follower.log.starts_inside(&frames[0]) {
                follower.log.restart_with(frames.remove(0));
                follower.run_all_jobs(NO_SYNC);
            }
            loop {
                match follower.log.append_frames(frames) {
                    Ok(_) => break,
                    Err(error) if error.kind == AppendErrorKind::NoSpaceYet.into() => frames = error.frames,
                    Err(error) => panic!("{error}"),
                }
                let job = follower.log.next_job(NO_SYNC).expect("something makes space");
                follower.complete(job);
            }
        }
        follower.records = self.records.clone();
        follower.sent = self.sent.clone();
        follower.sequences = self.sequences.clone();
        follower.starts = self.starts.clone();
        (follower.epoch, follower.now, follower.appended) = (self.epoch, self.now, self.appended + 1000);
        follower.commit();
        follower
    }
}

pub fn keyed_record(key: u8, len: usize) -> NewRecord {
    NewRecord { key: Some(key), has_value: true, len }
}

pub fn tombstone(key: u8) -> NewRecord {
    NewRecord { key: Some(key), has_value: false, len: 0 }
}

pub fn uncompressed_batch(records: Vec<NewRecord>) -> BatchSpec {
    BatchSpec { records, compression: Compression::None, producer: None }
}

/// Segments with four batches of a few keys each, committed; the last is empty.
pub fn filled_log(seed: u64, segments: usize) -> KeyedLog {
    let mut log = KeyedLog::new(seed);
    for segment in 0..segments {
        for batch in 0..4 {
            let key = (segment + batch) as u8 % 5;
            log.append(&uncompressed_batch(vec![
                keyed_record(key, 40),
                keyed_record(key + 1, 300),
                keyed_record(7, 200),
            ]));
        }
        log.commit_and_roll();
    }
    log
}

/// Adds the records of one read to `found`, and returns the next offset.
fn read_slice(
    reader: &LogReader,
    from: Offset,
    max_bytes: usize,
    found: &mut Vec<ModelRecord>,
) -> Result<Offset, ReadError> {
    let slice = reader.read(from, max_bytes, reader.end_offset(), Residency::Any)?;
    for mut bytes in slice.frames {
        while !bytes.is_empty() {
            let header = FrameHeader::parse(&bytes).expect("it was checked");
            let batch = bytes.split_to(header.frame_len()).slice(frame::HEADER_LEN..);
            let header = BatchHeader::parse(&batch).expect("it was checked");
            for record in Records::open(&header, &batch).expect("it was checked") {
                let record = record.expect("well formed");
                found.push(ModelRecord {
                    offset: record.offset,
                    timestamp: record.timestamp,
                    key: record.key.map(|key| key[1]),
                    value: record.value,
                });
            }
        }
    }
    Ok(slice.next_offset)
}
