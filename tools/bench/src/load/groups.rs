//! Waits until a benchmark's consumer groups have divided the partitions, so that no rebalance falls into the measurement.

use std::time::Duration;

use quire_client::{Client, ErrorCode, GroupDescription};
use quire_command::failure::Failure;
use tokio::time::{Instant, sleep};

const JOIN_TIME_MAX: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until `members` members own all `partitions` of their target assignment.
///
/// # Errors
/// If the group cannot be described, or takes too long.
pub async fn wait_until_stable(
    client: &Client,
    group: &str,
    members: usize,
    partitions: usize,
) -> Result<(), Failure> {
    let deadline = Instant::now() + JOIN_TIME_MAX;
    let is_stable = |found: &GroupDescription| {
        found.members.len() == members
            && found
                .members
                .iter()
                .all(|member| member.assigned == member.target && member.revoking.is_empty())
            && found.members.iter().map(|member| member.assigned.len()).sum::<usize>() == partitions
    };
    while Instant::now() < deadline {
        match client.admin().describe_group(group).await {
            Ok(found) if is_stable(&found) => return Ok(()),
            Err(error) if !error.is_retriable() && error.code() != Some(ErrorCode::UnknownGroup) => {
                return Err(error.into());
            }
            _ => sleep(CHECK_INTERVAL).await,
        }
    }
    Err(Failure::failed(format!(
        "the group {group} has not divided its partitions within {} s",
        JOIN_TIME_MAX.as_secs()
    )))
}
