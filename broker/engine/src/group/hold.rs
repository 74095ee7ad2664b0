//! Pauses a running group, and moves it to other offsets.
//!
//! Clients read committed offsets only when they get a partition. So the coordinator withholds the partitions, writes the offsets once no
//! member has them, and assigns again.
//!
//! ```text
//!                       ┌──────────── a new coordinator, if members have moved partitions ──────────┐
//!                       ▼                                                                           │
//!  pause, reset ──► Revoking ── no member has a withheld partition: the offsets are written ──► Assigning ──► no hold
//!                       ▲                               │ if paused                                 ▲
//!                       └───────── reset ─────────── Paused ─────────────── resume ─────────────────┘
//! ```
//! Members see only ordinary rebalances, so none gets an error that it could treat as fatal, and their commits on revocation count. The
//! coordinator removes the withheld partitions from its own targets, and from the assignment that a classic leader sends.
//!
//! Each step is one append, so a new coordinator continues from the stored phase. Only if members have got moved partitions back does it
//! return to `Revoking`, because the log does not say whether they have fetched the new offsets. `hold_timers` decides when a step is due.
//! `stale_commits` protects the new offsets, `deleted_offsets` a reset that deletes offsets, and `first_offsets` the partitions that
//! have none.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::{CollectBTree, Offset, Timestamp, TopicPartition, command, sentence};

use super::classic::subscription::{self, CONSUMER_PROTOCOL_TYPE, FAUST_ASSIGNOR, STREAMS_ASSIGNOR};
use super::error::Result;
use super::offsets::check_offset_count;
use super::records::{CommittedOffset, Hold, HoldPhase, LastReset, LiveReset, MemberKind, Pause, Record};
use super::request::{HoldAction, HoldRequest, ResetOffsets};
use super::state::{Group, positions_bytes};
use super::{CoordinatorError, GroupUpdate, Groups, Partitions, Topics};
use crate::mutant::{self, Mutant};

const OTHER_RESET_RUNS: &str = "a reset of other partitions has not finished; wait for it";

/// The client ids of the consumers that Kafka Connect runs for its sinks begin with this.
const CONNECT_CLIENT_PREFIX: &str = "connector-consumer-";

/// The source of a request for a hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Initiator {
    Client,
    /// The coordinator moves the group, because a topic was undeleted or created again.
    Coordinator,
}

impl Groups {
    /// Stores the group's next hold. Returns no records for a repeated request. The caller must rebalance a classic group.
    pub(super) fn decide_hold(
        &mut self,
        now: Timestamp,
        request: HoldRequest,
        initiator: Initiator,
    ) -> Result<Vec<Record>> {
        let HoldRequest { group, principal: by, action, starts } = request;
        let state = self.existing_group(&group)?;
        let mut hold = state.hold.as_deref().cloned().unwrap_or_default();
        let paused_at = hold.pause.as_ref().map(|pause| pause.at);
        let follows_undeletion = hold.pending_reset().is_some_and(|reset| reset.by.is_none());
        let mut undone = None;
        match action {
            HoldAction::Pause if hold.pause.is_some() => return Ok(Vec::new()),
            HoldAction::Pause => {
                state.check_can_hold(&group)?;
                (hold.phase, hold.pause) = (HoldPhase::Revoking, Some(Pause { by, at: now }));
            }
            HoldAction::Resume if hold.pause.is_none() => return Ok(Vec::new()),
            HoldAction::Resume => {
                hold.pause = None;
                // Earlier resets during the pause may have moved any partition.
                if let Some(reset) = hold.reset.as_mut().filter(|reset| reset.is_applied) {
                    reset.positions.extend(state.positions(state.offsets.keys()));
                }
            }
            HoldAction::CancelReset { id } if hold.pending_reset().is_none_or(|it| it.id != id) => {
                return Ok(Vec::new());
            }
            // The members may have committed their positions in the newcomer.
            HoldAction::CancelReset { .. } if follows_undeletion => {
                let why = "it is returning to its offsets in a topic that was undeleted or created again; wait for that";
                return Err(CoordinatorError::CannotHold { group, why: why.into() });
            }
            HoldAction::CancelReset { .. } => hold.reset = None,
            HoldAction::Reset { id, .. } if state.has_reset(id) => return Ok(Vec::new()),
            HoldAction::Reset { id, is_skip, is_partial_undo, offsets, forget } => {
                state.check_can_hold(&group)?;
                let request = ResetOffsets {
                    group: group.clone(),
                    offsets,
                    forget,
                    is_partial_undo,
                    principal: by.clone(),
                };
                self.check_reset(&request)?;
                let positions = request.positions();
                if hold
                    .pending_reset()
                    .is_some_and(|it| it.positions.keys().any(|id| !positions.contains_key(id)))
                {
                    let why = if hold.pause.is_some() || follows_undeletion {
                        OTHER_RESET_RUNS.into()
                    } else {
                        sentence!("{OTHER_RESET_RUNS}, or cancel it with '{}'", command!("group resume"))
                    };
                    return Err(CoordinatorError::CannotHold { group, why });
                }
                let new_shares = positions.keys().filter(|id| !state.shares.contains_key(id)).count();
                check_offset_count(state.shares.len() + new_shares)?;
                // The last reset has as many positions.
                self.check_quota(&group, &by, 2 * positions_bytes(&positions))?;
                hold.phase = HoldPhase::Revoking;
                if is_partial_undo {
                    undone = state
                        .last_reset
                        .clone()
                        .map(|last| LastReset { id: LastReset::id_during_undo(id), ..*last });
                }
                let by = (initiator == Initiator::Client).then_some(by);
                if !state.is_share() {
                    hold.earlier = state.written_partitions().collect_set();
                }
                hold.reset = Some(LiveReset { id, by, is_skip, is_applied: false, positions });
            }
        }
        if hold.pause.is_none() && hold.pending_reset().is_none() {
            hold.phase = HoldPhase::Assigning;
        }
        let mut change = GroupUpdate::of(self, &group, now);
        change.store_first_offsets(&starts, paused_at);
        if let Some(undone) = undone {
            change.put_last_reset(undone);
        }
        change.put_hold(Some(hold));
        change.reassign();
        Ok(change.finish())
    }

    /// Ends the phase `Revoking`, and writes the offsets of its reset. The caller must rebalance a classic group that is not paused.
    pub(super) fn finish_revoking(&mut self, now: Timestamp, group: &Arc<str>) -> Vec<Record> {
        let mut change = GroupUpdate::of(self, group, now);
        let mut hold = change.state().hold.as_deref().cloned().unwrap_or_default();
        if let Some(reset) = hold.reset.as_mut().filter(|reset| !reset.is_applied) {
            change.apply_reset(reset);
            reset.is_applied = true;
        }
        let is_paused = hold.pause.is_some();
        hold.phase = if is_paused { HoldPhase::Paused } else { HoldPhase::Assigning };
        change.put_hold(Some(hold));
        if !is_paused {
            change.reassign();
        }
        change.finish()
    }

    /// Takes a written reset's partitions from Kafka's members once more, so that they fetch the offsets from this coordinator. The offsets
    /// stay as they are. Returns no records if no such member has a moved partition. The caller must rebalance a classic group.
    pub(super) fn revoke_again(&mut self, now: Timestamp, group: &Arc<str>) -> Vec<Record> {
        let Some(state) = self.group(group) else { return Vec::new() };
        let Some(hold) = state.hold.as_deref().filter(|hold| hold.phase == HoldPhase::Assigning) else {
            return Vec::new();
        };
        let assigned = state.assigned_to_kafka_members(&self.topics);
        if !state.written_partitions().any(|id| assigned.contains(&id))
            || state.check_can_hold(group).is_err()
        {
            return Vec::new();
        }

        let mut hold = Hold { phase: HoldPhase::Revoking, ..hold.clone() };
        hold.earlier.retain(|id| !state.may_have_fetched_no_offset(id));
        if let Some(reset) = &mut hold.reset {
            reset.positions.retain(|id, _| !state.may_have_fetched_no_offset(id));
        }
        let mut change = GroupUpdate::of(self, group, now);
        change.put_hold(Some(hold));
        change.reassign();
        change.finish()
    }

    /// Ends the phase `Assigning`.
    pub(super) fn finish_assigning(&mut self, now: Timestamp, group: &Arc<str>) -> Vec<Record> {
        let mut change = GroupUpdate::of(self, group, now);
        change.remove_fetch_marks();
        change.put_hold(None);
        change.finish()
    }
}

impl Hold {
    /// Returns the reset whose offsets are not written yet.
    pub fn pending_reset(&self) -> Option<&LiveReset> {
        self.reset.as_ref().filter(|reset| !reset.is_applied)
    }

    /// Returns the partitions of the hold's resets. A partition can occur twice.
    fn moved_partitions(&self) -> impl Iterator<Item = &TopicPartition> {
        self.reset.iter().flat_map(|reset| reset.positions.keys()).chain(&self.earlier)
    }

    /// Returns whether one of the hold's resets has this partition.
    pub(super) fn moves(&self, partition: &TopicPartition) -> bool {
        self.earlier.contains(partition)
            || self.reset.as_ref().is_some_and(|it| it.positions.contains_key(partition))
    }
}

impl Group {
    pub(super) fn is_withholding(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.phase != HoldPhase::Assigning)
    }

    /// Returns whether no member may get this partition.
    pub(super) fn withholds(&self, partition: &TopicPartition) -> bool {
        self.is_withholding()
            && self.hold.as_ref().is_some_and(|hold| hold.pause.is_some() || hold.moves(partition))
    }

    /// Returns the partitions whose offsets the hold has written or deleted, unless their members may have found no offset.
    pub(super) fn written_partitions(&self) -> impl Iterator<Item = TopicPartition> {
        let written = self.hold.iter().flat_map(|hold| {
            let applied = hold.reset.iter().filter(|reset| reset.is_applied);
            applied.flat_map(|reset| reset.positions.keys()).chain(&hold.earlier)
        });
        written.filter(|id| !self.may_have_fetched_no_offset(id)).copied()
    }

    /// Returns whether an open transaction can still replace an offset of the pending reset.
    pub(super) fn has_unstable_reset(&self) -> bool {
        let reset = self.hold.as_ref().and_then(|hold| hold.pending_reset());
        reset.is_some_and(|reset| self.pending.iter().any(|(id, ..)| reset.positions.contains_key(&id)))
    }

    /// Returns the members that may still read a withheld partition.
    ///
    /// Classic members and those of share groups do not acknowledge a revocation, so they must be among the `synced` ones, which
    /// have received an assignment without withheld partitions. Some clients keep their position if a rebalance gives a partition back.
    pub(super) fn revoking_members<'a>(
        &'a self,
        synced: &'a BTreeSet<Arc<str>>,
        topics: &'a Topics,
    ) -> impl Iterator<Item = &'a Arc<str>> {
        let classic = self.classic().iter().filter(|(_, it)| self.is_classic() && it.assignment.is_some());
        classic.map(|(id, _)| id).chain(self.native().members.keys()).filter(move |member| {
            let needs_sync = self.is_share() || self.classic().contains_key(*member);
            let has_withheld = || self.held_partitions(member, topics).iter().any(|id| self.withholds(id));
            (needs_sync && !synced.contains(*member) && !mutant::is_on(Mutant::SyncBeforeReset))
                || (has_withheld() && !mutant::is_on(Mutant::RevokeBeforeReset))
        })
    }

    /// Returns whether the assignment that a classic member gets now has a withheld partition.
    pub(super) fn assigns_withheld(&self, member: &str, topics: &Topics) -> bool {
        self.assigned_partitions(member, topics).iter().any(|id| self.withholds(id))
    }

    /// Returns the partitions that a reset has moved, and that no member has got back yet.
    pub(super) fn moved_without_member(&self, topics: &Topics) -> Partitions {
        let assigning = self.hold.as_ref().filter(|hold| hold.phase == HoldPhase::Assigning);
        let Some(hold) = assigning else { return Partitions::new() };
        let assigned = self.assigned_to_kafka_members(topics);
        hold.moved_partitions().filter(|id| !assigned.contains(id)).copied().collect_set()
    }

    /// Returns the partitions of classic members and of those with Kafka's consumer protocol.
    pub(super) fn assigned_to_kafka_members(&self, topics: &Topics) -> Partitions {
        let consumers =
            self.native().members.iter().filter(|(_, member)| member.kind == MemberKind::Consumer);
        let members = self.classic().keys().chain(consumers.map(|(id, _)| id));
        members.flat_map(|member| self.assigned_partitions(member, topics)).collect_set()
    }

    pub(super) fn assigned_partitions(&self, member: &str, topics: &Topics) -> Partitions {
        if !self.is_classic() {
            return self.current_assignment(member).assigned.clone();
        }
        let assignment = self.classic().get(member).and_then(|member| member.assignment.as_ref());
        assignment.and_then(|it| subscription::decode_partitions(it, topics)).unwrap_or_default()
    }

    /// Returns a member's assignment, and the partitions that it is still revoking.
    pub(super) fn held_partitions(&self, member: &str, topics: &Topics) -> Partitions {
        let mut held = self.assigned_partitions(member, topics);
        held.extend(&self.current_assignment(member).revoking);
        let classic = self.classic().get(member).zip(self.classic_protocol());
        let metadata = classic.and_then(|(it, protocol)| {
            it.metadata(&protocol.protocol).or(it.protocols.first().map(|first| &first.metadata))
        });
        held.extend(
            metadata
                .and_then(|it| subscription::decode_subscription(it, topics))
                .into_iter()
                .flat_map(|it| it.owned),
        );
        held
    }

    fn has_reset(&self, id: u64) -> bool {
        self.hold.iter().flat_map(|hold| &hold.reset).any(|reset| reset.id == id)
            || self.last_reset.as_ref().is_some_and(|reset| reset.id == id)
    }

    fn check_can_hold(&self, group: &Arc<str>) -> Result<()> {
        let protocol = self.classic_protocol();
        let classic = self.classic().values().map(|member| &member.client);
        let mut clients = classic.chain(self.native().members.values().map(|member| &member.client));
        let has_assignor = |name: &str| {
            protocol.is_some_and(|it| *it.protocol == *name)
                || self.classic().values().any(|member| member.metadata(name).is_some())
        };

        let why = if has_assignor(STREAMS_ASSIGNOR) {
            "Kafka Streams keeps state that must fit its offsets; stop it, and use kafka-streams-application-reset"
        } else if has_assignor(FAUST_ASSIGNOR) {
            "Faust's workers exit if the coordinator changes their assignment; stop them first"
        } else if protocol.is_some_and(|it| *it.protocol_type != *CONSUMER_PROTOCOL_TYPE) {
            "its members are not consumers"
        } else if clients.any(|client| client.starts_with(CONNECT_CLIENT_PREFIX)) {
            "Kafka Connect keeps state that must fit its offsets; pause or stop the connector through its own API"
        } else {
            return Ok(());
        };
        Err(CoordinatorError::CannotHold { group: group.clone(), why: why.into() })
    }
}

impl GroupUpdate<'_> {
    pub(super) fn put_hold(&mut self, hold: Option<Hold>) {
        let value = hold.map(|hold| Box::new(Hold { lacks_fetch_marks: false, ..hold }));
        self.add(Record::Hold { group: self.id.clone(), value });
    }

    fn reassign(&mut self) {
        if !self.state().native().members.is_empty() {
            self.start_generation();
        }
    }

    fn apply_reset(&mut self, reset: &LiveReset) {
        let existing = reset.positions.iter().filter(|(id, _)| self.groups.topics.has_partition(**id));
        let existing = existing.map(|(id, position)| (*id, *position)).collect_map();
        let previous = self.state().positions(existing.keys());
        for (partition, position) in existing {
            match position {
                Some(_) if reset.is_skip && previous[&partition] >= position => {}
                Some(start) if self.state().is_share() => self.store_share_start(partition, start),
                None if self.state().is_share() => self.put_share(partition, None),
                Some(_) if reset.by.is_none() && previous[&partition] == position => {
                    self.renew_offset(partition)
                }
                Some(Offset::ZERO) if reset.by.is_none() => {
                    self.store_offset(partition, CommittedOffset::start(Offset::ZERO, self.now, false))
                }
                Some(offset) => self.store_offset(partition, CommittedOffset::at(offset, self.now)),
                None => self.remove_offset(partition),
            }
        }

        // The offsets before the coordinator's reset are positions in another topic, so an undo must not restore them.
        let Some(by) = reset.by.clone() else { return };
        let is_partial_undo = self
            .state()
            .last_reset
            .as_ref()
            .is_some_and(|last| last.id == LastReset::id_during_undo(reset.id));
        let applied = LastReset { id: reset.id, by, at: self.now, previous };
        self.put_last_reset(self.state().last_reset_after(applied, is_partial_undo));
    }
}
