//! Non-monotonic sends: of two records that one producer sent to one partition, the later got the earlier offset.

use quire_protocol::{Offset, TopicPartition};

use super::state::{HistoryState, SendOutcome, SentValue};
use super::{Check, Findings};
use crate::history::{Process, Value};

pub(super) struct NonMonotonicSends;

impl Check for NonMonotonicSends {
    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        check_order(state, found, |sent| match sent.outcome {
            SendOutcome::Acknowledged { offset, .. } => Some(offset),
            _ => None,
        });
        // The reads would report the same values again.
        if found.count == 0 {
            check_order(state, found, |sent| if sent.details().is_ordered { sent.read_at } else { None });
        }
    }
}

/// Checks the values for which `offset_of` returns an offset.
fn check_order(state: &HistoryState, found: &mut Findings, offset_of: fn(&SentValue) -> Option<Offset>) {
    let placed = state.all_sent().filter_map(|(value, sent)| {
        Some((sent.process, sent.partition, sent.invoked, offset_of(sent)?, *value))
    });
    let mut sends: Vec<_> = placed.collect();
    sends.sort_unstable();
    let mut highest: Option<(Process, TopicPartition, Offset, Value)> = None;
    for (process, partition, _, offset, value) in sends {
        let before = highest.filter(|(of, at, ..)| (*of, *at) == (process, partition));
        match before {
            Some((_, _, above, earlier)) if offset < above => found.add(|| {
                format!("{partition} producer {process}: {earlier} is at {above}, and {value}, sent later, at {offset}")
            }),
            _ => highest = Some((process, partition, offset, value)),
        }
    }
}
