//! Stale gets: a read by key returned an older record than one that had been acknowledged well before the read began.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::{Offset, TopicPartition};

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};
use crate::history::{ApplicationAction, KeyOffset, Process};

/// docs/event-sourcing.md allows an outdated read until a deposed leader notices.
const STALE_TIME_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct StaleGets {
    /// The time of each acknowledgement of a key, and the key's highest offset by then.
    acknowledged: BTreeMap<(TopicPartition, u64), Vec<(Duration, Offset)>>,
    /// The lowest offset that each process's open request may return.
    floors: BTreeMap<Process, KeyOffset>,
}

impl Check for StaleGets {
    fn observe(&mut self, context: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        match *event {
            Event::Acknowledged { partition, value, offset, .. } => {
                let Some(key) = state.sent(value).and_then(|sent| sent.details().key) else { return };
                let earlier = self.acknowledged.entry((partition, key)).or_default();
                let highest = earlier.last().map_or(offset, |(_, highest)| offset.max(*highest));
                earlier.push((context.time, highest));
            }
            Event::Application(ApplicationAction::Get { partition, key }) => {
                let mut newest_first = self.acknowledged.get(&(partition, key)).into_iter().flatten().rev();
                let settled = newest_first.find(|(time, _)| *time + STALE_TIME_MAX < context.time);
                self.floors.insert(context.process, KeyOffset(settled.map(|(_, offset)| *offset)));
            }
            Event::Application(ApplicationAction::Got { partition, read }) => {
                let Some(floor) = self.floors.remove(&context.process) else { return };
                let (offset, index) = (KeyOffset(read.map(|read| read.offset)), context.index);
                if offset < floor {
                    found.add(|| format!("{partition}: a get returned offset {offset}, long after {floor} (operation {index})"));
                }
            }
            _ => {}
        }
    }
}
