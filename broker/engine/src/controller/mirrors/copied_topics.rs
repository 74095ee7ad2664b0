//! At a source, notes the topics that a standby copies.

use crate::controller::Record;
use crate::controller::image::Image;
use crate::controller::image::mirrors::CopyNote;
use crate::controller::refusal::{Result, check_count};

const STANDBY_ID_BYTES_MAX: usize = 64;

pub(super) fn note(image: &Image, note: CopyNote) -> Result<Vec<Record>> {
    check_count(note.standby_id.len(), "bytes in a standby's cluster id", STANDBY_ID_BYTES_MAX)?;
    Ok(Vec::from_iter(note.new_part(image).map(Record::CopiesNoted)))
}
