//! Says which records a mirror lacks, before and after a forced promotion.

use std::ops::Range;

use quire_client::Offset;
use quire_client::mirror::{MirrorState, MirroredPartition, MirroredTopic};

use super::{CopySummary, by_source, format_age, group_warnings, topic_warnings};
use crate::output::{counted, thousands};

/// Lists the consequences of a forced promotion.
pub fn list_risks(topics: &[MirroredTopic]) -> Vec<String> {
    let mut risks = Vec::new();
    for (source, topics) in by_source(topics) {
        let partitions = || topics.iter().flat_map(|topic| &topic.partitions);
        let known = partitions().filter_map(MirroredPartition::lag_records).fold(0, u64::saturating_add);
        if known > 0 {
            risks.push(format!(
                "the copy lacks {} that \"{source}\" is known to have",
                counted(known, "offset")
            ));
        }
        let summary = CopySummary::of(topics.iter().copied());
        // The lag starts again with each local leader, so it is only a lower bound.
        let extent = match summary.lag.filter(|_| summary.lag_records.is_some()) {
            Some(lag) if lag.as_secs() > 0 => format!("the copy is at least {} behind", format_age(lag)),
            Some(_) => "it may still be running".to_owned(),
            None => "the ends of some of its partitions are unknown".to_owned(),
        };
        risks.push(format!("the newest records of \"{source}\" may be missing: {extent}"));
        if let open @ 1.. = partitions().filter(|it| it.open_transactions > 0).count() {
            let open = counted(open as u64, "partition");
            risks.push(format!(
                "open transactions are aborted in {open}, even if they are committed in others"
            ));
        }
        risks.push(match topics.iter().filter_map(|topic| topic.group_offsets_age).max() {
            Some(age) => {
                format!("group offsets are {} old, so groups may read records again", format_age(age))
            }
            None => "the age of the group offsets is unknown, so groups may read records again".to_owned(),
        });
    }
    risks.push("a group's offset may be ahead of its output, if that is missing or aborted here; reset it to produce that again".into());
    risks.push("new records get the offsets of the missing ones".to_owned());
    risks.extend(topic_warnings(topics));
    risks.extend(group_warnings(topics));
    risks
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
