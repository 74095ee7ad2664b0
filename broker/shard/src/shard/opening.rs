//! Opens a partition's log, and opens it again or replaces it after a failure.

use std::sync::Arc;

use quire_engine::replication::Completeness;
use quire_host::clock::Now;
use quire_protocol::advice::Sentence;
use quire_protocol::{TopicPartition, command, sentence};
use quire_storage::{LogOptions, OpenError, RecoveryReport};

use super::closing::{closing_error, confirm_closed};
use crate::assignment::Election;
use crate::handle::repair::Holes;
use crate::handle::{PartitionState, SharedPartition};
use crate::partition::{OpenedPartition, Partition};
use crate::replica::limits::log_options;
use crate::shard::Shard;
use crate::shard::slots::Slot;
use crate::task::{OpenedLog, Task};

/// How a log that could not be opened can be recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenRecovery {
    /// Open it again later: the operating system failed, for example for lack of space or file descriptors.
    Retry,
    /// Create a new log, which is fetched from the leader or salvaged after an unclean election.
    Replace,
    /// The operator must act: the directory holds another partition's log.
    Manual,
}

impl Shard {
    pub(super) fn open(&mut self, shared: Arc<SharedPartition>, tasks: &mut Vec<(TopicPartition, Task)>) {
        let id = shared.id;
        if self.closing.is_some() {
            shared.publish_state(PartitionState::Closed);
            return;
        }
        tasks.push((id, self.open_task(&shared)));
        let earlier = self.slots.insert(id, Slot::Opening { shared, end: None });
        assert!(earlier.is_none(), "a partition is assigned once");
    }

    pub(super) fn open_task(&self, shared: &SharedPartition) -> Task {
        let readers = shared.reader();
        Task::Open {
            disk: self.store.disk.clone(),
            dir: self.store.partition_dir(shared.id),
            partition: shared.id,
            is_held: shared.is_held || readers.is_some(),
            options: self.open_options(shared),
            readers,
        }
    }

    /// Returns the options with which a partition's log is opened.
    pub(super) fn open_options(&self, shared: &SharedPartition) -> LogOptions {
        let options = log_options(&shared.config(), &shared.assignment(), &self.limits);
        let floor = match &self.floor {
            Some(floor) if quire_protocol::is_internal_topic(&shared.topic_name()) => {
                Some(floor.for_internal_topic())
            }
            floor => floor.clone(),
        };
        let open_segments = self.open_segments.clone();
        LogOptions { journal: self.journaled.journal().cloned(), floor, open_segments, ..options }
    }

    pub(super) fn on_log_opened(
        &mut self,
        now: Now,
        id: TopicPartition,
        opened: Result<OpenedLog, OpenError>,
        tasks: &mut Vec<(TopicPartition, Task)>,
    ) {
        let Some(Slot::Opening { shared, end }) = self.slots.remove(&id) else {
            unreachable!("only a partition being opened has its log opened");
        };
        let slot = match opened {
            Ok(OpenedLog { log, report, producers, salvage }) => {
                report_recovery(&shared, &report);
                // A reopened log may have had no room to persist that it is suspect.
                let is_suspect = report.is_suspect || shared.is_marked_suspect();
                if is_suspect {
                    shared.mark_suspect();
                }
                let broker = self.broker;
                let limits = self.limits;
                let metrics = self.metrics.clone();
                let trust = match is_suspect {
                    false => Completeness::Trusted,
                    true if salvage.is_some() || !shared.is_replicated() => Completeness::Suspect,
                    true => Completeness::Unreported(None),
                };
                let shortage = self.shortages.get(&id).copied();
                let opened = OpenedPartition { log, producers, trust, shortage, salvage };
                let mut partition = Box::new(Partition::open(now, broker, limits, shared, opened, metrics));
                partition.check_producers_complete(now);
                if let Some(end) = &end {
                    partition.reject_writes(closing_error(end));
                }
                Slot::Open { partition, end }
            }
            Err(error) => {
                let mut what = Sentence::new(&error);
                let is_missing = matches!(error, OpenError::Missing { .. });
                if is_missing {
                    shared.mark_missing();
                    if !shared.is_replicated() {
                        let topic = shared.topic_name();
                        let partition = id.partition;
                        what = sentence!(
                            "{what}. To accept the loss: {}",
                            command!("topic elect {} --unclean {}", topic, partition)
                        );
                    }
                }
                let (failed, recovery) = match error {
                    OpenError::Io { .. } => (PartitionState::Failed { what }, OpenRecovery::Retry),
                    OpenError::Missing { .. }
                    | OpenError::ManifestMissing { .. }
                    | OpenError::ManifestDamaged { .. } => {
                        (PartitionState::Lost { what }, OpenRecovery::Replace)
                    }
                    OpenError::WrongPartition { .. } => (PartitionState::Lost { what }, OpenRecovery::Manual),
                };
                // Logged once, however often the open is retried.
                if *shared.state() != failed {
                    if !is_missing {
                        tracing::error!(partition = %shared, %error, "cannot open the partition's log");
                    }
                    shared.publish_state(failed);
                }
                match end {
                    None => Slot::Failed { shared, recovery },
                    Some(end) => {
                        self.shortages.remove(&id);
                        confirm_closed(end, &shared);
                        return;
                    }
                }
            }
        };
        self.slots.insert(id, slot);
        // The metadata that allows a recovery may have arrived during the open.
        self.on_open_failure(id, tasks);
        self.mark_dirty(id);
        self.update_leader_link(now, id);
    }

    /// Handles a log that could not be opened. The replica is reported as suspect while the controller counts on it. After that, or once
    /// it is elected uncleanly, a new log replaces it.
    pub(super) fn on_open_failure(&mut self, id: TopicPartition, tasks: &mut Vec<(TopicPartition, Task)>) {
        let Some(Slot::Failed { shared, recovery }) = self.slots.get(&id) else { return };
        let shared = shared.clone();
        let recovery = *recovery;
        let assignment = shared.assignment();
        let salvages = recovery == OpenRecovery::Replace
            && assignment.leader == Some(self.broker)
            && shared.accept_election(&assignment)
            && assignment.election == Election::Unclean;
        // The assignment names a leader only once the metadata has the current broker epoch.
        if !salvages && (assignment.leader.is_none() || assignment.membership.replicas.len() < 2) {
            return;
        }
        if assignment.is_counted && !salvages {
            self.replication.report_suspect(id, assignment.leader_epoch);
        } else if recovery == OpenRecovery::Replace {
            if !shared.was_missing() {
                tracing::warn!(
                    partition = %shared,
                    "replacing a log that cannot be opened: its segments are kept until the new log has passed them"
                );
            }
            let disk = self.store.disk.clone();
            let dir = self.store.partition_dir(id);
            let options = self.open_options(&shared);
            let readers = shared.reader();
            let archived = assignment.refillable_offsets();
            tasks
                .push((id, Task::Replace { disk, dir, partition: id, options, readers, salvages, archived }));
            self.slots.insert(id, Slot::Opening { shared, end: None });
        }
    }

    /// Reopens a log after a resource shortage. The failed files get no more appends or syncs: unsynced
    /// records are rewritten to new files. The replica is suspect until it catches up. Reads continue.
    pub(super) fn reopen(&mut self, id: TopicPartition, tasks: &mut Vec<(TopicPartition, Task)>) {
        let shared = self.take_open(id).shared().clone();
        shared.mark_suspect();
        tasks.push((id, self.open_task(&shared)));
        self.slots.insert(id, Slot::Opening { shared, end: None });
    }

    /// Opens an idle partition's log again after a repair. The replica has lost nothing, so it is not marked as suspect.
    pub(super) fn reopen_repaired(&mut self, id: TopicPartition, tasks: &mut Vec<(TopicPartition, Task)>) {
        let shared = Arc::clone(self.take_open(id).shared());
        let options = self.open_options(&shared);
        let disk = self.store.disk.clone();
        let dir = self.store.partition_dir(id);
        tasks.push((id, Task::OpenRepaired { disk, dir, partition: id, options, readers: shared.reader() }));
        self.slots.insert(id, Slot::Opening { shared, end: None });
    }

    /// Hands an idle partition's log to a thread that salvages it. It returns like a newly opened log.
    pub(super) fn salvage(&mut self, id: TopicPartition, tasks: &mut Vec<(TopicPartition, Task)>) {
        let partition = self.take_open(id);
        let shared = partition.shared().clone();
        shared.mark_suspect();
        tracing::warn!(partition = %shared, "this replica was elected uncleanly: rebuilding its log from its intact records");
        shared.publish_state(PartitionState::Opening);
        let archived = partition.offsets_left_to_archive();
        tasks.push((
            id,
            Task::Salvage {
                dir: self.store.partition_dir(id),
                log: Box::new(partition.into_log()),
                archived,
            },
        ));
        self.slots.insert(id, Slot::Opening { shared, end: None });
    }

    /// Ends the role of an open partition whose log is about to be replaced, and takes it out of its slot.
    pub(super) fn take_open(&mut self, id: TopicPartition) -> Box<Partition> {
        if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) {
            partition.end_current_role();
        }
        self.detach_from_leader(id);
        let Some(Slot::Open { partition, .. }) = self.slots.remove(&id) else {
            unreachable!("the partition is open");
        };
        if let Some(scheduled) = partition.scheduled {
            self.deadlines.remove(&(scheduled, id));
        }
        self.journaled.set_deadline(id, None);
        self.backlog.set_bytes(id, 0);
        partition.shared().publish_holes(Holes::default());
        partition
    }
}

pub(super) fn report_recovery(partition: &SharedPartition, report: &RecoveryReport) {
    if let Some(damage) = &report.corruption {
        let damage = damage.to_string();
        match report.suspicion.is_damaged {
            true => {
                tracing::error!(%partition, damage, "the log is damaged: intact records can be read, and nothing is appended")
            }
            false => {
                tracing::warn!(%partition, damage, "the log is damaged: this replica waits for its repair from another one")
            }
        }
    }
    if let Some(torn) = &report.torn_tail {
        tracing::warn!(
            %partition, offset = %torn.offset, bytes = torn.bytes, why = torn.why,
            known_synced_to = %torn.synced_end, suspicion = torn.suspicion,
            "the end of the log is not intact after an unclean stop, and is truncated: the cause is an interrupted write, or \
             damage to acknowledged records"
        );
    }
    if report.is_suspect && partition.is_replicated() {
        let why = report.suspicion;
        tracing::warn!(%partition, %why, "this replica may lack acknowledged records: it is suspect until it has caught up with a leader");
    }
    if !report.was_clean {
        let frames = report.frames_scanned;
        let bytes = report.bytes_scanned;
        tracing::info!(%partition, frames, bytes, "the log was recovered");
    }
}
