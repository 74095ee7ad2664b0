//! Deposed leaders: a leader acknowledged a record after it had been replaced.
//!
//! This shows in two ways:
//! - A record is acknowledged in an older leader epoch than one that had acknowledged before the record was
//!   sent.
//! - A replica stores a different leader epoch at an acknowledged offset than the acknowledgement named.

use std::collections::BTreeMap;

use quire_protocol::{LeaderEpoch, Offset, TopicPartition};

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};
use crate::history::Value;

#[derive(Default)]
pub(super) struct DeposedLeaders {
    /// The highest leader epoch in any acknowledgement, by partition.
    latest: BTreeMap<TopicPartition, LeaderEpoch>,
    /// The partition's `latest` at the time when each value was sent.
    latest_before: BTreeMap<Value, LeaderEpoch>,
    acknowledged: BTreeMap<(TopicPartition, Offset), (Value, LeaderEpoch)>,
    /// The leader epoch of each stored batch, by base offset.
    frames: BTreeMap<(TopicPartition, Offset), LeaderEpoch>,
}

impl Check for DeposedLeaders {
    fn observe(&mut self, context: &EventContext, event: &Event, _: &HistoryState, found: &mut Findings) {
        match *event {
            Event::Invoked { partition, value, .. } => {
                if let Some(latest) = self.latest.get(&partition) {
                    self.latest_before.entry(value).or_insert(*latest);
                }
            }
            Event::Acknowledged { partition, value, offset, epoch: Some(epoch) } => {
                let latest = self.latest.entry(partition).or_insert(epoch);
                *latest = epoch.max(*latest);
                if let Some(before) = self.latest_before.get(&value).filter(|before| epoch < **before) {
                    found.add(|| {
                        format!(
                            "{partition} {value} was sent after leadership {before} had acknowledged, and was acknowledged \
                             by leadership {epoch} (operation {})",
                            context.index
                        )
                    });
                } else {
                    self.acknowledged.entry((partition, offset)).or_insert((value, epoch));
                }
            }
            Event::Frame { partition, offset, epoch, .. } => {
                self.frames.entry((partition, offset)).or_insert(epoch);
            }
            _ => {}
        }
    }

    fn check_at_end(&mut self, _: &HistoryState, found: &mut Findings) {
        for ((partition, offset), (value, epoch)) in &self.acknowledged {
            let range = (*partition, Offset::ZERO)..=(*partition, *offset);
            // Nothing can be checked if no replica was read, or retention deleted the batch.
            let Some((_, stored)) = self.frames.range(range).next_back() else { continue };
            if stored != epoch {
                found.add(|| {
                    format!(
                        "{partition} offset {offset}: {value} was acknowledged by leadership {epoch}; what stands there is \
                         of leadership {stored}"
                    )
                });
            }
        }
    }
}
