//! Duplicates: one value is at two offsets.

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};

pub(super) struct DuplicateCheck;

impl Check for DuplicateCheck {
    fn observe(&mut self, context: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        let (partition, offset, value) = match *event {
            Event::Read { partition, read, .. } => (partition, read.offset, read.value),
            Event::Acknowledged { partition, value, offset, .. } => (partition, offset, value),
            _ => return,
        };
        // A value in another partition is reported as a phantom.
        let Some(sent) = state.sent(value).filter(|sent| sent.partition == partition) else { return };
        if sent.details().may_repeat {
            return;
        }
        // Report each extra copy only once.
        let slot = state.slot(partition, offset);
        if slot.read == Some(value) || slot.acknowledged == Some(value) {
            return;
        }
        if let Some(first) = sent.offset().filter(|first| *first != offset) {
            found.add(|| {
                format!(
                    "{partition} {value} stands at {first}, and at {offset} (operation {})",
                    context.index
                )
            });
        }
    }
}
