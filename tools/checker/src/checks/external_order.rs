//! External order: a record sent after an acknowledgement gets a higher offset; none is acknowledged twice.

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};

pub(super) struct ExternalOrder;

impl Check for ExternalOrder {
    fn observe(&mut self, context: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        let Event::Acknowledged { partition, value, offset, .. } = *event else { return };
        let index = context.index;
        if let Some(other) = state.slot(partition, offset).acknowledged {
            found.add(|| {
                format!("{partition} offset {offset} was acknowledged for {other}, then for {value} (operation {index})")
            });
            return;
        }
        let before = state.sent(value).and_then(|sent| sent.acknowledged_before);
        if let Some(before) = before.filter(|before| *before > offset) {
            found.add(|| {
                format!("{partition} {value} was sent after {before} was acknowledged, and is at {offset} (operation {index})")
            });
        }
    }
}
