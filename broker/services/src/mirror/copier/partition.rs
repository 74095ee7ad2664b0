//! A mirrored partition that this broker leads: its machine, its leader at the source, and its step in flight.

use std::sync::Arc;

use quire_engine::Time;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::mirror::{
    CopyContext, CopyStep, PartitionCopy, PromotedLog, SourceIdentity, find_mismatch, next_promotion_step,
};
use quire_host::clock::Now;
use quire_node::mirror_source::{ResponseError, SourceMetadata, SourcePartition};
use quire_protocol::{LeaderEpoch, Offset};
use quire_shard::PartitionHandle;

use super::round::{LONG_FETCH_WAIT, SourceBroker, source_error};

pub(super) struct LedPartition {
    pub(super) local: LocalPartition,
    pub(super) copy: PartitionCopy,
    pub(super) leader: Option<(SourceBroker, SourcePartition)>,
    pub(super) running: Option<RunningStep>,
    pub(super) is_trimming: bool,
    pub(super) is_stalled: bool,
    /// See [`PromotedLog::first_transaction`].
    pub(super) first_transaction: Option<Offset>,
    /// Since when the copy has stood at an offset before the source's end.
    waiting_at: Option<(Offset, Time)>,
}

pub(super) struct LocalPartition {
    pub(super) handle: PartitionHandle,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) topic: Arc<Topic>,
}

/// A step in flight. A result counts only if its number is still the partition's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunningStep {
    Query(u64),
    Local(u64),
}

impl LocalPartition {
    pub(super) fn context(&self, now: Now) -> CopyContext<'_> {
        let mirror = self.topic.mirror.as_ref().expect("a topic keeps its mirror");
        CopyContext {
            now: now.time,
            wall: now.timestamp,
            is_wall_trusted: now.is_trusted,
            topic: &self.topic.name,
            partition: self.handle.id().partition,
            config: &self.topic.config,
            mirror,
            stored: mirror.partition(self.handle.id().partition),
            log_start: self.handle.log_start(),
            high_watermark: self.handle.reader().high_watermark(),
            // Read second, so that a lower one always means an open transaction.
            last_stable: self.handle.reader().decided_end(),
            stable_limit: self.handle.reader().last_stable_offset(),
        }
    }

    pub(super) fn is_copying(&self) -> bool {
        self.topic.mirror_state() == MirrorState::Copying
    }
}

impl LedPartition {
    pub(super) fn new(local: LocalPartition, now: Now) -> LedPartition {
        let copy = PartitionCopy::new(&local.context(now), local.leader_epoch);
        LedPartition {
            local,
            copy,
            leader: None,
            running: None,
            is_trimming: false,
            is_stalled: false,
            first_transaction: None,
            waiting_at: None,
        }
    }

    pub(super) fn next_step(&self, now: Now) -> Option<CopyStep> {
        let context = self.local.context(now);
        let reader = self.local.handle.reader();
        match context.mirror.state {
            _ if self.running.is_some() => None,
            MirrorState::Copying => self.copy.next_step(&context),
            MirrorState::Promoting => {
                let is_followed = self.local.handle.role().is_followed;
                let log = PromotedLog {
                    index: self.local.handle.id().partition,
                    leader_epoch: self.local.leader_epoch,
                    is_followed,
                    end: reader.end_offset(),
                    open: &reader.open_transactions(),
                    first_transaction: self.first_transaction,
                };
                next_promotion_step(&context, log)
            }
            MirrorState::Returning | MirrorState::Writable => None,
        }
    }

    /// Ends a step, and returns whether its result counts.
    pub(super) fn finish(&mut self, step: RunningStep) -> bool {
        self.running.take_if(|running| *running == step).is_some()
    }

    /// A partition that has stalled keeps its long fetches until it has caught up.
    pub(super) fn check_for_stall(&mut self, now: Now) {
        let context = self.local.context(now);
        let progress = self.copy.progress(&context);
        let expects_records = !progress.is_verified || progress.source_end > Some(progress.copied_to);
        let is_behind = expects_records
            && progress.lag >= LONG_FETCH_WAIT
            && progress.error.is_none()
            && context.stored.halt.is_none();
        let since =
            self.waiting_at.filter(|(at, _)| *at == progress.copied_to).map_or(now.time, |(_, since)| since);
        self.waiting_at = is_behind.then_some((progress.copied_to, since));
        let is_stalled = is_behind && (self.is_stalled || now.time.since(since) >= LONG_FETCH_WAIT);
        if std::mem::replace(&mut self.is_stalled, is_stalled) != is_stalled {
            self.running.take_if(|running| matches!(running, RunningStep::Query(_)));
        }
    }

    pub(super) fn on_source_metadata(&mut self, now: Now, metadata: &SourceMetadata) {
        let context = self.local.context(now);
        let index = self.local.handle.id().partition.0;
        // The partition may be newer than the request.
        let Some(topic) = metadata.topics.get(context.topic) else { return };
        let error = ResponseError::try_from_code(topic.error);
        let is_missing = match error {
            Some(error) => error == ResponseError::UnknownTopicOrPartition,
            None => topic.partitions.len() <= index as usize,
        };
        let identity = SourceIdentity { cluster_id: &metadata.cluster_id, topic_id: topic.id, is_missing };
        let mismatch = find_mismatch(context.mirror, identity);
        let found = metadata.partition(context.topic, index).filter(|_| mismatch.is_none());
        let leader = found.and_then(|(partition, address)| {
            Some((
                SourceBroker { address: address?.clone(), cluster_id: metadata.cluster_id.clone() },
                partition,
            ))
        });
        // Brokers take turns to respond, and one can be behind. Epochs also restart with a new topic, but then requests fail.
        let is_outdated = leader.as_ref().zip(self.leader.as_ref()).is_some_and(|(new, known)| {
            new.1.leader_epoch < known.1.leader_epoch && self.copy.progress(&context).error.is_none()
        });
        if !is_outdated && (leader.is_none() || leader != self.leader) {
            let why =
                || error.map_or_else(|| "the partition has no leader at the source".to_owned(), source_error);
            self.copy.on_source_leader(leader.is_none().then(why).map(Into::into));
            self.running.take_if(|running| matches!(running, RunningStep::Query(_)));
            self.leader = leader;
        }
        self.copy.on_identity(&context, mismatch);
    }
}
