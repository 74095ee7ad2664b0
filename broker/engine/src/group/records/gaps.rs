//! The values of a stored start and of a partition's losses. Both need [`Feature::GroupLosses`](crate::controller::Feature).
//!
//! ```text
//! start   | 1 | offset | read until | reader: session (ms), since |   a first offset
//!         |   | u64    | i64        | optional u32, i64           |
//!         | 2 | end | skipped to | has reader |                   an unknown start
//!         |   | u64 | u64        | u8         |
//! losses  | deleted from | deleted to | tombstones to | count | each: cause | from | to  | records | time |
//!         | u64          | u64        | u64           | u8    |       u8    | u64  | u64 | u64     | i64  |
//! ```

use std::ops::Range;
use std::time::Duration;

use quire_protocol::{Offset, Timestamp};

use super::{DecodeError, FieldReader, VERSION, Writer};

/// A group's position in a partition in which it has no committed offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// Members start at this offset, whatever their `auto.offset.reset` says.
    First {
        /// The partition's first offset.
        offset: Offset,
        /// A member that commits would have committed the records that were appended before this time.
        read_until: Timestamp,
        /// The member that reads the partition now.
        reader: Option<StartReader>,
    },
    /// The partition had records at its assignment, so the member's `auto.offset.reset` has chosen the start.
    Unknown {
        /// The end of the log at that assignment. The group needs every later record.
        end: Offset,
        /// The offset at which a later member has started, or `end` if none has started beyond it.
        skipped_to: Offset,
        /// Whether a member has fetched the offset since it got the partition, and so has chosen its start already.
        has_reader: bool,
    },
}

/// The member that has fetched a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StartReader {
    /// The member's session timeout.
    pub session: Duration,
    /// When the member first fetched the start.
    pub since: Timestamp,
}

/// The records of one partition that a group has passed without processing them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Losses {
    /// The losses that no operator has dismissed, one for each cause, sorted by cause.
    pub open: Vec<Loss>,
    /// The last deleted offsets that were reported. A member that reads them again causes no new loss. In a group without commits, they
    /// are the deleted offsets after its start, which become a loss with its first commit.
    pub deleted: Range<Offset>,
    /// The removed tombstones below this offset were reported, or were gone before the group chose its position.
    pub tombstones_to: Offset,
}

/// A group's losses in one partition that have one cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// Why the group did not get the records.
    pub cause: LossCause,
    /// From the first lost offset to the end of the last.
    pub offsets: Range<Offset>,
    /// How many of these offsets were lost. Compaction and transactions can leave offsets without a record.
    pub records: u64,
    /// When the latest of the losses was stored.
    pub at: Timestamp,
}

/// Why a group did not get records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossCause {
    /// Retention or a trim has deleted the records.
    Deleted = 1,
    /// Compaction has removed tombstones among the offsets.
    Tombstones = 2,
    /// A member has started after the records, for lack of a committed offset.
    Start = 3,
}

pub(super) fn encode_start(start: &Start) -> Vec<u8> {
    let mut out = Writer(vec![VERSION]);
    match *start {
        Start::First { offset, read_until, reader } => {
            out.put_u8(1).put_offset(offset).put_i64(read_until.0);
            out.put_option(reader, |out, reader| {
                out.put_u32(reader.session.as_millis() as u32).put_i64(reader.since.0)
            });
        }
        Start::Unknown { end, skipped_to, has_reader } => {
            out.put_u8(2).put_offset(end).put_offset(skipped_to).put_u8(has_reader.into());
        }
    }
    out.0
}

pub(super) fn decode_start(fields: &mut FieldReader<'_>) -> Result<Start, DecodeError> {
    match fields.read_u8()? {
        1 => Ok(Start::First {
            offset: fields.read_offset()?,
            read_until: Timestamp(fields.read_i64()?),
            reader: fields.read_option(|fields| {
                let session = Duration::from_millis(fields.read_u32()?.into());
                Ok(StartReader { session, since: Timestamp(fields.read_i64()?) })
            })?,
        }),
        2 => Ok(Start::Unknown {
            end: fields.read_offset()?,
            skipped_to: fields.read_offset()?,
            has_reader: fields.read_option(|_| Ok(()))?.is_some(),
        }),
        _ => Err(DecodeError::Field("kind of start")),
    }
}

pub(super) fn encode_losses(losses: &Losses) -> Vec<u8> {
    let mut out = Writer(vec![VERSION]);
    out.put_offset(losses.deleted.start).put_offset(losses.deleted.end).put_offset(losses.tombstones_to);
    out.put_u8(losses.open.len() as u8);
    for Loss { cause, offsets, records, at } in &losses.open {
        out.put_u8(*cause as u8).put_offset(offsets.start).put_offset(offsets.end);
        out.put_bytes(&records.to_le_bytes()).put_i64(at.0);
    }
    out.0
}

pub(super) fn decode_losses(fields: &mut FieldReader<'_>) -> Result<Losses, DecodeError> {
    let deleted = fields.read_offset()?..fields.read_offset()?;
    let tombstones_to = fields.read_offset()?;

    let mut open = Vec::<Loss>::new();
    for _ in 0..fields.read_u8()? {
        let number = fields.read_u8()?;
        let causes = [LossCause::Deleted, LossCause::Tombstones, LossCause::Start];
        let cause = causes.into_iter().find(|cause| *cause as u8 == number);
        let cause = cause.filter(|cause| open.last().is_none_or(|last| last.cause < *cause));
        open.push(Loss {
            cause: cause.ok_or(DecodeError::Field("cause of a loss"))?,
            offsets: fields.read_offset()?..fields.read_offset()?,
            records: u64::from_le_bytes(fields.read_array()?),
            at: Timestamp(fields.read_i64()?),
        });
    }
    Ok(Losses { open, deleted, tombstones_to })
}
