//! The methods through which the shard's maintenance reaches one partition.

use std::collections::BTreeMap;

use quire_engine::producer::{ProducerOwner, ProducerStates};
use quire_host::clock::Now;
use quire_protocol::Offset;
use quire_storage::LogReader;

use super::{Partition, Role};
use crate::maintenance::idle::IdleLogs;

impl Partition {
    /// Deletes committed records before `to`, if this broker leads.
    pub(crate) fn trim(&mut self, to: Offset) {
        if let Role::Leading(leading) = &self.role {
            let archive = self.core.archive.as_ref().filter(|archive| archive.deletable_end().is_some());
            let to = archive.map_or(to, |archive| to.min(archive.start()));
            self.core.log.delete_before(to.min(leading.state_machine().high_watermark()));
        }
    }

    pub(crate) fn journal_deadline(&self) -> Option<u64> {
        self.core.log.journal_deadline()
    }

    pub(crate) fn bytes_since_checkpoint(&self) -> u64 {
        self.core.log.bytes_since_checkpoint()
    }

    pub(crate) fn request_checkpoint(&mut self) {
        self.core.log.request_checkpoint();
    }

    pub(crate) fn request_synced_marker(&mut self) {
        self.core.log.request_synced_marker();
    }

    /// Applies retention and closes idle files. A follower deletes only what its leader has deleted.
    pub(crate) fn apply_retention(&mut self, now: Now, idle: &mut IdleLogs) {
        // A deletion that a full disk has refused is not due again until the leader's next message.
        if let Role::Following(following) = &mut self.role {
            following.follow_log_start(&mut self.core);
            following.return_unused_credit(&mut self.core, now);
        }
        match self.role {
            Role::Leading(_) => self.core.apply_retention(now),
            Role::Following(_) | Role::Resuming(_) | Role::Idle => {
                self.core.expire_follower_producers(now);
                self.core.roll_if_old(now);
            }
        }
        let settings = self.core.split_settings(now);
        self.core.log.seal_for_retention(&settings);
        self.core.warn_if_still_outdated(now, self.assignment.leader_epoch);
        self.core.check_use(now, idle);
        let is_only_copy = !self.assignment.repairs_holes;
        if is_only_copy && self.core.needs_synced_marker() && idle.markers.request(now.time, self.shared().id)
        {
            self.request_synced_marker();
        }
        self.core.check_shortage_ended();
    }

    pub(crate) fn has_open_file(&self) -> bool {
        self.core.log.has_open_file()
    }

    pub(crate) fn close_files_if_unused(&mut self) -> bool {
        self.core.close_files_if_unused()
    }

    /// Starts a due compaction; returns whether one is pending. Each replica compacts its committed records.
    pub(crate) fn compact(&mut self, now: Now) -> bool {
        !matches!(self.role, Role::Resuming(_)) && self.core.compact(now)
    }

    /// Starts a due split of the oldest segment; returns whether there is one.
    pub(crate) fn split(&mut self, now: Now) -> bool {
        !matches!(self.role, Role::Resuming(_)) && self.core.split(now)
    }

    /// `None` if damage or a read error has hidden a part of the state, until the log is opened again or reset.
    pub(crate) fn producers(&self) -> Option<&ProducerStates> {
        let is_complete = !self.core.has_partial_producers && self.core.log.corruption().is_none();
        is_complete.then_some(&self.core.producers)
    }

    /// Returns the memory of the producer state at the last call, and now.
    pub(crate) fn recount_producer_bytes(&mut self) -> (usize, usize) {
        let bytes = self.core.producers.memory_bytes();
        (std::mem::replace(&mut self.producer_bytes, bytes), bytes)
    }

    pub(crate) fn evictable_producer_bytes(&self) -> BTreeMap<ProducerOwner, usize> {
        self.core.producers.evictable_bytes(self.core.log.high_watermark())
    }

    /// Frees memory of a user's producers, and returns how many are forgotten.
    pub(crate) fn evict_producers(&mut self, owner: ProducerOwner, bytes: usize) -> usize {
        self.core.producers.evict(owner, bytes, self.core.log.high_watermark())
    }

    pub(crate) fn is_compacting(&self) -> bool {
        self.core.log.is_compacting()
    }

    /// Returns a reader for scrubbing, unless the log is empty or known to be damaged or failed.
    pub(crate) fn scrub_reader(&self) -> Option<LogReader> {
        let log = &self.core.log;
        let is_worthwhile = self.core.is_intact() && log.start_offset() < log.high_watermark();
        is_worthwhile.then(|| log.reader())
    }
}
