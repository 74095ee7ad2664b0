//! A compacted log that transactions write, with a follower, checked against a list of every record and its outcome.

mod backups;
mod cases;
mod copied;
mod model;
mod removals;
mod repairs;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use quire_protocol::batch::{
    self, BatchBuilder, BatchHeader, Compression, Marker, ProducerIdentity, Record, Records,
};
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::transaction::TransactionOutcome::{self, Abort, Commit};
use quire_storage::disk::SimDisk;
use quire_storage::inspect::{self, TransactionOutcomes};
use quire_storage::{
    AppendErrorKind, CompactionSettings, KeyLookupError, Log, LogOptions, NewBatch, Residency,
};

use crate::harness::{DIR, Harness, NO_SYNC, SYNC, append_to, context, copy_to, open, small_options};
use crate::keyed::eager_compaction;

const KEYS: u8 = 6;
const DAY_MS: i64 = 24 * 3600 * 1000;

/// Each key's last offset. Deleted keys are absent.
type Table = BTreeMap<u8, Offset>;

struct Changelog {
    leader: Replica,
    follower: Replica,
    /// Every record that was written, by its offset.
    records: BTreeMap<Offset, Written>,
    /// The next sequence number of each producer.
    sequences: BTreeMap<u64, Sequence>,
    markers: u32,
    /// Whether batches are appended as a mirror's.
    is_mirror: bool,
    epoch: LeaderEpoch,
    now: Timestamp,
}

#[derive(Debug, Clone, Copy)]
struct Written {
    key: u8,
    has_value: bool,
    producer: Option<u64>,
    outcome: Option<TransactionOutcome>,
}

struct Replica {
    disk: SimDisk,
    log: Log,
}

/// Reads committed records as Kafka's clients do: a listed transaction is skipped from its first offset to an abort marker.
#[derive(Default)]
struct Consumer {
    position: Offset,
    seen: Vec<Offset>,
    table: Table,
}

/// The key 0 has the bytes of an abort marker's key, and the key 1 those of a commit marker's.
fn key_bytes(key: u8) -> [u8; 4] {
    [0, 0, 0, key]
}

fn identity(id: u64) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(0) }
}

fn options() -> LogOptions {
    LogOptions { has_key_index: true, key_index_run_entries: 16, ..small_options() }
}

impl Changelog {
    fn new() -> Changelog {
        Changelog {
            leader: Replica::new(),
            follower: Replica::new(),
            records: BTreeMap::new(),
            sequences: BTreeMap::new(),
            markers: 0,
            is_mirror: false,
            epoch: LeaderEpoch(0),
            now: Timestamp(1_000_000),
        }
    }

    /// Writes one batch of keys, each with a value or not, in the producer's transaction or outside of any.
    fn write(&mut self, producer: Option<u64>, records: &[(u8, bool)]) {
        let (mut builder, base) = (BatchBuilder::new(Compression::None), self.leader.log.end_offset());
        for (offset, &(key, has_value)) in (base.0..).zip(records) {
            let (key_bytes, value) =
                (Some(key_bytes(key).to_vec().into()), has_value.then(|| "value".into()));
            builder
                .push(&Record { key: key_bytes, value, ..Record::default() }, self.now)
                .expect("it is small");
            let outcome = producer.is_none().then_some(Commit);
            self.records.insert(Offset(offset), Written { key, has_value, producer, outcome });
        }
        let mut bytes = builder.finish().expect("it is not compressed").to_vec();
        if let Some(id) = producer {
            let next = self.sequences.entry(id).or_insert(Sequence::ZERO);
            batch::number(&mut bytes, identity(id), *next);
            batch::mark_transactional(&mut bytes);
            *next = next.plus(records.len() as u32);
        }
        self.append(&bytes);
    }

    fn end(&mut self, producer: u64, outcome: TransactionOutcome) {
        for record in self.records.values_mut().filter(|record| record.producer == Some(producer)) {
            record.outcome.get_or_insert(outcome);
        }
        self.markers += 1;
        let marker =
            Marker { producer: identity(producer), number: TransactionNumber(self.markers), outcome };
        self.append(&marker.encode(self.now));
    }

    fn transact(&mut self, producer: u64, key: u8, outcome: TransactionOutcome) {
        self.write(Some(producer), &[(key, true)]);
        self.end(producer, outcome);
    }

    /// Appends the bridges over a gap in a mirror's source.
    fn bridge(&mut self, offsets: u64) {
        batch::bridges(Offset::ZERO..Offset(offsets)).for_each(|bridge| self.append_copied(&bridge));
    }

    fn append_copied(&mut self, bytes: &[u8]) {
        let context = context(&self.leader.log, self.epoch, self.now);
        copy_to(&mut self.leader.log, bytes, context);
        self.leader.commit();
    }

    fn append(&mut self, bytes: &[u8]) {
        if self.is_mirror {
            return self.append_copied(&copied::with_past_horizon(bytes));
        }
        let batch =
            NewBatch { header: BatchHeader::check(bytes).expect("it was built"), bytes: bytes.into() };
        let context = context(&self.leader.log, self.epoch, self.now);
        append_to(&mut self.leader.log, vec![batch], context);
        self.leader.commit();
    }

    /// Copies up to `frames` frames to the follower.
    fn copy(&mut self, frames: usize) {
        self.follower.copy_from(&self.leader, frames);
    }

    /// Sets the limits for removing tombstones and markers, as the shards do.
    fn release_tombstones(&mut self) {
        let (everywhere, gone) = (self.follower.log.durable_end(), self.leader.log.tombstones_removed_to());
        self.leader.log.allow_tombstone_removal(everywhere);
        self.follower.log.follow_tombstone_removal(if gone <= everywhere { gone } else { Offset::ZERO });
        let compacted = self.leader.log.compaction_to_report().min(self.follower.log.compaction_to_report());
        self.leader.log.allow_marker_removal(compacted);
        self.follower.log.allow_marker_removal(compacted);
    }

    /// Seals and compacts the leader's log, and then the follower's.
    fn compact(&mut self) {
        self.release_tombstones();
        self.leader.compact(self.now);
        self.release_tombstones();
        self.follower.compact(self.now);
    }

    fn last_stable_offset(&self) -> Offset {
        let open = self.records.iter().find(|(_, record)| record.outcome.is_none());
        open.map_or(self.leader.log.end_offset(), |(offset, _)| *offset)
    }

    fn committed_table(&self) -> Table {
        let mut table = Table::new();
        let stable = self.records.range(..self.last_stable_offset());
        for (offset, record) in stable.filter(|(_, record)| record.outcome == Some(Commit)) {
            match record.has_value {
                true => table.insert(record.key, *offset),
                false => table.remove(&record.key),
            };
        }
        table
    }

    /// Checks a replica that has the whole log.
    #[track_caller]
    fn check(&self, replica: &Replica) {
        assert_eq!(replica.log.reader().last_stable_offset(), self.last_stable_offset());
        let mut consumer = Consumer::default();
        consumer.read_to_end(replica);
        self.check_only_committed(&consumer.seen);
        assert_eq!(consumer.table, self.committed_table());
    }

    #[track_caller]
    fn check_only_committed(&self, seen: &[Offset]) {
        assert!(seen.is_sorted_by(|a, b| a < b), "{seen:?}");
        for offset in seen {
            assert_eq!(self.records[offset].outcome, Some(Commit), "the record at {offset} was read");
        }
    }

    /// Checks that lookups by key and the inspection of the files agree with a consumer.
    fn check_other_readers(&self, replica: &Replica) {
        let (reader, stable) = (replica.log.reader(), self.last_stable_offset());
        let mut consumer = Consumer::default();
        consumer.read_to_end(replica);
        for key in 0..KEYS {
            let expected: Vec<_> =
                consumer.seen.iter().copied().filter(|at| self.records[at].key == key).collect();
            let last = reader.last_record_of_key(&key_bytes(key), stable).expect("it is indexed");
            assert_eq!(last.map(|record| record.offset), expected.last().copied());
            let (mut found, mut next) = (Vec::new(), Some(Offset::ZERO));
            while let Some(from) = next {
                let page = reader.records_of_key(&key_bytes(key), from..stable, 50).expect("it is indexed");
                found.extend(page.records.iter().map(|record| record.offset));
                next = page.next;
            }
            assert_eq!(found, expected);
            let mut unstable = self.records.range(stable..).rev();
            let expected = match unstable.find(|(_, record)| record.key == key) {
                Some((offset, record)) if record.producer.is_some() => Err(*offset),
                Some((offset, _)) => Ok(Some(*offset)),
                None => Ok(expected.last().copied()),
            };
            assert_eq!(replica.condition_offset(key), expected);
        }
        let (mut outcomes, mut batches) = (TransactionOutcomes::default(), Vec::new());
        let report = inspect::verify_each_frame(&replica.disk, Path::new(DIR), None, &mut |frame, batch| {
            outcomes.apply(frame, &batch);
            batches.push(BatchHeader::parse(&batch).expect("it was checked"));
            Ok(())
        });
        let report = report.expect("there is a log");
        assert_eq!(
            inspect::verify(&replica.disk, Path::new(DIR), None).expect("there is a log").finding,
            None
        );
        batches.retain(|batch| !batch.is_control && batch.record_count > 0);
        assert_eq!(report.records, batches.iter().map(|batch| u64::from(batch.record_count)).sum::<u64>());
        for batch in batches {
            assert_eq!(outcomes.outcome_of(&batch), self.records[&batch.base_offset].outcome);
        }
    }
}

impl Replica {
    fn new() -> Replica {
        let Harness { disk, log, .. } = Harness::new(SimDisk::new(1), options());
        Replica { disk, log }
    }

    fn copy_from(&mut self, source: &Replica, frames: usize) {
        for frame in source.log.reader().frames_since(self.log.end_offset()).take(frames) {
            let mut frames = vec![frame.expect("it is intact").1];
            while let Err(error) = self.log.append_frames(frames) {
                assert_eq!(error.kind, AppendErrorKind::NoSpaceYet.into());
                frames = error.frames;
                self.log.run_jobs(NO_SYNC);
            }
        }
        self.commit();
    }

    /// Syncs and commits everything, and leaves a running compaction unfinished if it can.
    fn commit(&mut self) {
        while self.log.durable_end() < self.log.end_offset() {
            let job = self.log.next_job(SYNC).expect("a sync is due");
            self.log.complete(job.run());
        }
        self.log.set_high_watermark(self.log.durable_end());
    }

    fn roll(&mut self, now: Timestamp) {
        self.log.retain(Timestamp(now.0 + 10_000_000), None, None);
        self.log.run_jobs(NO_SYNC);
    }

    fn compact(&mut self, now: Timestamp) {
        self.roll(now);
        self.log.compact(now, &CompactionSettings { delete_retention_ms: 1000, ..eager_compaction() });
        self.log.run_jobs(NO_SYNC);
        assert!(self.log.take_compaction_error().is_none());
    }

    /// Kills the process and opens the log, which then has the high watermark of its checkpoint.
    fn restart(&mut self) {
        self.disk.kill();
        self.log = open(&self.disk, &options()).expect("nothing is damaged").0;
    }

    /// The offset that a condition on the key is checked against, or that of the record whose outcome is unknown.
    fn condition_offset(&self, key: u8) -> Result<Option<Offset>, Offset> {
        match self.log.reader().last_record_of_key(&key_bytes(key), Offset::MAX) {
            Ok(record) => Ok(record.map(|record| record.offset)),
            Err(KeyLookupError::Unstable { offset }) => Err(offset),
            Err(error) => panic!("{error}"),
        }
    }

    fn marker_offsets(&self) -> Vec<u64> {
        let frames = self.log.reader().frames_since(Offset::ZERO).map(|frame| frame.expect("it is intact").1);
        let marker = |bytes: Bytes| {
            let batch = &bytes[frame::HEADER_LEN..];
            let header = BatchHeader::parse(batch).expect("it was checked");
            assert_eq!(Marker::parse(&header, batch).is_some(), header.is_control, "a marker stays whole");
            header.is_control.then_some(header.base_offset.0)
        };
        frames.filter_map(marker).collect()
    }
}

impl Consumer {
    fn read_to_end(&mut self, replica: &Replica) {
        while self.position < replica.log.reader().last_stable_offset() {
            self.fetch(replica, 700);
        }
    }

    fn fetch(&mut self, replica: &Replica, max_bytes: usize) {
        let reader = replica.log.reader();
        let read =
            reader.read_committed(self.position, max_bytes, reader.last_stable_offset(), Residency::Any);
        let (slice, aborted) = read.expect("it is intact");
        let (mut aborted, mut skipped) = (aborted.into_iter().peekable(), BTreeSet::new());
        let mut bytes = Bytes::from(slice.frames.concat());
        while !bytes.is_empty() {
            let len = FrameHeader::parse(&bytes).expect("it was checked").frame_len();
            let batch = bytes.split_to(len).slice(frame::HEADER_LEN..);
            let header = BatchHeader::parse(&batch).expect("it was checked");
            while let Some(next) = aborted.next_if(|next| next.first_offset <= header.last_offset()) {
                skipped.insert(next.producer.0 as i64);
            }
            if Marker::parse(&header, &batch).is_some_and(|marker| marker.outcome == Abort) {
                skipped.remove(&header.producer_id);
            }
            if header.is_control || (header.is_transactional && skipped.contains(&header.producer_id)) {
                continue;
            }
            for record in Records::open(&header, &batch).expect("it is not compressed") {
                let record = record.expect("it is well formed");
                let key = record.key.expect("every record has one")[3];
                self.seen.push(record.offset);
                match record.value {
                    Some(_) => self.table.insert(key, record.offset),
                    None => self.table.remove(&key),
                };
            }
        }
        self.position = slice.next_offset;
    }
}
