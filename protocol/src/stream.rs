//! The header that opens each stream, and the messages on produce and consume streams.
//!
//! A stream opens with a kind byte and a version byte. Integers are little-endian (`FORMAT.md`). Encoders
//! append to a buffer. Decoders take a whole fixed-length message, so no untrusted length is allocated.

use std::num::NonZeroU32;

use bytes::Bytes;
use prost::Message;

use crate::advice::Advice;
use crate::batch::ProducerIdentity;
use crate::condition::{AppendCondition, ConditionalAttempt, Conflict};
use crate::error_code::ErrorCode;
use crate::frame::{self, Chain};
use crate::ids::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicPartition,
};
use crate::limits;
use crate::transaction::{AbortedTransaction, IsolationLevel};

/// ALPN of client connections.
pub const ALPN_CLIENT: &[u8] = b"quire/1";
/// ALPN of client connections that log in with a password before their hello.
pub const ALPN_PASSWORD: &[u8] = b"quire-password/1";
/// The reason with which a broker closes such a connection when its password is no longer valid.
pub const PASSWORD_REVOKED: &str = "the password was changed or revoked";
/// ALPN of connections between brokers.
pub const ALPN_PEER: &[u8] = b"quire-peer/1";
/// ALPN of a joining broker's connection to the client port.
pub const ALPN_JOIN: &[u8] = b"quire-join/1";

/// The version of all streams, except the produce and consume variants with their own constants.
pub const VERSION: u8 = 1;
/// Version of a produce stream whose header names an idempotent producer. Version 1 names none and works too.
pub const PRODUCE_VERSION_NUMBERED: u8 = 2;
/// Version of a produce stream that carries one batch under a condition: a [`ConditionHeader`] follows the header of version 2.
pub const PRODUCE_VERSION_CONDITIONAL: u8 = 3;
/// Version of a produce stream that carries transactions: a [`TransactionHeader`] follows the header of version 2.
pub const PRODUCE_VERSION_TRANSACTIONAL: u8 = 4;
/// The only version of a consume stream.
pub const CONSUME_VERSION: u8 = 3;
/// Encodes "no leader epoch". Real epochs fit Kafka's signed field.
const NO_EPOCH: u32 = u32::MAX;
/// Encodes "no offset". Real offsets fit Kafka's signed field.
const NO_OFFSET: u64 = u64::MAX;
/// Length of the prefix of every stream: kind and version (bytes).
pub const PREFIX_LEN: usize = 2;

/// The kind of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum StreamKind {
    /// One control request, one response; each a `u32` length and a protobuf message.
    Rpc = 1,
    /// Batches one way, acknowledgements the other.
    Produce = 2,
    /// The client grants bytes to send (flow control), and the broker sends frames of records.
    Consume = 3,
    /// Between brokers: [`crate::replicate`].
    Replicate = 4,
}

/// A message that violates the protocol.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// No such kind of stream.
    #[error("unknown stream kind {0}")]
    Kind(u8),
    /// An unsupported version.
    #[error("stream version {0} is not supported, expected {VERSION}")]
    Version(u8),
    /// A field with an invalid value.
    #[error("message has an unknown {0}")]
    Field(&'static str),
    /// A length beyond its limit.
    #[error("{what} of {length} bytes exceeds the limit of {limit}")]
    TooLong {
        /// The name of the field.
        what: &'static str,
        /// The length claimed.
        length: usize,
        /// The limit.
        limit: usize,
    },
    /// Fewer bytes than the message has.
    #[error("message is cut short")]
    Short,
}

impl StreamKind {
    /// The first bytes of a stream of this kind.
    pub fn prefix(self) -> [u8; PREFIX_LEN] {
        [self as u8, if self == StreamKind::Consume { CONSUME_VERSION } else { VERSION }]
    }

    /// Reads a stream's first bytes.
    ///
    /// # Errors
    /// If kind or version is unknown.
    pub fn from_prefix(prefix: [u8; PREFIX_LEN]) -> Result<StreamKind, StreamError> {
        StreamKind::with_version(prefix).map(|(kind, _)| kind)
    }

    /// Reads a stream's first bytes, with the version, which determines the length of a produce stream's header.
    ///
    /// # Errors
    /// If kind or version is unknown.
    pub fn with_version(prefix: [u8; PREFIX_LEN]) -> Result<(StreamKind, u8), StreamError> {
        let kind = match prefix[0] {
            1 => StreamKind::Rpc,
            2 => StreamKind::Produce,
            3 => StreamKind::Consume,
            4 => StreamKind::Replicate,
            other => return Err(StreamError::Kind(other)),
        };
        let is_later = match kind {
            StreamKind::Produce => {
                matches!(
                    prefix[1],
                    PRODUCE_VERSION_NUMBERED | PRODUCE_VERSION_CONDITIONAL | PRODUCE_VERSION_TRANSACTIONAL
                )
            }
            StreamKind::Consume | StreamKind::Rpc | StreamKind::Replicate => false,
        };
        if prefix != kind.prefix() && !is_later {
            return Err(StreamError::Version(prefix[1]));
        }
        Ok((kind, prefix[1]))
    }
}

/// When the broker acknowledges a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum Acks {
    /// The broker never acknowledges the batch.
    None = 0,
    /// Once the leader has stored the batch.
    Leader = 1,
    /// Once the high watermark has passed the batch.
    #[default]
    All = 2,
}

/// Opens a produce stream; follows the prefix. The broker responds with an [`Opened`] or an error. The client
/// then sends bare batches, each with its length in its header, up to the window of unacknowledged ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProduceHeader {
    /// The partition to append to.
    pub partition: TopicPartition,
    /// The leader epoch in the client's metadata.
    pub leader_epoch: LeaderEpoch,
    /// When to acknowledge.
    pub acks: Acks,
    /// The idempotent producer, which every batch must name. `None` without idempotence.
    pub producer: Option<ProducerIdentity>,
}

impl ProduceHeader {
    /// Encoded length without a producer: version 1 (bytes).
    pub const LEN: usize = 25;
    /// Encoded length with an idempotent producer: version 2 (bytes).
    pub const NUMBERED_LEN: usize = 35;

    /// The first bytes of a stream with this header.
    pub fn prefix(&self) -> [u8; PREFIX_LEN] {
        let version = if self.producer.is_some() { PRODUCE_VERSION_NUMBERED } else { VERSION };
        [StreamKind::Produce as u8, version]
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_partition(self.partition, out);
        out.extend_from_slice(&self.leader_epoch.0.to_le_bytes());
        out.push(self.acks as u8);
        if let Some(producer) = self.producer {
            out.extend_from_slice(&producer.id.0.to_le_bytes());
            out.extend_from_slice(&producer.epoch.0.to_le_bytes());
        }
    }

    /// Decodes one message of version 1.
    ///
    /// # Errors
    /// If a field is invalid.
    pub fn decode(bytes: &[u8; Self::LEN]) -> Result<ProduceHeader, StreamError> {
        ProduceHeader::decode_fields(&mut FieldReader(bytes))
    }

    /// Decodes one message of version 2.
    ///
    /// # Errors
    /// If a field is invalid.
    pub fn decode_numbered(bytes: &[u8; Self::NUMBERED_LEN]) -> Result<ProduceHeader, StreamError> {
        let mut fields = FieldReader(bytes);
        let header = ProduceHeader::decode_fields(&mut fields)?;
        let (id, epoch) = (ProducerId(fields.u64()?), ProducerEpoch(fields.u16()?));
        if id.0 > i64::MAX as u64 || epoch > ProducerEpoch::MAX {
            return Err(StreamError::Field("producer"));
        }
        Ok(ProduceHeader { producer: Some(ProducerIdentity { id, epoch }), ..header })
    }

    fn decode_fields(fields: &mut FieldReader<'_>) -> Result<ProduceHeader, StreamError> {
        Ok(ProduceHeader {
            partition: fields.read_partition()?,
            leader_epoch: LeaderEpoch(fields.u32()?),
            acks: match fields.u8()? {
                0 => Acks::None,
                1 => Acks::Leader,
                2 => Acks::All,
                _ => return Err(StreamError::Field("acks")),
            },
            producer: None,
        })
    }
}

/// The length of the transactional id on a produce stream of version 4. The id follows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionHeader {
    id_len: usize,
}

impl TransactionHeader {
    /// Encoded length without the id (bytes).
    pub const LEN: usize = 2;
    /// The longest id that the field can announce (bytes), as in Kafka's protocol.
    pub const ID_BYTES_MAX: usize = i16::MAX as usize;

    /// Returns all that opens a stream of version 4: prefix, header and transactional id.
    ///
    /// # Panics
    /// If the header names no producer, or the id is empty or longer than [`TransactionHeader::ID_BYTES_MAX`].
    pub fn encode_opening(header: &ProduceHeader, transactional_id: &str) -> Vec<u8> {
        assert!(header.producer.is_some() && (1..=Self::ID_BYTES_MAX).contains(&transactional_id.len()));
        let mut out = vec![StreamKind::Produce as u8, PRODUCE_VERSION_TRANSACTIONAL];
        header.encode(&mut out);
        out.extend_from_slice(&(transactional_id.len() as u16).to_le_bytes());
        out.extend_from_slice(transactional_id.as_bytes());
        out
    }

    /// Decodes the length.
    ///
    /// # Errors
    /// If the id is empty or too long.
    pub fn decode(bytes: &[u8; Self::LEN]) -> Result<TransactionHeader, StreamError> {
        match usize::from(u16::from_le_bytes(*bytes)) {
            0 => Err(StreamError::Field("transactional id")),
            id_len @ ..=Self::ID_BYTES_MAX => Ok(TransactionHeader { id_len }),
            length => {
                Err(StreamError::TooLong { what: "transactional id", length, limit: Self::ID_BYTES_MAX })
            }
        }
    }

    /// Returns the length of the id that follows.
    pub fn id_len(&self) -> usize {
        self.id_len
    }
}

/// The fixed fields of a condition on a produce stream of version 3. The key follows them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConditionHeader {
    expected: Expected,
    first_attempt_at: Option<Offset>,
    partition_count: Option<NonZeroU32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    End(Offset),
    Key { offset: Option<Offset>, key_len: usize },
    NewIds,
}

impl ConditionHeader {
    /// Encoded length without the key (bytes).
    pub const LEN: usize = 23;

    /// Returns all that opens a stream of version 3: prefix, header, condition and key.
    ///
    /// # Panics
    /// If the header names no producer, or the key is longer than [`limits::LOOKUP_KEY_BYTES_MAX`].
    pub fn encode_opening(header: &ProduceHeader, attempt: &ConditionalAttempt) -> Vec<u8> {
        let (kind, expected, key) = match &attempt.condition {
            AppendCondition::EndOffset(offset) => (0, Some(*offset), &[][..]),
            AppendCondition::KeyOffset { key, offset } => (1, *offset, &key[..]),
            AppendCondition::NewIds => (2, None, &[][..]),
        };
        assert!(header.producer.is_some() && key.len() <= limits::LOOKUP_KEY_BYTES_MAX);
        let mut out = vec![StreamKind::Produce as u8, PRODUCE_VERSION_CONDITIONAL];
        header.encode(&mut out);
        out.push(kind);
        out.extend_from_slice(&offset_or_none(expected).to_le_bytes());
        out.extend_from_slice(&offset_or_none(attempt.first_attempt_at).to_le_bytes());
        out.extend_from_slice(&attempt.partition_count.map_or(0, NonZeroU32::get).to_le_bytes());
        out.extend_from_slice(&(key.len() as u16).to_le_bytes());
        out.extend_from_slice(key);
        out
    }

    /// Decodes the fixed fields.
    ///
    /// # Errors
    /// If a field is invalid, or the key is too long.
    pub fn decode(bytes: &[u8; Self::LEN]) -> Result<ConditionHeader, StreamError> {
        let mut fields = FieldReader(bytes);
        let (kind, offset, first_attempt_at) =
            (fields.u8()?, fields.optional_offset()?, fields.optional_offset()?);
        let partition_count = NonZeroU32::new(fields.u32()?);
        let (key_len, limit) = (usize::from(fields.u16()?), limits::LOOKUP_KEY_BYTES_MAX);
        let expected = match (kind, offset, key_len) {
            (0, Some(end), 0) => Expected::End(end),
            (1, ..) if key_len > limit => {
                return Err(StreamError::TooLong { what: "key", length: key_len, limit });
            }
            (1, ..) => Expected::Key { offset, key_len },
            (2, None, 0) => Expected::NewIds,
            _ => return Err(StreamError::Field("condition")),
        };
        Ok(ConditionHeader { expected, first_attempt_at, partition_count })
    }

    /// Returns the length of the key that follows.
    pub fn key_len(&self) -> usize {
        match self.expected {
            Expected::End(_) | Expected::NewIds => 0,
            Expected::Key { key_len, .. } => key_len,
        }
    }

    /// Completes the condition with the key that followed.
    pub fn with_key(self, key: Bytes) -> ConditionalAttempt {
        let condition = match self.expected {
            Expected::End(end) => AppendCondition::EndOffset(end),
            Expected::Key { offset, .. } => AppendCondition::KeyOffset { key, offset },
            Expected::NewIds => AppendCondition::NewIds,
        };
        ConditionalAttempt {
            condition,
            first_attempt_at: self.first_attempt_at,
            partition_count: self.partition_count,
        }
    }
}

/// Where a consume stream starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// At the log start offset.
    Beginning,
    /// At the readable end: the last stable offset, or the high watermark for uncommitted reads.
    End,
    /// At this offset, which must lie between log start and high watermark.
    Offset(Offset),
    /// At the first record with this timestamp or a later one; at the readable end if there is none.
    Timestamp(Timestamp),
    /// Resumes at this offset. If the log has diverged from the records already read, the broker responds
    /// with [`Answer::Diverging`] instead of [`Answer::Opened`].
    After {
        /// The offset after the last record that was read.
        offset: Offset,
        /// The leader epoch of that record, if it is known.
        last_epoch: Option<LeaderEpoch>,
    },
}

/// Opens a consume stream; follows the prefix. The broker responds with an [`Opened`] or an error. The client
/// then sends further credits, each a `u64` of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumeHeader {
    /// The partition to read.
    pub partition: TopicPartition,
    /// Where in the partition the stream starts.
    pub start: Start,
    /// The initial flow-control credit (bytes of frames). The broker exceeds it by at most one frame.
    pub credit: u64,
    /// Whether the stream ends at the last stable offset, and announces aborted transactions.
    pub isolation: IsolationLevel,
}

impl ConsumeHeader {
    /// Encoded length (bytes).
    pub const LEN: usize = 42;

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_partition(self.partition, out);
        let (tag, value) = match self.start {
            Start::Beginning => (0, 0),
            Start::End => (1, 0),
            Start::Offset(offset) => (2, offset.0),
            Start::Timestamp(timestamp) => (3, timestamp.0 as u64),
            Start::After { offset, .. } => (4, offset.0),
        };
        out.push(tag);
        out.extend_from_slice(&value.to_le_bytes());
        out.extend_from_slice(&self.credit.to_le_bytes());
        if let Start::After { last_epoch, .. } = self.start {
            out.extend_from_slice(&encode_optional_epoch(last_epoch).to_le_bytes());
        } else {
            out.extend_from_slice(&NO_EPOCH.to_le_bytes());
        }
        out.push(u8::from(self.isolation == IsolationLevel::ReadCommitted));
    }

    /// Decodes one message.
    ///
    /// # Errors
    /// If a field is invalid.
    pub fn decode(bytes: &[u8; Self::LEN]) -> Result<ConsumeHeader, StreamError> {
        let mut fields = FieldReader(bytes);
        let (partition, tag, value, credit) =
            (fields.read_partition()?, fields.u8()?, fields.u64()?, fields.u64()?);
        let start = match (tag, fields.read_epoch()?) {
            (4, last_epoch) => Start::After { offset: Offset(value), last_epoch },
            (_, None) => decode_start(tag, value)?,
            (_, Some(_)) => return Err(StreamError::Field("start")),
        };
        let isolation = match fields.u8()? {
            0 => IsolationLevel::ReadUncommitted,
            1 => IsolationLevel::ReadCommitted,
            _ => return Err(StreamError::Field("isolation level")),
        };
        Ok(ConsumeHeader { partition, start, credit, isolation })
    }
}

fn decode_start(tag: u8, value: u64) -> Result<Start, StreamError> {
    match tag {
        0 => Ok(Start::Beginning),
        1 => Ok(Start::End),
        2 => Ok(Start::Offset(Offset(value))),
        3 => Ok(Start::Timestamp(Timestamp(value as i64))),
        _ => Err(StreamError::Field("start")),
    }
}

/// The broker's first message on a produce or consume stream that it accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Opened {
    /// The current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Produce: batches that may be unacknowledged. Consume: 0.
    pub window: u32,
    /// Produce: the topic's `max.message.bytes`. Consume: 0.
    pub batch_bytes_max: u32,
    /// Consume: the first offset to be sent. Produce: the next offset to be assigned.
    pub next_offset: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The high watermark; for committed reads, the last stable offset.
    pub high_watermark: Offset,
}

/// Acknowledges the oldest unacknowledged batch of its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    /// Offset of the batch's first record.
    pub base_offset: Offset,
    /// When the batch was appended, by the leader's clock.
    pub append_time: Timestamp,
    /// The leader epoch in which the batch was appended.
    pub leader_epoch: LeaderEpoch,
    /// The log start offset when the batch was appended.
    pub log_start: Offset,
    /// Replicas that have it on disk; 0 under `sync = interval`.
    pub replicas_on_disk: u32,
    /// The hash of the partition's whole history up to and including the batch.
    pub chain: Chain,
}

/// The broker's last message on a stream that it rejects or ends. On a produce stream it fails every
/// unacknowledged batch; none of them was appended, unless the code means that the outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The error code.
    pub code: ErrorCode,
    /// The log start offset, for errors about a range of offsets.
    pub log_start: Offset,
    /// The high watermark, for errors about a range of offsets.
    pub high_watermark: Offset,
    /// The error message; at most [`limits::ERROR_TEXT_BYTES_MAX`] bytes of UTF-8.
    pub message: String,
}

/// The broker's only message on a [`Start::After`] stream if its log has diverged from the records already
/// read, after a truncation or an unclean election. The consumer rewinds, and opens a new stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Diverging {
    /// The current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The latest leader epoch in the log before the reader's offset that is not later than the reader's; `None` if there is none, or
    /// if the reader sent none.
    pub epoch: Option<LeaderEpoch>,
    /// The start offset of `epoch`, or `end` if there is none. A consumer rewinds to here if it does not know
    /// where its records of later leader epochs start.
    pub epoch_start: Offset,
    /// The logs may agree up to this offset, exclusive. It is lower than the consumer's.
    pub end: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
}

/// Announces whole frames on a consume stream, which follow immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frames {
    /// How many bytes follow, at most [`Frames::LENGTH_MAX`]; 0 only updates the high watermark.
    pub length: u32,
    /// The high watermark; for committed reads, the last stable offset.
    pub high_watermark: Offset,
    /// The log start offset.
    pub log_start: Offset,
}

impl Frames {
    /// Most bytes one message may announce: one read of a log, which a single frame may exceed.
    pub const LENGTH_MAX: usize =
        if frame::LEN_MAX > limits::READ_BYTES_MAX { frame::LEN_MAX } else { limits::READ_BYTES_MAX };
}

/// Reports the quota of a produce stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Throttled {
    /// If not 0, the broker holds the stream back, and reports again after this time if it still does.
    pub hold_ms: u32,
    /// The most unacknowledged bytes that the connection's streams with a quota should have together; 0 if the stream has no quota.
    pub in_flight_bytes_max: u32,
}

/// A broker's message on a produce or consume stream: a tag byte, then a body whose length the tag sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Tag 1: the broker accepted the stream.
    Opened(Opened),
    /// Tag 2: acknowledges a batch, on produce streams only.
    Ack(Ack),
    /// Tag 3: announces frames of records, on consume streams only.
    Frames(Frames),
    /// Tag 4: an error, which is the last message of the stream.
    Failure(Failure),
    /// Tag 5: the consumer's position diverges from the log; the consume stream's only message.
    Diverging(Diverging),
    /// Tag 6: replaces the acknowledgement of a conditional batch that was not appended.
    Conflict(Conflict),
    /// Tag 7: reports a quota, on produce streams with acknowledgements and without a condition.
    Throttled(Throttled),
    /// Tag 8: the next announcement of frames has batches of this transaction. Only on consume streams.
    Aborted(AbortedTransaction),
    /// Tag 9: the commands that the following failure advises. Only clients that announce it in their hello receive this message.
    Advice(Advice),
}

const TAG_OPENED: u8 = 1;
const TAG_ACK: u8 = 2;
const TAG_FRAMES: u8 = 3;
const TAG_FAILURE: u8 = 4;
const TAG_DIVERGING: u8 = 5;
const TAG_CONFLICT: u8 = 6;
const TAG_THROTTLED: u8 = 7;
const TAG_ABORTED: u8 = 8;
const TAG_ADVICE: u8 = 9;

impl Answer {
    /// Longest body (bytes), a failure's text excluded.
    pub const BODY_LEN_MAX: usize = 64;
    const OPENED_LEN: usize = 36;
    const ACK_LEN: usize = 64;
    const FRAMES_LEN: usize = 20;
    const FAILURE_LEN: usize = 20;
    const DIVERGING_LEN: usize = 40;
    const CONFLICT_LEN: usize = 8;
    const THROTTLED_LEN: usize = 8;
    const ABORTED_LEN: usize = 24;
    const ADVICE_LEN: usize = 2;

    /// Returns the body length for this tag. A failure's body ends with the length of the text after it.
    ///
    /// # Errors
    /// If the tag is unknown.
    pub fn body_len(tag: u8) -> Result<usize, StreamError> {
        match tag {
            TAG_OPENED => Ok(Self::OPENED_LEN),
            TAG_ACK => Ok(Self::ACK_LEN),
            TAG_FRAMES => Ok(Self::FRAMES_LEN),
            TAG_FAILURE => Ok(Self::FAILURE_LEN),
            TAG_DIVERGING => Ok(Self::DIVERGING_LEN),
            TAG_CONFLICT => Ok(Self::CONFLICT_LEN),
            TAG_THROTTLED => Ok(Self::THROTTLED_LEN),
            TAG_ABORTED => Ok(Self::ABORTED_LEN),
            TAG_ADVICE => Ok(Self::ADVICE_LEN),
            _ => Err(StreamError::Field("answer tag")),
        }
    }

    /// Length of the text that follows `body` after `tag`; 0 for all but failures and advice.
    ///
    /// # Errors
    /// If the length exceeds [`limits::ERROR_TEXT_BYTES_MAX`] or the body is cut short.
    pub fn text_len(tag: u8, body: &[u8]) -> Result<usize, StreamError> {
        if tag == TAG_ADVICE {
            return FieldReader(body).u16().map(usize::from);
        }
        if tag != TAG_FAILURE {
            return Ok(0);
        }
        let length = body.get(18..20).ok_or(StreamError::Short)?;
        let length = usize::from(u16::from_le_bytes([length[0], length[1]]));
        let limit = limits::ERROR_TEXT_BYTES_MAX;
        if length > limit {
            return Err(StreamError::TooLong { what: "error text", length, limit });
        }
        Ok(length)
    }

    /// Decodes a body of the length that [`Answer::body_len`] gave for `tag`, and its text.
    ///
    /// # Errors
    /// If a field is invalid or bytes are missing.
    pub fn decode(tag: u8, body: &[u8], text: &[u8]) -> Result<Answer, StreamError> {
        let mut fields = FieldReader(body);
        Ok(match tag {
            TAG_OPENED => Answer::Opened(Opened {
                leader_epoch: LeaderEpoch(fields.u32()?),
                window: fields.u32()?,
                batch_bytes_max: fields.u32()?,
                next_offset: Offset(fields.u64()?),
                log_start: Offset(fields.u64()?),
                high_watermark: Offset(fields.u64()?),
            }),
            TAG_ACK => Answer::Ack(Ack {
                base_offset: Offset(fields.u64()?),
                append_time: Timestamp(fields.u64()? as i64),
                leader_epoch: LeaderEpoch(fields.u32()?),
                log_start: Offset(fields.u64()?),
                replicas_on_disk: fields.u32()?,
                chain: Chain(fields.take()?),
            }),
            TAG_FRAMES => Answer::Frames(Frames {
                length: check_frames_length(fields.u32()?)?,
                high_watermark: Offset(fields.u64()?),
                log_start: Offset(fields.u64()?),
            }),
            TAG_FAILURE => Answer::Failure(Failure {
                code: ErrorCode::from_number(fields.u16()?).unwrap_or(ErrorCode::Internal),
                log_start: Offset(fields.u64()?),
                high_watermark: Offset(fields.u64()?),
                message: String::from_utf8_lossy(text).into_owned(),
            }),
            TAG_DIVERGING => Answer::Diverging(Diverging {
                leader_epoch: LeaderEpoch(fields.u32()?),
                epoch: fields.read_epoch()?,
                epoch_start: Offset(fields.u64()?),
                end: Offset(fields.u64()?),
                log_start: Offset(fields.u64()?),
                high_watermark: Offset(fields.u64()?),
            }),
            TAG_THROTTLED => {
                Answer::Throttled(Throttled { hold_ms: fields.u32()?, in_flight_bytes_max: fields.u32()? })
            }
            TAG_ABORTED => Answer::Aborted(AbortedTransaction {
                producer: ProducerId(fields.u64()?),
                first_offset: fields.read_offset()?,
                marker_offset: fields.read_offset()?,
            }),
            TAG_ADVICE => Answer::Advice(Advice::decode(text).map_err(|_| StreamError::Field("advice"))?),
            TAG_CONFLICT => Answer::Conflict(Conflict { current: fields.optional_offset()? }),
            _ => return Err(StreamError::Field("answer tag")),
        })
    }

    /// Appends tag, body and text.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Answer::Opened(opened) => {
                out.push(TAG_OPENED);
                out.extend_from_slice(&opened.leader_epoch.0.to_le_bytes());
                out.extend_from_slice(&opened.window.to_le_bytes());
                out.extend_from_slice(&opened.batch_bytes_max.to_le_bytes());
                out.extend_from_slice(&opened.next_offset.0.to_le_bytes());
                out.extend_from_slice(&opened.log_start.0.to_le_bytes());
                out.extend_from_slice(&opened.high_watermark.0.to_le_bytes());
            }
            Answer::Ack(ack) => {
                out.push(TAG_ACK);
                out.extend_from_slice(&ack.base_offset.0.to_le_bytes());
                out.extend_from_slice(&ack.append_time.0.to_le_bytes());
                out.extend_from_slice(&ack.leader_epoch.0.to_le_bytes());
                out.extend_from_slice(&ack.log_start.0.to_le_bytes());
                out.extend_from_slice(&ack.replicas_on_disk.to_le_bytes());
                out.extend_from_slice(&ack.chain.0);
            }
            Answer::Frames(frames) => {
                out.push(TAG_FRAMES);
                out.extend_from_slice(&frames.length.to_le_bytes());
                out.extend_from_slice(&frames.high_watermark.0.to_le_bytes());
                out.extend_from_slice(&frames.log_start.0.to_le_bytes());
            }
            Answer::Failure(failure) => encode_failure(failure, out),
            Answer::Advice(advice) => {
                let length =
                    u16::try_from(advice.encoded_len()).expect("the commands of one error text are short");
                out.push(TAG_ADVICE);
                out.extend_from_slice(&length.to_le_bytes());
                out.extend_from_slice(&advice.encode_to_vec());
            }
            Answer::Throttled(throttled) => {
                out.push(TAG_THROTTLED);
                out.extend_from_slice(&throttled.hold_ms.to_le_bytes());
                out.extend_from_slice(&throttled.in_flight_bytes_max.to_le_bytes());
            }
            Answer::Aborted(aborted) => {
                out.push(TAG_ABORTED);
                out.extend_from_slice(&aborted.producer.0.to_le_bytes());
                out.extend_from_slice(&aborted.first_offset.0.to_le_bytes());
                out.extend_from_slice(&aborted.marker_offset.0.to_le_bytes());
            }
            Answer::Conflict(conflict) => {
                out.push(TAG_CONFLICT);
                out.extend_from_slice(&offset_or_none(conflict.current).to_le_bytes());
            }
            Answer::Diverging(diverging) => {
                out.push(TAG_DIVERGING);
                out.extend_from_slice(&diverging.leader_epoch.0.to_le_bytes());
                out.extend_from_slice(&encode_optional_epoch(diverging.epoch).to_le_bytes());
                out.extend_from_slice(&diverging.epoch_start.0.to_le_bytes());
                out.extend_from_slice(&diverging.end.0.to_le_bytes());
                out.extend_from_slice(&diverging.log_start.0.to_le_bytes());
                out.extend_from_slice(&diverging.high_watermark.0.to_le_bytes());
            }
        }
    }
}

fn check_frames_length(length: u32) -> Result<u32, StreamError> {
    let limit = Frames::LENGTH_MAX;
    if length as usize > limit {
        return Err(StreamError::TooLong { what: "announcement of frames", length: length as usize, limit });
    }
    Ok(length)
}

fn encode_failure(failure: &Failure, out: &mut Vec<u8>) {
    let mut end = failure.message.len().min(limits::ERROR_TEXT_BYTES_MAX);
    while !failure.message.is_char_boundary(end) {
        end -= 1;
    }
    out.push(TAG_FAILURE);
    out.extend_from_slice(&failure.code.number().to_le_bytes());
    out.extend_from_slice(&failure.log_start.0.to_le_bytes());
    out.extend_from_slice(&failure.high_watermark.0.to_le_bytes());
    out.extend_from_slice(&(end as u16).to_le_bytes());
    out.extend_from_slice(&failure.message.as_bytes()[..end]);
}

pub(crate) fn encode_partition(partition: TopicPartition, out: &mut Vec<u8>) {
    out.extend_from_slice(partition.topic.as_bytes());
    out.extend_from_slice(&partition.partition.0.to_le_bytes());
}

pub(crate) fn encode_optional_epoch(epoch: Option<LeaderEpoch>) -> u32 {
    epoch.map_or(NO_EPOCH, |epoch| epoch.0)
}

fn offset_or_none(offset: Option<Offset>) -> u64 {
    offset.map_or(NO_OFFSET, |offset| offset.0)
}

/// Takes fixed-width fields off the front of a message.
pub(crate) struct FieldReader<'a>(pub(crate) &'a [u8]);

impl FieldReader<'_> {
    pub(crate) fn take<const N: usize>(&mut self) -> Result<[u8; N], StreamError> {
        let (field, rest) = self.0.split_first_chunk::<N>().ok_or(StreamError::Short)?;
        self.0 = rest;
        Ok(*field)
    }

    fn u8(&mut self) -> Result<u8, StreamError> {
        self.take::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, StreamError> {
        self.take().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, StreamError> {
        self.take().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, StreamError> {
        self.take().map(u64::from_le_bytes)
    }

    pub(crate) fn read_epoch(&mut self) -> Result<Option<LeaderEpoch>, StreamError> {
        let epoch = self.u32()?;
        Ok((epoch != NO_EPOCH).then_some(LeaderEpoch(epoch)))
    }

    /// Reads an offset, which must fit Kafka's signed field.
    pub(crate) fn read_offset(&mut self) -> Result<Offset, StreamError> {
        Some(Offset(self.u64()?)).filter(|offset| *offset <= Offset::MAX).ok_or(StreamError::Field("offset"))
    }

    fn optional_offset(&mut self) -> Result<Option<Offset>, StreamError> {
        match self.u64()? {
            NO_OFFSET => Ok(None),
            offset if offset <= Offset::MAX.0 => Ok(Some(Offset(offset))),
            _ => Err(StreamError::Field("offset")),
        }
    }

    pub(crate) fn read_partition(&mut self) -> Result<TopicPartition, StreamError> {
        Ok(TopicPartition { topic: TopicId(self.take()?), partition: PartitionIndex(self.u32()?) })
    }
}
