//! The optional parts of a share partition's state, such as pauses and errors. They are stored in the record's note.
//!
//! FORMAT.md has the layout. Without its details a state is still valid: its records are only delivered earlier.

use std::time::Duration;

use prost::encoding::{decode_varint, encode_varint};

use super::{RunDetails, ShareState};

/// The unit of a stored wait. Waits are rounded up, so that the runs of one burst of failures merge.
const WAIT_UNIT_MS: u64 = 100;
/// A note has at most 65,535 bytes. The details of later runs are omitted.
const BYTES_MAX: usize = 62_000;

impl ShareState {
    /// Returns the stored bytes of the details, which are empty for most states.
    pub fn encode_details(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut next_run = 0;
        for details in &self.details {
            if bytes.len() >= BYTES_MAX {
                break;
            }
            let error = details.error.as_deref().unwrap_or_default();
            encode_varint((details.run - next_run) as u64, &mut bytes);
            encode_varint(details.lost.into(), &mut bytes);
            encode_varint(round_up(details.wait).as_millis() as u64 / WAIT_UNIT_MS, &mut bytes);
            encode_varint(error.len() as u64, &mut bytes);
            bytes.extend_from_slice(error.as_bytes());
            next_run = details.run + 1;
        }
        bytes
    }

    /// Adds the details that [`ShareState::encode_details`] returned. It stops at the first entry that does not fit the runs.
    pub fn decode_details(&mut self, mut bytes: &[u8]) {
        while let Some(details) = self.decode_entry(&mut bytes) {
            self.details.push(details);
        }
    }

    /// Changes the duration of every wait that has not ended.
    pub(crate) fn change_waits(&mut self, change: impl Fn(Duration) -> Duration) {
        for details in self.details.iter_mut().filter(|details| !details.wait.is_zero()) {
            details.wait = round_up(change(details.wait));
        }
    }

    fn decode_entry(&self, bytes: &mut &[u8]) -> Option<RunDetails> {
        let next_run = self.details.last().map_or(0, |last| last.run + 1);
        let run = next_run.checked_add(decode_varint(bytes).ok()?.try_into().ok()?)?;
        let lost = u16::try_from(decode_varint(bytes).ok()?).ok()?;
        let units = u32::try_from(decode_varint(bytes).ok()?).ok()?;
        let length = decode_varint(bytes).ok()?.try_into().ok()?;
        let error = std::str::from_utf8(bytes.split_off(..length)?).ok()?;
        if lost > self.runs.get(run)?.deliveries {
            return None;
        }
        let wait = Duration::from_millis(u64::from(units) * WAIT_UNIT_MS);
        Some(RunDetails { run, lost, wait, error: (!error.is_empty()).then(|| error.into()) })
    }
}

/// Returns a wait as it is stored.
pub(super) fn round_up(wait: Duration) -> Duration {
    let units = wait.as_millis().div_ceil(WAIT_UNIT_MS.into()).min(u32::MAX.into());
    Duration::from_millis(units as u64 * WAIT_UNIT_MS)
}
