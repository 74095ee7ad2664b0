//! Forgotten commits: a member that got a partition starts before the offset that its group had committed by then.

use std::collections::BTreeMap;

use quire_protocol::{Offset, TopicPartition};

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};
use crate::history::{ApplicationAction, Process};

#[derive(Default)]
pub(super) struct ForgottenCommits {
    /// The last confirmed commit of each group.
    committed: BTreeMap<(Process, TopicPartition), Offset>,
    /// The group's commit at a member's assignment, until the member's first record.
    starts: BTreeMap<(Process, TopicPartition), Offset>,
}

impl Check for ForgottenCommits {
    fn observe(&mut self, context: &EventContext, event: &Event, _: &HistoryState, found: &mut Findings) {
        let Event::Application(action) = *event else { return };
        let member = context.process;
        match action {
            ApplicationAction::Committed { partition, group, offset } => {
                self.committed.insert((group, partition), offset);
            }
            ApplicationAction::Assigned { partition, group } => {
                let committed = self.committed.get(&(group, partition)).copied().unwrap_or_default();
                self.starts.insert((member, partition), committed);
            }
            ApplicationAction::Delivered { partition, read, .. } => {
                let (start, offset) =
                    (self.starts.remove(&(member, partition)).unwrap_or_default(), read.offset);
                if offset < start {
                    let index = context.index;
                    found.add(|| format!("{partition} member {member} starts at {offset}, and {start} was committed (operation {index})"));
                }
            }
            _ => {}
        }
    }
}
