//! Detects that the cluster has recovered, and runs the final checks.

use std::collections::BTreeSet;

use quire_protocol::{BrokerId, Offset, TopicPartition};
use quire_shard::PartitionHandle;
use quire_storage::{LogReader, ReadError, Residency};

use super::super::committed_view::CommittedView;
use super::super::invariants::Violation;
use super::readers::STANDALONE_READER;
use super::{FAULT_PHASE_DURATION, World};
use quire_engine::Time;
use std::time::Duration;

impl World {
    /// Whether a partition needs an unclean election, because all complete replicas are suspect, or have holes that no replica fills.
    pub(super) fn needs_unclean_election(&self, id: TopicPartition) -> bool {
        // An operator elects that partition's leaders all the time.
        if self.fragile_partition() == Some(id) {
            return false;
        }
        let known = self.metadata.0.image().partition(id);
        let is_offline = known.is_some_and(|known| {
            known.leader.is_none() && known.in_sync.is_empty() && known.eligible.is_empty()
        });
        is_offline || (self.options.repairs_holes && self.has_lost_frames(id))
    }

    pub(super) fn partitions(&self) -> Vec<TopicPartition> {
        let topics = self.metadata.0.image().replicated_topics();
        topics
            .flat_map(|topic| topic.partitions.iter().map(|known| (topic.id, known.index)))
            .map(|(topic, partition)| TopicPartition { topic, partition })
            .collect()
    }

    pub(super) fn partition_handle(&self, broker: BrokerId, id: TopicPartition) -> Option<PartitionHandle> {
        self.running_broker(broker)?.partition(id)
    }

    /// The number of records on all replicas of topics with throttled replication.
    pub(super) fn throttled_records(&self) -> u64 {
        let topics = self.metadata.0.image().replicated_topics();
        let paced = topics.filter(|topic| topic.config.catch_up_bytes_per_second.is_some());
        let partitions = paced.flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|known| (known, TopicPartition { topic: topic.id, partition: known.index }))
        });
        let replicas =
            partitions.flat_map(|(known, id)| known.replicas.iter().map(move |broker| (*broker, id)));
        replicas
            .filter_map(|(broker, id)| Some(self.partition_handle(broker, id)?.reader().end_offset().0))
            .sum()
    }

    /// Returns why the cluster has not recovered yet, or `None` if it has.
    pub(super) fn why_not_healed(&self) -> Option<String> {
        if self.hosting.is_none()
            && self.schedule.now() < Time::ZERO + FAULT_PHASE_DURATION + Duration::from_secs(4)
        {
            return Some("clients go on".to_owned());
        }
        self.why_logs_are_not_healed()
            .or_else(|| self.writers.why_not_healed())
            .or_else(|| self.why_transactions_are_not_healed())
            .or_else(|| self.why_mirror_is_not_healed())
            .or_else(|| self.why_groups_are_not_healed())
            .or_else(|| self.why_consumers_are_not_healed())
    }

    pub(super) fn why_brokers_are_not_healed(&self) -> Option<String> {
        let image = self.metadata.0.image();
        for (id, broker) in &self.brokers {
            let epoch = image.broker(*id).filter(|known| known.is_active()).map(|known| known.epoch);
            let Some(running) = &broker.running else { return Some(format!("broker {id} is down")) };
            if epoch.is_none() || running.registration != epoch {
                return Some(format!("broker {id} lives in {:?}, known is {epoch:?}", running.registration));
            }
            if running.wants_drain {
                return Some(format!("broker {id} has not stopped"));
            }
            if running.applied != self.metadata.1 {
                return Some(format!("broker {id} has {} of {} entries", running.applied, self.metadata.1));
            }
        }
        None
    }

    pub(super) fn why_logs_are_not_healed(&self) -> Option<String> {
        if let Some(what) = self.why_brokers_are_not_healed() {
            return Some(what);
        }
        let image = self.metadata.0.image();
        if let Some(topic) = image.deleted_topics().next() {
            return Some(format!("{} is not removed by {:?}", topic.name, topic.unconfirmed));
        }
        for id in self.partitions() {
            if self.needs_unclean_election(id) {
                continue;
            }
            let known = image.partition(id).expect("just listed");
            let Some(leader) = known.leader else { return Some(format!("{id} has no leader: {known:?}")) };
            if known.in_sync.len() != known.replicas.len() || known.is_reassigning() {
                let states: Vec<_> = known
                    .replicas
                    .iter()
                    .map(|other| (other.0, self.partition_handle(*other, id).map(|h| h.state())))
                    .collect();
                return Some(format!("{id} is {known:?}: {states:?}"));
            }
            let handle = self.partition_handle(leader, id).filter(|handle| handle.role().is_leading);
            let Some(handle) = handle else { return Some(format!("{leader} does not lead {id}")) };
            let (high, end) = (handle.reader().high_watermark(), handle.reader().end_offset());
            if high != end {
                return Some(format!("of {end} in {id}, {high} are committed"));
            }
            for other in &known.replicas {
                let own = self.partition_handle(*other, id);
                let ends = own.map(|own| (own.reader().high_watermark(), own.reader().end_offset()));
                if ends != Some((high, end)) {
                    return Some(format!("{other} has {ends:?} of {id}, its leader {end}"));
                }
                let running = self.brokers[other].running.as_ref().expect("just looked");
                if let Some(own) = running.partition(id).filter(|own| !own.holes().offsets.is_empty()) {
                    return Some(format!("{other} has {:?} in {id}", own.holes()));
                }
                if running.is_suspect(id) {
                    return Some(format!("{id} is suspect at {other}"));
                }
            }
        }
        if self.invariants.has_open_writes() {
            return Some("writes are unanswered".to_owned());
        }
        self.consumable_partitions().into_iter().filter(|id| !self.needs_unclean_election(*id)).find_map(
            |id| {
                let leader = image.partition(id)?.leader?;
                let high = self.partition_handle(leader, id)?.reader().high_watermark();
                let read_to = self.readings.get(&(STANDALONE_READER, id)).map(|reading| reading.next);
                (read_to != Some(high)).then(|| format!("of {high} in {id}, {read_to:?} are read"))
            },
        )
    }

    /// Checks that replicas are equal and hold every acknowledged record exactly once.
    pub(super) fn check_healed(&mut self) -> Result<(), Violation> {
        let image = self.metadata.0.image().clone();
        for (id, broker) in &self.brokers {
            let running = broker.running.as_ref().expect("it is healed");
            if **running.image() != *image {
                return Err(Violation::Metadata { what: format!("broker {id} has other metadata") });
            }
        }
        let mut logs = Vec::new();
        let mut offline = BTreeSet::new();
        for id in self.partitions() {
            if self.needs_unclean_election(id) {
                offline.insert(id);
                continue;
            }
            let known = image.partition(id).expect("just listed").clone();
            let leader = known.leader.expect("it is healed");
            let own = self.partition_handle(leader, id).expect("it is healed");
            for other in known.replicas.iter().copied().filter(|other| *other != leader) {
                let follower = self.partition_handle(other, id).expect("it is healed");
                self.check_logs_equal(id, (leader, &own), (other, &follower))?;
            }
            self.check_committed_views(id)?;
            logs.push(own);
        }
        self.coverage.ended_offline = u64::from(!offline.is_empty());
        self.coverage.partitions = (logs.len() + offline.len()) as u64;
        self.coverage.partitions_offline = offline.len() as u64;
        self.coverage.truncations = self.invariants.truncations();
        self.coverage.trimmed_batches_copied = self.invariants.trimmed_batches_copied;
        self.invariants.check_final(&logs, self.options.has_deletions)?;
        self.coverage.with_coordinator_move = u64::from(self.coverage.coordinator_moves > 0);
        self.coverage.with_fenced_member = u64::from(self.coverage.members_fenced > 0);
        self.coverage.with_rebalance = u64::from(self.coverage.rebalances > self.members.len() as u64);
        self.check_offsets_kept()?;
        self.check_groups_rebuilt()?;
        self.check_mirror_healed()?;
        self.check_transactions_healed()
    }

    /// Checks that two logs have the same bytes where they overlap, up to undetected damage.
    fn check_logs_equal(
        &self,
        partition: TopicPartition,
        (one, left): (BrokerId, &PartitionHandle),
        (other, right): (BrokerId, &PartitionHandle),
    ) -> Result<(), Violation> {
        if self.is_compacted(partition) {
            // Replicas compact independently, so only their committed views are compared.
            return Ok(());
        }
        let (left, right) = (left.reader(), right.reader());
        let (from, end) = (left.log_start().max(right.log_start()), left.end_offset());
        let ((ours, our_error), (theirs, their_error)) =
            (read_frames_until_error(left, from, end), read_frames_until_error(right, from, end));
        let shared = ours.len().min(theirs.len());
        let is_damaged = self.may_be_damaged(one) || self.may_be_damaged(other);
        let what = match our_error.or(their_error) {
            None if ours == theirs => return Ok(()),
            Some(_) if is_damaged && ours[..shared] == theirs[..shared] => return Ok(()),
            error => format!("in the {} and {} bytes from {from} on; {error:?}", ours.len(), theirs.len()),
        };
        Err(Violation::Diverged { partition, one, other, what })
    }

    /// Checks that a committed read of every replica gives the same last value for each key, and the same outcome for each transaction.
    pub(super) fn check_committed_views(&self, partition: TopicPartition) -> Result<(), Violation> {
        let replicas = &self.image().partition(partition).expect("it is healed").replicas;
        let handles =
            replicas.iter().map(|id| (*id, self.partition_handle(*id, partition).expect("it is healed")));
        let handles = Vec::from_iter(handles);
        let from = handles.iter().map(|(_, handle)| handle.reader().log_start()).max().unwrap_or_default();
        let mut views: Vec<(BrokerId, CommittedView)> = Vec::new();
        for (other, handle) in handles {
            let may_be_damaged = match self.is_internal(partition) {
                true => self.options.damaged == Some(other),
                false => self.may_be_damaged(other),
            };
            let view = match CommittedView::read(handle.reader(), from) {
                Ok(view) => view,
                // The damage is not detected yet.
                Err(_) if may_be_damaged => continue,
                Err(error) => {
                    return Err(Violation::Unreadable { broker: other, partition, what: error.to_string() });
                }
            };
            if let Some((one, what)) =
                views.iter().find_map(|(id, ours)| Some((*id, ours.difference(&view)?)))
            {
                return Err(Violation::Diverged { partition, one, other, what });
            }
            views.push((other, view));
        }
        Ok(())
    }
}

/// The frames between two offsets, up to the first that cannot be read.
fn read_frames_until_error(
    reader: &LogReader,
    mut from: Offset,
    end: Offset,
) -> (Vec<u8>, Option<ReadError>) {
    let mut bytes = Vec::new();
    while from < end {
        let slice = match reader.read(from, 1 << 20, end, Residency::Any) {
            Ok(slice) => slice,
            Err(error) => return (bytes, Some(error)),
        };
        assert!(slice.next_offset > from, "a log has frames up to its end");
        slice.frames.iter().for_each(|frames| bytes.extend_from_slice(frames));
        from = slice.next_offset;
    }
    (bytes, None)
}
