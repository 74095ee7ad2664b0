//! Offsets of open transactions: stored by transactional commits, and ended by markers.
//!
//! Of two requests for one partition the later one wins, as in Kafka, in whichever order their transactions end. An offset that
//! takes effect therefore removes the pending offsets that were stored before it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::batch::{Marker, ProducerIdentity};
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{CollectBTree, ProducerEpoch, ProducerId, Timestamp, TopicPartition, limits};

use super::error::Result;
use super::records::{CommittedOffset, PendingOffset, Record};
use super::request::{FetchOffsets, Response, TransactionalCommit};
use super::{CoordinatorError, GroupUpdate, Groups, Partitions, Topics};
use crate::mutant::{self, Mutant};

/// An upper bound of an offset record's size in a batch, without its group id and metadata string.
const RECORD_BYTES: usize = 64;

/// A group's offset for one partition that waits for the marker of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnstableOffset {
    pub group: Arc<str>,
    /// The partition that the group reads.
    pub partition: TopicPartition,
    /// The transaction's producer.
    pub producer: ProducerId,
    pub number: TransactionNumber,
}

/// The open transaction that a commit belongs to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Transaction {
    producer: ProducerIdentity,
    number: TransactionNumber,
}

/// The pending offsets of one group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PendingOffsets {
    offsets: BTreeMap<(TopicPartition, ProducerId), PendingOffset>,
    by_producer: BTreeMap<ProducerId, BTreeSet<TopicPartition>>,
    metadata_bytes: usize,
}

impl PendingOffsets {
    pub(super) const fn new() -> PendingOffsets {
        PendingOffsets { offsets: BTreeMap::new(), by_producer: BTreeMap::new(), metadata_bytes: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.offsets.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    pub(super) fn get(&self, partition: TopicPartition, producer: ProducerId) -> Option<&PendingOffset> {
        self.offsets.get(&(partition, producer))
    }

    /// Returns the offset that this transaction would commit.
    pub(super) fn offset_of(
        &self,
        transaction: Transaction,
        partition: TopicPartition,
    ) -> Option<&CommittedOffset> {
        self.get(partition, transaction.producer.id)
            .filter(|pending| pending.number == transaction.number)?
            .offset
            .as_ref()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (TopicPartition, ProducerId, &PendingOffset)> {
        self.offsets.iter().map(|((partition, producer), pending)| (*partition, *producer, pending))
    }

    pub(super) fn has_partition(&self, partition: TopicPartition) -> bool {
        self.of_partition(partition).next().is_some()
    }

    pub(super) fn apply(
        &mut self,
        partition: TopicPartition,
        producer: ProducerId,
        value: Option<&PendingOffset>,
    ) {
        let before = match value {
            Some(value) => self.offsets.insert((partition, producer), value.clone()),
            None => self.offsets.remove(&(partition, producer)),
        };
        let own = self.by_producer.entry(producer).or_default();
        match value {
            Some(_) => own.insert(partition),
            None => own.remove(&partition),
        };
        if own.is_empty() {
            self.by_producer.remove(&producer);
        }
        self.metadata_bytes += value.map_or(0, PendingOffset::metadata_len);
        self.metadata_bytes -= before.as_ref().map_or(0, PendingOffset::metadata_len);
    }

    fn of_partition(&self, partition: TopicPartition) -> impl Iterator<Item = (ProducerId, &PendingOffset)> {
        let from = self.offsets.range((partition, ProducerId(0))..);
        from.take_while(move |((id, _), _)| *id == partition)
            .map(|((_, producer), pending)| (*producer, pending))
    }

    fn of_producer(&self, producer: ProducerId) -> impl Iterator<Item = (TopicPartition, &PendingOffset)> {
        let own = self.by_producer.get(&producer).into_iter().flatten();
        own.map(move |partition| (*partition, &self.offsets[&(*partition, producer)]))
    }
}

impl PendingOffset {
    pub(super) fn metadata_len(&self) -> usize {
        self.offset.as_ref().map_or(0, |offset| offset.metadata.len())
    }
}

impl Groups {
    /// Lists the pending offsets of all groups.
    pub fn unstable_offsets(&self) -> Vec<UnstableOffset> {
        let mut all = Vec::new();
        for (group, state) in &self.groups {
            all.extend(state.pending.iter().map(|(partition, producer, pending)| UnstableOffset {
                group: Arc::clone(group),
                partition,
                producer,
                number: pending.number,
            }));
        }
        all
    }

    pub(super) fn commit_in_transaction(
        &mut self,
        now: Timestamp,
        request: TransactionalCommit,
        unfetched: &Partitions,
    ) -> Result<(Vec<Record>, Response)> {
        let TransactionalCommit { commit, producer, number, .. } = request;
        let state = self.group(&commit.group);
        for (_, pending) in state.iter().flat_map(|state| state.pending.of_producer(producer.id)) {
            check_not_fenced(producer, pending.epoch)?;
            if pending.number.is_after(number) {
                return Err(CoordinatorError::TransactionEnded { producer: producer.id });
            }
        }
        self.commit(now, commit, Some(Transaction { producer, number }), unfetched)
    }

    /// Ends the pending offsets of a transaction. The offsets of later transactions stay. Those of earlier ones are discarded: an
    /// unclean election lost their marker.
    pub(super) fn write_marker(&mut self, now: Timestamp, group: &Arc<str>, marker: Marker) -> Vec<Record> {
        let mut change = GroupUpdate::of(self, group, now);
        let ignores_number = mutant::is_on(Mutant::MarkerNumberOnOffsets);
        let ended = change.state().pending.of_producer(marker.producer.id);
        let ended = ended.filter(|(_, pending)| ignores_number || !pending.number.is_after(marker.number));
        let ended: Vec<_> = ended.map(|(partition, pending)| (partition, pending.clone())).collect();
        for (partition, pending) in ended {
            change.remove_pending(partition, marker.producer.id);
            if marker.outcome == TransactionOutcome::Commit
                && (ignores_number || pending.number == marker.number)
            {
                change.remove_pending_where(partition, |other| other.order < pending.order);
                change.add(Record::Offset { group: group.clone(), partition, value: pending.offset });
            }
        }
        change.finish()
    }

    pub(super) fn fetch_stable_offsets(&self, request: &FetchOffsets) -> Response {
        let mut offsets = self.fetch_offsets(request);
        let state = self.group(&request.group).filter(|_| !mutant::is_on(Mutant::RequireStable));
        let Some(pending) = state.map(|state| &state.pending) else {
            return Response::StableOffsets { offsets, unstable: Default::default() };
        };
        offsets.retain(|(partition, _)| !pending.has_partition(*partition));
        let unstable = match &request.partitions {
            Some(partitions) => {
                partitions.iter().copied().filter(|id| pending.has_partition(*id)).collect_set()
            }
            None => pending.iter().map(|(partition, ..)| partition).collect_set(),
        };
        Response::StableOffsets { offsets, unstable }
    }
}

impl GroupUpdate<'_> {
    /// Stores a pending offset. Returns `false` if it exceeds a limit or the quota, or the batch of a marker could become too large.
    pub(super) fn store_pending(
        &mut self,
        Transaction { producer, number }: Transaction,
        principal: &str,
        partition: TopicPartition,
        offset: Option<CommittedOffset>,
    ) -> bool {
        let all = &self.state().pending;
        let order =
            all.of_partition(partition).map(|(_, other)| other.order.saturating_add(1)).max().unwrap_or(0);
        let value = PendingOffset { epoch: producer.epoch, number, order, offset };
        let known = all.get(partition, producer.id);
        // A marker writes at most a tombstone and a committed offset for each pending one.
        let records = 2 * (all.len() + usize::from(known.is_none()));
        let metadata =
            all.metadata_bytes + value.metadata_len() - known.map_or(0, PendingOffset::metadata_len);
        let more = value.stored_bytes().saturating_sub(known.map_or(0, PendingOffset::stored_bytes));
        if records * (RECORD_BYTES + self.id.len()) + metadata > limits::GROUP_PENDING_BYTES_MAX
            || !self.state().has_room_for(partition)
            || self.groups.check_quota(&self.id, principal, more).is_err()
        {
            return false;
        }
        self.create_group_record();
        self.add(Record::Pending {
            group: self.id.clone(),
            partition,
            producer: producer.id,
            value: Some(value),
        });
        true
    }

    pub(super) fn remove_pending_where(
        &mut self,
        partition: TopicPartition,
        which: impl Fn(&PendingOffset) -> bool,
    ) {
        let selected = self.state().pending.of_partition(partition).filter(|(_, pending)| which(pending));
        let producers: Vec<_> = selected.map(|(producer, _)| producer).collect();
        producers.into_iter().for_each(|producer| self.remove_pending(partition, producer));
    }

    pub(super) fn remove_pending_of_deleted_topics(&mut self, topics: &Topics) {
        let deleted = self.state().pending.iter().filter(|(id, ..)| topics.is_deleted(id.topic));
        let deleted: Vec<_> = deleted.map(|(partition, producer, _)| (partition, producer)).collect();
        deleted.into_iter().for_each(|(partition, producer)| self.remove_pending(partition, producer));
    }

    fn remove_pending(&mut self, partition: TopicPartition, producer: ProducerId) {
        self.add(Record::Pending { group: self.id.clone(), partition, producer, value: None });
    }
}

pub(super) fn check_not_fenced(producer: ProducerIdentity, have: ProducerEpoch) -> Result<()> {
    if producer.epoch < have {
        return Err(CoordinatorError::FencedProducer { producer: producer.id, have, given: producer.epoch });
    }
    Ok(())
}
