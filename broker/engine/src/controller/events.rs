//! Decides which events are stored and dismissed.

use std::collections::BTreeSet;

use quire_protocol::{BrokerId, Timestamp, TopicPartition};

use super::image::events::Event;
use super::{Image, Record};

/// A repetition gets a new number, so that an operator who has seen only the first occurrence does not dismiss the second.
pub(super) fn store(image: &Image, now: Timestamp, event: Event) -> Vec<Record> {
    let event = Event { number: image.events.last_number + 1, at: now, ..event };
    let record = |cluster_id| Record::EventStored { cluster_id, event };
    Vec::from_iter(image.cluster_id.clone().map(record))
}

/// Returns the brokers that the records elect uncleanly. Their events are part of the same decision, so that no crash can lose them.
pub(super) fn elected_uncleanly(image: &Image, records: &[Record]) -> BTreeSet<BrokerId> {
    let mut elected = BTreeSet::new();
    for record in records {
        let Record::PartitionsChanged { id, partitions } = record else { continue };
        for after in partitions.iter().filter(|after| after.unclean_epoch == Some(after.leader_epoch)) {
            let before = image.partition(TopicPartition { topic: *id, partition: after.index });
            if before.is_some_and(|before| before.unclean_epoch < after.unclean_epoch) {
                elected.extend(after.leader);
            }
        }
    }
    elected
}

/// Ignores unknown numbers, so that a request can be repeated.
pub(super) fn dismiss(image: &Image, mut numbers: BTreeSet<u64>) -> Vec<Record> {
    numbers.retain(|number| image.events().iter().any(|event| event.number == *number));
    if numbers.is_empty() {
        return Vec::new();
    }
    let record = |cluster_id| Record::EventsDismissed { cluster_id, numbers };
    Vec::from_iter(image.cluster_id.clone().map(record))
}
