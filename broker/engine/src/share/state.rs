//! The stored form of a share partition. FORMAT.md has its layout.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use prost::encoding::{decode_varint, encode_varint};
use quire_protocol::{Offset, limits};

/// The most records that are delivered and unfinished. A fetch may exceed the group's lock limit to complete a batch, so this
/// limit bounds the state whatever the size of batches.
pub const UNFINISHED_MAX: u64 = limits::SHARE_LOCKS_MAX as u64;

/// The most runs in a state. Each unfinished record can have a run, and a run of finished records after it.
const RUNS_MAX: usize = 2 * UNFINISHED_MAX as usize + 1;

/// One group's progress in one partition. An acquired record is stored with its earlier deliveries only.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShareState {
    /// Every record below this offset is finished.
    pub start: Offset,
    /// Ascending, disjoint, and not below `start`. A record outside them is available and was never delivered.
    pub runs: Vec<StateRun>,
    /// Ascending by run. [`ShareState::encode`] omits them.
    pub details: Vec<RunDetails>,
}

/// Consecutive offsets with the same state and delivery count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateRun {
    pub first: Offset,
    /// The offset after the last.
    pub end: Offset,
    /// The state of each record.
    pub state: RecordState,
    /// How often each record was delivered. It is 0 for finished records, so that their runs merge.
    pub deliveries: u16,
}

/// More about one [`StateRun`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RunDetails {
    /// The run's index in the state.
    pub run: usize,
    /// How many of the run's deliveries ended because a native member crashed or lost the lock.
    pub lost: u16,
    /// How long the run is not delivered, counted from the time of the state.
    pub wait: Duration,
    /// The text for the run's dead letters.
    pub error: Option<Arc<str>>,
}

/// The stored state of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordState {
    /// A member can acquire it.
    Available,
    /// It is never delivered again.
    Finished,
    /// It is never delivered again, and awaits its dead letter.
    Rejected(RejectCause),
}

/// Why a record gets a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectCause {
    /// Its holder rejected it.
    Member,
    /// Its last permitted delivery failed.
    DeliveryLimit,
}

/// The bytes are not an encoded [`ShareState`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the state of a share partition is malformed")]
pub struct MalformedState;

impl ShareState {
    /// The state in which no record from `start` on was delivered.
    pub fn at(start: Offset) -> ShareState {
        ShareState { start, ..ShareState::default() }
    }

    /// How many offsets after the start are finished. They do not count as lag.
    pub fn finished_count(&self) -> u64 {
        self.finished_from(self.start)
    }

    /// Returns how many finished offsets are at `offset` or later.
    pub fn finished_from(&self, offset: Offset) -> u64 {
        let finished = self.runs.iter().filter(|run| run.state == RecordState::Finished);
        finished.map(|run| run.end.since(run.first.max(offset))).sum()
    }

    /// How many of a log's offsets are unfinished. Retention can delete records beyond the start while no member fetches.
    pub fn lag(&self, log: Range<Offset>) -> u64 {
        log.end.since(self.start.max(log.start)).saturating_sub(self.finished_from(log.start))
    }

    /// Returns the stored bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(9 + 5 * self.runs.len());
        encode_varint(self.start.0, &mut bytes);
        let mut previous_end = self.start;
        for run in &self.runs {
            let code = match run.state {
                RecordState::Available => 0,
                RecordState::Finished => 1,
                RecordState::Rejected(RejectCause::Member) => 2,
                RecordState::Rejected(RejectCause::DeliveryLimit) => 3,
            };
            encode_varint(run.first.since(previous_end), &mut bytes);
            encode_varint(run.end.since(run.first), &mut bytes);
            encode_varint(u64::from(run.deliveries) * 4 + code, &mut bytes);
            previous_end = run.end;
        }
        bytes
    }

    /// Reads exactly the bytes that [`ShareState::encode`] returned.
    pub fn decode(mut bytes: &[u8]) -> Result<ShareState, MalformedState> {
        let mut state = ShareState::at(decode_offset(Offset::ZERO, &mut bytes)?);
        while !bytes.is_empty() {
            let first = decode_offset(state.runs.last().map_or(state.start, |run| run.end), &mut bytes)?;
            let end = decode_offset(first, &mut bytes)?;
            let packed = decode_varint(&mut bytes).map_err(|_| MalformedState)?;
            let deliveries = u16::try_from(packed / 4).map_err(|_| MalformedState)?;
            if first == end || state.runs.len() == RUNS_MAX {
                return Err(MalformedState);
            }
            let record_state = match packed % 4 {
                0 => RecordState::Available,
                1 => RecordState::Finished,
                2 => RecordState::Rejected(RejectCause::Member),
                _ => RecordState::Rejected(RejectCause::DeliveryLimit),
            };
            state.runs.push(StateRun { first, end, state: record_state, deliveries });
        }
        Ok(state)
    }
}

fn decode_offset(base: Offset, bytes: &mut &[u8]) -> Result<Offset, MalformedState> {
    decode_varint(bytes).ok().and_then(|distance| base.checked_add(distance)).ok_or(MalformedState)
}
