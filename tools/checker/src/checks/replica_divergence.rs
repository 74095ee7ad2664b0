//! Below the high watermark, a replica differs from another or from what clients saw, or lacks a record.

use std::collections::BTreeMap;

use quire_protocol::frame::Chain;
use quire_protocol::{BrokerId, Offset, TopicPartition};

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};

/// Tracks the progress of the current pass over each replica.
#[derive(Default)]
pub(super) struct ReplicaDivergence {
    passes: BTreeMap<(TopicPartition, BrokerId), ReplicaScan>,
    /// The first hash chain value reported for each stored batch.
    chains: BTreeMap<(TopicPartition, Offset), (BrokerId, Chain)>,
}

struct ReplicaScan {
    first: Offset,
    next: Offset,
    is_dense: bool,
}

impl Check for ReplicaDivergence {
    fn observe(&mut self, _: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        match *event {
            Event::Replica { partition, broker, read } => {
                let (offset, value) = (read.offset, read.value);
                let start = ReplicaScan { first: offset, next: offset, is_dense: true };
                let pass = self.passes.entry((partition, broker)).or_insert(start);
                pass.is_dense &= pass.next == offset;
                pass.next = Offset(offset.0 + 1);
                let slot = state.slot(partition, offset);
                let other = slot.replica.filter(|(_, other)| *other != value);
                let seen = slot.client_value().filter(|seen| *seen != value && !slot.is_contested);
                if let Some((by, other)) = other {
                    found.add(|| {
                        format!(
                            "{partition} offset {offset}: {other} on broker {by}, {value} on broker {broker}"
                        )
                    });
                } else if let Some(seen) = seen {
                    found.add(|| {
                        format!("{partition} offset {offset}: {seen} for clients, {value} on broker {broker}")
                    });
                }
            }
            Event::Frame { partition, broker, offset, chain, .. } => {
                let (by, other) = *self.chains.entry((partition, offset)).or_insert((broker, chain));
                if other != chain {
                    found.add(|| {
                        format!(
                            "{partition} frame at {offset}: chain {other} on broker {by}, {chain} on broker {broker}"
                        )
                    });
                }
            }
            Event::ReplicaRead { partition, broker, from, to } => {
                let nothing = ReplicaScan { first: from, next: from, is_dense: true };
                let pass = self.passes.remove(&(partition, broker)).unwrap_or(nothing);
                if !pass.is_dense || pass.first != from || pass.next != to {
                    found.add(|| {
                        format!(
                            "{partition} on broker {broker}: not every record from {from} to {to} is there"
                        )
                    });
                }
            }
            _ => {}
        }
    }
}
