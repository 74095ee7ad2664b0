//! Inconsistent offsets: two reads, or a read and an acknowledgement, give different values for one offset.

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};

pub(super) struct InconsistentOffsets;

impl Check for InconsistentOffsets {
    fn observe(&mut self, context: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        let (partition, offset, value) = match *event {
            Event::Read { partition, read, .. } => (partition, read.offset, read.value),
            Event::Acknowledged { partition, value, offset, .. } => (partition, offset, value),
            _ => return,
        };
        let slot = state.slot(partition, offset);
        let known = match event {
            // Two acknowledgements of one offset are reported by the external order check.
            Event::Acknowledged { .. } => slot.read,
            _ => slot.client_value(),
        };
        // Report each offset only once.
        let known = known.filter(|_| !slot.is_contested);
        if let Some(known) = known.filter(|known| *known != value) {
            found.add(|| {
                format!("{partition} offset {offset} is {known}, and {value} at operation {}", context.index)
            });
        }
    }
}
