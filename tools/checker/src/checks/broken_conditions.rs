//! Broken conditions: a conditional append follows another record than it expected, or was refused although its condition held.

use std::collections::BTreeMap;

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};
use crate::history::{ApplicationAction, KeyOffset};

#[derive(Default)]
pub(super) struct BrokenConditions {
    has_conditions: bool,
}

impl Check for BrokenConditions {
    fn observe(&mut self, _: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        match *event {
            Event::Invoked { details, .. } => self.has_conditions |= details.expected.is_some(),
            Event::Application(ApplicationAction::Conflict { value, current })
                if state.sent(value).is_some_and(|sent| sent.details().expected == Some(current)) =>
            {
                found.add(|| {
                    format!("{value} was refused, although its key was at the expected offset {current}")
                });
            }
            _ => {}
        }
    }

    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        if !self.has_conditions {
            return;
        }
        for partition in state.all_partitions() {
            let mut last_offsets = BTreeMap::new();
            for (read, sent) in state.committed_records(partition).filter(|(_, sent)| sent.is_read_finally) {
                let Some(key) = sent.details().key else { continue };
                let previous = KeyOffset(last_offsets.insert(key, read.offset));
                if let Some(expected) = sent.details().expected.filter(|expected| *expected != previous) {
                    let (offset, value) = (read.offset, read.value);
                    found.add(|| format!("{partition} offset {offset}: {value} expected its key at {expected}, and follows {previous}"));
                }
            }
        }
    }
}
