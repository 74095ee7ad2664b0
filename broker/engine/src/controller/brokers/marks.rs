//! Handles the requests that take brokers out of service.

use std::collections::BTreeSet;

use quire_protocol::BrokerId;

use crate::controller::image::marks::BrokerMarks;
use crate::controller::refusal::Result;
use crate::controller::{Image, Record, Refusal};

/// Clearing the mark returns the broker to service, so it also gets new replicas again.
pub(crate) fn keep_drained(image: &Image, broker: BrokerId, is_kept: bool) -> Result<Vec<Record>> {
    let mut marks = image.marks.clone();
    if is_kept {
        marks.drained.insert(broker);
    } else {
        marks.remove(broker);
    }
    replace(image, marks)
}

pub(crate) fn mark_emptied(image: &Image, emptied: BTreeSet<BrokerId>) -> Result<Vec<Record>> {
    replace(image, BrokerMarks { emptied, ..image.marks.clone() })
}

fn replace(image: &Image, marks: BrokerMarks) -> Result<Vec<Record>> {
    if marks == image.marks {
        return Ok(Vec::new());
    }
    if let Some(unknown) = marks.drained.union(&marks.emptied).find(|id| image.broker(**id).is_none()) {
        return Err(Refusal::UnknownBroker { broker: *unknown });
    }
    let record = |cluster_id| Record::BrokersMarked { cluster_id, marks };
    Ok(Vec::from_iter(image.cluster_id.clone().map(record)))
}
