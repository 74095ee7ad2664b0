//! The simulated log of the partition, and the state that its records imply.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_engine::group::records::{CurrentAssignment, KeyValue};
use quire_engine::group::{Generation, Partitions, Record};
use quire_protocol::TopicPartition;

/// The committed records, and the current leader.
#[derive(Default)]
pub struct Log {
    pub records: Vec<KeyValue>,
    pub leader_epoch: u32,
    pub leader: usize,
    /// The end of each earlier leader epoch.
    pub ends: BTreeMap<u32, usize>,
    pub generation: Generation,
    /// Whether offsets may go back.
    pub may_rewind: bool,
    pub members: BTreeMap<Arc<str>, CurrentAssignment>,
    pub offsets: BTreeMap<TopicPartition, u64>,
}

impl Log {
    pub fn is_led_by(&self, node: usize, leader_epoch: u32) -> bool {
        self.leader == node && self.leader_epoch == leader_epoch
    }

    /// Starts a new leader epoch.
    pub fn set_leader(&mut self, node: usize) {
        self.ends.insert(self.leader_epoch, self.records.len());
        self.leader_epoch += 1;
        self.leader = node;
    }

    /// Returns the records that the leader of an epoch can read.
    pub fn readable_records(&self, leader_epoch: u32) -> &[KeyValue] {
        let end = self.ends.get(&leader_epoch).copied().unwrap_or(self.records.len());
        &self.records[..end]
    }

    /// Appends a batch, and checks the invariants of the resulting state.
    pub fn append(&mut self, batch: &[KeyValue]) -> Result<(), String> {
        for (key, value) in batch {
            match Record::decode(key, value.as_deref()).map_err(|error| error.to_string())? {
                Record::Current { member, value: Some(current), .. } => {
                    self.members.insert(member, current);
                }
                Record::Current { member, value: None, .. } => {
                    self.members.remove(&member);
                }
                Record::Group { value, .. } => {
                    let before = self.generation;
                    self.generation = value.map_or(Generation::default(), |value| value.generation);
                    if self.generation < before {
                        return Err(format!("generation {} follows {before}", self.generation));
                    }
                }
                Record::Offset { partition, value: Some(committed), .. } => {
                    let before = self.offsets.insert(partition, committed.offset.0);
                    if !self.may_rewind && before.is_some_and(|before| before > committed.offset.0) {
                        return Err(format!("the offset of {partition} goes back in the log"));
                    }
                }
                _ => {}
            }
        }
        self.records.extend_from_slice(batch);
        let mut held = Partitions::new();
        for partition in self.members.values().flat_map(|has| has.assigned.iter().chain(&has.revoking)) {
            if !held.insert(*partition) {
                return Err(format!("{partition} has two owners in the log"));
            }
        }
        Ok(())
    }
}
