//! Phantoms: a value was read or acknowledged that no producer had sent to that partition.

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};

pub(super) struct PhantomCheck;

impl Check for PhantomCheck {
    fn observe(&mut self, context: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        let (partition, offset, value) = match *event {
            Event::Read { partition, read, .. } => (partition, read.offset, read.value),
            Event::Acknowledged { partition, value, offset, .. } => (partition, offset, value),
            _ => return,
        };
        // Report the violation only on the first read of the value.
        let is_known = state.slot(partition, offset).read == Some(value);
        let is_sent =
            state.sent(value).is_some_and(|sent| sent.partition == partition || sent.details().may_repeat);
        if !is_known && !is_sent {
            let index = context.index;
            found.add(|| {
                format!("{partition} offset {offset}: no producer had sent {value} there (operation {index})")
            });
        }
    }
}
