//! Reports the holes that this broker's replicas could not fill at the first attempt.

use std::sync::Arc;

use quire_engine::controller::Image;
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::advice::Sentence;
use quire_protocol::{BrokerId, TopicPartition, command, sentence};
use quire_shard::Holes;

/// The most partitions with a finding of their own, and the most ranges that each names.
const NAMED_MAX: usize = 5;

pub(super) fn hole_findings(
    broker: BrokerId,
    image: &Image,
    replicas: &[(TopicPartition, Arc<Holes>)],
) -> Vec<Finding> {
    let mut delayed = replicas.iter().filter(|(_, holes)| holes.is_delayed);
    let named = delayed.by_ref().take(NAMED_MAX).filter_map(|(id, holes)| {
        let topic = &image.topic(id.topic)?.name;
        let partition = id.partition;
        Some(Finding {
            summary: format!("{topic}-{partition} has damaged records on broker {broker}"),
            detail: sentence!("{}; {}", describe_offsets(holes), advise_on_holes(holes, topic, partition.0)),
            check: Check::RecordsDamaged,
        })
    });
    let mut findings = Vec::from_iter(named);
    if let more @ 1.. = delayed.count() {
        findings.push(Finding {
            summary: format!("more partitions have damaged records on broker {broker}"),
            detail: sentence!("the broker's log names the other {more}"),
            check: Check::RecordsDamaged,
        });
    }
    findings
}

fn describe_offsets(holes: &Holes) -> String {
    let named = holes.offsets.iter().take(NAMED_MAX).map(|hole| match (hole.start.0, hole.end.0 - 1) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first} to {last}"),
    });
    let more = holes.offsets.len().saturating_sub(NAMED_MAX);
    let more = (more > 0).then(|| format!("and {more} more ranges"));
    format!("offsets {} cannot be read there", Vec::from_iter(named.chain(more)).join(", "))
}

fn advise_on_holes(holes: &Holes, topic: &str, partition: u32) -> Sentence {
    match holes.is_exhausted {
        true if holes.has_other_copy => sentence!(
            "another damaged replica has them, but its batches differ. An unclean election keeps the records of only one \
             replica, so save those of the others first with '{}'",
            command!("log export")
        ),
        true => sentence!(
            "no replica has them intact. If an interrupted trim has left them, repeat that trim. To give them up: {}",
            command!("topic elect {} --unclean {}", topic, partition)
        ),
        false => {
            "the repair is repeated; start the brokers that are down, and check this broker's disk".into()
        }
    }
}
