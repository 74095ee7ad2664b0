//! Non-monotonic sends: of two records that one producer sent to one partition, the later got the earlier offset.

use quire_protocol::{Offset, TopicPartition};

use super::state::{HistoryState, SendOutcome};
use super::{Check, Event, EventContext, Findings};
use crate::history::{Process, Value};

pub(super) struct NonMonotonicSends;

impl Check for NonMonotonicSends {
    fn observe(&mut self, _: &EventContext, _: &Event, _: &HistoryState, _: &mut Findings) {}

    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        let acknowledged = state.all_sent().filter_map(|(value, sent)| match sent.outcome {
            SendOutcome::Acknowledged { offset, .. } => {
                Some((sent.process, sent.partition, sent.invoked, offset, *value))
            }
            _ => None,
        });
        let mut sends: Vec<_> = acknowledged.collect();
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
}
