//! Notes: facts about a record that a broker may ignore. In the log a note is a header of its record. Releases without notes do not
//! read headers, so a note needs no feature level and prevents no rollback.
//!
//! Outside the log a note stands before its value:
//! ```text
//! | 255 | length | note | value
//! | 1   | u16    |      |
//! ```

use bytes::Bytes;

/// The key of the header.
pub const HEADER: &str = "note";
/// No value has this version.
const MARKER: u8 = 255;
const PREFIX_LEN: usize = 3;

/// The value with its note. A note that is empty, or too long to be one of ours, is left out.
pub fn attach(value: Bytes, note: &[u8]) -> Bytes {
    match u16::try_from(note.len()) {
        Ok(0) | Err(_) => value,
        Ok(length) => [&[MARKER][..], &length.to_le_bytes(), note, &value].concat().into(),
    }
}

/// The value and its note, which is empty if there is none.
pub fn detach(bytes: &[u8]) -> (&[u8], &[u8]) {
    let parts = match bytes.split_first_chunk::<PREFIX_LEN>() {
        Some((&[MARKER, low, high], rest)) => rest.split_at_checked(u16::from_le_bytes([low, high]).into()),
        _ => None,
    };
    parts.filter(|(note, _)| !note.is_empty()).map_or((bytes, &[]), |(note, value)| (value, note))
}
