//! A leader's table of its followers.
//!
//! Every append, sync and progress report looks up each follower several times. A partition has few, so the table is a vector.

use quire_protocol::{BrokerId, Offset};

use super::in_sync::FollowerState;
use super::membership::Membership;
use super::progress::Progress;
use crate::Time;
use crate::mutant::{self, Mutant};

/// The replicas other than the leader, in the order of their ids.
#[derive(Debug, Clone, Default)]
pub(super) struct Followers(Vec<Entry>);

#[derive(Debug, Clone)]
struct Entry {
    id: BrokerId,
    /// The broker epoch in the membership.
    broker_epoch: u64,
    state: FollowerState,
}

impl Followers {
    /// Makes the table match a membership. The followers that remain keep their state.
    pub(super) fn update(&mut self, now: Time, leader: BrokerId, membership: &Membership, log_end: Offset) {
        let others = membership.replicas.iter().filter(|(id, _)| **id != leader);
        let entries = others.map(|(id, replica)| {
            let state = self.get(*id).cloned().unwrap_or_else(|| FollowerState::before_follow(now, log_end));
            Entry { id: *id, broker_epoch: replica.broker_epoch, state }
        });
        self.0 = entries.collect();
    }

    pub(super) fn get(&self, id: BrokerId) -> Option<&FollowerState> {
        self.0.iter().find(|entry| entry.id == id).map(|entry| &entry.state)
    }

    pub(super) fn get_mut(&mut self, id: BrokerId) -> Option<&mut FollowerState> {
        self.0.iter_mut().find(|entry| entry.id == id).map(|entry| &mut entry.state)
    }

    /// Returns a follower's progress, if it has followed with its current broker epoch.
    pub(super) fn progress_of(&self, id: BrokerId) -> Option<Progress> {
        let Entry { broker_epoch, state, .. } = self.0.iter().find(|entry| entry.id == id)?;
        let is_current = state.followed_as == Some(*broker_epoch);
        (is_current || mutant::is_on(Mutant::FollowedInEpoch)).then_some(state.progress)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (BrokerId, &FollowerState)> {
        self.0.iter().map(|entry| (entry.id, &entry.state))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (BrokerId, &mut FollowerState)> {
        self.0.iter_mut().map(|entry| (entry.id, &mut entry.state))
    }
}
