//! On a replicate stream, a follower shard requests partitions and reports progress; the leader sends frames.
//!
//! There is one stream per follower shard and leader. A partition is identified by a `slot`, which is new for
//! each [`Follow`], so a late response cannot pass for the current one. A message is a tag byte and a
//! fixed-length body; only [`Progress`] has more entries. Integers are little-endian. See `FORMAT.md`.
//!
//! The leader exceeds a slot's credit by at most one frame, and the receiver always drains the stream. So a
//! slow partition never blocks the others.

use crate::archive::DeletedTimes;
use crate::error_code::ErrorCode;
use crate::frame::Chain;
use crate::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition};
use crate::limits;
use crate::stream::{FieldReader, Frames, StreamError, encode_optional_epoch, encode_partition};

/// The bit in the features of a broker's hello which says that the broker can decode tag 11.
pub const FEATURE_LOWEST_TIMESTAMPS: u64 = 1;

/// A follower's message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FollowerMessage {
    /// Tag 1: asks the leader to start sending a partition.
    Follow(Follow),
    /// Tag 2: asks the leader to stop sending a partition.
    Unfollow {
        /// The number that identifies the partition on this stream.
        slot: u32,
    },
    /// Tag 3: the progress of some slots; one vector per flush round.
    Progress(Vec<Progress>),
    /// Tag 4: how far the follower has compacted its log.
    Compacted {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// The end of the compacted segments.
        end: Offset,
    },
}

/// A request to follow a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Follow {
    /// Identifies this request in all later messages.
    pub slot: u32,
    /// The partition.
    pub partition: TopicPartition,
    /// The leader epoch in the follower's metadata.
    pub leader_epoch: LeaderEpoch,
    /// The follower's broker epoch.
    pub broker_epoch: u64,
    /// The last leader epoch in its log; `None` if the log is empty or must be reset.
    pub last_epoch: Option<LeaderEpoch>,
    /// The follower's log end offset.
    pub end: Offset,
    /// How many bytes of frames the leader may send before the follower allows more.
    pub credit: u32,
    /// Makes the request an offer to lead, with tag 5: the follower's log continues after `end`. Holds its log start offset.
    pub offer: Option<Offset>,
}

/// A follower's position in one slot, and more credit for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The number that identifies the partition on this stream.
    pub slot: u32,
    /// How many more bytes of frames the leader may send for this partition.
    pub credit: u32,
    /// The follower's log end offset.
    pub log_end: Offset,
    /// The end offset of the records that the follower has synced to disk.
    pub durable_end: Offset,
}

impl Progress {
    /// Encoded length (bytes).
    pub const LEN: usize = 24;
}

/// A leader's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderMessage {
    /// Tag 1: the request is accepted, and frames start at `from`.
    Accepted {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// The follower's log end, or the leader's log start offset if the follower's log must reset.
        from: Offset,
        /// The high watermark.
        high_watermark: Offset,
        /// The log start offset.
        log_start: Offset,
    },
    /// Tag 2: the logs diverge. The follower truncates and sends a new request.
    Diverging {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// The leader's latest epoch that is not after the follower's last.
        epoch: LeaderEpoch,
        /// The end offset of that epoch in the leader's log.
        end: Offset,
    },
    /// Tag 3, or 11 with a timestamp: announces whole frames, which follow immediately.
    Frames {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// How many bytes follow: 1 to [`Frames::LENGTH_MAX`].
        length: u32,
        /// The high watermark.
        high_watermark: Offset,
        /// The log start offset.
        log_start: Offset,
        /// No record in the frames has an earlier timestamp. Only for a follower with [`FEATURE_LOWEST_TIMESTAMPS`].
        lowest_timestamp: Option<Timestamp>,
    },
    /// Tag 4: the high watermark or the log start moved.
    Watermarks {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// The high watermark.
        high_watermark: Offset,
        /// The log start offset.
        log_start: Offset,
    },
    /// Tag 5: the request is rejected, or the leader has stopped sending the partition.
    Refused {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// Why the leader rejected the request or stopped sending.
        code: ErrorCode,
    },
    /// Tag 6: the leader's hash chain at a committed offset that was already sent. Sent periodically, so that
    /// a follower detects a different history.
    Chain {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// The offset after a frame.
        end: Offset,
        /// The hash of the leader's log from its beginning up to `end`.
        chain: Chain,
    },
    /// Tag 7: how far the follower may drop tombstones.
    Tombstones {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// The leader dropped tombstones up to this offset. Every replica has all earlier records on disk.
        end: Offset,
    },
    /// Tag 8: how far the follower may drop markers. Only after a [`FollowerMessage::Compacted`] for the slot.
    Markers {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// Every replica has compacted its log up to this offset.
        end: Offset,
    },
    /// Tag 9: what compaction has removed from the leader's log. Precedes each [`LeaderMessage::Accepted`].
    Removals {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// The log may lack tombstones and markers below this offset.
        removed_to: Offset,
        /// No record below this offset is replaced by another below it.
        compacted_to: Offset,
    },
    /// Tag 10: the timestamps of the records before the leader's log start. Follows a [`LeaderMessage::Accepted`].
    Deleted {
        /// The number that identifies the partition on this stream.
        slot: u32,
        /// The log start offset, and the highest timestamp before it.
        times: DeletedTimes,
    },
}

const TAG_FOLLOW: u8 = 1;
const TAG_UNFOLLOW: u8 = 2;
const TAG_PROGRESS: u8 = 3;
const TAG_COMPACTED: u8 = 4;
const TAG_OFFER: u8 = 5;

const TAG_ACCEPTED: u8 = 1;
const TAG_DIVERGING: u8 = 2;
const TAG_FRAMES: u8 = 3;
const TAG_WATERMARKS: u8 = 4;
const TAG_REFUSED: u8 = 5;
const TAG_CHAIN: u8 = 6;
const TAG_TOMBSTONES: u8 = 7;
const TAG_MARKERS: u8 = 8;
const TAG_REMOVALS: u8 = 9;
const TAG_DELETED: u8 = 10;
const TAG_TIMED_FRAMES: u8 = 11;

impl FollowerMessage {
    /// Longest body (bytes), the entries of a progress vector excluded.
    pub const BODY_LEN_MAX: usize = Self::OFFER_LEN;
    const FOLLOW_LEN: usize = 52;
    const OFFER_LEN: usize = Self::FOLLOW_LEN + 8;
    const UNFOLLOW_LEN: usize = 4;
    const COUNT_LEN: usize = 4;
    const COMPACTED_LEN: usize = 12;

    /// Returns the body length for this tag. A progress vector's body is the count of the entries after it.
    ///
    /// # Errors
    /// If the tag is unknown.
    pub fn body_len(tag: u8) -> Result<usize, StreamError> {
        match tag {
            TAG_FOLLOW => Ok(Self::FOLLOW_LEN),
            TAG_OFFER => Ok(Self::OFFER_LEN),
            TAG_UNFOLLOW => Ok(Self::UNFOLLOW_LEN),
            TAG_PROGRESS => Ok(Self::COUNT_LEN),
            TAG_COMPACTED => Ok(Self::COMPACTED_LEN),
            _ => Err(StreamError::Field("replicate tag")),
        }
    }

    /// Length of the entries that follow `body` after `tag`; 0 for all but progress vectors.
    ///
    /// # Errors
    /// If there are more than [`limits::PROGRESS_ENTRIES_MAX`] or the body is cut short.
    pub fn entries_len(tag: u8, body: &[u8]) -> Result<usize, StreamError> {
        if tag != TAG_PROGRESS {
            return Ok(0);
        }
        let length = (FieldReader(body).u32()? as usize).saturating_mul(Progress::LEN);
        let limit = limits::PROGRESS_ENTRIES_MAX * Progress::LEN;
        if length > limit {
            return Err(StreamError::TooLong { what: "progress vector", length, limit });
        }
        Ok(length)
    }

    /// Decodes a body of the length that [`FollowerMessage::body_len`] gave for `tag`, and its entries.
    ///
    /// # Errors
    /// If a field is invalid or bytes are missing.
    pub fn decode(tag: u8, body: &[u8], entries: &[u8]) -> Result<FollowerMessage, StreamError> {
        let mut fields = FieldReader(body);
        Ok(match tag {
            TAG_FOLLOW | TAG_OFFER => FollowerMessage::Follow(Follow {
                slot: fields.u32()?,
                partition: fields.read_partition()?,
                leader_epoch: LeaderEpoch(fields.u32()?),
                broker_epoch: fields.u64()?,
                last_epoch: fields.read_epoch()?,
                end: fields.read_offset()?,
                credit: fields.u32()?,
                offer: if tag == TAG_OFFER { Some(fields.read_offset()?) } else { None },
            }),
            TAG_UNFOLLOW => FollowerMessage::Unfollow { slot: fields.u32()? },
            TAG_PROGRESS => {
                FollowerMessage::Progress(decode_entries(Self::entries_len(tag, body)?, entries)?)
            }
            TAG_COMPACTED => FollowerMessage::Compacted { slot: fields.u32()?, end: fields.read_offset()? },
            _ => return Err(StreamError::Field("replicate tag")),
        })
    }

    /// Appends tag, body and entries.
    ///
    /// # Panics
    /// If a progress vector has more than [`limits::PROGRESS_ENTRIES_MAX`] entries.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            FollowerMessage::Follow(follow) => {
                out.push(if follow.offer.is_some() { TAG_OFFER } else { TAG_FOLLOW });
                out.extend_from_slice(&follow.slot.to_le_bytes());
                encode_partition(follow.partition, out);
                out.extend_from_slice(&follow.leader_epoch.0.to_le_bytes());
                out.extend_from_slice(&follow.broker_epoch.to_le_bytes());
                out.extend_from_slice(&encode_optional_epoch(follow.last_epoch).to_le_bytes());
                out.extend_from_slice(&follow.end.0.to_le_bytes());
                out.extend_from_slice(&follow.credit.to_le_bytes());
                encode_offsets(follow.offer.as_slice(), out);
            }
            FollowerMessage::Unfollow { slot } => {
                out.push(TAG_UNFOLLOW);
                out.extend_from_slice(&slot.to_le_bytes());
            }
            FollowerMessage::Progress(entries) => {
                assert!(
                    entries.len() <= limits::PROGRESS_ENTRIES_MAX,
                    "a vector is cut before it is too long"
                );
                out.push(TAG_PROGRESS);
                out.extend_from_slice(&(entries.len() as u32).to_le_bytes());
                for entry in entries {
                    out.extend_from_slice(&entry.slot.to_le_bytes());
                    out.extend_from_slice(&entry.credit.to_le_bytes());
                    out.extend_from_slice(&entry.log_end.0.to_le_bytes());
                    out.extend_from_slice(&entry.durable_end.0.to_le_bytes());
                }
            }
            FollowerMessage::Compacted { slot, end } => {
                out.push(TAG_COMPACTED);
                out.extend_from_slice(&slot.to_le_bytes());
                encode_offsets(&[*end], out);
            }
        }
    }
}

fn decode_entries(length: usize, entries: &[u8]) -> Result<Vec<Progress>, StreamError> {
    if entries.len() != length {
        return Err(StreamError::Short);
    }
    let (chunks, _) = entries.as_chunks::<{ Progress::LEN }>();
    let decode = |chunk: &[u8; Progress::LEN]| {
        let mut fields = FieldReader(chunk);
        Ok(Progress {
            slot: fields.u32()?,
            credit: fields.u32()?,
            log_end: fields.read_offset()?,
            durable_end: fields.read_offset()?,
        })
    };
    chunks.iter().map(decode).collect()
}

impl LeaderMessage {
    /// Longest body (bytes).
    pub const BODY_LEN_MAX: usize = Self::CHAIN_LEN;
    const ACCEPTED_LEN: usize = 28;
    const DIVERGING_LEN: usize = 16;
    const FRAMES_LEN: usize = 24;
    const TIMED_FRAMES_LEN: usize = Self::FRAMES_LEN + 8;
    const WATERMARKS_LEN: usize = 20;
    const REFUSED_LEN: usize = 6;
    const CHAIN_LEN: usize = 44;
    const TOMBSTONES_LEN: usize = 12;
    const MARKERS_LEN: usize = 12;
    const REMOVALS_LEN: usize = 20;
    const DELETED_LEN: usize = 20;

    /// Length of the body after this tag.
    ///
    /// # Errors
    /// If there is no such tag.
    pub fn body_len(tag: u8) -> Result<usize, StreamError> {
        match tag {
            TAG_ACCEPTED => Ok(Self::ACCEPTED_LEN),
            TAG_DIVERGING => Ok(Self::DIVERGING_LEN),
            TAG_FRAMES => Ok(Self::FRAMES_LEN),
            TAG_TIMED_FRAMES => Ok(Self::TIMED_FRAMES_LEN),
            TAG_WATERMARKS => Ok(Self::WATERMARKS_LEN),
            TAG_REFUSED => Ok(Self::REFUSED_LEN),
            TAG_CHAIN => Ok(Self::CHAIN_LEN),
            TAG_TOMBSTONES => Ok(Self::TOMBSTONES_LEN),
            TAG_MARKERS => Ok(Self::MARKERS_LEN),
            TAG_REMOVALS => Ok(Self::REMOVALS_LEN),
            TAG_DELETED => Ok(Self::DELETED_LEN),
            _ => Err(StreamError::Field("replicate tag")),
        }
    }

    /// Decodes a body of the length that [`LeaderMessage::body_len`] gave for `tag`.
    ///
    /// # Errors
    /// If a field is invalid or bytes are missing.
    pub fn decode(tag: u8, body: &[u8]) -> Result<LeaderMessage, StreamError> {
        let mut fields = FieldReader(body);
        Ok(match tag {
            TAG_ACCEPTED => LeaderMessage::Accepted {
                slot: fields.u32()?,
                from: fields.read_offset()?,
                high_watermark: fields.read_offset()?,
                log_start: fields.read_offset()?,
            },
            TAG_DIVERGING => LeaderMessage::Diverging {
                slot: fields.u32()?,
                epoch: LeaderEpoch(fields.u32()?),
                end: fields.read_offset()?,
            },
            TAG_FRAMES | TAG_TIMED_FRAMES => LeaderMessage::Frames {
                slot: fields.u32()?,
                length: check_frames_length(fields.u32()?)?,
                high_watermark: fields.read_offset()?,
                log_start: fields.read_offset()?,
                lowest_timestamp: match tag {
                    TAG_TIMED_FRAMES => Some(Timestamp(i64::from_le_bytes(fields.take()?))),
                    _ => None,
                },
            },
            TAG_WATERMARKS => LeaderMessage::Watermarks {
                slot: fields.u32()?,
                high_watermark: fields.read_offset()?,
                log_start: fields.read_offset()?,
            },
            TAG_REFUSED => LeaderMessage::Refused {
                slot: fields.u32()?,
                code: ErrorCode::from_number(fields.u16()?).unwrap_or(ErrorCode::Internal),
            },
            TAG_CHAIN => LeaderMessage::Chain {
                slot: fields.u32()?,
                end: fields.read_offset()?,
                chain: Chain(fields.take()?),
            },
            TAG_TOMBSTONES => LeaderMessage::Tombstones { slot: fields.u32()?, end: fields.read_offset()? },
            TAG_MARKERS => LeaderMessage::Markers { slot: fields.u32()?, end: fields.read_offset()? },
            TAG_REMOVALS => LeaderMessage::Removals {
                slot: fields.u32()?,
                removed_to: fields.read_offset()?,
                compacted_to: fields.read_offset()?,
            },
            TAG_DELETED => LeaderMessage::Deleted {
                slot: fields.u32()?,
                times: DeletedTimes {
                    end: fields.read_offset()?,
                    highest: Timestamp(i64::from_le_bytes(fields.take()?)),
                },
            },
            _ => return Err(StreamError::Field("replicate tag")),
        })
    }

    /// Appends tag and body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            LeaderMessage::Accepted { slot, from, high_watermark, log_start } => {
                out.push(TAG_ACCEPTED);
                out.extend_from_slice(&slot.to_le_bytes());
                encode_offsets(&[*from, *high_watermark, *log_start], out);
            }
            LeaderMessage::Diverging { slot, epoch, end } => {
                out.push(TAG_DIVERGING);
                out.extend_from_slice(&slot.to_le_bytes());
                out.extend_from_slice(&epoch.0.to_le_bytes());
                encode_offsets(&[*end], out);
            }
            LeaderMessage::Frames { slot, length, high_watermark, log_start, lowest_timestamp } => {
                out.push(if lowest_timestamp.is_some() { TAG_TIMED_FRAMES } else { TAG_FRAMES });
                out.extend_from_slice(&slot.to_le_bytes());
                out.extend_from_slice(&length.to_le_bytes());
                encode_offsets(&[*high_watermark, *log_start], out);
                if let Some(lowest) = lowest_timestamp {
                    out.extend_from_slice(&lowest.0.to_le_bytes());
                }
            }
            LeaderMessage::Watermarks { slot, high_watermark, log_start } => {
                out.push(TAG_WATERMARKS);
                out.extend_from_slice(&slot.to_le_bytes());
                encode_offsets(&[*high_watermark, *log_start], out);
            }
            LeaderMessage::Refused { slot, code } => {
                out.push(TAG_REFUSED);
                out.extend_from_slice(&slot.to_le_bytes());
                out.extend_from_slice(&code.number().to_le_bytes());
            }
            LeaderMessage::Chain { slot, end, chain } => {
                out.push(TAG_CHAIN);
                out.extend_from_slice(&slot.to_le_bytes());
                encode_offsets(&[*end], out);
                out.extend_from_slice(&chain.0);
            }
            LeaderMessage::Markers { slot, end } => {
                out.push(TAG_MARKERS);
                out.extend_from_slice(&slot.to_le_bytes());
                encode_offsets(&[*end], out);
            }
            LeaderMessage::Removals { slot, removed_to, compacted_to } => {
                out.push(TAG_REMOVALS);
                out.extend_from_slice(&slot.to_le_bytes());
                encode_offsets(&[*removed_to, *compacted_to], out);
            }
            LeaderMessage::Deleted { slot, times } => {
                out.push(TAG_DELETED);
                out.extend_from_slice(&slot.to_le_bytes());
                encode_offsets(&[times.end], out);
                out.extend_from_slice(&times.highest.0.to_le_bytes());
            }
            LeaderMessage::Tombstones { slot, end } => {
                out.push(TAG_TOMBSTONES);
                out.extend_from_slice(&slot.to_le_bytes());
                encode_offsets(&[*end], out);
            }
        }
    }

    /// Returns the number that identifies the message's partition on this stream.
    pub fn slot(&self) -> u32 {
        match self {
            LeaderMessage::Accepted { slot, .. }
            | LeaderMessage::Diverging { slot, .. }
            | LeaderMessage::Frames { slot, .. }
            | LeaderMessage::Watermarks { slot, .. }
            | LeaderMessage::Refused { slot, .. }
            | LeaderMessage::Chain { slot, .. }
            | LeaderMessage::Tombstones { slot, .. }
            | LeaderMessage::Markers { slot, .. }
            | LeaderMessage::Removals { slot, .. }
            | LeaderMessage::Deleted { slot, .. } => *slot,
        }
    }
}

fn encode_offsets(offsets: &[Offset], out: &mut Vec<u8>) {
    offsets.iter().for_each(|offset| out.extend_from_slice(&offset.0.to_le_bytes()));
}

fn check_frames_length(length: u32) -> Result<u32, StreamError> {
    let limit = Frames::LENGTH_MAX;
    match length as usize {
        0 => Err(StreamError::Field("length of frames")),
        length if length > limit => {
            Err(StreamError::TooLong { what: "announcement of frames", length, limit })
        }
        _ => Ok(length),
    }
}
