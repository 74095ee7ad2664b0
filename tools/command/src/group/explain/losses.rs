//! Explains a group's stored losses, and the partitions in which a restart can cause one.

use quire_client::{GroupLoss, GroupProgress, LossCause, Offset};
use quire_protocol::{CollectBTree, command};

use super::{Finding, Severity, Snapshot, add_finding, format_partitions, group_name};
use crate::advice;
use crate::output::{advise, counted, one_line, shell_option, thousands};
use crate::time;

/// Says which records a group has lost, and why.
pub fn describe_loss(loss: &GroupLoss) -> String {
    let (first, last) = (thousands(loss.offsets.start.0), thousands(loss.offsets.end.0.saturating_sub(1)));
    let offsets =
        if first == last { format!("offset {first}") } else { format!("offsets {first} to {last}") };
    let records = counted(loss.records, "record");
    let what = match loss.cause {
        LossCause::Tombstones => {
            format!(
                "compaction removed tombstones among {offsets} before the group had read them, so it may keep deleted keys"
            )
        }
        LossCause::Start => {
            format!(
                "the group skipped {records} ({offsets}): it had no committed offset, and its consumer started at the end"
            )
        }
        _ => format!("the group skipped {records} ({offsets}) that retention or a trim had deleted"),
    };
    format!("partition {} of {}: {what}", loss.id.partition, one_line(&loss.topic))
}

pub(super) fn check_losses(now: &Snapshot, findings: &mut Vec<Finding>) {
    let group = group_name(now);
    let dismiss = advice!("group dismiss {}", group);
    for loss in &now.losses {
        let todo = match loss.cause {
            LossCause::Tombstones => {
                format!("rebuild the group's state from the topic's beginning; then: {dismiss}")
            }
            LossCause::Start => {
                let range = format!(
                    "--partition {} --from {} --until {}",
                    loss.id.partition, loss.offsets.start, loss.offsets.end
                );
                let read = advise(command!("consume {}", loss.topic).flags(&range));
                format!("read them: {read}; once you have dealt with them: {dismiss}")
            }
            _ => format!("they are gone; once you have dealt with that: {dismiss}"),
        };
        let what = format!("{}; that was at {}", describe_loss(loss), time::show_seconds(loss.at));
        add_finding(findings, Severity::Stuck, what, todo);
    }
}

/// Whether a stored loss already reports the records that were deleted after a partition's committed offset.
pub(super) fn is_stored_loss(now: &Snapshot, progress: &GroupProgress) -> bool {
    let log_start = progress.log.as_ref().map_or(Offset::ZERO, |log| log.log_start);
    now.losses.iter().any(|loss| {
        loss.id == progress.id && loss.cause == LossCause::Deleted && loss.offsets.end >= log_start
    })
}

/// Whether the group has no position in a partition, and no record has arrived since its assignment. A consumer with Kafka's default has
/// then started at the end, and has nothing to commit.
pub(super) fn may_have_started_at_end(now: &Snapshot, progress: &GroupProgress) -> bool {
    let end = progress.log.as_ref().ok().map(|log| log.end);
    progress.committed.is_none()
        && now.unknown_starts.get(&progress.id).is_some_and(|start| Some(*start) >= end)
}

/// Names the partitions in which the group has no position, and the records that a restart with Kafka's default would skip.
pub(super) fn check_unknown_starts(now: &Snapshot, findings: &mut Vec<Finding>) {
    let unknown =
        now.progress.iter().filter(|progress| progress.committed.is_none()).filter_map(|progress| {
            let log = progress.log.as_ref().ok()?;
            let from = log.log_start.max(*now.unknown_starts.get(&progress.id)?);
            Some((progress, from, log.end.since(from)))
        });
    let unknown = Vec::from_iter(unknown);

    for topic in unknown.iter().map(|(progress, ..)| progress.topic.as_str()).collect_set() {
        let partitions = || unknown.iter().filter(|(progress, ..)| progress.topic == topic);
        let named = Vec::from_iter(partitions().map(|(progress, ..)| (topic, progress.id.partition.0)));
        let skipped = match partitions().map(|(.., records)| records).sum() {
            0 => "the records that arrive while it restarts; one with earliest has yet to commit the older records".to_owned(),
            records => format!("{} if it restarts now", counted(records, "record")),
        };
        let starts = Vec::from_iter(
            partitions().map(|(progress, from, _)| format!("{}={from}", progress.id.partition)),
        );
        let flags = format!(
            "{} --to {} --forward-only --live --yes",
            shell_option("--topic", topic),
            starts.join(",")
        );
        add_finding(
            findings,
            Severity::Note,
            format!(
                "{}: the group has no committed offset, so a consumer with auto.offset.reset=latest skips {skipped}",
                format_partitions(&named)
            ),
            format!(
                "if its consumers have that setting and commit, store where they began: {}",
                advise(command!("group reset {}", group_name(now)).flags(&flags))
            ),
        );
    }
}
