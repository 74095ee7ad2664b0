//! The value of a share partition, and its note.
//!
//! ```text
//! note | initial offset | given up, and when the last was | details of the state's runs |
//!      | optional u64   | optional u64 and i64            | the rest                    |
//! ```
//! A release drops the parts of the note that it does not know when it writes the value.

pub use quire_protocol::cut::GivenUp;
use quire_protocol::{LeaderEpoch, Offset, Timestamp};

use super::{DecodeError, FieldReader, VERSION, Writer};
use crate::share::ShareState;

/// Identifies one load of a share partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareToken(pub u64);

/// A share group's stored state for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareRecord {
    /// The leader epoch of the latest load; 0 before the first.
    pub leader_epoch: LeaderEpoch,
    /// The token of the latest load; `None` if no leader has loaded this start offset.
    pub token: Option<ShareToken>,
    /// The number of the latest write with this token; 0 before the first.
    pub sequence: u64,
    /// When the start offset or the runs last changed. The state's waits count from this time.
    pub written_at: Timestamp,
    /// The leader epoch of the log that `state` refers to; `None` until the first load if that is not known.
    pub written_in: Option<LeaderEpoch>,
    /// The start offset, and the states of later records.
    pub state: ShareState,
    /// The start offset that `share.auto.offset.reset` chose; `None` if it was set otherwise.
    pub initial: Option<Offset>,
    /// The records that have reached the delivery limit since the start offset was set, if any.
    pub given_up: Option<GivenUp>,
}

pub(super) fn encode(share: &ShareRecord) -> Vec<u8> {
    let mut out = Writer(vec![VERSION]);
    out.put_u32(share.leader_epoch.0)
        .put_option(share.token, |out, token| out.put_bytes(&token.0.to_le_bytes()));
    out.put_bytes(&share.sequence.to_le_bytes()).put_i64(share.written_at.0);
    out.put_option(share.written_in, |out, epoch| out.put_u32(epoch.0));
    out.put_blob(&share.state.encode());
    out.0
}

pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<ShareRecord, DecodeError> {
    Ok(ShareRecord {
        leader_epoch: LeaderEpoch(fields.read_u32()?),
        token: fields.read_option(|fields| fields.read_array().map(u64::from_le_bytes))?.map(ShareToken),
        sequence: u64::from_le_bytes(fields.read_array()?),
        written_at: Timestamp(fields.read_i64()?),
        written_in: fields.read_option(|fields| fields.read_u32())?.map(LeaderEpoch),
        state: ShareState::decode(&fields.read_blob(usize::MAX)?)
            .map_err(|_| DecodeError::Field("share state"))?,
        initial: None,
        given_up: None,
    })
}

pub(super) fn encode_note(share: &ShareRecord) -> Vec<u8> {
    let mut out = Writer(Vec::new());
    if share.initial.is_some() || share.given_up.is_some() || !share.state.details.is_empty() {
        out.put_option(share.initial, |out, offset| out.put_bytes(&offset.0.to_le_bytes()));
        out.put_option(share.given_up, |out, it| out.put_bytes(&it.records.to_le_bytes()).put_i64(it.at.0));
        out.put_bytes(&share.state.encode_details());
    }
    out.0
}

pub(super) fn apply_note(share: &mut ShareRecord, note: &[u8]) {
    let mut fields = FieldReader { rest: note, what: "note", version: VERSION };
    let initial = fields.read_option(|fields| fields.read_array().map(u64::from_le_bytes));
    let given_up = fields.read_option(|fields| {
        Ok(GivenUp { records: u64::from_le_bytes(fields.read_array()?), at: Timestamp(fields.read_i64()?) })
    });
    if let (Ok(initial), Ok(given_up)) = (initial, given_up) {
        share.initial = initial.map(Offset);
        share.given_up = given_up;
        share.state.decode_details(fields.rest);
    }
}
