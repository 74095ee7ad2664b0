//! A partition of a Kafka cluster, as a consumer sees it. It remembers every batch that it ever had.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use quire_engine::mirror::{SourceAnswer, SourceBatches, SourceBounds, SourceQuery};
use quire_protocol::batch::{
    self, BatchBuilder, BatchHeader, Compactable, Compression, Marker, ProducerIdentity, Record, RecordKey,
    RecordView, Records,
};
use quire_protocol::cut::PartitionCut;
use quire_protocol::transaction::{OpenTransaction, TransactionNumber, TransactionOutcome};
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::rng::Rng;

/// The producers up to this id write transactions. Later ones are idempotent, and write a few batches each.
const TRANSACTIONAL_PRODUCERS: u64 = 3;
/// The producer of the job whose transactions span all partitions.
pub(super) const JOB_PRODUCER: u64 = 1 << 30;
/// Writes go to this many recent keys, so that older keys keep their last value or tombstone.
const RECENT_KEYS: u64 = 10;

#[derive(Debug)]
pub(super) struct SourceLog {
    rng: Rng,
    pub(super) batches: Vec<SourceBatch>,
    /// Where an unclean election truncated the log, and the whole history before that election.
    pub(super) lost: Option<(Offset, Vec<SourceBatch>)>,
    pub(super) start: Offset,
    pub(super) end: Offset,
    /// Behind the end after a leader change.
    pub(super) high_watermark: Offset,
    /// The first offset of each leader epoch.
    epochs: Vec<Offset>,
    pub(super) has_stale_metadata: bool,
    cleaned_to: Offset,
    writes: u64,
}

#[derive(Debug, Clone)]
pub(super) struct SourceBatch {
    /// The header and the records as they were written.
    pub(super) header: BatchHeader,
    pub(super) records: Vec<RecordView>,
    /// The bytes as they were written, and after each change by compaction.
    pub(super) versions: Vec<Bytes>,
    pub(super) is_removed: bool,
    /// The marker that ended the batch's transaction.
    pub(super) ended: Option<(Offset, TransactionOutcome)>,
}

impl SourceBatch {
    pub(super) fn offsets(&self) -> Range<Offset> {
        self.header.base_offset..Offset(self.header.last_offset().0 + 1)
    }

    /// Whether a committed read delivers its records.
    pub(super) fn is_committed(&self) -> bool {
        !self.header.is_transactional || matches!(self.ended, Some((_, TransactionOutcome::Commit)))
    }

    fn is_open(&self) -> bool {
        self.header.is_transactional && !self.header.is_control && self.ended.is_none()
    }

    fn bytes(&self) -> &Bytes {
        self.versions.last().expect("it was written")
    }
}

impl SourceLog {
    pub(super) fn new(mut rng: Rng) -> SourceLog {
        let start = Offset([0, rng.below(1000), rng.between(1 << 31, 1 << 35)][rng.below(3) as usize]);
        let (batches, epochs) = (Vec::new(), vec![start]);
        SourceLog {
            rng,
            batches,
            lost: None,
            start,
            end: start,
            high_watermark: start,
            epochs,
            has_stale_metadata: false,
            cleaned_to: start,
            writes: 0,
        }
    }

    fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.epochs.len() as u32 - 1)
    }

    /// The leader epoch that the source's metadata name.
    pub(super) fn advertised_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.leader_epoch().0.saturating_sub(self.has_stale_metadata.into()))
    }

    pub(super) fn last_stable(&self) -> Offset {
        self.batches.iter().find(|it| it.is_open()).map_or(self.end, |it| it.header.base_offset)
    }

    /// Appends a plain, idempotent or transactional batch, or a marker.
    pub(super) fn write(&mut self) {
        let id = match self.rng.below(10) {
            0..=2 if self.end_transaction() => return,
            0..=3 => None,
            4..=6 => Some(self.rng.between(1, TRANSACTIONAL_PRODUCERS)),
            _ => Some(TRANSACTIONAL_PRODUCERS + 1 + self.writes / 30),
        };
        let records = Vec::from_iter((0..self.rng.between(1, 4)).map(|_| {
            self.writes += 1;
            let key = (self.writes / 6 + self.rng.below(RECENT_KEYS)).to_string();
            let value = self.rng.chance(750).then(|| self.writes.to_string().into());
            Record { key: Some(key.into()), value, ..Record::default() }
        }));
        let numbering = id.map(|id| {
            let last =
                self.batches.iter().rfind(|it| it.header.producer_id == id as i64 && !it.header.is_control);
            (id, last.map_or(0, |it| it.header.base_sequence as u32 + it.header.record_count))
        });
        let mut bytes = encode_batch(&records, numbering, Timestamp(self.writes as i64));
        if id.is_some_and(|id| id <= TRANSACTIONAL_PRODUCERS) {
            batch::mark_transactional(&mut bytes);
        }
        self.append(bytes);
    }

    /// Ends the oldest transaction, and returns whether one was open.
    pub(super) fn end_transaction(&mut self) -> bool {
        let mut open = self.batches.iter().filter(|it| it.is_open()).map(|it| it.header.producer_id);
        let Some(id) = open.find(|id| *id != JOB_PRODUCER as i64) else { return false };
        let outcome =
            if self.rng.chance(650) { TransactionOutcome::Commit } else { TransactionOutcome::Abort };
        self.write_marker(id, outcome);
        true
    }

    /// Appends the job's output for an input record. Its key is unique, so compaction keeps it.
    pub(super) fn write_for_job(&mut self, input: u64) {
        let key = Bytes::from(format!("job {input}"));
        let record = Record { key: Some(key), value: Some(input.to_string().into()), ..Record::default() };
        let mut bytes =
            encode_batch(&[record], Some((JOB_PRODUCER, input as u32)), Timestamp(self.writes as i64));
        batch::mark_transactional(&mut bytes);
        self.append(bytes);
    }

    /// Returns the end and the open transactions.
    pub(super) fn cut(&self) -> PartitionCut {
        let mut open = Vec::<OpenTransaction>::new();
        for header in self.batches.iter().filter(|it| it.is_open()).map(|it| &it.header) {
            let producer = producer(header.producer_id as u64);
            if open.iter().all(|it| it.producer != producer) {
                open.push(OpenTransaction {
                    producer,
                    first_offset: header.base_offset,
                    started_at: Timestamp(0),
                });
            }
        }
        PartitionCut { end: self.end, open }
    }

    pub(super) fn write_marker(&mut self, id: i64, outcome: TransactionOutcome) {
        for batch in self.batches.iter_mut().filter(|it| it.is_open() && it.header.producer_id == id) {
            batch.ended = Some((self.end, outcome));
        }
        self.writes += 1;
        // Kafka has its coordinator's epoch in place of the number.
        let marker = Marker { producer: producer(id as u64), number: TransactionNumber(7), outcome };
        self.append(marker.encode(Timestamp(self.writes as i64)));
    }

    /// Moves the log start, also into a batch or an open transaction. It stays before the offset of an unclean election.
    pub(super) fn trim(&mut self, to: Offset) {
        let limit = self.lost.as_ref().map_or(self.end, |(at, _)| *at).min(self.high_watermark);
        self.start = self.start.max(to.min(limit));
    }

    pub(super) fn change_leader(&mut self, is_unclean: bool) {
        let behind =
            self.batches.iter().rev().take(self.rng.below(12) as usize).map(|it| it.header.base_offset);
        let behind = behind.filter(|at| *at >= self.start.max(self.cleaned_to)).min().unwrap_or(self.end);
        if is_unclean && self.lost.is_none() {
            (self.lost, self.end) = (Some((behind, self.batches.clone())), behind);
            self.batches.retain(|it| it.header.base_offset < behind);
            self.batches.iter_mut().for_each(|it| it.ended = it.ended.filter(|(at, _)| *at < behind));
            self.epochs.iter_mut().for_each(|start| *start = behind.min(*start));
        }
        self.high_watermark = behind;
        self.epochs.push(self.end);
    }

    /// Compacts up to the last stable offset. Tombstones, and markers without records, get `horizon` and are removed after it.
    /// Kafka keeps some batches without their records; here any may stay.
    pub(super) fn compact(&mut self, now: Timestamp, horizon: Timestamp) {
        self.cleaned_to = self.cleaned_to.max(self.last_stable().min(self.high_watermark));
        let count = self.batches.partition_point(|it| it.header.base_offset < self.cleaned_to);
        let (last_offsets, mut has_records) = (last_offsets(&self.batches[..count]), BTreeSet::new());
        for batch in self.batches[..count].iter_mut().filter(|it| !it.is_removed) {
            let header = BatchHeader::parse(batch.bytes()).expect("its own batch");
            if header.is_control && has_records.remove(&header.producer_id) {
                continue;
            }
            let is_kept = |it: &RecordKey<'_>| {
                let offset = Offset(header.base_offset.0 + u64::from(it.offset_delta));
                let is_expired = header.delete_horizon.is_some_and(|at| at <= now)
                    && (it.is_tombstone || header.is_control);
                !is_expired && (header.is_control || last_offsets.contains(&offset))
            };
            let opened = Compactable::open(&header, batch.bytes()).expect("its own batch");
            let (mut kept, mut needs_horizon) = (0, false);
            opened.each_key(|it| {
                kept += u32::from(is_kept(&it));
                needs_horizon |=
                    is_kept(&it) && (it.is_tombstone || header.is_control) && header.delete_horizon.is_none();
            });
            if kept < header.record_count || needs_horizon {
                let rewritten =
                    opened.retain(needs_horizon.then_some(horizon), is_kept).expect("it is small");
                batch.versions.push(rewritten.into());
            }
            if kept > 0 && !header.is_control {
                has_records.insert(header.producer_id);
            }
            batch.is_removed = kept == 0 && self.rng.chance(600);
        }
    }

    /// Responds as the leader of `leader_epoch`, which may not have noticed its successor.
    pub(super) fn answer(&mut self, leader_epoch: LeaderEpoch, query: SourceQuery) -> SourceAnswer {
        let end = self.epoch_end(leader_epoch);
        let bounds = SourceBounds { start: self.start, end: self.high_watermark.min(end) };
        match query {
            _ if end < self.start => SourceAnswer::Failed("the leader epoch is fenced".to_owned()),
            SourceQuery::Bounds => SourceAnswer::Bounds(bounds),
            SourceQuery::EpochEnd(epoch) => {
                let is_known = epoch <= leader_epoch && self.rng.chance(800);
                SourceAnswer::EpochEnd(is_known.then_some(self.epoch_end(epoch).max(self.start)))
            }
            SourceQuery::Fetch(from) if from < self.start || from > end => SourceAnswer::OutOfRange,
            SourceQuery::Fetch(from) => {
                let rest = &self.batches[self.batches.partition_point(|it| it.offsets().end <= from)..];
                let readable = rest.iter().filter(|it| !it.is_removed && it.offsets().end <= bounds.end);
                // Only the first partition of a response is sure to get a whole batch.
                let (is_limited, mut records) = (self.rng.chance(200), BytesMut::new());
                let bytes_min =
                    readable.clone().next().filter(|_| !is_limited).map_or(0, |it| it.bytes().len());
                readable.take(20).for_each(|it| records.extend_from_slice(it.bytes()));
                records.truncate(bytes_min + self.rng.below(if is_limited { 200 } else { 1500 }) as usize);
                SourceAnswer::Fetched {
                    bounds: Some(bounds),
                    batches: SourceBatches::parse(records),
                    is_limited,
                }
            }
        }
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Offset {
        self.epochs.get(epoch.0 as usize + 1).copied().unwrap_or(self.end)
    }

    fn append(&mut self, mut bytes: BytesMut) {
        batch::stamp(&mut bytes, self.end, self.leader_epoch());
        let (header, bytes) = (BatchHeader::parse(&bytes).expect("its own batch"), bytes.freeze());
        let records = decode_records(&header, &bytes);
        self.batches.push(SourceBatch {
            header,
            records,
            versions: vec![bytes],
            is_removed: false,
            ended: None,
        });
        self.end = Offset(header.last_offset().0 + 1);
    }
}

/// Returns the offset of each key's last committed record.
pub(super) fn last_offsets(batches: &[SourceBatch]) -> BTreeSet<Offset> {
    let mut last = BTreeMap::new();
    last.extend(
        batches
            .iter()
            .filter(|it| it.is_committed())
            .flat_map(|it| &it.records)
            .map(|it| (&it.key, it.offset)),
    );
    last.into_values().collect_set()
}

/// `numbering` is a producer id and a sequence.
pub(super) fn encode_batch(records: &[Record], numbering: Option<(u64, u32)>, at: Timestamp) -> BytesMut {
    let mut builder = BatchBuilder::new(Compression::None);
    for record in records {
        builder.push(record, at).expect("a small record fits");
    }
    let numbering = numbering.map(|(id, sequence)| (producer(id), Sequence(sequence)));
    builder.finish_numbered(numbering).expect("nothing to compress").into()
}

pub(super) fn decode_records(header: &BatchHeader, batch: &Bytes) -> Vec<RecordView> {
    Records::open(header, batch).and_then(Iterator::collect).expect("the source's records are well formed")
}

fn producer(id: u64) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(0) }
}
