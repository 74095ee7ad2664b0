//! Skips: a consumer with a fixed assignment received a record beyond its next offset.
//!
//! It applies to dense partitions; `missed_records.rs` covers those with gaps. A consumer overtaken by retention seeks.

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};
use crate::history::Layout;

pub(super) struct SkipCheck;

impl Check for SkipCheck {
    fn observe(&mut self, context: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        let Event::Read { partition, read, .. } = *event else { return };
        if state.layout(partition) != Layout::Dense {
            return;
        }
        let position = state.position(context.process, partition);
        if let Some(position) = position.filter(|position| read.offset > *position) {
            found.add(|| {
                let (process, index) = (context.process, context.index);
                let offset = read.offset;
                format!("{partition} reader {process} was at {position} and was given {offset} (operation {index})")
            });
        }
    }
}
