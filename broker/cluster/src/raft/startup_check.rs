//! The controller's side of a broker's startup check: whether another process of the broker is alive, and how
//! much of the metadata log its node had.

use quire_engine::controller::RegisterBroker;
use quire_protocol::BrokerId;

use super::{Attempt, Member, Node, ProposeError, RaftMetadata};

/// The active controller's records about a starting broker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KnownBroker {
    /// The client address of another live process with this broker id, if there is one.
    pub served_at: Option<String>,
    /// The Raft node id in its registration; 0 if it is not registered.
    pub node: u64,
    /// How many entries of the metadata log that node has acknowledged.
    pub entries: u64,
}

impl RaftMetadata {
    /// Looks up a starting broker with peer address `at`. `None` if this node is not the active controller.
    pub fn known_broker(&self, broker: BrokerId, at: (&str, u16)) -> Option<KnownBroker> {
        let node = &self.node;
        if node.lock_driver().active_term().is_none() || !self.has_quorum() {
            return None;
        }
        let image = node.image.borrow().clone();
        let registered = image.broker(broker).map_or(0, |known| known.node);
        let replication = node.metrics().replication.unwrap_or_default();
        let last = replication.get(&registered).and_then(|matched| matched.as_ref());
        let entries = last.map_or(0, |matched| matched.index + 1);
        let mut presence = node.presence.lock().expect("the lock is not poisoned");
        let served_at = presence.live_broker_address(node.now(), &image, broker, at);
        Some(KnownBroker { served_at, node: registered, entries })
    }

    /// Allows or forbids elections: a node that may have to leave the quorum would end a term needlessly.
    pub fn allow_candidacy(&self, is_allowed: bool) {
        self.node.raft.runtime_config().elect(is_allowed);
    }

    /// Returns the other nodes of the log, and the length of the local log.
    pub fn other_members(&self) -> (Vec<Member>, u64) {
        let metrics = self.node.metrics();
        let nodes = metrics.membership_config.membership().nodes();
        let others = nodes.filter(|(node, _)| **node != self.node.id).map(|(_, member)| member.clone());
        (others.collect(), metrics.last_log_index.map_or(0, |last| last + 1))
    }
}

impl Node {
    /// Rejects a registration if another process with this broker id is alive.
    pub(super) fn reject_duplicate(&self, request: &RegisterBroker) -> Option<Attempt> {
        let image = self.image.borrow().clone();
        let mut presence = self.presence.lock().expect("the lock is not poisoned");
        let refusal = presence.reject_duplicate(self.now(), &image, request)?;
        Some(Attempt::Failed(ProposeError::Refused(refusal)))
    }
}
