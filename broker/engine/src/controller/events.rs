//! Handles the requests that store and dismiss events.

use std::collections::BTreeSet;

use quire_protocol::Timestamp;

use super::image::events::Event;
use super::refusal::Result;
use super::{Feature, Image, Record};

/// A repetition gets a new number, so that an operator who has seen only the first occurrence does not dismiss the second.
pub(super) fn store(image: &Image, now: Timestamp, event: Event) -> Result<Vec<Record>> {
    image.require_support(Feature::Events)?;
    let event = Event { number: image.events.last_number + 1, at: now, ..event };
    let record = |cluster_id| Record::EventStored { cluster_id, event };
    Ok(Vec::from_iter(image.cluster_id.clone().map(record)))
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

/// Repeats the events when a broker registers, because it may have skipped their records during a rollback.
pub(super) fn rewrite_records(image: &Image) -> impl Iterator<Item = Record> {
    let record = |event: &Event| {
        Some(Record::EventStored { cluster_id: image.cluster_id.clone()?, event: event.clone() })
    };
    image.events().iter().filter_map(record)
}
