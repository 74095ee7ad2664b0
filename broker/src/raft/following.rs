//! Handles the leader's appends, so that heartbeats do not wait for this node's disk.
//!
//! openraft responds to a heartbeat only once all earlier entries are synced. A leader that needs a slow follower would lose its
//! quorum with every entry, reject the brokers' heartbeats, and append more entries to fence those brokers.

use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use quire_host::metadata_log::Quorum;
use quire_protocol::BrokerId;
use quire_protocol::sync::lock;
use tokio::time::{Instant, sleep};

use super::types::{LogId, Types, Vote};
use super::{Node, RaftMetadata};

#[derive(Debug, Default)]
pub(super) struct Following {
    /// The highest vote in any append, which openraft may still be storing.
    leader: Option<Vote>,
    /// Since when openraft's responses have waited for the disk.
    waiting_since: Option<Instant>,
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
    pub(super) async fn append(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, RaftError<Types>> {
        let AppendEntriesRequest { vote, prev_log_id, .. } = request;
        let is_heartbeat = request.entries.is_empty();
        self.record_leader(vote);

        // openraft must receive the heartbeat first, because that renews the leader's lease.
        tokio::select! {
            biased;
            response = self.raft.append_entries(request) => {
                lock(&self.following).waiting_since = None;
                response
            }
            true = self.may_acknowledge_early(vote, prev_log_id), if is_heartbeat => Ok(Ok(prev_log_id)),
        }
    }

    /// Returns the vote of the leader of `term`, if this node follows that leader, or is that leader.
    pub(super) fn leader_of(&self, term: u64) -> Option<Vote> {
        let announced = lock(&self.following).leader;
        let mut known = announced.into_iter().chain([self.metrics().vote]);
        known.find(|vote| vote.committed && vote.leader_id().term == term)
    }

    fn record_leader(&self, vote: Vote) {
        let mut following = lock(&self.following);
        if following.leader.is_none_or(|known| known < vote) {
            following.leader = Some(vote);
        }
    }

    /// Checks the two facts that a heartbeat's success states: this node follows that leader, and has synced its log up to `last`.
    async fn may_acknowledge_early(&self, vote: Vote, last: Option<LogId>) -> bool {
        sleep(self.timing.heartbeat / 10).await;

        // A node whose disk hangs must not count as alive forever.
        let waiting_since = *lock(&self.following).waiting_since.get_or_insert_with(Instant::now);
        if waiting_since.elapsed() > self.timing.disk_wait_max() {
            return false;
        }

        let synced = self.raft.watch_log_progress().get();
        synced.is_some_and(|synced| synced.vote == vote && synced.last_log_id >= last)
            && self.raft.with_raft_state(move |state| *state.vote_ref() == vote).await.unwrap_or(false)
    }
}
