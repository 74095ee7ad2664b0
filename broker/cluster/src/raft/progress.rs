//! Describes how far each node has replicated the metadata log. Only the leader has these numbers, so other nodes ask it.

use std::time::Duration;

use openraft::async_runtime::Instant as _;
use quire_protocol::BrokerId;
use quire_protocol::rpc::raft as form;

use super::members::LAG_ENTRIES_MAX;
use super::types::Member;
use super::{Node, RaftMetadata, wire};

/// The metadata log, from its leader's point of view.
#[derive(Debug)]
pub struct QuorumProgress {
    pub leader: BrokerId,
    pub term: u64,
    /// The number of committed entries.
    pub committed: u64,
    /// The voters and the learners, in the order of their broker ids.
    pub nodes: Vec<NodeProgress>,
}

#[derive(Debug)]
pub struct NodeProgress {
    pub node: u64,
    pub member: Member,
    pub is_voter: bool,
    /// The number of entries that the node has stored; `None` if it has acknowledged none in this term.
    pub stored: Option<u64>,
    /// The age of the last request that the node has acknowledged in this term.
    pub silent_for: Option<Duration>,
}

/// The metadata quorum's leader cannot be reached. Holds the reason.
#[derive(Debug, thiserror::Error)]
#[error(
    "the metadata quorum has no leader that this broker reaches ({0}); try again, or start the brokers that are down"
)]
pub struct NoLeader(pub String);

impl QuorumProgress {
    /// Whether a node was near the end of the committed entries at its last acknowledgement.
    pub fn is_caught_up(&self, node: &NodeProgress) -> bool {
        node.stored.is_some_and(|stored| stored.saturating_add(LAG_ENTRIES_MAX) >= self.committed)
    }
}

impl RaftMetadata {
    pub async fn progress(&self) -> Result<QuorumProgress, NoLeader> {
        let node = &self.node;
        let no_leader = |why: &str| NoLeader(why.to_owned());
        let (leader, member) = node.leader().ok_or_else(|| no_leader("none is elected"))?;
        let response = if leader == node.id {
            node.describe()
        } else {
            let request = form::request::Body::Describe(form::DescribeRequest {});
            match node.call(leader, &member, request, node.timing.propose).await {
                Ok(form::response::Body::Describe(response)) => response,
                Ok(_) => return Err(no_leader("the last one was replaced")),
                Err(error) => return Err(no_leader(&error.to_string())),
            }
        };
        let leader =
            BrokerId(response.leader_id.ok_or_else(|| no_leader("the last one has lost its majority"))?);
        let nodes = response.nodes.into_iter().filter_map(|progress| {
            let form::NodeProgress { node, member, is_voter, stored, silent_ms } = progress;
            let (member, silent_for) = (wire::to_member(member?).ok()?, silent_ms.map(Duration::from_millis));
            Some(NodeProgress { node, member, is_voter, stored, silent_for })
        });
        let mut nodes: Vec<_> = nodes.collect();
        nodes.sort_by_key(|node| node.member.broker);
        Ok(QuorumProgress { leader, term: response.term, committed: response.committed, nodes })
    }
}

impl Node {
    pub(super) fn describe(&self) -> form::DescribeResponse {
        let metrics = self.metrics();
        if metrics.current_leader != Some(self.id)
            || metrics.running_state.is_err()
            || !self.has_quorum(&metrics)
        {
            return form::DescribeResponse::default();
        }
        let membership = metrics.membership_config.membership();
        let nodes = membership.nodes().map(|(id, member)| {
            let matched = || Some(metrics.replication.as_ref()?.get(id)?.as_ref()?.index);
            let silent_for = || Some(metrics.heartbeat.as_ref()?.get(id)?.as_ref()?.elapsed());
            let (last_index, silent_for) = match *id == self.id {
                true => (metrics.last_log_index, Some(Duration::ZERO)),
                false => (matched(), silent_for()),
            };
            form::NodeProgress {
                node: *id,
                member: Some(wire::from_member(member)),
                // A leader that gives up its vote keeps it until that change is committed.
                is_voter: *id == self.id || membership.voter_ids().any(|voter| voter == *id),
                stored: last_index.map(|index| index + 1),
                silent_ms: silent_for.map(|time| time.as_millis() as u64),
            }
        });
        form::DescribeResponse {
            leader_id: Some(self.member.broker.0),
            term: metrics.current_term,
            committed: metrics.local_committed.as_ref().map_or(0, |id| id.index + 1),
            nodes: nodes.collect(),
        }
    }
}
