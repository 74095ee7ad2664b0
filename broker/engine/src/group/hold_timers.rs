//! Decides when a [hold](super::hold) takes its next step. This state is not in the log: after a load, the members must sync again.
//!
//! A timer checks each group, so that the cost of a heartbeat does not grow with the members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{CollectBTree, TopicPartition, limits};

use super::records::HoldPhase;
use super::request::FetchOffsets;
use super::state::Group;
use super::{Partitions, Topics};
use crate::Time;
use crate::mutant::{self, Mutant};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A share partition is paused or reset only after this time without members. By then fetches with the usual wait have ended, and its
/// leader checks the stored state before the next one.
const SHARE_IDLE_TIME: Duration = limits::SHARE_RECHECK_AFTER.saturating_mul(2);
/// How long a reset waits for the members to fetch the new offsets. A program that stores its offsets elsewhere never does.
const FETCH_TIME_MAX: Duration = Duration::from_secs(10);
/// How many written resets of all groups are remembered. A client that waits for a reset asks five times a second.
const WRITTEN_RESETS_MAX: usize = 256;

static NO_PARTITIONS: Partitions = Partitions::new();

/// The holds that wait for their members.
#[derive(Debug, Default)]
pub(super) struct HoldTimers {
    groups: BTreeMap<Arc<str>, HoldProgress>,
    due: BTreeSet<(Time, Arc<str>)>,
    /// The assigned partitions whose new offsets no member had fetched when a group's last hold ended.
    ended_unfetched: BTreeMap<Arc<str>, Partitions>,
    /// The groups and ids of the last written resets. A group stores only one id, which the next reset replaces.
    written_resets: VecDeque<(Arc<str>, u64)>,
}

#[derive(Debug, Default)]
struct HoldProgress {
    /// The classic members and share members that have received an assignment of this phase.
    synced: BTreeSet<Arc<str>>,
    /// The classic members that have sent a heartbeat after that assignment.
    confirmed: BTreeSet<Arc<str>>,
    /// The time at which the last member gave up its withheld partitions.
    revoked_at: Option<Time>,
    /// The time at which the last member got its partitions back.
    assigned_at: Option<Time>,
    /// The moved partitions whose new offsets their members have not fetched.
    unfetched: Partitions,
    due: Time,
}

/// The next step of a hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HoldStep {
    /// A classic group needs another generation, in which its members report or lose their partitions.
    Rebalance,
    FinishRevoking,
    FinishAssigning,
}

impl HoldTimers {
    /// Begins to wait for the members in the group's stored phase, or forgets a group that waits for none.
    pub(super) fn restart(&mut self, now: Time, id: &Arc<str>, group: Option<&Group>, topics: &Topics) {
        // A later reset or a pause must not end the protection of an earlier reset.
        let mut unfetched = Partitions::new();
        if let Some(progress) = self.groups.remove(id) {
            self.due.remove(&(progress.due, id.clone()));
            unfetched = progress.unfetched;
        }
        if let Some(group) = group
            && group.hold.as_ref().is_some_and(|hold| hold.phase != HoldPhase::Paused)
        {
            unfetched.extend(group.moved_without_member(topics));
            self.groups.insert(id.clone(), HoldProgress { due: now, unfetched, ..HoldProgress::default() });
            self.due.insert((now, id.clone()));
        }
    }

    /// Like [`HoldTimers::restart`], for a new coordinator. It cannot know which members have fetched, so every moved partition counts as
    /// unfetched.
    pub(super) fn on_loaded(&mut self, now: Time, id: &Arc<str>, group: &Group, topics: &Topics) {
        self.restart(now, id, Some(group), topics);
        if let Some(progress) = self.groups.get_mut(id) {
            progress.unfetched.extend(group.written_partitions());
        }
    }

    pub(super) fn is_waiting(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    pub(super) fn on_synced(&mut self, group: &str, member: &Arc<str>) {
        if let Some(progress) = self.groups.get_mut(group) {
            progress.synced.insert(member.clone());
        }
    }

    pub(super) fn on_classic_heartbeat(&mut self, group: &str, member: &Arc<str>) {
        if let Some(progress) = self.groups.get_mut(group).filter(|it| it.synced.contains(member)) {
            progress.confirmed.insert(member.clone());
        }
    }

    /// Counts the partitions that the fetch names, and that its sender has as a member. A lag monitor's fetch moves no member.
    /// Returns the partitions that were unfetched until now.
    pub(super) fn on_fetch(
        &mut self,
        fetch: &FetchOffsets,
        group: &Group,
        topics: &Topics,
    ) -> Vec<TopicPartition> {
        let Some(progress) = self.groups.get_mut(&fetch.group) else { return Vec::new() };
        let (Some(fetcher), Some(named)) = (&fetch.fetcher, &fetch.partitions) else { return Vec::new() };
        if !named.iter().any(|id| progress.unfetched.contains(id)) {
            return Vec::new();
        }

        let members = group.members_matching(fetcher);
        let held = members.flat_map(|member| group.held_partitions(member, topics)).collect_set();
        let mut fetched = Vec::new();
        for id in named {
            if held.contains(id) && progress.unfetched.remove(id) {
                fetched.push(*id);
            }
        }
        fetched
    }

    pub(super) fn on_reset_written(&mut self, group: &Arc<str>, reset: u64) {
        if self.written_resets.len() == WRITTEN_RESETS_MAX {
            self.written_resets.pop_front();
        }
        self.written_resets.push_back((group.clone(), reset));
    }

    pub(super) fn written_resets(&self, group: &str) -> Vec<u64> {
        self.written_resets.iter().filter(|(id, _)| **id == *group).map(|(_, reset)| *reset).collect()
    }

    pub(super) fn unfetched(&self, group: Option<&Arc<str>>) -> &Partitions {
        group.and_then(|id| self.groups.get(id)).map_or(&NO_PARTITIONS, |progress| &progress.unfetched)
    }

    pub(super) fn ended_unfetched(&self, group: &str) -> &Partitions {
        self.ended_unfetched.get(group).unwrap_or(&NO_PARTITIONS)
    }

    /// Forgets the outcome of a group's last hold once the group has another hold, or no members.
    pub(super) fn on_group_changed(&mut self, id: &str, group: Option<&Group>) {
        if group.is_none_or(|group| group.hold.is_some() || group.member_count() == 0) {
            self.ended_unfetched.remove(id);
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.due.first().map(|(due, _)| *due)
    }

    pub(super) fn overdue_group(&self, now: Time) -> Option<Arc<str>> {
        self.due.first().filter(|(due, _)| *due <= now).map(|(_, group)| group.clone())
    }

    /// Returns the step that is due, and schedules the next check. `is_settled` says whether a classic group is stable, and all its
    /// members have fetched their assignments.
    pub(super) fn next_step(
        &mut self,
        now: Time,
        id: &Arc<str>,
        group: &Group,
        topics: &Topics,
        is_settled: bool,
    ) -> Option<HoldStep> {
        let progress = self.groups.get_mut(id)?;
        self.due.remove(&(progress.due, id.clone()));
        progress.due = now + CHECK_INTERVAL;
        self.due.insert((progress.due, id.clone()));
        if progress.synced.len() > group.member_count() {
            progress
                .synced
                .retain(|it| group.classic().contains_key(it) || group.native().members.contains_key(it));
            progress.confirmed.retain(|it| progress.synced.contains(it));
        }
        let is_awaited = progress.awaited(group, topics).next().is_some();
        if !group.is_withholding() {
            if is_awaited || (group.is_classic() && !is_settled) {
                progress.assigned_at = None;
                return None;
            }
            let is_overdue = now.since(*progress.assigned_at.get_or_insert(now)) >= FETCH_TIME_MAX;
            let assigned = group.assigned_to_kafka_members(topics);
            if !progress.unfetched.is_disjoint(&assigned) {
                if !is_overdue {
                    return None;
                }
                let unfetched = progress.unfetched.intersection(&assigned).copied().collect_set();
                self.ended_unfetched.insert(id.clone(), unfetched);
            }
            return Some(HoldStep::FinishAssigning);
        }
        if is_awaited {
            progress.revoked_at = None;
            return is_settled.then_some(HoldStep::Rebalance);
        }
        if progress.unconfirmed(group).next().is_some() {
            return None;
        }
        let idle_for = now.since(*progress.revoked_at.get_or_insert(now));
        let is_unstable = group.has_unstable_reset() && !mutant::is_on(Mutant::StableBeforeReset);
        (!is_unstable && (!group.is_share() || idle_for >= SHARE_IDLE_TIME))
            .then_some(HoldStep::FinishRevoking)
    }

    /// Returns the members for which the hold waits.
    pub(super) fn awaited(&self, id: &str, group: &Group, topics: &Topics) -> Vec<Arc<str>> {
        let Some(progress) = self.groups.get(id) else { return Vec::new() };
        let awaited = Vec::from_iter(progress.awaited(group, topics).cloned());
        if awaited.is_empty() { progress.unconfirmed(group).cloned().collect() } else { awaited }
    }
}

impl HoldProgress {
    /// Returns the classic members that may not have applied the assignment that a reset has sent them.
    ///
    /// kafka-python 3 discards an assignment that arrives between two polls, and joins again. If it then got its partitions back, it would
    /// keep its old positions. It sends no heartbeat until it has accepted an assignment.
    fn unconfirmed<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Arc<str>> {
        let has_reset = group.hold.as_ref().is_some_and(|hold| {
            hold.pending_reset().is_some() || (hold.phase == HoldPhase::Revoking && hold.pause.is_none())
        });
        let is_needed = has_reset && !mutant::is_on(Mutant::SyncBeforeReset);
        self.synced
            .difference(&self.confirmed)
            .filter(move |it| is_needed && group.classic().contains_key(*it))
    }

    fn awaited<'a>(
        &'a self,
        group: &'a Group,
        topics: &'a Topics,
    ) -> Box<dyn Iterator<Item = &'a Arc<str>> + 'a> {
        if group.is_withholding() {
            return Box::new(group.revoking_members(&self.synced, topics));
        }
        Box::new(group.native().members.keys().filter(|member| match group.is_share() {
            true => !self.synced.contains(*member),
            false => !group.has_reached_target(member),
        }))
    }
}
