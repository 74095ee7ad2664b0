//! Tracks the leader that this node follows.
//!
//! The leader's appends name a new leader before this node has stored that leader's vote, which takes long on a slow disk.

use quire_host::metadata_log::Quorum;
use quire_protocol::BrokerId;
use quire_protocol::sync::lock;

use super::types::Vote;
use super::{Node, RaftMetadata};

#[derive(Debug, Default)]
pub(super) struct Following {
    /// The highest vote in any append, which openraft may still be storing.
    leader: Option<Vote>,
}

impl RaftMetadata {
    /// Returns the receiver of this broker's heartbeats. `quorum` shows a new leader only once its vote is stored, which can take
    /// longer than a session.
    pub(crate) fn newest_controller(&self, quorum: &Quorum) -> Option<BrokerId> {
        if quorum.has_failed {
            return None;
        }
        let announced = lock(&self.node.following).leader.filter(|vote| vote.leader_id().term >= quorum.term);
        let announced = announced.and_then(|vote| quorum.voters.get(&vote.leader_id().voted_for).copied());
        announced.or(quorum.leader.map(|(_, broker)| broker))
    }
}

impl Node {
    /// Returns the vote of the leader of `term`, if this node follows that leader, or is that leader.
    pub(super) fn leader_of(&self, term: u64) -> Option<Vote> {
        let announced = lock(&self.following).leader;
        let mut known = announced.into_iter().chain([self.metrics().vote]);
        known.find(|vote| vote.committed && vote.leader_id().term == term)
    }

    pub(super) fn record_leader(&self, vote: Vote) {
        let mut following = lock(&self.following);
        if following.leader.is_none_or(|known| known < vote) {
            following.leader = Some(vote);
        }
    }
}
