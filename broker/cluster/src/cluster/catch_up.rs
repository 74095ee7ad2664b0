//! Waits until this broker has every metadata change that was committed before a request arrived.
//!
//! The [lease](super::lease) covers only changes that are older than a session. A request that must see a newer one asks the controller
//! for the end of the log. Concurrent requests share a query, so a broker has at most one in flight.

use std::time::Duration;

use quire_shard::error::{RequestError, Result};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::ClusterView;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The start of the last successful query, and the committed entries that it found. It is locked while the next one runs.
pub(super) type LastQuery = Mutex<Option<(Instant, u64)>>;

impl ClusterView {
    /// Like [`ClusterView::catch_up_within`], for as long as the election of a controller may take.
    pub async fn catch_up(&self) -> Result<()> {
        self.catch_up_within(2 * self.metadata.timing().election_max).await
    }

    /// Fails with a retriable error if no controller responds, or its changes do not arrive in time.
    pub async fn catch_up_within(&self, time_limit: Duration) -> Result<()> {
        let wait = async {
            let committed = self.query_committed().await?;
            let mut applied = self.metadata.applied();
            applied.wait_for(|applied| *applied >= committed).await.ok().map(drop)
        };
        let caught_up = timeout(time_limit, Box::pin(wait)).await.ok().flatten();
        caught_up.ok_or_else(|| {
            RequestError::unavailable("the broker has no current metadata from the controller; try again")
        })
    }

    async fn query_committed(&self) -> Option<u64> {
        let arrived_at = Instant::now();
        let mut last = self.last_query.lock().await;
        if let Some((started_at, committed)) = *last
            && started_at > arrived_at
        {
            return Some(committed);
        }

        loop {
            let started_at = Instant::now();
            let committed = match self.quorum_progress().await {
                Ok(progress) => progress.committed,
                Err(_) if self.has_lost_controller() => return None,
                Err(_) => {
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            *last = Some((started_at, committed));
            return Some(committed);
        }
    }
}
