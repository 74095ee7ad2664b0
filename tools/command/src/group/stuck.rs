//! Shows the records at which a group has stopped, and how to skip them.

use std::collections::HashMap;
use std::time::Duration;

use quire_client::{
    Client, ConsumedRecord, GroupMember, GroupProgress, GroupState, Offset, Position, TopicPartition,
};
use quire_protocol::{command, sent_letters};

use super::explain::{
    COMMIT_AGE_MAX, Finding, Severity, Snapshot, is_heartbeat_overdue, is_stalled, time_since_commit,
};
use crate::output::{advise, one_line, shell_option, thousands};
use crate::time;

const PARTITIONS_MAX: usize = 4;
const READ_TIME_MAX: Duration = Duration::from_secs(2);
const PREVIEW_CHARS_MAX: usize = 80;
/// A consumer that crashes on a record is no member between its restarts.
const RESTART_TIME_MAX: Duration = Duration::from_secs(5 * 60);

/// The records that were read for the previous snapshot. A page that explains a group every few seconds reads each record once.
#[derive(Debug, Default)]
pub struct StuckRecords(HashMap<Place, Option<(Option<ConsumedRecord>, ConsumedRecord)>>);

/// A partition, its committed offset and its log start offset.
type Place = (TopicPartition, Option<Offset>, Option<Offset>);

impl StuckRecords {
    /// Returns findings for the stalled partitions with the oldest records. It leaves out those that the user may not read.
    pub async fn find(&mut self, client: &Client, now: &Snapshot) -> Vec<Finding> {
        let mut earlier = std::mem::take(&mut self.0);
        let mut findings = Vec::new();
        for progress in stalled_partitions(now) {
            let place =
                (progress.id, progress.committed, progress.log.as_ref().ok().map(|log| log.log_start));
            let records = match earlier.remove(&place) {
                Some(records) => records,
                None => match tokio::time::timeout(READ_TIME_MAX, read_around(client, progress)).await {
                    Ok(records) => records,
                    Err(_) => continue,
                },
            };
            if let Some((last, next)) = &records {
                findings.extend(describe_records(now, progress, last.as_ref(), next));
            }
            self.0.insert(place, records);
        }
        findings
    }
}

fn stalled_partitions(now: &Snapshot) -> Vec<&GroupProgress> {
    if now.share.is_some() || now.pause.is_some() || now.pending_change.is_some() || now.is_mirrored {
        return Vec::new();
    }
    if sent_letters::topic_of(&now.group.summary.name).is_some() {
        return Vec::new();
    }
    let mut stalled = Vec::from_iter(now.progress.iter().filter(|it| may_be_stuck_on_record(now, it)));
    stalled.sort_by_key(|progress| std::cmp::Reverse(progress.log.as_ref().ok().and_then(|log| log.behind)));
    stalled.truncate(PARTITIONS_MAX);
    stalled
}

/// Whether a record can be the cause of a partition's stall. A dead member stalls good records too, so its death alone is no evidence.
fn may_be_stuck_on_record(now: &Snapshot, progress: &GroupProgress) -> bool {
    let members = &now.group.members;
    let owner = progress.member.and_then(|index| members.get(index));
    let waits_for_dead_member = match now.group.summary.state {
        GroupState::Reconciling => members.iter().any(is_heartbeat_overdue),
        _ => owner.is_some_and(is_heartbeat_overdue),
    };
    if !is_stalled(now, progress) || waits_for_dead_member {
        return false;
    }

    let window = time_since_commit(progress, now).min(RESTART_TIME_MAX);
    let removals = now.removed.iter().map(|member| member.ago).filter(|ago| *ago < window);
    let Some((latest, earliest)) = removals.clone().min().zip(removals.max()) else { return owner.is_some() };
    // The members of a failed machine are removed together, and a consumer that crashes on a record again and again.
    let crashes_repeatedly = earliest - latest >= COMMIT_AGE_MAX;
    let successor_is_stalled = owner.is_some() && latest >= COMMIT_AGE_MAX;
    crashes_repeatedly || successor_is_stalled
}

/// Returns the last committed record, if it is at the offset before the committed one, and the first uncommitted record.
async fn read_around(
    client: &Client,
    progress: &GroupProgress,
) -> Option<(Option<ConsumedRecord>, ConsumedRecord)> {
    let log_start = progress.log.as_ref().ok()?.log_start;
    let committed = progress.committed.unwrap_or(log_start);
    let from = Offset(committed.0.saturating_sub(1)).max(log_start);
    let consumer = client.consumer().topic(&progress.topic).partitions([progress.id.partition]);
    let mut consumer = consumer.from(Position::Offset(from)).follow(false).build().await.ok()?;
    let first = consumer.try_next().await.ok()??;
    match first.offset < committed {
        true => Some((Some(first), consumer.try_next().await.ok()??)),
        false => Some((None, first)),
    }
}

fn describe_records(
    now: &Snapshot,
    progress: &GroupProgress,
    last: Option<&ConsumedRecord>,
    next: &ConsumedRecord,
) -> Vec<Finding> {
    let (topic, partition) = (&progress.topic, progress.id.partition);
    // A shift would skip another record each time that the command is run.
    let target = format!("--to {} --forward-only", next.offset.0 + 1);
    let flags = format!("{} --partition {partition} {target} --live --yes", shell_option("--topic", topic));
    let owner = progress.member.and_then(|index| now.group.members.get(index));
    let skip = match owner.and_then(|member| now.member_details.get(&member.id)) {
        // A reset does not move such a member.
        Some(details) if details.has_own_offsets => {
            format!("store offset {} where the program keeps its offsets, and restart it", next.offset.0 + 1)
        }
        _ => advise(command!("group reset {}", now.group.summary.name).flags(&flags)),
    };
    let describe = |which: &str, record: &ConsumedRecord, todo| Finding {
        weight: Severity::Note,
        what: format!(
            "partition {partition} of {topic}: the {which} record has offset {}, time {}, key {}, value {}",
            thousands(record.offset.0),
            time::show_seconds(record.timestamp),
            preview(record.key.as_deref()),
            preview(record.value.as_deref())
        ),
        todo,
    };
    let restart = "clients such as librdkafka commit a record before the program processes it: if the consumer hangs on this record, \
                   restart the consumer, and skip nothing";
    let last = match owner {
        Some(member) if commits_after_processing(now, member) => None,
        _ => last.map(|record| describe("last committed", record, restart.to_owned())),
    };
    let todo = format!(
        "the program may have paused the partition, or fail on a later record of its batch. \
         Only if its log shows that this record fails, skip it: {skip}"
    );
    last.into_iter().chain([describe("first uncommitted", next, todo)]).collect()
}

/// Whether the member's library commits only processed records by default. The default client ids identify Java's client and KafkaJS.
fn commits_after_processing(now: &Snapshot, member: &GroupMember) -> bool {
    now.protocol_of(member) == "native"
        || member.client_name == "kafkajs"
        || member.client_name.starts_with(&format!("consumer-{}-", now.group.summary.name))
}

fn preview(bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes else { return "null".to_owned() };
    let Ok(text) = str::from_utf8(bytes) else {
        return format!("of {} binary bytes", thousands(bytes.len() as u64));
    };
    let shown = String::from_iter(text.chars().take(PREVIEW_CHARS_MAX));
    format!("\"{}\"{}", one_line(&shown), if shown.len() < text.len() { "…" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::sample;

    #[test]
    fn a_dead_member_is_no_reason_to_skip_a_record() {
        let is_offered = |owner_silent_for: Option<u64>, removed_ago: &[u64]| {
            let members = Vec::from_iter(owner_silent_for.map(|seconds| GroupMember {
                silent_for: Some(Duration::from_secs(seconds)),
                ..sample::member("a", &[0])
            }));
            let progress = sample::progress(0, 20, 10, 100, owner_silent_for.map(|_| 0));
            let mut now = sample::snapshot(members, vec![progress]);
            now.removed.extend(removed_ago.iter().map(|seconds| quire_client::RemovedMember {
                id: "b".into(),
                ago: Duration::from_secs(*seconds),
                kept_partitions: false,
            }));
            may_be_stuck_on_record(&now, &now.progress[0])
        };

        assert!(!is_offered(Some(20), &[]), "the owner is dead");
        assert!(!is_offered(None, &[30]), "the owner was removed");
        assert!(!is_offered(None, &[31, 30]), "a machine with two members has failed");
        assert!(!is_offered(None, &[200, 30]), "the group has committed between two crashes");
        assert!(!is_offered(Some(1), &[2]), "the successor has just begun");

        assert!(is_offered(Some(1), &[]), "the owner is alive");
        assert!(is_offered(Some(1), &[30]), "the successor is stalled too");
        assert!(is_offered(None, &[60, 5]), "the consumer crashes at each start");
    }

    #[test]
    fn only_a_library_that_may_commit_early_gets_the_advice_to_restart() {
        let mut now = sample::snapshot(Vec::new(), Vec::new());
        now.group.protocol = "classic".into();
        let found = ["consumer-billing-1", "kafkajs", "rdkafka", "consumer-1"].map(|client| {
            let member = GroupMember { client_name: client.into(), ..sample::member("a", &[0]) };
            commits_after_processing(&now, &member)
        });
        assert_eq!(found, [true, true, false, false]);
    }
}
