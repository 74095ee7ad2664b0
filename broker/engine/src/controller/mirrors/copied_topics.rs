//! At a source, notes the topics that a standby copies.

use super::decide::check_count;
use crate::controller::image::Image;
use crate::controller::image::mirrors::CopyNote;
use crate::controller::refusal::Result;
use crate::controller::{Feature, Record, features};

const STANDBY_ID_BYTES_MAX: usize = 64;

pub(super) fn note(image: &Image, note: CopyNote) -> Result<Vec<Record>> {
    check_count(note.standby_id.len(), "bytes in a standby's cluster id", STANDBY_ID_BYTES_MAX)?;
    let Some(note) = note.new_part(image) else { return Ok(Vec::new()) };
    let mut records = features::raise_level(image, Feature::FollowingStandby.level())?;
    records.push(Record::CopiesNoted(note));
    Ok(records)
}
