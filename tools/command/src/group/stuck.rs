//! Shows the records at which a group has stopped, and how to skip them.

use std::time::Duration;

use quire_client::{Client, ConsumedRecord, GroupProgress, Position};

use super::explain::{Finding, Severity, Snapshot, is_stalled};
use crate::output::{one_line, shell_command, shell_option, thousands};
use crate::time;

const PARTITIONS_MAX: usize = 4;
const READ_TIME_MAX: Duration = Duration::from_secs(2);
const PREVIEW_CHARS_MAX: usize = 80;
/// A consumer that crashes on a record is no member between its restarts.
const RESTART_TIME_MAX: Duration = Duration::from_secs(5 * 60);

/// Returns a finding for each of the stalled partitions with the oldest records. It leaves out those that the user may not read.
pub async fn find_records(client: &Client, now: &Snapshot) -> Vec<Finding> {
    if now.share.is_some() || now.pause.is_some() || now.is_mirrored {
        return Vec::new();
    }
    let has_crashed = now.removed.iter().any(|member| member.ago < RESTART_TIME_MAX);
    let may_be_stuck = |it: &&GroupProgress| (it.member.is_some() || has_crashed) && is_stalled(now, it);
    let mut stalled = Vec::from_iter(now.progress.iter().filter(may_be_stuck));
    stalled.sort_by_key(|progress| std::cmp::Reverse(progress.log.as_ref().ok().and_then(|log| log.behind)));
    let mut findings = Vec::new();
    for progress in stalled.into_iter().take(PARTITIONS_MAX) {
        if let Ok(Some(record)) = tokio::time::timeout(READ_TIME_MAX, read_next(client, progress)).await {
            findings.push(describe_record(now, progress, &record));
        }
    }
    findings
}

async fn read_next(client: &Client, progress: &GroupProgress) -> Option<ConsumedRecord> {
    let consumer = client.consumer().topic(&progress.topic).partitions([progress.id.partition]);
    let consumer = consumer.from(Position::Offset(progress.committed?)).follow(false);
    consumer.build().await.ok()?.try_next().await.ok()?
}

fn describe_record(now: &Snapshot, progress: &GroupProgress, record: &ConsumedRecord) -> Finding {
    let (topic, partition) = (&progress.topic, progress.id.partition);
    // Markers and compaction leave offsets without records.
    let shift = record.offset.since(progress.committed.unwrap_or(record.offset)) + 1;
    let flags = format!("{} --partition {partition} --shift +{shift} --live", shell_option("--topic", topic));
    Finding {
        weight: Severity::Note,
        what: format!(
            "partition {partition} of {topic}: the first uncommitted record has offset {}, time {}, key {}, value {}",
            thousands(record.offset.0),
            time::show_seconds(record.timestamp),
            preview(record.key.as_deref()),
            preview(record.value.as_deref())
        ),
        todo: format!(
            "if the group is stuck on it, skip it: {}",
            shell_command("quire group reset", &now.group.summary.name, &flags)
        ),
    }
}

fn preview(bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes else { return "null".to_owned() };
    let Ok(text) = str::from_utf8(bytes) else {
        return format!("of {} binary bytes", thousands(bytes.len() as u64));
    };
    let shown = String::from_iter(text.chars().take(PREVIEW_CHARS_MAX));
    format!("\"{}\"{}", one_line(&shown), if shown.len() < text.len() { "…" } else { "" })
}
