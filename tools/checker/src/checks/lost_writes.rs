//! Lost writes: a value that was definitely written is missing, although a higher offset was read.
//!
//! A write is definite if it was acknowledged or read. If there was a final read, a value that it did not
//! return is lost, even if it was read earlier.

use super::state::{HistoryState, Partition, SendOutcome, SentValue};
use super::{Check, Findings};

pub(super) struct LostWrites;

impl Check for LostWrites {
    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        for (value, sent) in state.all_sent() {
            let Some(partition) = state.partition(sent.partition) else { continue };
            let Some(offset) = sent.offset() else { continue };
            if is_lost(sent, partition) && state.is_committed(sent) && !state.may_be_deleted(sent) {
                let how = match (sent.outcome, sent.read_at) {
                    (SendOutcome::Acknowledged { .. }, None) => "acknowledged, never read",
                    (SendOutcome::Acknowledged { .. }, Some(_)) => "acknowledged and read, then gone",
                    _ => "read, then gone",
                };
                found.add(|| format!("{} offset {offset}: {value} was {how}", sent.partition));
            }
        }
    }
}

fn is_lost(sent: &SentValue, partition: &Partition) -> bool {
    let Some(offset) = sent.offset() else { return false };
    let is_acknowledged = matches!(sent.outcome, SendOutcome::Acknowledged { .. });
    if partition.final_end.is_none() {
        return is_acknowledged && !sent.is_read && offset < partition.read_end;
    }
    if sent.is_read_finally {
        return false;
    }
    if is_acknowledged {
        // A value that was never read, with no read above it, is only unseen.
        return offset < partition.checked_end_offset() || sent.is_read;
    }
    // It was read but not acknowledged. A replaced value is reported as an inconsistent offset.
    partition.slots.get(&offset).is_none_or(|slot| !slot.is_read_finally)
}
