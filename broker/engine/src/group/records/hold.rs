//! The values of a group's hold and of its last reset.
//!
//! ```text
//! hold        | phase | pause: by, at   | reset: id, by, is_skip, is_applied, positions |
//!             | u8    | optional        | optional                                      |
//! last reset  | id  | by   | at  | positions |
//!             | u64 | text | i64 |           |
//! positions   | partitions | an optional u64 for each |
//! ```
//! The note of a hold has the partitions of [`Hold::earlier`], if they fit: a note has room for about 16,000. A hold whose reset deletes
//! an offset always has a note. The note shows that its coordinator stores fetch marks.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_protocol::{CollectBTree, Offset, Timestamp, TopicPartition, limits};

use super::{DecodeError, FieldReader, Partitions, VERSION, Writer};

/// The stored author of a reset that the coordinator has started.
const COORDINATOR_AUTHOR: &str = "(an undeletion)";

/// Committed offsets, or a share group's start offsets. `None` stands for a partition without one.
pub type Positions = BTreeMap<TopicPartition, Option<Offset>>;

/// A pause or a live reset, for which the coordinator withholds partitions from the members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Hold {
    /// The progress of the members.
    pub phase: HoldPhase,
    /// A pause withholds all partitions.
    pub pause: Option<Pause>,
    /// A reset withholds those that it moves.
    pub reset: Option<LiveReset>,
    /// The partitions of the written resets that a later one has replaced. Their members may still have to fetch the new offsets.
    pub earlier: Partitions,
    /// Whether the reset deletes offsets, and members may have fetched them without a mark. Release 0.1.6 stores no marks.
    pub lacks_fetch_marks: bool,
}

/// The phases of a hold, with their stored numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum HoldPhase {
    /// The members give up the withheld partitions.
    #[default]
    Revoking = 1,
    /// No member has a partition.
    Paused = 2,
    /// The members get their partitions back.
    Assigning = 3,
}

/// The principal and the time of a pause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pause {
    /// The principal.
    pub by: Arc<str>,
    /// The time.
    pub at: Timestamp,
}

/// A reset of a group that may have members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveReset {
    /// The client's random number, by which a repeated request is recognized.
    pub id: u64,
    /// The principal; `None` if the coordinator moves the group, because a topic was undeleted or created again.
    pub by: Option<Arc<str>>,
    /// Whether an offset stays if the group has committed a later one meanwhile.
    pub is_skip: bool,
    /// Whether the offsets have been written.
    pub is_applied: bool,
    /// The new offsets.
    pub positions: Positions,
}

/// The offsets that the last reset replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastReset {
    /// [`LiveReset::id`], or 0 for a reset without members. See also [`LastReset::id_during_undo`].
    pub id: u64,
    /// The principal.
    pub by: Arc<str>,
    /// The time of the reset.
    pub at: Timestamp,
    /// The offsets before it.
    pub previous: Positions,
}

impl LiveReset {
    /// Returns the text that names the reset's author. No principal gets the coordinator's text, because a certificate can have any name.
    pub fn author(&self) -> &str {
        match self.by.as_deref() {
            None => COORDINATOR_AUTHOR,
            Some(COORDINATOR_AUTHOR) => "User:(an undeletion)",
            Some(principal) => principal,
        }
    }
}

impl LastReset {
    /// Returns the id that marks the last reset while the live reset `undo` takes it back. It differs from `undo`,
    /// because clients treat that id as proof that the offsets are written.
    pub fn id_during_undo(undo: u64) -> u64 {
        !undo
    }
}

pub(super) fn encode_hold(hold: &Hold) -> Vec<u8> {
    let mut out = Writer(vec![VERSION, hold.phase as u8]);
    out.put_option(hold.pause.as_ref(), |out, pause| out.put_text(&pause.by).put_i64(pause.at.0));
    out.put_option(hold.reset.as_ref(), |out, reset| {
        out.put_bytes(&reset.id.to_le_bytes()).put_text(reset.author());
        put_positions(out.put_u8(reset.is_skip.into()).put_u8(reset.is_applied.into()), &reset.positions)
    });
    out.0
}

pub(super) fn decode_hold(fields: &mut FieldReader<'_>) -> Result<Hold, DecodeError> {
    Ok(Hold {
        phase: match fields.read_u8()? {
            1 => HoldPhase::Revoking,
            2 => HoldPhase::Paused,
            3 => HoldPhase::Assigning,
            _ => return Err(DecodeError::Field("phase of a hold")),
        },
        pause: fields.read_option(|fields| {
            Ok(Pause {
                by: fields.read_text(limits::PRINCIPAL_BYTES_MAX)?,
                at: Timestamp(fields.read_i64()?),
            })
        })?,
        reset: fields.read_option(|fields| {
            Ok(LiveReset {
                id: u64::from_le_bytes(fields.read_array()?),
                by: Some(fields.read_text(limits::PRINCIPAL_BYTES_MAX)?)
                    .filter(|by| **by != *COORDINATOR_AUTHOR),
                is_skip: read_flag(fields)?,
                is_applied: read_flag(fields)?,
                positions: read_positions(fields)?,
            })
        })?,
        earlier: Partitions::new(),
        lacks_fetch_marks: false,
    })
}

pub(super) fn encode_note(hold: &Hold) -> Vec<u8> {
    let mut out = Writer(Vec::new());
    if !hold.earlier.is_empty() || (deletes_offsets(hold) && !hold.lacks_fetch_marks) {
        out.put_partitions(&hold.earlier);
    }
    out.0
}

pub(super) fn apply_note(hold: &mut Hold, note: &[u8]) {
    let mut fields = FieldReader { rest: note, what: "note", version: VERSION };
    hold.earlier = fields.read_partitions().unwrap_or_default();
    hold.lacks_fetch_marks = note.is_empty() && deletes_offsets(hold);
}

fn deletes_offsets(hold: &Hold) -> bool {
    hold.reset.iter().any(|reset| reset.positions.values().any(Option::is_none))
}

pub(super) fn encode_last_reset(reset: &LastReset) -> Vec<u8> {
    let mut out = Writer(vec![VERSION]);
    put_positions(
        out.put_bytes(&reset.id.to_le_bytes()).put_text(&reset.by).put_i64(reset.at.0),
        &reset.previous,
    );
    out.0
}

pub(super) fn decode_last_reset(fields: &mut FieldReader<'_>) -> Result<LastReset, DecodeError> {
    Ok(LastReset {
        id: u64::from_le_bytes(fields.read_array()?),
        by: fields.read_text(limits::PRINCIPAL_BYTES_MAX)?,
        at: Timestamp(fields.read_i64()?),
        previous: read_positions(fields)?,
    })
}

fn put_positions<'a>(out: &'a mut Writer, positions: &Positions) -> &'a mut Writer {
    out.put_partitions(&positions.keys().copied().collect_set());
    for position in positions.values() {
        out.put_option(*position, |out, offset| out.put_bytes(&offset.0.to_le_bytes()));
    }
    out
}

fn read_positions(fields: &mut FieldReader<'_>) -> Result<Positions, DecodeError> {
    let read_offset = |fields: &mut FieldReader<'_>| {
        u64::try_from(fields.read_i64()?).map(Offset).map_err(|_| DecodeError::Field("offset"))
    };
    fields
        .read_partitions()?
        .into_iter()
        .map(|id| Ok((id, fields.read_option(read_offset)?)))
        .try_collect_map()
}

fn read_flag(fields: &mut FieldReader<'_>) -> Result<bool, DecodeError> {
    Ok(fields.read_option(|_| Ok(()))?.is_some())
}
