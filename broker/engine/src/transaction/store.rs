//! The records of one partition, and the memory that each principal's ids take.
//!
//! A principal has a quarter of the memory, and the last quarter is reserved for principals that use little. A principal at its limit
//! loses its own longest unused ids, never those of another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::{Timestamp, limits};

use super::record::TransactionRecord;
use super::request::Participant;

/// The estimated memory of an id, and of a participant, without their strings.
const RECORD_BYTES: usize = 512;
const PARTICIPANT_BYTES: usize = 64;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Store {
    records: BTreeMap<Arc<str>, TransactionRecord>,
    owners: BTreeMap<Arc<str>, Usage>,
    bytes: usize,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Usage {
    bytes: usize,
    /// The principal's ids without a transaction, by their last change.
    idle: BTreeSet<(Timestamp, Arc<str>)>,
}

impl Store {
    pub(super) fn records(&self) -> &BTreeMap<Arc<str>, TransactionRecord> {
        &self.records
    }

    pub(super) fn insert(&mut self, id: Arc<str>, record: TransactionRecord) {
        self.remove(&id);
        let (usage, bytes) =
            (self.owners.entry(record.principal.clone()).or_default(), estimate_bytes(&id, &record));
        usage.bytes += bytes;
        self.bytes += bytes;
        if record.is_idle() {
            usage.idle.insert((record.updated_at, id.clone()));
        }
        self.records.insert(id, record);
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<TransactionRecord> {
        let (id, record) = self.records.remove_entry(id)?;
        let usage = self.owners.get_mut(&record.principal).expect("every record is counted");
        let bytes = estimate_bytes(&id, &record);
        usage.bytes -= bytes;
        self.bytes -= bytes;
        usage.idle.remove(&(record.updated_at, id));
        if usage.bytes == 0 {
            self.owners.remove(&record.principal);
        }
        Some(record)
    }

    /// Returns the ids to evict so that `record` fits; `None` if that is not enough. A record that does not grow always fits.
    pub(super) fn plan_evictions(
        &self,
        id: &str,
        record: &TransactionRecord,
        bytes_max: usize,
    ) -> Option<Vec<Arc<str>>> {
        let before = self.records.get(id);
        let (old, new) = (before.map_or(0, |before| estimate_bytes(id, before)), estimate_bytes(id, record));
        let old_own = if before.is_some_and(|before| before.principal == record.principal) { old } else { 0 };
        let mut evicted = Vec::new();
        if new <= old_own {
            return Some(evicted);
        }
        let usage = self.owners.get(&record.principal);
        let (mut own, mut all) =
            (usage.map_or(0, |usage| usage.bytes) - old_own + new, self.bytes - old + new);
        let mut idle = usage.into_iter().flat_map(|usage| &usage.idle).filter(|(_, other)| **other != *id);
        while !fits(own, all, bytes_max) {
            let (_, other) = idle.next()?;
            let bytes = estimate_bytes(other, &self.records[other]);
            (own, all) = (own - bytes, all - bytes);
            evicted.push(other.clone());
        }
        Some(evicted)
    }

    /// Returns the ids without a transaction whose last change was at `time` or earlier.
    pub(super) fn idle_since(&self, time: Timestamp) -> Vec<Arc<str>> {
        let old = self.owners.values().flat_map(|usage| usage.idle.iter().take_while(|(at, _)| *at <= time));
        old.map(|(_, id)| id.clone()).collect()
    }
}

/// Whether a principal may use `own` bytes while all principals together use `all`.
fn fits(own: usize, all: usize, bytes_max: usize) -> bool {
    let quota = bytes_max / limits::TRANSACTION_USER_QUOTAS;
    let is_small = own <= quota / limits::GROUP_SMALL_USER_DIVISOR;
    own <= quota && all <= if is_small { bytes_max } else { bytes_max - quota }
}

fn estimate_bytes(id: &str, record: &TransactionRecord) -> usize {
    let participants = record.participants.iter().map(|participant| match participant {
        Participant::Partition(_) => PARTICIPANT_BYTES,
        Participant::Group(group) => PARTICIPANT_BYTES + group.len(),
    });
    RECORD_BYTES + id.len() + record.principal.len() + participants.sum::<usize>()
}
