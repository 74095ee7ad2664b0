//! Describes a group's pause, and the members for which a change of a running group waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_client::{Admin, GroupDescription, GroupMember, GroupPause, GroupReport, PendingGroupChange};
use quire_protocol::CollectBTree;

use super::away::session_remaining;
use super::explain::{format_partitions, is_heartbeat_overdue, member_label};
use crate::advice;
use crate::output::{counted, one_line};
use crate::time;

const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
/// Healthy members finish a step within two heartbeats, and the coordinator waits 10 seconds for their fetches.
const STEP_TIME_MAX: Duration = Duration::from_secs(12);

/// The steps of a pause, a resumption or a live reset, in their order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The members give up their partitions.
    #[default]
    Revoking,
    /// The members take their partitions.
    Assigning,
    /// The members fetch their offsets.
    Fetching,
}

/// Decides when a change of a running group is overdue. Each step gets its own time, because each needs heartbeats of the members.
#[derive(Debug, Default)]
pub struct StepTimer {
    step: Step,
    started_after: Duration,
}

impl Step {
    /// Returns the step that the change has reached.
    pub fn of(change: &PendingGroupChange) -> Step {
        if change.is_revoking {
            Step::Revoking
        } else if change.awaited.is_empty() {
            Step::Fetching
        } else {
            Step::Assigning
        }
    }
}

impl StepTimer {
    /// Returns whether the change has reached no later step for too long. `elapsed` is the time since the wait began.
    pub fn is_overdue(&mut self, step: Step, elapsed: Duration) -> bool {
        // A member that rejoins again and again returns to an earlier step, which is no progress.
        if step > self.step {
            *self = StepTimer { step, started_after: elapsed };
        }
        elapsed.saturating_sub(self.started_after) >= STEP_TIME_MAX
    }
}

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

/// Names a member that reads one of these topics from offsets that its program stores.
pub(super) fn describe_own_offsets(report: &GroupReport, topics: &BTreeSet<&str>) -> Option<String> {
    let member = report.description.members.iter().find(|member| {
        report.member_details.get(&member.id).is_some_and(|details| details.has_own_offsets)
            && member.topics.iter().any(|topic| topics.contains(topic.as_str()))
    })?;
    Some(format!(
        "member {} stores its offsets outside Quire, so a reset does not move it",
        member_label(member)
    ))
}

/// Names the members or partitions that may not have moved. Call it when a live reset of these topics, or a resumption, has finished.
pub async fn find_unmoved(admin: &Admin, group: &str, topics: &BTreeSet<&str>) -> Option<String> {
    // The change has finished, even if the coordinator fails now.
    let report = admin.group_report(group).await.ok()?;
    // Such a member may have joined during the reset, and a new coordinator knows it only after its next heartbeat.
    if report.pause.is_none()
        && let Some(what) = describe_own_offsets(&report, topics)
    {
        return Some(what);
    }

    let unfetched = report.unfetched;
    if unfetched.is_empty() {
        return None;
    }
    let named = Vec::from_iter(unfetched.iter().map(|it| (it.topic.as_str(), it.id.partition.0)));
    let partitions = format_partitions(&named);
    Some(format!(
        "no member has fetched the new offsets of {partitions}, so the program may continue at its old position"
    ))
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

#[cfg(test)]
mod tests {
    use super::Step::{Assigning, Fetching, Revoking};
    use super::*;

    /// Returns the first of these seconds at which the change is overdue.
    fn overdue_at(polls: &[(u64, Step)]) -> Option<u64> {
        let mut timer = StepTimer::default();
        let overdue =
            polls.iter().find(|(second, step)| timer.is_overdue(*step, Duration::from_secs(*second)));
        overdue.map(|(second, _)| *second)
    }

    /// An idle KafkaJS member sends a heartbeat every 5 seconds, and a reset needs three of them.
    #[test]
    fn a_change_is_overdue_only_if_one_step_is_slow() {
        assert_eq!(overdue_at(&[(10, Revoking), (11, Assigning), (15, Assigning), (16, Fetching)]), None);
        assert_eq!(overdue_at(&[(11, Revoking), (12, Revoking)]), Some(12));
        let rejoining = [(5, Assigning), (6, Fetching), (10, Assigning), (17, Fetching), (18, Assigning)];
        assert_eq!(overdue_at(&rejoining), Some(18));
    }
}
