//! Missed records: a reader, a group or the final read of one replica lacks a committed record that it had to receive.

use super::state::HistoryState;
use super::{Check, Findings};
use crate::history::{Layout, Read};

pub(super) struct MissedRecords;

impl Check for MissedRecords {
    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        for ((process, partition), required) in state.required_reads() {
            if state.layout(*partition) == Layout::Compacted {
                continue;
            }
            for (Read { offset, value }, _) in state.committed_records(*partition) {
                if offset >= required.from && !required.received.contains_key(&offset) {
                    found.add(|| {
                        format!("{partition} offset {offset}: reader {process} never received {value}")
                    });
                }
            }
        }
    }
}
