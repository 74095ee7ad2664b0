//! Share groups (KIP-932): their members, and the stored state of each share partition.
//!
//! A partition's leader hands out the records ([`crate::share`]), and stores their states here. Its load gets a token, which each
//! write must have. Tokens are random, because a counter would start again when a group is deleted and created again.
//!
//! States do not expire and are not evicted, because a queue that starts again at the log end would skip its backlog.

pub(super) mod assignment;
mod members;
pub(super) mod request;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{
    CollectBTree, LeaderEpoch, Offset, Timestamp, TopicId, TopicPartition, group_name, limits,
};

use super::classic::request::ClassicRequest;
use super::error::Result;
use super::heartbeat::too_many_error;
use super::offsets::check_offset_count;
use super::records::{GivenUp, LossCause, MemberKind, Protocol, Record, ShareRecord, ShareToken};
use super::state::RECORD_OVERHEAD_BYTES;
use super::{CoordinatorError, GroupUpdate, Groups, Request, Response};
use crate::Random;
use crate::mutant::{self, Mutant};
use crate::share::{DeletedRecords, RunDetails, ShareState, StateRun};
use request::{ShareRequest, ShareResponse};

/// Each state counts with at least 16 runs, so that ordinary acknowledgements succeed while the quota is exhausted.
pub(super) const STATE_BYTES_MIN: usize = RECORD_OVERHEAD_BYTES + 16 * size_of::<StateRun>();

impl Groups {
    pub(super) fn decide_share(
        &mut self,
        now: Timestamp,
        random: &mut dyn Random,
        request: ShareRequest,
    ) -> Result<(Vec<Record>, Response)> {
        let mut change = GroupUpdate::of(self, request.group(), now);
        let response = match request {
            ShareRequest::Load { partition, leader_epoch, initial, tombstones_to, .. } => {
                let is_chosen =
                    change.state().shares.get(&partition).is_none_or(|known| known.token.is_none());
                let response =
                    change.load_share(partition, leader_epoch, initial, ShareToken(random.next_u64()))?;
                if is_chosen && matches!(response, ShareResponse::Loaded { .. }) {
                    change.accept_removed_tombstones(partition, tombstones_to);
                }
                response
            }
            ShareRequest::Write {
                partition,
                token,
                sequence,
                state,
                given_up,
                deleted,
                tombstones_to,
                ..
            } => {
                let before = change.state().shares.get(&partition).map(|known| known.state.start);
                let passed = before.map(|before| before..state.start);
                let response = change.write_share(partition, token, sequence, state, given_up)?;
                // A repeated or fenced write changes nothing.
                if let Some(passed) = passed
                    && !change.records.is_empty()
                {
                    change.store_share_losses(partition, passed, deleted, tombstones_to);
                }
                response
            }
            ShareRequest::Check { partition, token, .. } => change
                .share_with_token(partition, token)
                .map_or(ShareResponse::Fenced, |_| ShareResponse::Done),
            ShareRequest::Start { starts, epochs, .. } => change.start_shares(starts, &epochs)?,
            ShareRequest::Offsets { .. } => {
                ShareResponse::Offsets(Vec::from_iter(change.state().shares.clone()))
            }
            ShareRequest::Reset { starts, epochs, forget, principal, .. } => {
                change.reset_shares(starts, &epochs, forget, &principal)?
            }
            ShareRequest::DeleteOffsets { group, topics, allows_members } => {
                let topics = topics.collect_set();
                let names = change.groups.existing_group(&group)?.subscribed_names();
                let subscribed = change.groups.topics.ids(&names).collect_set();
                if !allows_members || !subscribed.is_disjoint(&topics) {
                    change.groups.existing_empty_group(&group)?;
                }
                ShareResponse::Deleted(change.remove_shares_where(|id, _| topics.contains(&id.topic)))
            }
        };
        Ok((change.finish(), Response::Share(response)))
    }

    /// Returns the topics that a share group has started or subscribes to. Other groups have none.
    pub fn share_topics(&self, group: &str) -> BTreeSet<TopicId> {
        let Some(state) = self.group(group).filter(|state| state.is_share()) else { return BTreeSet::new() };
        let started = state.shares.keys().map(|id| id.topic);
        started.chain(self.topics.ids(&state.subscribed_names())).collect_set()
    }

    /// Rejects a request that is meant for the other type of group.
    pub(super) fn check_request_type(&self, request: &Request) -> Result<()> {
        let is_share = match request {
            Request::Heartbeat(heartbeat) => heartbeat.kind == MemberKind::Share,
            Request::Share(
                ShareRequest::Load { .. }
                | ShareRequest::Start { .. }
                | ShareRequest::Reset { .. }
                | ShareRequest::DeleteOffsets { .. },
            ) => true,
            // The source no longer has a group that it has deleted, so a removal cannot name the type.
            Request::CopyOffsets(copy) if copy.offsets.iter().all(|(_, offset)| offset.is_none()) => {
                return Ok(());
            }
            Request::CopyOffsets(copy) => copy.is_share,
            Request::Classic(_)
            | Request::Rematch(_)
            | Request::Commit(_)
            | Request::CommitInTransaction(_)
            | Request::ResetOffsets(_)
            | Request::DeleteOffsets(_) => false,
            Request::Share(_)
            | Request::CheckMember { .. }
            | Request::WriteMarker { .. }
            | Request::FetchOffsets(_)
            | Request::FetchStableOffsets(_)
            | Request::RestoreOffsets { .. }
            | Request::Describe { .. }
            | Request::Hold(_)
            | Request::Report { .. }
            | Request::DismissLosses { .. }
            | Request::DeleteGroup { .. }
            | Request::Disconnected(_)
            | Request::List => return Ok(()),
        };
        let Some(group) = request.group() else { return Ok(()) };
        self.check_type(group, is_share).map_err(|error| match request {
            // The classic protocol has no error for a group's type.
            Request::Classic(ClassicRequest::Join(_)) => {
                CoordinatorError::OtherProtocol { group: group.clone(), have: "share".into() }
            }
            Request::Classic(_) => {
                CoordinatorError::UnknownMember { group: group.clone(), member: Arc::default() }
            }
            _ => error,
        })
    }

    /// Checks that a group has this type, or does not exist. A group keeps its type until it is deleted.
    pub(super) fn check_type(&self, group: &Arc<str>, is_share: bool) -> Result<()> {
        if self.group(group).is_some_and(|state| state.is_share() != is_share) {
            return Err(CoordinatorError::WrongType { group: group.clone(), is_share: !is_share });
        }
        Ok(())
    }
}

impl GroupUpdate<'_> {
    /// Replaces a partition's state by a start offset. Creates the share group if it does not exist.
    pub(super) fn store_share_start(&mut self, partition: TopicPartition, start: Offset) {
        self.create_group_record_of(Protocol::Share);
        self.put_share(partition, Some(ShareRecord::starting_at(start, self.now)));
    }

    /// Starts added partitions at offset 0, as far as the limits allow.
    pub(super) fn init_added_shares(&mut self, partitions: Vec<TopicPartition>) {
        for partition in partitions {
            if !self.state().shares.contains_key(&partition) && self.check_new_share().is_ok() {
                self.store_share_start(partition, Offset::ZERO);
            }
        }
    }

    /// Removes the matching states, and returns their topics.
    pub(super) fn remove_shares_where(
        &mut self,
        which: impl Fn(&TopicPartition, &ShareRecord) -> bool,
    ) -> BTreeSet<TopicId> {
        let removed: Vec<_> =
            self.state().shares.iter().filter(|(id, it)| which(id, it)).map(|(id, _)| *id).collect();
        removed.iter().for_each(|partition| self.put_share(*partition, None));
        removed.iter().map(|partition| partition.topic).collect_set()
    }

    fn load_share(
        &mut self,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        initial: Option<Offset>,
        token: ShareToken,
    ) -> Result<ShareResponse> {
        let group = self.groups.existing_group(&self.id)?;
        let known = match group.shares.get(&partition) {
            Some(known) if leader_epoch < known.leader_epoch => {
                return Ok(ShareResponse::Fenced);
            }
            Some(known) => known.clone(),
            // Without this rule, a leader that a deletion has fenced would store the state again.
            None if !group.native().subscribed.contains(partition.topic)
                || !self.groups.topics.has_partition(partition) =>
            {
                return Err(CoordinatorError::NotSubscribed { group: self.id.clone() });
            }
            None => {
                let Some(start) = initial else { return Ok(ShareResponse::NoState) };
                check_start(start)?;
                self.check_new_share()?;
                ShareRecord {
                    written_in: Some(leader_epoch),
                    initial,
                    ..ShareRecord::starting_at(start, self.now)
                }
            }
        };
        let written_in = known.written_in;
        let mut state = known.state.clone();
        let age = known.age(self.now);
        state.change_waits(|wait| wait.saturating_sub(age));

        // A start offset without an epoch refers to the log of the first leader that loads it.
        let record = ShareRecord {
            leader_epoch,
            token: Some(token),
            sequence: 0,
            written_in: written_in.or(Some(leader_epoch)),
            ..known
        };
        self.put_share(partition, Some(record));
        Ok(ShareResponse::Loaded { state, written_in, token })
    }

    /// A partition beyond the limits gets no start offset here. Its load reports the limit.
    fn start_shares(
        &mut self,
        starts: Vec<(TopicPartition, Offset)>,
        epochs: &BTreeMap<TopicPartition, LeaderEpoch>,
    ) -> Result<ShareResponse> {
        self.groups.existing_group(&self.id)?;
        starts.iter().try_for_each(|(_, start)| check_start(*start))?;
        for (partition, start) in starts {
            let is_new = !self.state().shares.contains_key(&partition)
                && self.state().native().subscribed.contains(partition.topic)
                && self.groups.topics.has_partition(partition);
            if is_new && self.check_new_share().is_ok() {
                let written_in = epochs.get(&partition).copied();
                let record = ShareRecord {
                    written_in,
                    initial: Some(start),
                    ..ShareRecord::starting_at(start, self.now)
                };
                self.put_share(partition, Some(record));
            }
        }
        Ok(ShareResponse::Done)
    }

    fn write_share(
        &mut self,
        partition: TopicPartition,
        token: ShareToken,
        sequence: u64,
        mut state: ShareState,
        given_up: u64,
    ) -> Result<ShareResponse> {
        let Some(known) = self.share_with_token(partition, token) else { return Ok(ShareResponse::Fenced) };
        let has_same_runs = (state.start, &state.runs) == (known.state.start, &known.state.runs);
        if sequence <= known.sequence {
            return Ok(if has_same_runs { ShareResponse::Done } else { ShareResponse::Fenced });
        }

        // A renewed lock is no progress. It keeps the state's time, which shows operators that the group has stalled.
        let mut written_at = self.now;
        if has_same_runs && !state.details.is_empty() && known.written_at <= self.now {
            written_at = known.written_at;
            state.change_waits(|wait| wait.saturating_add(known.age(self.now)));
        }
        let added = (given_up > 0).then_some(GivenUp { records: given_up, at: self.now });
        let record = ShareRecord {
            state,
            sequence,
            given_up: known.given_up.into_iter().chain(added).reduce(GivenUp::plus),
            written_at,
            written_in: Some(known.leader_epoch),
            ..*known
        };
        self.check_share_growth(record.stored_bytes().saturating_sub(known.stored_bytes()))?;
        self.put_share(partition, Some(record));
        Ok(ShareResponse::Done)
    }

    /// Stores the losses of a write that has moved the start offset over the offsets `passed`.
    fn store_share_losses(
        &mut self,
        partition: TopicPartition,
        passed: Range<Offset>,
        deleted: Option<DeletedRecords>,
        tombstones_to: Offset,
    ) {
        // The group starts a new mirror at offset 0, wherever the source's log begins.
        let starts_mirror = passed.start == Offset::ZERO && self.groups.topics.is_copying(partition.topic);
        if starts_mirror {
            return self.accept_removed_tombstones(partition, tombstones_to);
        }
        if !passed.is_empty() {
            let kept_from = deleted.as_ref().map_or(passed.start, |deleted| deleted.offsets.end);
            self.add_removed_tombstones(partition, kept_from..tombstones_to);
        }
        if let Some(DeletedRecords { offsets, count }) = deleted.filter(|deleted| !deleted.offsets.is_empty())
        {
            self.add_loss(partition, LossCause::Deleted, offsets, count);
        }
    }

    fn reset_shares(
        &mut self,
        starts: Vec<(TopicPartition, Offset)>,
        epochs: &BTreeMap<TopicPartition, LeaderEpoch>,
        forget: Vec<TopicPartition>,
        principal: &str,
    ) -> Result<ShareResponse> {
        if !self.state().is_share() {
            group_name::check(&self.id)?;
        }
        check_offset_count(starts.len())?;
        self.groups.check_empty_or_new(&self.id, principal)?;
        for (partition, start) in &starts {
            if !self.groups.topics.has_partition(*partition) {
                return Err(CoordinatorError::Invalid(
                    "cannot reset the offset of a partition that does not exist",
                ));
            }
            check_start(*start)?;
        }
        let (shares, forget) = (&self.state().shares, forget.collect_set());
        let kept = shares.keys().filter(|id| !forget.contains(id));
        let count = kept.chain(starts.iter().map(|(id, _)| id)).collect_set().len();
        check_offset_count(count)?;
        self.groups.check_quota(&self.id, principal, count.saturating_sub(shares.len()) * STATE_BYTES_MIN)?;
        self.remove_shares_where(|id, _| forget.contains(id));
        for (partition, start) in starts {
            let written_in = epochs.get(&partition).copied();
            self.create_group_record_of(Protocol::Share);
            self.put_share(
                partition,
                Some(ShareRecord { written_in, ..ShareRecord::starting_at(start, self.now) }),
            );
        }
        Ok(ShareResponse::Done)
    }

    fn share_with_token(&self, partition: TopicPartition, token: ShareToken) -> Option<&ShareRecord> {
        self.state()
            .shares
            .get(&partition)
            .filter(|known| known.token == Some(token) || mutant::is_on(Mutant::ShareWriteFenced))
    }

    fn check_new_share(&self) -> Result<()> {
        let count = self.state().shares.len() + 1;
        if count > limits::GROUP_OFFSETS_MAX {
            return Err(too_many_error("partitions of one share group", count, limits::GROUP_OFFSETS_MAX));
        }
        self.check_share_growth(STATE_BYTES_MIN)
    }

    /// One group's workers may fill only half of its owner's quota, so that they cannot stop the owner's other groups.
    fn check_share_growth(&self, more: usize) -> Result<()> {
        let (state, max) = (self.state(), self.groups.settings.bytes_max / 2);
        if more > 0 && state.bytes + more > max {
            return Err(too_many_error("bytes of one share group", state.bytes + more, max));
        }
        self.groups.check_quota(&self.id, state.owner().map_or("", |owner| owner), more)
    }

    pub(super) fn put_share(&mut self, partition: TopicPartition, value: Option<ShareRecord>) {
        self.add(Record::Share { group: self.id.clone(), partition, value });
    }
}

impl ShareRecord {
    pub(super) fn starting_at(start: Offset, now: Timestamp) -> ShareRecord {
        let state = ShareState::at(start);
        ShareRecord {
            state,
            leader_epoch: LeaderEpoch(0),
            token: None,
            sequence: 0,
            written_at: now,
            written_in: None,
            initial: None,
            given_up: None,
        }
    }

    /// Returns the bytes that this value counts against the quota.
    pub(super) fn stored_bytes(&self) -> usize {
        let errors = self.state.details.iter().flat_map(|details| &details.error).map(|error| error.len());
        let details = self.state.details.len() * size_of::<RunDetails>() + errors.sum::<usize>();
        STATE_BYTES_MIN.max(RECORD_OVERHEAD_BYTES + self.state.runs.len() * size_of::<StateRun>() + details)
    }

    fn age(&self, now: Timestamp) -> Duration {
        Duration::from_millis(now.0.saturating_sub(self.written_at.0).max(0) as u64)
    }
}

fn check_start(start: Offset) -> Result<()> {
    if start > Offset::MAX {
        Err(CoordinatorError::Invalid("an offset is at most 9223372036854775807"))
    } else {
        Ok(())
    }
}
