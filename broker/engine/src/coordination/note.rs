//! Notes: optional data about a record, which a broker may ignore. The log stores it as a record header.
//!
//! In memory a note is a prefix of the value:
//! ```text
//! | 255 | length | note | value
//! | 1   | u16    |      |
//! ```

use bytes::Bytes;

/// The key of the record header that holds a note.
pub const HEADER_KEY: &str = "note";
/// The first byte of a value with a note. No value uses this version number.
const MARKER_BYTE: u8 = 255;
const PREFIX_LEN: usize = 3;

/// Returns the value prefixed with its note. An empty or oversized note is omitted.
pub fn prepend_note(value: Bytes, note: &[u8]) -> Bytes {
    match u16::try_from(note.len()) {
        Ok(0) | Err(_) => value,
        Ok(length) => [&[MARKER_BYTE][..], &length.to_le_bytes(), note, &value].concat().into(),
    }
}

/// Splits bytes into the value and its note, which is empty if there is none.
pub fn split_note(bytes: &[u8]) -> (&[u8], &[u8]) {
    let parts = match bytes.split_first_chunk::<PREFIX_LEN>() {
        Some((&[MARKER_BYTE, low, high], rest)) => {
            rest.split_at_checked(u16::from_le_bytes([low, high]).into())
        }
        _ => None,
    };
    parts.filter(|(note, _)| !note.is_empty()).map_or((bytes, &[]), |(note, value)| (value, note))
}
