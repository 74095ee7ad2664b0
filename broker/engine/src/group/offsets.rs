//! Commits, fetches, resets, deletes and expires offsets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{
    CollectBTree, Offset, Timestamp, TopicId, TopicPartition, group_name, limits, sent_letters,
};

use super::assignment::Assignor;
use super::classic::subscription;
use super::error::Result;
use super::heartbeat::too_many_error;
use super::pending::Transaction;
use super::records::{CommittedOffset, Generation, GroupRecord, Phase, Protocol, Record};
use super::request::{
    Commit, CommitOutcome, DeleteOffsets, DeleteOutcome, FetchOffsets, MemberRef, OffsetChange,
    OffsetToCommit, ResetOffsets, Response,
};
use super::undeleted::is_recent;
use super::{CoordinatorError, GroupUpdate, Groups, Partitions, Topics};
use crate::mutant::{self, Mutant};

impl Groups {
    pub(super) fn commit(
        &mut self,
        now: Timestamp,
        mut request: Commit,
        transaction: Option<Transaction>,
        unfetched: &Partitions,
    ) -> Result<(Vec<Record>, Response)> {
        request.check_group_name()?;
        check_offset_count(request.offsets.len())?;
        let is_kafka_transaction = transaction.is_some() && request.may_rewind;
        let has_members = self.group(&request.group).is_some_and(|state| state.member_count() > 0);
        // Kafka ignores the member id of a commit without a generation while the group has no members.
        request
            .sender
            .take_if(|sender| is_kafka_transaction && !has_members && sender.epoch < Generation::JOIN_EPOCH);
        let is_classic =
            self.groups.get(&request.group).zip(request.sender.as_ref()).is_some_and(|(state, sender)| {
                state.classic().contains_key(&sender.member)
                    || !state.native().members.contains_key(&sender.member)
            });
        let is_consumer =
            request.sender.as_ref().is_some_and(|it| self.is_consumer(&request.group, &it.member));
        if request.may_rewind && request.sender.is_some() {
            // Kafka's clients get different errors for an unknown group and an unknown member.
            self.existing_group(&request.group)?;
        }
        let sender_check = match &request.sender {
            Some(sender) if is_classic => self.check_classic_sender(&request, sender, transaction),
            Some(sender) if is_consumer => self.check_consumer_commit(&request, sender),
            Some(sender) => self.check_sender(&request.group, sender),
            None if is_kafka_transaction && has_members => Ok(()),
            None => self.check_empty_or_new(&request.group, &request.principal),
        };
        let discarded =
            self.discarded_partitions(&request, transaction.is_some(), sender_check, unfetched)?;

        // Kafka's members may commit any partition.
        let owner =
            request.sender.as_ref().filter(|_| !is_classic && !is_consumer).map(|sender| &sender.member);
        let mut change = GroupUpdate::of(self, &request.group, now);
        let outcomes = request.offsets.iter().map(|offset| match discarded.contains(&offset.partition) {
            true => (offset.partition, CommitOutcome::Accepted),
            false => (offset.partition, change.commit_offset(&request, owner, transaction, offset)),
        });
        let response = Response::Commit(outcomes.collect());
        Ok((change.finish(), response))
    }

    pub(super) fn fetch_offsets(&self, request: &FetchOffsets) -> Vec<(TopicPartition, CommittedOffset)> {
        let Some(state) = self.groups.get(&request.group) else { return Vec::new() };
        let known = |id: &TopicPartition| Some((*id, state.offsets.get(id)?.clone()));
        match &request.partitions {
            Some(partitions) => {
                let starts = request.fetcher.iter().flat_map(|fetcher| state.starts_for(fetcher, partitions));
                partitions.iter().filter_map(known).chain(starts).collect()
            }
            None => state.offsets.keys().filter_map(known).collect(),
        }
    }

    pub(super) fn reset_offsets(&mut self, now: Timestamp, request: ResetOffsets) -> Result<Vec<Record>> {
        group_name::check(&request.group)?;
        self.check_empty_or_new(&request.group, &request.principal)?;
        self.check_reset(&request)?;
        let mut change = GroupUpdate::of(self, &request.group, now);
        for partition in request.forget {
            change.remove_offset(partition);
        }
        for offset in &request.offsets {
            change.remove_pending_where(offset.partition, |_| true);
            change.store_offset(offset.partition, offset.to_committed(now));
        }
        Ok(change.finish())
    }

    /// Checks a reset's offsets, and the limits that they count against.
    pub(super) fn check_reset(&self, request: &ResetOffsets) -> Result<()> {
        check_offset_count(request.offsets.len())?;
        for offset in &request.offsets {
            if !self.topics.has_partition(offset.partition) {
                return Err(CoordinatorError::Invalid(
                    "cannot reset the offset of a partition that does not exist",
                ));
            }
            if offset.offset > Offset::MAX {
                return Err(CoordinatorError::Invalid("an offset is at most 9223372036854775807"));
            }
            if offset.metadata.len() > limits::COMMIT_METADATA_BYTES_MAX {
                let (given, max) = (offset.metadata.len(), limits::COMMIT_METADATA_BYTES_MAX);
                return Err(CoordinatorError::TooLong { what: "text beside an offset", given, max });
            }
        }
        let kept = self.groups.get(&request.group).map(|state| &state.offsets);
        self.check_count_after_reset(request)?;
        let more = request.offsets.iter().map(|offset| {
            let known =
                kept.and_then(|kept| kept.get(&offset.partition)).map_or(0, CommittedOffset::stored_bytes);
            offset.to_committed(Timestamp::NONE).stored_bytes().saturating_sub(known)
        });
        self.check_quota(&request.group, &request.principal, more.sum())
    }

    /// Checks the number of offsets that a reset leaves. It visits the pending offsets, but not the committed ones.
    fn check_count_after_reset(&self, request: &ResetOffsets) -> Result<()> {
        let Some(state) = self.group(&request.group) else { return Ok(()) };
        let set = request.offsets.iter().map(|offset| offset.partition).collect_set();
        let forgotten = request.forget.iter().filter(|id| !set.contains(id)).collect_set();
        let pending = state.pending.iter().map(|(id, ..)| id).filter(|id| !forgotten.contains(id));
        let added = pending.chain(set).filter(|id| !state.offsets.contains_key(id)).collect_set();
        let removed = forgotten.iter().filter(|id| state.offsets.contains_key(id)).count();
        check_offset_count(state.offsets.len() + added.len() - removed)
    }

    pub(super) fn delete_offsets(
        &mut self,
        now: Timestamp,
        request: &DeleteOffsets,
    ) -> Result<(Vec<Record>, Response)> {
        let state = self.existing_group(&request.group)?;
        let is_consumers = state
            .classic_protocol()
            .is_none_or(|protocol| *protocol.protocol_type == *subscription::CONSUMER_PROTOCOL_TYPE);
        if !is_consumers {
            // Other protocol types have no known subscriptions, so the group must be empty.
            self.existing_empty_group(&request.group)?;
        }
        // A consumer whose metadata is not a subscription may read any topic, so it protects all offsets, as in Kafka.
        let may_read_any = state.classic_protocol().is_some_and(|protocol| {
            state.classic().values().any(|member| !member.has_subscription(protocol))
        });
        let subscribed = state.subscribed_names();
        let subscribed: BTreeSet<TopicId> = subscribed
            .iter()
            .filter_map(|name| self.topics.by_name(name))
            .map(|topic| topic.id)
            .collect_set();
        let mut change = GroupUpdate::of(self, &request.group, now);
        let outcomes = request.partitions.iter().map(|partition| {
            if may_read_any || subscribed.contains(&partition.topic) {
                return (*partition, DeleteOutcome::Subscribed);
            }
            change.remove_offset(*partition);
            (*partition, DeleteOutcome::Deleted)
        });
        let response = Response::OffsetsDeleted(outcomes.collect());
        Ok((change.finish(), response))
    }

    pub(super) fn delete_group(&mut self, now: Timestamp, group: &Arc<str>) -> Result<Vec<Record>> {
        if !self.existing_empty_group(group)?.pending.is_empty() {
            return Err(CoordinatorError::PendingOffsets { group: group.clone() });
        }
        Ok(self.remove_empty_group(now, group))
    }

    /// Removes a group without members, with its offsets.
    pub(super) fn remove_empty_group(&mut self, now: Timestamp, group: &Arc<str>) -> Vec<Record> {
        let mut change = GroupUpdate::of(self, group, now);
        change.drop_orphans();
        let offsets: Vec<TopicPartition> = change.state().offsets.keys().copied().collect();
        offsets.into_iter().for_each(|partition| change.remove_offset(partition));
        change.remove_shares_where(|_, _| true);
        change.remove_group_record();
        change.finish()
    }

    /// Checks the member id, principal and epoch of a native member's commit.
    fn check_sender(&self, group: &Arc<str>, sender: &MemberRef) -> Result<()> {
        let (_, current) = self.member(group, &sender.member)?;
        self.check_principal(group, &sender.member, &sender.principal)?;
        if sender.epoch != current.epoch && !mutant::is_on(Mutant::MemberEpochOnCommit) {
            let member = sender.member.clone();
            return Err(CoordinatorError::StaleMemberEpoch {
                member,
                have: current.epoch,
                given: sender.epoch,
            });
        }
        Ok(())
    }

    /// Checks a classic member's commit. It is accepted while the group waits for rejoins, because members
    /// commit before they revoke. While the group waits for the assignment, no member owns a partition.
    /// A transaction's commit is accepted then too, because its producer does not take part in the rebalance.
    fn check_classic_sender(
        &self,
        Commit { group, offsets, .. }: &Commit,
        sender: &MemberRef,
        transaction: Option<Transaction>,
    ) -> Result<()> {
        self.check_classic_member(group, sender)?;
        let state = self.existing_group(group)?;
        let (have, given) = (state.classic_generation(&sender.member), sender.epoch);
        // Only a mixed group has current assignments.
        let has_held = state.current_assignment(&sender.member).has_held_since(given, offsets);
        if have != given && !has_held && !mutant::is_on(Mutant::GenerationOnCommit) {
            return Err(CoordinatorError::StaleMemberEpoch { member: sender.member.clone(), have, given });
        }
        if transaction.is_none()
            && state.classic_protocol().is_some_and(|protocol| protocol.phase == Phase::Syncing)
        {
            return Err(CoordinatorError::Rebalancing { group: group.clone() });
        }
        Ok(())
    }

    /// Returns how long a group's offsets are kept. Those of sent dead letters never expire, because the letters would be sent again.
    pub(super) fn offsets_retention_of(&self, group: &str) -> Option<Duration> {
        if sent_letters::topic_of(group).is_some() { None } else { self.settings.offsets_retention }
    }

    pub(super) fn check_empty_or_new(&self, group: &Arc<str>, principal: &str) -> Result<()> {
        if self.groups.contains_key(group) {
            return self.existing_empty_group(group).map(|_| ());
        }
        self.check_can_create_group(principal)
    }
}

impl GroupUpdate<'_> {
    fn commit_offset(
        &mut self,
        request: &Commit,
        owner: Option<&Arc<str>>,
        transaction: Option<Transaction>,
        offset: &OffsetToCommit,
    ) -> CommitOutcome {
        // Offsets are stored in 63 bits: a larger one would fail every later load.
        if offset.offset > Offset::MAX {
            return CommitOutcome::OffsetTooLarge;
        }
        if offset.metadata.len() > limits::COMMIT_METADATA_BYTES_MAX {
            return CommitOutcome::MetadataTooLong;
        }
        if !self.groups.topics.has_partition(offset.partition) {
            return CommitOutcome::UnknownPartition;
        }
        let state = self.state();
        if owner.is_some_and(|owner| !state.current_assignment(owner).is_owner_of(&offset.partition)) {
            return CommitOutcome::NotOwned;
        }
        if offset.change == OffsetChange::Remove {
            match transaction {
                None => self.remove_offset(offset.partition),
                Some(transaction)
                    if self.store_pending(transaction, &request.principal, offset.partition, None) => {}
                Some(_) => return CommitOutcome::TooMany,
            }
            return CommitOutcome::Accepted;
        }
        let known = state.offsets.get(&offset.partition);
        let mut value =
            CommittedOffset { is_by_kafka_client: request.may_rewind, ..offset.to_committed(self.now) };
        let more = value.stored_bytes().saturating_sub(known.map_or(0, CommittedOffset::stored_bytes));
        // Within a transaction, a native commit is compared with the transaction's own offset.
        let own = transaction.and_then(|transaction| state.pending.offset_of(transaction, offset.partition));
        let outcome = match own.or(known) {
            Some(_) if request.may_rewind || mutant::is_on(Mutant::CommitForwards) => CommitOutcome::Accepted,
            Some(have) => offset.check_against_committed(have, owner.is_some()),
            None if !state.has_room_for(offset.partition) => CommitOutcome::TooMany,
            None => CommitOutcome::Accepted,
        };
        if outcome.code().is_some() {
            return outcome;
        }
        if let Some(transaction) = transaction {
            let is_stored =
                self.store_pending(transaction, &request.principal, offset.partition, Some(value));
            return if is_stored { outcome } else { CommitOutcome::TooMany };
        }
        if self.groups.check_quota(&self.id, &request.principal, more).is_err() {
            return CommitOutcome::TooMany;
        }
        if let Some(known) = known.filter(|known| self.groups.gives_way_to_source(&offset.partition, known)) {
            // The reset after an undeletion would undo this commit, which must therefore not end the copying.
            if state.awaits_own_reset(&offset.partition) {
                return outcome;
            }
            // The rebalance after an undeletion makes members repeat their offsets. At other times, a repeated offset means that the
            // group has moved here, and must outlast the source's. An operator's reset ends the copying even if it changes nothing.
            let topic = self.groups.topics.topic(offset.partition.topic);
            let undeletion = topic.and_then(|topic| topic.undeletion.as_deref());
            let follows_undeletion = undeletion.is_some_and(|undeletion| is_recent(undeletion, self.now));
            let is_same = known.position() == Some(value.offset) && known.metadata == value.metadata;
            if follows_undeletion && is_same && offset.change == OffsetChange::Set {
                value = CommittedOffset { is_by_kafka_client: false, is_copied: true, ..value };
            }
        }
        // A native commit may have been delayed, so it leaves the pending offsets that are ahead of it.
        let replaces_all = request.may_rewind || outcome != CommitOutcome::Accepted;
        self.remove_pending_where(offset.partition, |pending| {
            replaces_all || !pending.offset.as_ref().is_some_and(|pending| offset.is_behind(pending))
        });
        self.store_offset(offset.partition, value);
        outcome
    }

    pub(super) fn store_offset(&mut self, partition: TopicPartition, value: CommittedOffset) {
        self.create_group_record();
        self.add(Record::Offset { group: self.id.clone(), partition, value: Some(value) });
    }

    /// Creates the group if it does not exist.
    pub(super) fn create_group_record(&mut self) {
        self.create_group_record_of(Protocol::Native);
    }

    pub(super) fn create_group_record_of(&mut self, protocol: Protocol) {
        let (group, now) = (self.id.clone(), self.now);
        if self.state().record.is_none() {
            let record = GroupRecord {
                generation: Generation::JOIN_EPOCH,
                protocol,
                assignor: Assignor::default(),
                created_at: now,
                empty_since: Some(now),
                owner: None,
            };
            self.add(Record::Group { group, value: Some(record) });
        }
    }

    /// Removes a partition's committed offset, its pending ones and its start.
    pub(super) fn remove_offset(&mut self, partition: TopicPartition) {
        self.remove_start(partition);
        self.remove_pending_where(partition, |_| true);
        if self.state().offsets.contains_key(&partition) {
            let group = self.id.clone();
            self.add(Record::Offset { group, partition, value: None });
        }
    }

    pub(super) fn remove_group_record(&mut self) {
        self.remove_starts_where(|_| true);
        self.remove_losses_where(|_| true);
        if self.state().hold.is_some() {
            self.put_hold(None);
        }
        if self.state().last_reset.is_some() {
            self.add(Record::LastReset { group: self.id.clone(), value: None });
        }
        if self.state().record.is_some() {
            let group = self.id.clone();
            self.add(Record::Group { group, value: None });
        }
    }

    /// Removes the offsets of deleted topics, but not of unknown ones: the metadata may be behind.
    pub(super) fn remove_deleted_topics(&mut self, topics: &Topics) {
        self.remove_offsets_where(|topic| topics.is_deleted(topic), |_| true);
        self.remove_shares_where(|id, _| topics.is_deleted(id.topic));
        self.remove_starts_where(|id| topics.is_deleted(id.topic));
        self.remove_losses_where(|id| topics.is_deleted(id.topic));
    }

    /// Removes old offsets of topics that are not in the metadata, and offsets beyond the retention time.
    /// Removes the group after its last offset and loss. Nothing expires while the group has pending offsets or a hold.
    pub(super) fn remove_expired_offsets(&mut self) {
        if !self.state().pending.is_empty() || self.state().hold.is_some() {
            return;
        }
        let (topics, now) = (self.groups.topics.clone(), self.now);
        let is_over = |since: Timestamp, time: Duration| add_duration(since, time) <= now;
        // The metadata may have dropped a topic's deletion before this coordinator took over.
        self.remove_offsets_where(
            |topic| topics.is_unknown(topic),
            |committed| is_over(committed.committed_at, limits::GROUP_EMPTY_RETENTION),
        );
        self.remove_shares_where(|id, it| {
            topics.is_unknown(id.topic) && is_over(it.written_at, limits::GROUP_EMPTY_RETENTION)
        });
        if let Some(retention) = self.groups.settings.offsets_retention {
            self.renew_copied_offsets(|at| is_over(at, retention / 2));
        }
        let state = self.state();
        let empty_since = state.record.as_ref().and_then(|record| record.empty_since);
        let is_empty_for = |time| empty_since.is_none_or(|since| is_over(since, time));
        let retention = self.groups.offsets_retention_of(&self.id);
        if state.member_count() > 0 || !is_empty_for(retention.unwrap_or(limits::GROUP_EMPTY_RETENTION)) {
            return;
        }
        // The retention counts from the commit or from when the last member left, whichever is later.
        if let Some(retention) = retention {
            self.remove_offsets_where(
                |topic| !topics.is_soft_deleted(topic),
                |it| is_over(it.committed_at, retention),
            );
        }
        let state = self.state();
        let has_losses = state.open_losses().iter().any(|(id, _)| !topics.is_unknown(id.topic));
        if state.offsets.is_empty() && state.shares.is_empty() && !has_losses {
            self.remove_group_record();
        }
    }

    /// Removes the offsets that match both the topic filter and the offset filter.
    fn remove_offsets_where(
        &mut self,
        of: impl Fn(TopicId) -> bool,
        which: impl Fn(&CommittedOffset) -> bool,
    ) {
        let state = self.state();
        let partitions = state.committed_topics().filter(|topic| of(*topic));
        let partitions = partitions.flat_map(|topic| state.topic_offsets(topic));
        let forgotten: Vec<_> =
            partitions.filter(|(_, committed)| which(committed)).map(|(id, _)| *id).collect();
        forgotten.into_iter().for_each(|partition| self.remove_offset(partition));
    }
}

impl Commit {
    /// Checks the group id. Kafka's clients may use any that is not too long.
    ///
    /// # Errors
    /// If the group id is not valid.
    pub fn check_group_name(&self) -> Result<()> {
        let check = if self.may_rewind { group_name::check_len } else { group_name::check };
        Ok(check(&self.group)?)
    }
}

impl OffsetToCommit {
    /// Decides whether a native commit replaces the committed offset. See [`Commit`] for the rules.
    fn check_against_committed(&self, have: &CommittedOffset, is_by_member: bool) -> CommitOutcome {
        let named = OffsetChange::Replace { offset: have.offset, committed_at: have.committed_at };
        let replaces = self.change == named || (is_by_member && (have.is_by_kafka_client || have.is_copied));
        if !replaces && self.is_behind(have) {
            CommitOutcome::Behind { committed: have.offset }
        } else if replaces && self.offset < have.offset {
            CommitOutcome::Rewound { from: have.offset }
        } else {
            CommitOutcome::Accepted
        }
    }

    /// Returns whether the group has committed a later position. In one log, leader epochs grow with offsets.
    /// A lower offset in a later leader epoch therefore shows that a truncation or an unclean election
    /// removed the committed position, and is accepted.
    fn is_behind(&self, have: &CommittedOffset) -> bool {
        match (self.leader_epoch, have.leader_epoch) {
            _ if have.negative.is_some() => false,
            (Some(given), Some(known)) if given != known => given < known,
            _ => self.offset < have.offset,
        }
    }

    fn to_committed(&self, now: Timestamp) -> CommittedOffset {
        let (offset, negative) = match self.change {
            OffsetChange::SetNegative(number @ ..0) => (Offset::ZERO, Some(number)),
            _ => (self.offset, None),
        };
        CommittedOffset {
            offset,
            negative,
            leader_epoch: self.leader_epoch,
            metadata: self.metadata.clone(),
            committed_at: now,
            is_by_kafka_client: false,
            is_start: false,
            is_copied: false,
        }
    }
}

pub(super) fn check_offset_count(given: usize) -> Result<()> {
    if given > limits::GROUP_OFFSETS_MAX {
        return Err(too_many_error("offsets", given, limits::GROUP_OFFSETS_MAX));
    }
    Ok(())
}

fn add_duration(since: Timestamp, duration: Duration) -> Timestamp {
    let millis = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
    Timestamp(since.0.saturating_add(millis))
}
