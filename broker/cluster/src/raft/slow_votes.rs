//! Lets an election succeed although a voter takes longer than the election timeout to store its vote.
//!
//! openraft waits one election timeout for a vote, and then asks again in a new term, which the voter must store again. Longer
//! timeouts would slow every failover. So these rules apply only after a vote was late:
//!
//! - The candidate requests its next vote *in advance*, during the pre-vote. Pre-votes repeat in the same term, so the voter may
//!   take any time. The election then requests the same vote again, and only that response counts.
//! - The voter starts no election for a while, because its election timer ran while it stored the vote.
//! - The voter does not store that its candidate has won. Raft needs only the term and the candidate.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::Timing;
use super::types::Vote;

/// The state that the log store and the network share.
pub(super) type SharedSlowVotes = Arc<Mutex<SlowVotes>>;

#[derive(Debug, Default)]
pub(super) struct SlowVotes {
    timing: Timing,
    /// The term of the last vote request to each node, until its response arrives.
    unanswered: BTreeMap<u64, u64>,
    /// This node's last vote, if storing it was slow.
    slow_store: Option<SlowStore>,
}

#[derive(Debug)]
struct SlowStore {
    vote: Vote,
    campaigns_from: Instant,
}

impl SlowVotes {
    pub(super) fn new(timing: Timing) -> SlowVotes {
        SlowVotes { timing, ..SlowVotes::default() }
    }

    pub(super) fn on_requested(&mut self, node: u64, vote: &Vote) {
        self.unanswered.insert(node, vote.leader_id().term);
    }

    pub(super) fn on_response(&mut self, node: u64) {
        self.unanswered.remove(&node);
    }

    /// Whether this node's vote was late in the term before that of `vote`.
    pub(super) fn must_request_in_advance(&self, node: u64, vote: &Vote) -> bool {
        self.unanswered.get(&node).is_some_and(|term| term + 1 == vote.leader_id().term)
    }

    pub(super) fn on_stored(&mut self, now: Instant, vote: Vote, took: Duration) {
        // The candidate's disk may be as slow as this one.
        let campaigns_from = now + (2 * took).min(self.timing.disk_wait_max());
        self.slow_store = (took > self.timing.election_min / 2).then_some(SlowStore { vote, campaigns_from });
    }

    pub(super) fn may_campaign(&self, now: Instant) -> bool {
        self.slow_store.as_ref().is_none_or(|stored| stored.campaigns_from <= now)
    }

    /// Whether the disk is slow, and already has this vote's term and candidate.
    pub(super) fn may_skip_store(&self, vote: &Vote) -> bool {
        let Some(stored) = &self.slow_store else { return false };
        vote.is_committed() && stored.vote.leader_id() == vote.leader_id()
    }
}

/// Returns the vote of a rejection in the form in which openraft may adopt it.
///
/// A vote in advance names the sender in a term that it has not started. openraft would adopt that vote, and keep its role of the
/// earlier term. With a vote for the responder it becomes a follower.
pub(super) fn adoptable_vote(sent: &Vote, responder: u64, received: Vote) -> Vote {
    if !received.is_committed() && received.leader_id().voted_for == sent.leader_id().voted_for {
        return Vote::new(received.leader_id().term, responder);
    }
    received
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn quick_votes_change_nothing() {
        let mut votes = SlowVotes::default();
        let now = Instant::now();
        votes.on_stored(now, Vote::new(5, 1), SECOND / 5);
        votes.on_requested(2, &Vote::new(5, 1));
        votes.on_response(2);

        assert!(votes.may_campaign(now));
        assert!(!votes.may_skip_store(&Vote::new_committed(5, 1)));
        assert!(!votes.must_request_in_advance(2, &Vote::new(6, 1)));
    }

    #[test]
    fn only_the_vote_after_a_late_one_is_requested_in_advance() {
        let mut votes = SlowVotes::default();
        votes.on_requested(2, &Vote::new(5, 1));
        let is_early = |(node, term)| votes.must_request_in_advance(node, &Vote::new(term, 1));
        assert_eq!([(2, 6), (2, 7), (3, 6)].map(is_early), [true, false, false]);
    }

    #[test]
    fn a_slow_voter_pauses_and_stores_every_new_term_and_candidate() {
        let mut votes = SlowVotes::default();
        let now = Instant::now();
        votes.on_stored(now, Vote::new(5, 1), SECOND);
        assert_eq!([1, 2].map(|seconds| votes.may_campaign(now + seconds * SECOND)), [false, true]);
        let is_skipped = |(term, node)| votes.may_skip_store(&Vote::new_committed(term, node));
        assert_eq!([(5, 1), (5, 2), (6, 1)].map(is_skipped), [true, false, false]);

        votes.on_stored(now, Vote::new(6, 1), 3600 * SECOND);
        assert!(votes.may_campaign(now + 10 * SECOND), "the pause has a limit");
    }

    #[test]
    fn a_node_never_adopts_its_own_vote_in_advance() {
        let adopted = |received| adoptable_vote(&Vote::new_committed(5, 1), 2, received);
        assert_eq!(adopted(Vote::new(6, 1)), Vote::new(6, 2));
        assert_eq!(adopted(Vote::new(6, 3)), Vote::new(6, 3));
    }
}
