//! Non-monotonic polls: a consumer with a fixed assignment received a record again, or an earlier one.

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};

pub(super) struct NonMonotonicPolls;

impl Check for NonMonotonicPolls {
    fn observe(&mut self, context: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        let Event::Read { partition, read, .. } = *event else { return };
        let position = state.position(context.process, partition);
        if let Some(position) = position.filter(|position| read.offset < *position) {
            found.add(|| {
                let (process, index) = (context.process, context.index);
                let offset = read.offset;
                format!("{partition} reader {process} was at {position} and was given {offset} (operation {index})")
            });
        }
    }
}
