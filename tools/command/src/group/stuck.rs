//! Shows the records at which a group has stopped, and how to skip them.

use std::time::Duration;

use quire_client::{Client, ConsumedRecord, GroupMember, GroupProgress, Offset, Position};
use quire_protocol::{command, sent_letters};

use super::explain::{Finding, Severity, Snapshot, is_stalled};
use crate::output::{advise, one_line, shell_option, thousands};
use crate::time;

const PARTITIONS_MAX: usize = 4;
const READ_TIME_MAX: Duration = Duration::from_secs(2);
const PREVIEW_CHARS_MAX: usize = 80;
/// A consumer that crashes on a record is no member between its restarts.
const RESTART_TIME_MAX: Duration = Duration::from_secs(5 * 60);

/// Returns findings for the stalled partitions with the oldest records. It leaves out those that the user may not read.
pub async fn find_records(client: &Client, now: &Snapshot) -> Vec<Finding> {
    if now.share.is_some() || now.pause.is_some() || now.pending_change.is_some() || now.is_mirrored {
        return Vec::new();
    }
    if sent_letters::topic_of(&now.group.summary.name).is_some() {
        return Vec::new();
    }
    let has_crashed = now.removed.iter().any(|member| member.ago < RESTART_TIME_MAX);
    let may_be_stuck = |it: &&GroupProgress| (it.member.is_some() || has_crashed) && is_stalled(now, it);
    let mut stalled = Vec::from_iter(now.progress.iter().filter(may_be_stuck));
    stalled.sort_by_key(|progress| std::cmp::Reverse(progress.log.as_ref().ok().and_then(|log| log.behind)));
    let mut findings = Vec::new();
    for progress in stalled.into_iter().take(PARTITIONS_MAX) {
        if let Ok(Some((last, next))) =
            tokio::time::timeout(READ_TIME_MAX, read_around(client, progress)).await
        {
            findings.extend(describe_records(now, progress, last.as_ref(), &next));
        }
    }
    findings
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
    let flags = format!("{} --partition {partition} {target} --live", shell_option("--topic", topic));
    let skip = advise(command!("group reset {}", now.group.summary.name).flags(&flags));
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
    let last = match progress.member.and_then(|index| now.group.members.get(index)) {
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
