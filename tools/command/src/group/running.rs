//! Describes a group's pause, and the members for which a change of a running group waits.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_client::{Admin, GroupDescription, GroupMember, GroupPause, PendingGroupChange};
use quire_protocol::CollectBTree;

use super::away::session_remaining;
use super::explain::{is_heartbeat_overdue, member_label};
use crate::advice;
use crate::output::{counted, one_line};
use crate::time;

const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);

/// Returns the paused groups, for views that must also work without them.
pub async fn find_paused(admin: &Admin) -> BTreeMap<String, GroupPause> {
    tokio::time::timeout(LOOKUP_TIME_MAX, admin.list_paused_groups())
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect_map()
}

/// Returns `paused by ada since 2013-06-13T08:00:00Z`.
pub fn describe_pause(pause: &GroupPause) -> String {
    format!("paused by {} since {}", one_line(&pause.by), time::show_seconds(pause.at))
}

/// Says what the change waits for, and what happens to a member that does not respond.
pub fn describe_wait(group: &GroupDescription, change: &PendingGroupChange, has_transaction: bool) -> String {
    let by_id = group.members.iter().map(|member| (&member.id, member)).collect_map();
    let awaited = change.awaited.iter().filter_map(|id| by_id.get(id).copied());
    let Some(member) = awaited.max_by_key(|member| (member.is_away, member.silent_for)) else {
        return match change.is_revoking && has_transaction {
            true => {
                format!(
                    "an open transaction has offsets of the group; '{}' shows it",
                    advice!("transaction list")
                )
            }
            false if change.is_revoking => "the members are giving up their partitions".to_owned(),
            false => "the members are getting their partitions".to_owned(),
        };
    };
    let task = if change.is_revoking { "given up its partitions" } else { "taken its partitions" };
    let others = match change.awaited.len() - 1 {
        0 => String::new(),
        count => format!(" (like {})", counted(count as u64, "other member")),
    };
    format!("member {} has not {task}{others}; {}", member_label(member), describe_removal(group, member))
}

fn describe_removal(group: &GroupDescription, member: &GroupMember) -> String {
    if is_heartbeat_overdue(member) || group.protocol == "share" {
        let left = time::format_elapsed(session_remaining(member));
        return format!("without a heartbeat, the group removes it in {left}");
    }
    let left =
        member.rebalance_timeout.saturating_sub(member.revoking_for.or(group.since).unwrap_or_default());
    format!(
        "it does so at its next poll. Restart it if it hangs, or the group removes it in {}",
        time::format_elapsed(left)
    )
}
