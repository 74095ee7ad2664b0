//! Says which records a mirror lacks, before and after a forced promotion.

use std::collections::BTreeMap;
use std::ops::Range;

use quire_client::mirror::{MirrorState, MirroredPartition, MirroredTopic};
use quire_client::{Admin, Offset, Timestamp};
use quire_protocol::CollectBTree;
use tokio::time::{Instant, timeout_at};

use super::{
    CopySummary, LOOKUP_TIME_MAX, by_source, failover_loss, format_age, format_loss, group_warnings,
    topic_warnings,
};
use crate::advice;
use crate::output::{counted, thousands};
use crate::time::{now, show_seconds};

/// Lists the consequences of a forced promotion. With `keeps_all`, it ignores the restore points.
pub fn list_risks(topics: &[MirroredTopic], keeps_all: bool) -> Vec<String> {
    let mut risks = Vec::new();
    for (source, mut topics) in by_source(topics) {
        topics.retain(|topic| topic.state != MirrorState::Returning);
        if topics.is_empty() {
            continue;
        }
        risks.extend(describe_lag(source, &topics));
        risks.push(describe_new_topics(source, &topics));
        let (going_back, others): (Vec<_>, Vec<_>) =
            topics.into_iter().partition(|it| point_time(it).is_some() && !keeps_all);
        let transactional =
            Vec::from_iter(going_back.iter().copied().filter(|topic| has_transactions(topic)));
        if let Some(loss) = failover_loss(transactional.iter().copied()) {
            risks.push(format!(
                "a restore point keeps the transactions of {} whole, and is {} old; \
                 a promotion with --keep-all keeps the later records instead",
                name_topics(&transactional),
                format_loss(loss)
            ));
        }
        if !going_back.is_empty() {
            risks.push("groups that commit outside transactions may read some records again".to_owned());
        }
        let without_offsets = Vec::from_iter(going_back.into_iter().filter(|topic| may_lack_offsets(topic)));
        if !without_offsets.is_empty() {
            risks.push(format!(
                "the offsets for {} may not be copied yet, \
                 so groups and idle exactly-once jobs may start by auto.offset.reset",
                name_topics(&without_offsets)
            ));
        }
        if !others.is_empty() {
            risks.extend(describe_without_point(&others, keeps_all));
        }
    }
    risks.push("new records get the offsets of the missing ones".to_owned());
    risks.extend(topic_warnings(topics));
    risks.extend(group_warnings(topics));
    risks
}

/// Names the compacted topics that are behind. A topic whose settings cannot be read in time counts as compacted.
pub async fn describe_lost_keys(admin: &Admin, topics: &[MirroredTopic]) -> Option<String> {
    let is_behind = |partition: &MirroredPartition| {
        partition.lag_records() != Some(0)
            || partition.restore_offset.is_some_and(|end| Some(end) < partition.copied_to)
    };
    let deadline = Instant::now() + LOOKUP_TIME_MAX;
    let mut compacted = Vec::new();
    for topic in topics {
        if topic.state == MirrorState::Returning || !topic.partitions.iter().any(is_behind) {
            continue;
        }
        let described = timeout_at(deadline, admin.describe_topic_metadata(&topic.name)).await;
        let policy = described.ok().and_then(|described| described.ok()?.config.remove("cleanup.policy"));
        if policy.is_none_or(|policy| policy.contains("compact")) {
            compacted.push(topic);
        }
    }

    let risk = "a compacted topic that is behind lacks a key if the source removed its earlier values before the copy";
    (!compacted.is_empty()).then(|| format!("{}: {risk}", name_topics(&compacted)))
}

/// Says to which time each set of promoted topics went back, and what that dropped.
pub fn list_restore_points(topics: &[MirroredTopic]) -> Vec<String> {
    let mut sets = BTreeMap::<_, Vec<_>>::new();
    for topic in topics.iter().filter(|topic| topic.state == MirrorState::Writable) {
        let has_dropped = topic.partitions.iter().any(|it| it.dropped.is_some());
        if let Some(point) =
            topic.restore_point.as_ref().filter(|point| point.has_transactions || has_dropped)
        {
            sets.entry((point.time, point.set)).or_default().push(topic);
        }
    }
    let lines = sets.into_iter().filter_map(|((time, _), topics)| {
        let dropped = topics.iter().flat_map(|topic| &topic.partitions).flat_map(|it| &it.dropped);
        let dropped = match dropped.map(|it| it.end.since(it.start)).sum() {
            0 => "nothing".to_owned(),
            count => format!("{}, counting markers", counted(count, "copied record")),
        };
        Some(format!(
            "{} went back to {}, which dropped {dropped}",
            name_topics(&topics),
            show_seconds(time?)
        ))
    });
    lines.collect()
}

/// Names the topics that stay mirrors although they share transactions with the selected ones.
pub fn describe_split_sets(selected: &[MirroredTopic], all: &[MirroredTopic]) -> Option<String> {
    let set_of =
        |topic: &MirroredTopic| topic.restore_point.as_ref().filter(|it| it.time.is_some()).map(|it| it.set);
    let sets = selected.iter().filter_map(set_of).collect_set();
    let names = selected.iter().map(|topic| &topic.name).collect_set();
    let left = all.iter().filter(|it| it.state == MirrorState::Copying && !names.contains(&it.name));
    let left = Vec::from_iter(left.filter(|it| set_of(it).is_some_and(|set| sets.contains(&set))));
    (!left.is_empty())
        .then(|| format!("transactions also span {}: promote them in the same command", name_topics(&left)))
}

fn describe_lag(source: &str, topics: &[&MirroredTopic]) -> Vec<String> {
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let known = partitions.filter_map(MirroredPartition::lag_records).fold(0, u64::saturating_add);
    let lacking = format!("the copy lacks {} that \"{source}\" is known to have", counted(known, "offset"));
    let summary = CopySummary::of(topics.iter().copied());
    // The lag starts again with each local leader, so it is only a lower bound.
    let extent = match summary.lag.filter(|_| summary.lag_records.is_some()) {
        Some(lag) if lag.as_secs() > 0 => format!("the copy is at least {} behind", format_age(lag)),
        Some(_) => "it may still be running".to_owned(),
        None => "the ends of some of its partitions are unknown".to_owned(),
    };
    let missing = format!("the newest records of \"{source}\" may be missing: {extent}");
    (known > 0).then_some(lacking).into_iter().chain([missing]).collect()
}

/// Only a standby that follows its source keeps its restore points before the transactions of a new topic.
fn describe_new_topics(source: &str, topics: &[&MirroredTopic]) -> String {
    let is_followed = topics.iter().all(|topic| topic.is_followed);
    let transactions = if is_followed { "" } else { ", with its part of any transaction" };
    format!("a topic that \"{source}\" has created in its last minute may be missing{transactions}")
}

/// Lists what may be wrong in topics whose partitions end wherever their copies are.
fn describe_without_point(topics: &[&MirroredTopic], keeps_all: bool) -> Vec<String> {
    let cause = match topics.iter().all(|topic| topic.restore_point.is_some()) {
        _ if keeps_all => "--keep-all ignores the restore points".to_owned(),
        true => "no restore point has been copied yet".to_owned(),
        false => {
            format!(
                "there is no restore point, which needs Quire in both clusters and a '{}', and ends when the source \
             deletes the topic",
                advice!("mirror start")
            )
        }
    };
    let mut risks = vec![format!(
        "in {}, transactions may be torn, and exactly-once jobs may repeat or skip records: {cause}",
        name_topics(topics)
    )];
    if let open @ 1.. =
        topics.iter().flat_map(|topic| &topic.partitions).filter(|it| it.open_transactions > 0).count()
    {
        let open = counted(open as u64, "partition");
        risks.push(format!("open transactions are aborted in {open}, even if they are committed in others"));
    }
    risks.push(match topics.iter().filter_map(|topic| topic.group_offsets_age).max() {
        Some(age) => format!("group offsets are {} old, so groups may read records again", format_age(age)),
        None => "the age of the group offsets is unknown, so groups may read records again".to_owned(),
    });
    risks.push("a group's offset may be ahead of its output, if that is missing or aborted here; reset it to produce that again".into());
    risks
}

/// Returns whether the brokers report no complete round of group offsets since the mirror's start. A restore point has only the offsets
/// of recent transactions, and the others follow in these rounds.
pub fn may_lack_offsets(topic: &MirroredTopic) -> bool {
    let mirrored_ms = now().0.saturating_sub(topic.started_at.0).max(0);
    topic.group_offsets_age.is_none_or(|age| age.as_millis() > mirrored_ms as u128)
}

fn point_time(topic: &MirroredTopic) -> Option<Timestamp> {
    topic.restore_point.as_ref()?.time
}

fn has_transactions(topic: &MirroredTopic) -> bool {
    topic.restore_point.as_ref().is_some_and(|point| point.has_transactions)
}

fn name_topics(topics: &[&MirroredTopic]) -> String {
    match topics {
        [first, _, _, _, ..] => {
            format!("{} and {}", first.name, counted(topics.len() as u64 - 1, "more topic"))
        }
        few => Vec::from_iter(few.iter().map(|topic| topic.name.as_str())).join(", "),
    }
}

/// Lists the stored gaps, and the offsets and transactions that a promotion gave up.
pub fn list_losses(topics: &[MirroredTopic]) -> Vec<String> {
    let mut lines = Vec::new();
    for topic in topics {
        for partition in &topic.partitions {
            let mut add =
                |text| lines.push(format!("{} partition {}: {text}", topic.name, partition.partition));
            for gap in &partition.gaps {
                add(format!(
                    "records may be missing at {} (the source removed them before the copy)",
                    format_offsets(gap)
                ));
            }
            if topic.state != MirrorState::Writable {
                continue;
            }
            if let Some((copied, wanted)) = partition.copied_to.zip(partition.restore_offset) {
                // Transactions that were open at the restore point are aborted everywhere, which is no loss of its own.
                if copied >= wanted && has_transactions(topic) && partition.halt.is_none() {
                    continue;
                }
                if copied < wanted {
                    add(format!(
                        "this cluster had lost {} of the restore point, so transactions may be torn",
                        format_offsets(&(copied..wanted))
                    ));
                }
            }
            if let Some((end, missing @ 1..)) =
                partition.source_end.zip(partition.lag_records()).filter(|_| topic.is_forced)
            {
                add(format!(
                    "the promotion left out the source's {}",
                    format_offsets(&(Offset(end.0 - missing)..end))
                ));
            }
            if let Some(halt) = &partition.halt {
                add(format!("copying had halted at offset {} ({})", thousands(halt.offset.0), halt.kind));
            }
            for (producer, first) in &partition.aborted_transactions {
                add(format!(
                    "the promotion aborted the transaction of producer {producer} from offset {}",
                    thousands(first.0)
                ));
            }
        }
    }
    lines
}

fn format_offsets(range: &Range<Offset>) -> String {
    match range.end.since(range.start) {
        0 | 1 => format!("offset {}", thousands(range.start.0)),
        _ => format!("offsets {} to {}", thousands(range.start.0), thousands(range.end.0 - 1)),
    }
}
