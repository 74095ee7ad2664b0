//! Groups: snapshots, their diagnosis, resets and retries.

pub mod away;
pub mod blocking;
pub mod confirmation;
pub mod dead_letters;
pub mod deleted_start;
pub mod deletion;
pub mod explain;
pub mod losses;
pub mod mirrored;
pub mod outstanding;
pub mod reset;
pub mod retry;
pub mod running;
#[doc(hidden)]
pub mod sample;
pub mod share_starts;
pub mod stuck;
pub mod warnings;

use std::collections::BTreeSet;
use std::time::Duration;

use quire_client::{Client, Error, ErrorCode, GroupProgress, GroupState};
use quire_protocol::CollectBTree;
use quire_protocol::nearest::nearest;

use crate::advice;
use crate::failure::Failure;
use crate::output::{counted, one_line};
use crate::time;
use explain::Snapshot;

/// Parses the name of a new group, which must not be empty or contain control characters.
///
/// # Errors
/// If the name is invalid.
pub fn parse_group_name(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("a group needs a name".to_owned());
    }
    match text.chars().any(char::is_control) {
        true => Err("a group's name has no line breaks or other control characters".to_owned()),
        false => Ok(text.to_owned()),
    }
}

/// Takes a snapshot of the group `name`.
///
/// # Errors
/// If the group does not exist, or its coordinator does not respond.
pub async fn snapshot(client: &Client, name: &str) -> Result<Snapshot, Failure> {
    let admin = client.admin();
    let report = admin.group_report(name).await.map_err(|error| group_failure(name, error))?;
    let progress = admin.group_progress(&report.description).await?;
    let mut snapshot = Snapshot::new(report, progress, time::now());
    share_starts::subtract_older(&admin, std::slice::from_mut(&mut snapshot)).await;
    blocking::add_transactions(&admin, std::slice::from_mut(&mut snapshot)).await;
    dead_letters::check(&admin, &mut snapshot).await;
    outstanding::check(&admin, &mut snapshot).await;
    mirrored::mark(&admin, &mut snapshot).await;
    Ok(snapshot)
}

/// Returns the group's compacted topics, in which offsets can have gaps.
pub async fn compacted_topics(client: &Client, snapshot: &Snapshot) -> BTreeSet<String> {
    let topics: BTreeSet<&str> =
        snapshot.progress.iter().map(|progress| progress.topic.as_str()).collect_set();
    let mut compacted = BTreeSet::new();
    for topic in topics {
        // On an error, assume that the topic is not compacted.
        let Ok(described) = client.admin().describe_topic_metadata(topic).await else { continue };
        if described.config.get("cleanup.policy").is_some_and(|policy| policy.contains("compact")) {
            compacted.insert(topic.to_owned());
        }
    }
    compacted
}

/// The lag of a group in all its partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TotalLag {
    /// The sum over the partitions whose leaders responded.
    pub records: u64,
    /// The words before `records`: none, `at most ` for compacted topics, or `at least ` if partitions are missing.
    pub bound: &'static str,
    /// The age of the oldest unprocessed record.
    pub behind: Option<Duration>,
}

impl TotalLag {
    /// Adds up the lag of the partitions.
    ///
    /// # Errors
    /// The reason why the lag is unknown.
    pub fn of(snapshot: &Snapshot, compacted: &BTreeSet<String>) -> Result<TotalLag, String> {
        if snapshot.progress.is_empty() {
            return Err("it has committed nothing".to_owned());
        }
        if snapshot.progress.iter().any(explain::is_beyond_end) {
            return Err("it has committed beyond the end".to_owned());
        }
        let logs = || snapshot.progress.iter().filter_map(|progress| progress.log.as_ref().ok());
        let records: u64 = logs().map(|log| log.lag).sum();
        let is_exact = snapshot.progress.iter().all(|progress| !compacted.contains(&progress.topic));
        let bound = match snapshot.progress.len() - logs().count() {
            0 if is_exact || records == 0 => "",
            0 => "at most ",
            _ if is_exact && records > 0 => "at least ",
            silent => return Err(format!("no answer for {}", counted(silent as u64, "partition"))),
        };
        Ok(TotalLag { records, bound, behind: logs().filter_map(|log| log.behind).max() })
    }
}

/// Formats the total lag, which is an upper bound for compacted topics.
pub fn total_lag(snapshot: &Snapshot, compacted: &BTreeSet<String>) -> String {
    match TotalLag::of(snapshot, compacted) {
        Ok(TotalLag { records, bound, behind }) => {
            let behind = behind.map(|behind| format!(", {}", time::format_elapsed(behind)));
            format!("lag {bound}{}{}", counted(records, "record"), behind.unwrap_or_default())
        }
        Err(reason) => format!("lag unknown: {reason}"),
    }
}

/// Returns the name of a state.
pub fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Empty => "empty",
        GroupState::Reconciling => "reconciling",
        GroupState::Stable => "stable",
    }
}

/// Describes a committed offset that lies outside its log.
pub fn offset_problem(progress: &GroupProgress) -> Option<String> {
    match progress.log.as_ref().ok()?.lost {
        0 => explain::is_beyond_end(progress).then(|| "committed beyond the end".to_owned()),
        lost => Some(format!("{} removed unprocessed", counted(lost, "record"))),
    }
}

/// Explains a failed deletion, with the members or the transaction that prevent it.
pub async fn delete_failure(client: &Client, name: &str, error: Error) -> Failure {
    if error.code() == Some(ErrorCode::GroupNotEmpty)
        && let Ok(report) = client.admin().group_report(name).await
    {
        if !report.description.members.is_empty() {
            return away::not_empty_failure(&report.description, "delete it");
        }
        if !report.pending.is_empty() {
            let hint = format!("see which transaction it is: {}", advice!("group explain {}", name));
            return Failure::from(error).replace_hints(hint);
        }
    }
    group_failure(name, error)
}

/// Converts an error into a failure, with a hint if the group is unknown.
pub fn group_failure(group: &str, error: Error) -> Failure {
    match error.code() {
        Some(ErrorCode::UnknownGroup) => {
            Failure::failed(format!("no group \"{group}\" (UNKNOWN_GROUP, not retriable)"))
                .hint(format!("see what there is: {}", advice!("group list")))
        }
        _ => error.into(),
    }
}

/// Like [`group_failure`], and suggests the nearest name for an unknown group.
pub async fn group_failure_with_nearest(client: &Client, group: &str, error: Error) -> Failure {
    let groups = match error.code() {
        Some(ErrorCode::UnknownGroup) => client.admin().list_groups().await.unwrap_or_default().groups,
        _ => Vec::new(),
    };
    let failure = group_failure(group, error);
    match nearest(group, groups.iter().map(|it| it.name.as_str())) {
        Some(name) => failure.hint(format!("did you mean \"{}\"?", one_line(name))),
        None => failure,
    }
}
