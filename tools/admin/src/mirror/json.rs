//! Mirrors as JSON.

use quire_client::mirror::{MirrorState, MirroredPartition, MirroredTopic};
use quire_command::failure::Failure;
use quire_command::mirror::{CopyState, CopySummary, failover_loss};
use quire_command::output;
use serde::Serialize;
use serde_json::{Value, json};

use crate::json::millis;

/// The figures of one topic, or of all topics of one source.
pub(crate) fn summary_json(topics: &[&MirroredTopic]) -> Value {
    let summary = CopySummary::of(topics.iter().copied());
    json!({
        "source": topics.first().map_or("", |topic| &topic.source),
        "caught_up": summary.state <= CopyState::CaughtUp,
        "halted": summary.halted,
        "lag_records": summary.lag_records,
        "lag_ms": summary.lag.map(millis),
        "time_left_ms": summary.time_left.map(millis),
        "offsets_age_ms": topics.iter().filter_map(|topic| topic.group_offsets_age).max().map(millis),
        "failover_loss_ms": failover_loss(topics.iter().copied()).map(millis),
    })
}

#[derive(Serialize)]
struct MirrorJson<'a> {
    topic: &'a str,
    state: &'static str,
    forced: bool,
    followed: bool,
    #[serde(flatten)]
    summary: Value,
    restore_point_ms: Option<i64>,
    offsets_error: Option<&'a str>,
    warnings: Vec<&'a String>,
    partitions: Vec<Value>,
}

pub(super) fn print_topic(topic: &MirroredTopic, warnings: &[String]) -> Result<(), Failure> {
    output::print_json(&MirrorJson {
        topic: &topic.name,
        state: match topic.state {
            MirrorState::Writable => "writable",
            MirrorState::Promoting => "promoting",
            MirrorState::Returning => "returning",
            _ => "copying",
        },
        forced: topic.is_forced,
        followed: topic.is_followed,
        summary: summary_json(&[topic]),
        restore_point_ms: topic.restore_point.as_ref().and_then(|point| point.time).map(|time| time.0),
        offsets_error: topic.group_offsets_error.as_deref(),
        warnings: topic.warning.iter().chain(&topic.source_warnings).chain(warnings).collect(),
        partitions: topic.partitions.iter().map(partition_json).collect(),
    })
}

fn partition_json(partition: &MirroredPartition) -> Value {
    let aborted = partition
        .aborted_transactions
        .iter()
        .map(|(id, first)| json!({ "producer_id": id, "first_offset": first.0 }));
    json!({
        "partition": partition.partition.0,
        "copied_to": partition.copied_to.map(|it| it.0),
        "source_end": partition.source_end.map(|it| it.0),
        "lag_records": partition.lag_records(),
        "lag_ms": partition.lag.map(millis),
        "halt": partition.halt.as_ref().map(|it| json!({ "kind": it.kind, "offset": it.offset.0, "message": it.message })),
        "error": partition.error,
        "warning": partition.warning,
        "gaps": Vec::from_iter(partition.gaps.iter().map(|gap| json!({ "from": gap.start.0, "to": gap.end.0 }))),
        "promotion_offset": partition.promotion_offset.map(|it| it.0),
        "dropped": partition.dropped.as_ref().map(|it| json!({ "from": it.start.0, "to": it.end.0 })),
        "aborted_transactions": Vec::from_iter(aborted),
    })
}
