//! Keeps the commit of an earlier position from undoing a live reset.
//!
//! Kafka's members may commit any partition, and some commit their last record after they have lost its partition. They treat an error as
//! fatal, or repeat the commit once they have the partition back. So a stale commit is acknowledged and discarded, until the partition's
//! member has fetched the new offset. In a transaction it fails, because the transaction's records must not commit without their offsets.

use std::sync::Arc;

use quire_protocol::{CollectBTree, TopicPartition};

use super::error::Result;
use super::records::{Generation, Phase};
use super::request::{Commit, Fetcher, MemberRef};
use super::state::Group;
use super::{CoordinatorError, Groups, Partitions};
use crate::mutant::{self, Mutant};

impl Groups {
    /// Returns the partitions whose offsets are acknowledged without being stored. `sender_check` is the result for a group without a
    /// hold, and `unfetched` has the moved partitions whose new offsets no member has fetched.
    pub(super) fn discarded_partitions(
        &self,
        request: &Commit,
        is_transactional: bool,
        sender_check: Result<()>,
        unfetched: &Partitions,
    ) -> Result<Partitions> {
        let running = self.group(&request.group).filter(|state| state.member_count() > 0);
        let Some((state, hold)) = running.and_then(|state| Some((state, state.hold.as_ref()?))) else {
            return sender_check.map(|()| Partitions::new());
        };
        let stale = self.stale_partitions(state, request, unfetched);
        let may_discard = request.may_rewind && !is_transactional;
        let sender = request.sender.clone().unwrap_or_default();

        // The hold's own rebalances overtake commits too.
        let is_overtaken = may_discard
            && state.classic().contains_key(&sender.member)
            && matches!(
                sender_check,
                Err(CoordinatorError::StaleMemberEpoch { .. } | CoordinatorError::Rebalancing { .. })
            );
        match is_overtaken {
            true if state.still_has_assignment_of(sender.epoch) => {}
            true if !stale.is_empty() => {
                return Ok(request.offsets.iter().map(|offset| offset.partition).collect_set());
            }
            _ => sender_check?,
        }

        // A pause alone moves nothing, so a late commit counts.
        let has_moved_nothing = hold.reset.is_none() && hold.earlier.is_empty() && unfetched.is_empty();
        if has_moved_nothing || mutant::is_on(Mutant::CommitAfterReset) {
            return Ok(Partitions::new());
        }
        if stale.is_empty() || may_discard {
            return Ok(stale);
        }

        // Each protocol gets the error of a commit that a rebalance has overtaken.
        let MemberRef { member, epoch: given, .. } = sender;
        let have = state.generation();
        Err(if self.is_consumer(&request.group, &member) {
            CoordinatorError::StaleConsumerEpoch { member, have, given }
        } else if is_transactional {
            CoordinatorError::StaleMemberEpoch { member, have, given }
        } else {
            CoordinatorError::Rebalancing { group: request.group.clone() }
        })
    }

    /// Returns the commit's withheld or moved partitions in which its sender has no current position.
    fn stale_partitions(&self, state: &Group, request: &Commit, unfetched: &Partitions) -> Partitions {
        let held = match &request.sender {
            Some(sender) => state.held_partitions(&sender.member, &self.topics),
            // Old producers name no member.
            None => {
                let members = state.classic().keys().chain(state.native().members.keys());
                members.flat_map(|member| state.held_partitions(member, &self.topics)).collect_set()
            }
        };
        let is_moved = |id: &TopicPartition| {
            unfetched.contains(id)
                || state.has_fetch_mark(id)
                || state.hold.as_ref().is_some_and(|hold| hold.moves(id))
        };

        let named = request.offsets.iter().map(|offset| offset.partition);
        named
            .filter(|id| state.withholds(id) || is_moved(id))
            .filter(|id| !held.contains(id) || (request.may_rewind && unfetched.contains(id)))
            .collect_set()
    }
}

impl Group {
    /// Returns the members that may have sent a fetch. Connections are not compared, because franz-go joins on a separate one.
    pub(super) fn members_matching<'a>(&'a self, fetcher: &'a Fetcher) -> impl Iterator<Item = &'a Arc<str>> {
        let classic = self.classic().iter().map(|(id, it)| (id, Some(&it.principal), &it.client, &it.host));
        let native = self.native().members.iter();
        let native = native.map(|(id, it)| (id, it.principal.as_ref(), &it.client, &it.host));
        classic.chain(native).filter_map(move |(id, principal, client, host)| {
            let is_sender = match &fetcher.member {
                Some(member) => member == id,
                None => (client, host) == (&fetcher.client, &fetcher.host),
            };
            (is_sender && principal.is_none_or(|principal| *principal == fetcher.principal)).then_some(id)
        })
    }

    /// Returns whether a classic group waits for its leader's assignment, so that no partition has changed hands since `generation`.
    fn still_has_assignment_of(&self, generation: Generation) -> bool {
        let current = self.generation().0;
        self.classic_protocol().is_some_and(|protocol| protocol.phase == Phase::Syncing)
            && (current - 1..=current).contains(&generation.0)
    }
}
