//! Unseen: a value was acknowledged, but neither it nor any higher offset was ever read.

use super::state::{HistoryState, SendOutcome};
use super::{Check, Event, EventContext, Findings};

pub(super) struct Unseen;

impl Check for Unseen {
    fn observe(&mut self, _: &EventContext, _: &Event, _: &HistoryState, _: &mut Findings) {}

    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        for (value, sent) in state.all_sent().filter(|(_, sent)| sent.read_at.is_none()) {
            let SendOutcome::Acknowledged { offset, .. } = sent.outcome else { continue };
            let Some(partition) = state.partition(sent.partition) else { continue };
            if offset >= partition.checked_end_offset().max(partition.log_start) {
                let end = partition.checked_end_offset();
                found.add(|| {
                    format!("{} offset {offset}: {value} was acknowledged; read up to {end}", sent.partition)
                });
            }
        }
    }
}
