//! The record of a transactional id in `__transaction_state`. `protocol/FORMAT.md` has the layout.
//!
//! A record holds the whole state of its id, so compaction and a second replay change nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use quire_protocol::batch::{Marker, ProducerIdentity};
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{
    Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId, TopicPartition,
};

use super::request::{Participant, TransactionState};
use crate::mutant::{self, Mutant};

const VERSION: u8 = 1;
const KEY_PREFIX: &[u8] = &[VERSION, 1];
/// The key of the no-op record, which has no value.
pub const NO_OP_KEY: &[u8] = &[VERSION, 0];

/// The stored number of a state or cause is its position here.
const STATES: [TransactionState; 6] = [
    TransactionState::Empty,
    TransactionState::Ongoing,
    TransactionState::PrepareCommit,
    TransactionState::PrepareAbort,
    TransactionState::CompleteCommit,
    TransactionState::CompleteAbort,
];
const OUTCOMES: [TransactionOutcome; 2] = [TransactionOutcome::Abort, TransactionOutcome::Commit];
const CAUSES: [EndCause; 5] =
    [EndCause::EndV1, EndCause::EndV2, EndCause::Timeout, EndCause::OwnInit, EndCause::Fencing];

/// The state of one transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionRecord {
    /// The identity for the open or next transaction.
    pub producer: ProducerIdentity,
    /// The number of the open or last transaction.
    pub number: TransactionNumber,
    pub state: TransactionState,
    /// How long a transaction may stay open, in whole milliseconds.
    pub timeout: Duration,
    /// When a request or timeout last changed the id.
    pub updated_at: Timestamp,
    /// When the open or last transaction began.
    pub started_at: Option<Timestamp>,
    /// The principal of the last init. The id counts towards its quota.
    pub principal: Arc<str>,
    /// The identity that the last init named, until the producer uses the new one. It identifies a repeated init.
    pub previous: Option<ProducerIdentity>,
    /// The last transaction that ended since the last init. It identifies a repeated end.
    pub last_end: Option<TransactionEnd>,
    /// The participants of the transaction that is open or being ended.
    pub participants: BTreeSet<Participant>,
}

/// How a transaction ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionEnd {
    /// The identity with which the transaction was written.
    pub producer: ProducerIdentity,
    pub outcome: TransactionOutcome,
    pub cause: EndCause,
}

/// The event that ended a transaction. All but the first raise the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndCause {
    /// The producer's request, in protocol 1.
    EndV1,
    /// The producer's request, in protocol 2.
    EndV2,
    /// The transaction timeout. The producer can continue after an abort or an init.
    Timeout,
    /// The producer asked for its next epoch.
    OwnInit,
    /// Another producer's init, or an operator. The producer cannot continue.
    Fencing,
}

/// Why this release cannot decode a record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The key or value has an unknown version or kind.
    #[error("a transaction record has an unknown version; a newer broker wrote it")]
    Version,
    /// A field is missing or has an invalid value.
    #[error("a transaction record has an invalid {0}")]
    Field(&'static str),
    /// The records of the batch at this offset cannot be parsed.
    #[error("the batch at offset {0} holds no transaction records that this version can read")]
    Batch(Offset),
}

/// Returns the key of a transactional id's record.
pub fn encode_key(transactional_id: &str) -> Bytes {
    [KEY_PREFIX, transactional_id.as_bytes()].concat().into()
}

/// Returns the transactional id in a key.
///
/// # Errors
/// If this release does not write such a key.
pub fn decode_key(key: &[u8]) -> Result<Arc<str>, DecodeError> {
    let id = key.strip_prefix(KEY_PREFIX).ok_or(DecodeError::Version)?;
    std::str::from_utf8(id).map(Arc::from).map_err(|_| DecodeError::Field("transactional id"))
}

impl TransactionRecord {
    /// Whether no transaction is open or being ended.
    pub fn is_idle(&self) -> bool {
        self.state != TransactionState::Ongoing && !self.is_ending()
    }

    /// Whether the outcome is decided, and markers may be missing.
    pub fn is_ending(&self) -> bool {
        matches!(self.state, TransactionState::PrepareCommit | TransactionState::PrepareAbort)
    }

    /// Returns the marker of the transaction that is being ended.
    pub fn marker(&self) -> Option<Marker> {
        let end = self.last_end.filter(|_| self.is_ending())?;
        Some(Marker { producer: end.marker_producer(), number: self.number, outcome: end.outcome })
    }

    /// Returns the stored value.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        put_identity(&mut out, self.producer);
        out.put_u32_le(self.number.0);
        out.put_u8(encode_variant(&STATES, self.state));
        out.put_u32_le(u32::try_from(self.timeout.as_millis()).unwrap_or(u32::MAX));
        out.put_i64_le(self.updated_at.0);
        put_option(&mut out, self.started_at, |out, at| out.put_i64_le(at.0));
        put_text(&mut out, &self.principal);
        put_option(&mut out, self.previous, put_identity);
        put_option(&mut out, self.last_end, |out, end| {
            put_identity(out, end.producer);
            out.extend([encode_variant(&OUTCOMES, end.outcome), encode_variant(&CAUSES, end.cause)]);
        });
        out.put_u32_le(self.participants.len() as u32);
        for participant in &self.participants {
            match participant {
                Participant::Partition(id) => {
                    out.put_u8(0);
                    out.put_slice(&id.topic.0);
                    out.put_u32_le(id.partition.0);
                }
                Participant::Group(group) => {
                    out.put_u8(1);
                    put_text(&mut out, group);
                }
            }
        }
        out.into()
    }

    /// Reads a stored value.
    ///
    /// # Errors
    /// If this release does not write such a value.
    pub fn decode(value: &[u8]) -> Result<TransactionRecord, DecodeError> {
        let mut fields = Fields(value.strip_prefix(&[VERSION]).ok_or(DecodeError::Version)?);
        let record = TransactionRecord {
            producer: fields.read_identity()?,
            number: TransactionNumber(fields.read_u32()?),
            state: fields.read_one_of(&STATES, "state")?,
            timeout: Duration::from_millis(fields.read_u32()?.into()),
            updated_at: fields.read_timestamp()?,
            started_at: fields.read_option(Fields::read_timestamp)?,
            principal: fields.read_text()?,
            previous: fields.read_option(Fields::read_identity)?,
            last_end: fields.read_option(Fields::read_end)?,
            participants: fields.read_participants()?,
        };
        let decided = record.last_end.map(|end| end.outcome);
        let is_consistent = match record.state {
            TransactionState::PrepareCommit => decided == Some(TransactionOutcome::Commit),
            TransactionState::PrepareAbort => decided == Some(TransactionOutcome::Abort),
            TransactionState::Ongoing => record.producer.epoch < ProducerEpoch::MAX,
            _ => true,
        };
        require(is_consistent, "state")?;
        require(record.number.0 <= Sequence::MAX.0, "number")?;
        require(fields.0.is_empty(), "length")?;
        Ok(record)
    }
}

impl TransactionEnd {
    /// Returns the identity in the transaction's markers.
    pub(super) fn marker_producer(self) -> ProducerIdentity {
        let keeps_epoch = self.cause == EndCause::EndV1
            || self.cause == EndCause::EndV2 && mutant::is_on(Mutant::EpochRaisedAtEnd);
        let raised = self.producer.epoch.next().filter(|_| !keeps_epoch);
        ProducerIdentity { epoch: raised.unwrap_or(self.producer.epoch), ..self.producer }
    }
}

fn encode_variant<T: PartialEq + Copy>(all: &[T], value: T) -> u8 {
    all.iter().position(|it| *it == value).expect("every variant is listed") as u8
}

fn put_identity(out: &mut Vec<u8>, producer: ProducerIdentity) {
    out.put_u64_le(producer.id.0);
    out.put_u16_le(producer.epoch.0);
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    out.put_u32_le(text.len() as u32);
    out.put_slice(text.as_bytes());
}

fn put_option<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    out.put_u8(value.is_some().into());
    if let Some(value) = value {
        put(out, value);
    }
}

fn require(holds: bool, field: &'static str) -> Result<(), DecodeError> {
    if holds { Ok(()) } else { Err(DecodeError::Field(field)) }
}

/// The unread rest of a value.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (field, rest) = self.0.split_first_chunk::<N>().ok_or(DecodeError::Field("length"))?;
        self.0 = rest;
        Ok(*field)
    }

    fn read_u32(&mut self) -> Result<u32, DecodeError> {
        self.read_array().map(u32::from_le_bytes)
    }

    fn read_timestamp(&mut self) -> Result<Timestamp, DecodeError> {
        self.read_array().map(i64::from_le_bytes).map(Timestamp)
    }

    fn read_one_of<T: Copy>(&mut self, all: &[T], field: &'static str) -> Result<T, DecodeError> {
        let [number] = self.read_array()?;
        all.get(usize::from(number)).copied().ok_or(DecodeError::Field(field))
    }

    fn read_option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        self.read_one_of(&[false, true], "optional field")?.then(|| read(self)).transpose()
    }

    fn read_text(&mut self) -> Result<Arc<str>, DecodeError> {
        let length = self.read_u32()? as usize;
        let (text, rest) = self.0.split_at_checked(length).ok_or(DecodeError::Field("length"))?;
        self.0 = rest;
        std::str::from_utf8(text).map(Arc::from).map_err(|_| DecodeError::Field("text"))
    }

    fn read_identity(&mut self) -> Result<ProducerIdentity, DecodeError> {
        let id = ProducerId(u64::from_le_bytes(self.read_array()?));
        let epoch = ProducerEpoch(u16::from_le_bytes(self.read_array()?));
        require(i64::try_from(id.0).is_ok() && epoch <= ProducerEpoch::MAX, "producer")?;
        Ok(ProducerIdentity { id, epoch })
    }

    fn read_end(&mut self) -> Result<TransactionEnd, DecodeError> {
        let (producer, outcome) = (self.read_identity()?, self.read_one_of(&OUTCOMES, "outcome")?);
        Ok(TransactionEnd { producer, outcome, cause: self.read_one_of(&CAUSES, "cause")? })
    }

    fn read_participants(&mut self) -> Result<BTreeSet<Participant>, DecodeError> {
        let mut participants = BTreeSet::new();
        for _ in 0..self.read_u32()? {
            let participant = if self.read_one_of(&[false, true], "kind of participant")? {
                Participant::Group(self.read_text()?)
            } else {
                let topic = TopicId(self.read_array()?);
                Participant::Partition(TopicPartition { topic, partition: PartitionIndex(self.read_u32()?) })
            };
            require(participants.last().is_none_or(|last| *last < participant), "order of participants")?;
            participants.insert(participant);
        }
        Ok(participants)
    }
}
