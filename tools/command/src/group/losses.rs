//! Dismisses a group's losses.

use quire_client::{Client, GroupLoss};

use super::group_failure_with_nearest;
use crate::failure::Failure;

/// Returns the losses of a group that have not been dismissed.
///
/// # Errors
/// If the group does not exist, or its coordinator does not respond.
pub async fn open_losses(client: &Client, group: &str) -> Result<Vec<GroupLoss>, Failure> {
    match client.admin().group_report(group).await {
        Ok(report) => Ok(report.losses),
        Err(error) => Err(group_failure_with_nearest(client, group, error).await),
    }
}

/// Dismisses a group's losses, and returns them.
///
/// # Errors
/// As [`open_losses`], and if the user may not alter the group.
pub async fn dismiss(client: &Client, group: &str) -> Result<Vec<GroupLoss>, Failure> {
    let losses = open_losses(client, group).await?;
    client.admin().dismiss_group_losses(group, &losses).await?;
    Ok(losses)
}
