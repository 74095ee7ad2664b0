//! Handles the requests that store and dismiss events.

use std::collections::BTreeSet;

use quire_protocol::Timestamp;

use super::image::events::Event;
use super::{Image, Record};

/// A repetition gets a new number, so that an operator who has seen only the first occurrence does not dismiss the second.
pub(super) fn store(image: &Image, now: Timestamp, event: Event) -> Vec<Record> {
    let event = Event { number: image.events.last_number + 1, at: now, ..event };
    let record = |cluster_id| Record::EventStored { cluster_id, event };
    Vec::from_iter(image.cluster_id.clone().map(record))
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
