//! Limits the wait for the cluster. The client alone would retry for much longer than a person waits.

use std::time::Duration;

use quire_command::advice;
use quire_command::failure::{Exit, Failure};

/// Cancels `work` after `limit`, and then reports the cluster as unreachable.
pub async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, Failure> {
    tokio::time::timeout(limit, work).await.map_err(|_| Failure::Error {
        exit: Exit::Unreachable,
        what: format!("the cluster did not respond within {} s", limit.as_secs()),
        hints: vec![format!("check that its brokers run: {}", advice!("ping"))],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn late_work_means_that_the_cluster_is_unreachable() {
        let late = within(Duration::ZERO, std::future::pending::<()>()).await;
        assert_eq!(late.map_err(|failure| failure.exit()), Err(Exit::Unreachable));
    }
}
