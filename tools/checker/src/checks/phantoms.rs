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
        if !is_known && state.sent(value).is_none_or(|sent| sent.partition != partition) {
            let index = context.index;
            found.add(|| {
                format!("{partition} offset {offset}: no producer had sent {value} there (operation {index})")
            });
        }
    }
}
