//! Initializes a single-node quorum, and elects its node without delay.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{InitializeError, RaftError};
use quire_host::metadata_log::ProposeError;
use quire_protocol::CollectBTree;

use super::{Node, RaftMetadata};

impl RaftMetadata {
    /// Initializes the log with this node as its only voter. Does nothing if it is already initialized.
    ///
    /// # Errors
    /// If the log has failed.
    pub async fn initialize_quorum(&self) -> Result<(), ProposeError> {
        let members = [(self.node.id, self.node.member.clone())].collect_map();
        match self.node.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(ProposeError::Failed { what: error.to_string() }),
        }
    }

    /// Starts an election if this node is the only voter. Waits up to `time` to become the active controller.
    pub async fn lead_if_only_voter(&self, time: Duration) {
        let leading = async {
            let mut metrics = self.node.raft.metrics();
            // A newly initialized log reports its voters after a short delay.
            while metrics.borrow_watched().membership_config.voter_ids().next().is_none() {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
            let mut deciding = self.node.lock_driver().watch_active_term();
            if self.node.is_only_voter() && self.node.raft.trigger().elect(false).await.is_ok() {
                let _ = deciding.wait_for(Option::is_some).await;
            }
        };
        let _ = tokio::time::timeout(time, leading).await;
    }
}

impl Node {
    fn is_only_voter(&self) -> bool {
        self.metrics().membership_config.voter_ids().eq([self.id])
    }
}
