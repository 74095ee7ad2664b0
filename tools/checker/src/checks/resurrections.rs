//! Resurrections: a record below the log start offset reappeared.
//!
//! A consumer may still get records buffered before the log start moved. One that starts later may not.

use std::collections::BTreeMap;

use quire_protocol::{Offset, TopicPartition};

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};
use crate::history::Process;

/// Tracks the log start offset at the time of each consumer's last seek.
#[derive(Default)]
pub(super) struct ResurrectionCheck {
    floors: BTreeMap<(Process, TopicPartition), Offset>,
}

impl Check for ResurrectionCheck {
    fn observe(&mut self, context: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        match *event {
            Event::Seek { partition, .. } => {
                self.floors.insert((context.process, partition), state.log_start(partition));
            }
            Event::Read { partition, read, .. } => {
                let floor = self.floors.get(&(context.process, partition));
                if let Some(floor) = floor.filter(|floor| read.offset < **floor) {
                    found.add(|| {
                        let (process, index, offset) = (context.process, context.index, read.offset);
                        format!(
                            "{partition} reader {process} began when the log start was {floor} and was given {offset} (operation {index})"
                        )
                    });
                }
            }
            _ => {}
        }
    }
}
