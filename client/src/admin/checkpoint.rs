//! Asks for a checkpoint of the archive, and waits until it is in the bucket.

use std::time::Duration;

use quire_protocol::rpc::control::{CheckpointArchiveRequest, CheckpointArchiveResponse, request, response};
use quire_protocol::{ErrorCode, Timestamp};
use tokio::time::{Instant, sleep};

use super::{Admin, unexpected_response};
use crate::error::Error;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The moment to which the archive can restore the cluster, until the next checkpoint replaces it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ArchiveCheckpoint {
    /// When its last topic was taken, by the controller's clock. A restore to this time selects the checkpoint.
    pub time: Timestamp,
    /// The name of its catalog, below the archive's URL.
    pub catalog: String,
    /// The number of archived topics.
    pub topics: u32,
    /// The number of their partitions.
    pub partitions: u32,
    /// The number of groups with offsets for them.
    pub groups: u32,
    /// The number of transactions that a restore would abort.
    pub open_transactions: u32,
    /// The number of topics that a restore would lack.
    pub unarchived_topics: u32,
}

impl Admin {
    /// Stores everything that is committed in archived topics, with the groups' offsets. Transactions that are open in those topics
    /// must end first. `on_delay` gets the reason for the wait about once a second.
    ///
    /// # Errors
    /// If the user is no administrator or no topic is archived; with `TIMED_OUT` and the last reason after `timeout`.
    pub async fn checkpoint_archive(
        &self,
        timeout: Duration,
        mut on_delay: impl FnMut(&str),
    ) -> Result<ArchiveCheckpoint, Error> {
        let (began, mut ticket) = (Instant::now(), Vec::new());
        loop {
            let delay = match self.request_checkpoint(ticket.clone()).await {
                Ok(sent) if sent.ticket.is_empty() => return Ok(decode(sent)),
                Ok(sent) => {
                    ticket = sent.ticket;
                    sent.delay
                }
                Err(error) if error.is_retriable() && began.elapsed() < timeout => {
                    sleep(RETRY_PAUSE).await;
                    error.to_string()
                }
                Err(error) => return Err(error),
            };
            if began.elapsed() >= timeout {
                return Err(Error::broker(
                    ErrorCode::TimedOut,
                    format!("the checkpoint is not in the bucket yet: {delay}"),
                ));
            }
            on_delay(&delay);
        }
    }

    async fn request_checkpoint(&self, ticket: Vec<u8>) -> Result<CheckpointArchiveResponse, Error> {
        Ok(ask!(self, "checkpoint the archive", CheckpointArchive, CheckpointArchiveRequest { ticket }).0)
    }
}

fn decode(sent: CheckpointArchiveResponse) -> ArchiveCheckpoint {
    ArchiveCheckpoint {
        time: Timestamp(sent.time_ms),
        catalog: sent.catalog,
        topics: sent.topics,
        partitions: sent.partitions,
        groups: sent.groups,
        open_transactions: sent.open_transactions,
        unarchived_topics: sent.unarchived_topics,
    }
}
