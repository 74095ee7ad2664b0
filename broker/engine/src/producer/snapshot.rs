//! The snapshot of the producer state that is stored beside a log, so that a start need not read the whole log.
//!
//! ```text
//! 0   1           5
//! | v | producers | id  epoch  next  appended  n | count  base    append  leader  chain | …
//! | 1 | u32       | u64 u16    u32   i64       u8| u32    offset  time    epoch   32    |
//! |   |           |                              |        u64     i64     u32           |
//! ```
//! Version 2 is written only while a producer has a transaction or a marker. It adds three fields after each producer's batches: the first
//! offset of the open transaction (u64), and the last marker's offset (u64) and number (u32). An offset of 2^64 - 1 means none.
//!
//! The version's highest bit is set once the broker's limit has evicted a producer. The snapshot then ends with the offset after the
//! evicted batches (u64).
//!
//! Little-endian. Producers are sorted by id, and their batches oldest first. A batch's sequence number is not stored: sequences have no
//! gaps, so it follows from `next`. Storage checksums the file and records the offset that it covers.

use std::collections::{BTreeMap, VecDeque};

use quire_protocol::frame::Chain;
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, limits};

use super::transactions::{AppendedMarker, Transactions};
use super::{AppendedBatch, Producer, ProducerLimits, ProducerStates};

const VERSION: u8 = 1;
const VERSION_TRANSACTIONS: u8 = 2;
const HAS_EVICTIONS: u8 = 0x80;
const EVICTIONS_LEN: usize = 8;
const NO_OFFSET: u64 = u64::MAX;
const TRANSACTIONS_LEN: usize = 20;
const HEAD_LEN: usize = 5;
const PRODUCER_LEN: usize = 23;
const BATCH_LEN: usize = 56;
const BATCHES_PER_PRODUCER_MAX: usize = limits::PRODUCE_WINDOW_BATCHES as usize;

pub(super) const BATCHES_MAX: usize = (limits::PRODUCER_SNAPSHOT_BYTES_MAX
    - HEAD_LEN
    - EVICTIONS_LEN
    - limits::PRODUCERS_PER_PARTITION * (PRODUCER_LEN + TRANSACTIONS_LEN))
    / BATCH_LEN;

const _: () = assert!(
    BATCHES_PER_PRODUCER_MAX <= u8::MAX as usize && 2 * limits::PRODUCERS_PER_PARTITION <= BATCHES_MAX
);

/// Why a snapshot cannot be decoded. The state is then rebuilt from the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot is too short or too long.
    #[error("the producers' snapshot has another length than it says")]
    Length,
    /// The snapshot has an unknown version.
    #[error("the producers' snapshot has version {0}, expected {VERSION} or {VERSION_TRANSACTIONS}")]
    Version(u8),
    /// A field has an invalid value.
    #[error("the producers' snapshot has an impossible {0}")]
    Field(&'static str),
}

impl ProducerStates {
    /// Encodes the state as a snapshot. Batches that are admitted but not appended are left out.
    pub fn encode(&self) -> Vec<u8> {
        let has_transactions = self.producers.values().any(|producer| !producer.transactions.is_empty());
        let producer_len = PRODUCER_LEN + if has_transactions { TRANSACTIONS_LEN } else { 0 };
        let length = HEAD_LEN + self.producers.len() * producer_len + self.batches * BATCH_LEN;
        let mut out = Vec::with_capacity(length + EVICTIONS_LEN);
        let version = if has_transactions { VERSION_TRANSACTIONS } else { VERSION };
        out.push(if self.evicted_to.is_some() { version | HAS_EVICTIONS } else { version });
        out.extend_from_slice(&(self.producers.len() as u32).to_le_bytes());
        for (id, producer) in &self.producers {
            out.extend_from_slice(&id.0.to_le_bytes());
            out.extend_from_slice(&producer.epoch.0.to_le_bytes());
            out.extend_from_slice(&producer.next.0.to_le_bytes());
            out.extend_from_slice(&producer.appended_at.0.to_le_bytes());
            out.push(producer.batches.len() as u8);
            for batch in &producer.batches {
                out.extend_from_slice(&batch.count.to_le_bytes());
                out.extend_from_slice(&batch.base_offset.0.to_le_bytes());
                out.extend_from_slice(&batch.append_time.0.to_le_bytes());
                out.extend_from_slice(&batch.leader_epoch.0.to_le_bytes());
                out.extend_from_slice(&batch.chain.0);
            }
            if has_transactions {
                encode_transactions(producer.transactions, &mut out);
            }
        }
        debug_assert_eq!(out.len(), length);
        out.extend(self.evicted_to.iter().flat_map(|end| end.0.to_le_bytes()));
        out
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// If the bytes are not a valid snapshot. Allocation is bounded by their length.
    pub fn decode(bytes: &[u8], limits: ProducerLimits) -> Result<ProducerStates, SnapshotError> {
        let mut fields = FieldReader(bytes);
        let [first] = fields.read_array::<1>()?;
        let version = first & !HAS_EVICTIONS;
        if version != VERSION && version != VERSION_TRANSACTIONS {
            return Err(SnapshotError::Version(first));
        }
        let count = fields.u32()? as usize;
        if count > limits::PRODUCERS_PER_PARTITION {
            return Err(SnapshotError::Field("number of producers"));
        }
        let mut producers = BTreeMap::new();
        for _ in 0..count {
            let id = ProducerId(fields.u64()?);
            if id.0 > i64::MAX as u64 || producers.last_key_value().is_some_and(|(last, _)| *last >= id) {
                return Err(SnapshotError::Field("producer id"));
            }
            let mut producer = decode_producer(&mut fields)?;
            if version == VERSION_TRANSACTIONS {
                producer.transactions = decode_transactions(&mut fields)?;
            }
            producers.insert(id, producer);
        }
        let evicted_to = if first == version { None } else { Some(Offset(fields.u64()?)) };
        if !fields.0.is_empty() {
            return Err(SnapshotError::Length);
        }
        let mut states = ProducerStates { limits, producers, evicted_to, ..ProducerStates::default() };
        states.keep_within_limits();
        Ok(states)
    }

    /// Applies the limits, which may be lower than those of the snapshot's writer.
    fn keep_within_limits(&mut self) {
        let window = self.limits.window;
        for producer in self.producers.values_mut() {
            let superfluous = producer.batches.len().saturating_sub(window);
            producer.batches.drain(..superfluous);
        }
        self.keep_newest(self.limits.producers);
        self.count_batches();
        if self.batches > self.limits.batches {
            self.trim_oldest_producers();
        }
    }
}

fn decode_producer(fields: &mut FieldReader<'_>) -> Result<Producer, SnapshotError> {
    let epoch = ProducerEpoch(u16::from_le_bytes(fields.read_array()?));
    let next = Sequence(fields.u32()?);
    let appended_at = Timestamp(fields.u64()? as i64);
    let batches = usize::from(fields.read_array::<1>()?[0]);
    if epoch > ProducerEpoch::MAX || next > Sequence::MAX || batches > BATCHES_PER_PRODUCER_MAX {
        return Err(SnapshotError::Field("epoch, sequence or number of batches"));
    }
    let mut decoded = VecDeque::new();
    for _ in 0..batches {
        let batch = decode_batch(fields)?;
        let follows = |last: &AppendedBatch| last.end() <= batch.base_offset;
        if !decoded.back().is_none_or(follows) {
            return Err(SnapshotError::Field("order of offsets"));
        }
        decoded.push_back(batch);
    }
    restore_sequences(&mut decoded, next);
    let (transactions, owner) = Default::default();
    Ok(Producer { epoch, next, batches: decoded, appended_at, transactions, owner })
}

fn encode_transactions(Transactions { open_since, last_marker }: Transactions, out: &mut Vec<u8>) {
    out.extend_from_slice(&open_since.map_or(NO_OFFSET, |offset| offset.0).to_le_bytes());
    out.extend_from_slice(&last_marker.map_or(NO_OFFSET, |marker| marker.offset.0).to_le_bytes());
    out.extend_from_slice(&last_marker.map_or(0, |marker| marker.number.0).to_le_bytes());
}

fn decode_transactions(fields: &mut FieldReader<'_>) -> Result<Transactions, SnapshotError> {
    let (open_since, marker_offset, number) =
        (fields.optional_offset()?, fields.optional_offset()?, fields.u32()?);
    if number > Sequence::MAX.0 {
        return Err(SnapshotError::Field("transaction number"));
    }
    let last_marker =
        marker_offset.map(|offset| AppendedMarker { number: TransactionNumber(number), offset });
    Ok(Transactions { open_since, last_marker })
}

fn decode_batch(fields: &mut FieldReader<'_>) -> Result<AppendedBatch, SnapshotError> {
    let count = fields.u32()?;
    let base_offset = Offset(fields.u64()?);
    if count == 0 || count as usize > limits::BATCH_RECORDS_MAX {
        return Err(SnapshotError::Field("number of records"));
    }
    if base_offset.checked_add(count.into()).is_none() {
        return Err(SnapshotError::Field("offset"));
    }
    Ok(AppendedBatch {
        base_sequence: Sequence::ZERO,
        count,
        base_offset,
        append_time: Timestamp(fields.u64()? as i64),
        leader_epoch: LeaderEpoch(fields.u32()?),
        chain: Chain(fields.read_array()?),
    })
}

fn restore_sequences(batches: &mut VecDeque<AppendedBatch>, next: Sequence) {
    let mut end = next;
    for batch in batches.iter_mut().rev() {
        batch.base_sequence = end.minus(batch.count);
        end = batch.base_sequence;
    }
}

/// Reads fixed-width fields from the front of a slice.
struct FieldReader<'a>(&'a [u8]);

impl FieldReader<'_> {
    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let (field, rest) = self.0.split_first_chunk::<N>().ok_or(SnapshotError::Length)?;
        self.0 = rest;
        Ok(*field)
    }

    fn u32(&mut self) -> Result<u32, SnapshotError> {
        self.read_array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, SnapshotError> {
        self.read_array().map(u64::from_le_bytes)
    }

    fn optional_offset(&mut self) -> Result<Option<Offset>, SnapshotError> {
        match self.u64()? {
            NO_OFFSET => Ok(None),
            offset if offset <= Offset::MAX.0 => Ok(Some(Offset(offset))),
            _ => Err(SnapshotError::Field("offset")),
        }
    }
}
