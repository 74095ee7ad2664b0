//! Stores a standby's restore points, and notes that a promotion has set their offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_protocol::{TopicId, limits};

use super::decide::{find_mirror, refusal};
use crate::controller::Record;
use crate::controller::image::Image;
use crate::controller::image::mirrors::{MirrorChange, MirrorPoint, MirrorState};
use crate::controller::refusal::{Result, check_count};

pub(super) fn store(image: &Image, points: Vec<(TopicId, Option<Arc<MirrorPoint>>)>) -> Result<Vec<Record>> {
    let bytes = points.iter().flat_map(|(_, point)| point).map(|point| point.stored_bytes()).sum();
    check_count(
        bytes,
        "bytes in the restore point of topics that share transactions",
        limits::MIRROR_POINT_BYTES_MAX,
    )?;
    let mut records = Vec::new();
    for (id, point) in points {
        let (topic, mirror) = find_mirror(image, id)?;
        let next_serial = mirror.point.as_ref().map_or(0, |stored| stored.serial + 1);
        if mirror.state != MirrorState::Copying || point.as_ref().is_some_and(|it| it.serial != next_serial) {
            return Err(refusal(&topic.name, "was promoted, or has another restore point by now"));
        }
        records.push(Record::MirrorChanged { id, change: MirrorChange::Point(point) });
    }
    Ok(records)
}

pub(super) fn finish_offsets(image: &Image, topics: Vec<TopicId>) -> Vec<Record> {
    let mut records = Vec::new();
    for (topic, mirror) in topics.into_iter().filter_map(|id| find_mirror(image, id).ok()) {
        let Some(point) = mirror.point.as_deref().filter(|_| mirror.awaits_offsets()) else { continue };
        let point = MirrorPoint { groups: BTreeMap::new(), ends: point.ends.clone(), ..*point };
        records
            .push(Record::MirrorChanged { id: topic.id, change: MirrorChange::Point(Some(Arc::new(point))) });
        if mirror.has_promotion_offsets(topic) {
            records.push(Record::MirrorChanged { id: topic.id, change: MirrorChange::Writable });
        }
    }
    records
}
