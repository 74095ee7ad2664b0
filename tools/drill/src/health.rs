//! Checks that a cluster becomes healthy once faults stop. The history cannot show this liveness property.

use std::time::{Duration, Instant};

use quire_client::{BrokerState, Client, ClusterStatus};
use tokio::time::{sleep, timeout};

/// How long a cluster may take to become healthy.
pub const HEAL_TIME_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);

/// Waits until every broker is unfenced and every partition has a leader and a full ISR. Returns the wait.
///
/// # Errors
/// The problems that remain after [`HEAL_TIME_MAX`].
pub async fn wait_healthy(client: &Client) -> Result<Duration, String> {
    let started = Instant::now();
    loop {
        let admin = client.admin();
        let problems = match timeout(RESPONSE_TIME_MAX, admin.cluster_status()).await {
            Ok(Ok(status)) => describe_problems(&status),
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some(format!("no broker reported the cluster's status within {RESPONSE_TIME_MAX:?}")),
        };
        match problems {
            None => return Ok(started.elapsed()),
            Some(problems) if started.elapsed() > HEAL_TIME_MAX => {
                return Err(format!(
                    "the cluster is not healthy {HEAL_TIME_MAX:?} after the load: {problems}"
                ));
            }
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

fn describe_problems(status: &ClusterStatus) -> Option<String> {
    let fenced = status.brokers.iter().filter(|broker| broker.state != BrokerState::Unfenced).count();
    let counts = [
        (fenced as u64, "brokers that do not serve"),
        (u64::from(status.offline), "partitions without a leader"),
        (u64::from(status.under_replicated), "partitions with a replica that is not in sync"),
        (u64::from(status.recovering), "partitions whose leader may lack records"),
    ];
    let problems: Vec<String> = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    (!problems.is_empty()).then(|| problems.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offline_and_under_replicated_partitions_are_unhealthy() {
        let mut status = ClusterStatus { partitions: 8, unbalanced: 3, ..ClusterStatus::default() };
        assert_eq!(describe_problems(&status), None);
        status.offline = 2;
        status.under_replicated = 1;
        assert_eq!(
            describe_problems(&status).as_deref(),
            Some("2 partitions without a leader, 1 partitions with a replica that is not in sync")
        );
    }
}
