//! Stores the keys and values of many records in one allocation. Another thread frees them, which is slow for an allocation each.

use bytes::{Bytes, BytesMut};

const BLOCK_BYTES: usize = 64 * 1024;

/// A block stays allocated while any part of it is in use.
#[derive(Default)]
pub(super) struct Arena {
    /// The unused rest of the current block.
    block: BytesMut,
}

impl Arena {
    pub(super) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        self.make_room(bytes.len());
        self.block.extend_from_slice(bytes);
        self.block.split().freeze()
    }

    /// Returns the text of a valid JSON string. Returns `None` for other JSON, and for a string with a `\u` escape.
    pub(super) fn unquote(&mut self, json: &str) -> Option<Bytes> {
        let mut rest = json.strip_prefix('"')?.strip_suffix('"')?.as_bytes();
        self.make_room(rest.len());
        while let Some(at) = memchr::memchr(b'\\', rest) {
            let unescaped = match rest.get(at + 1) {
                Some(&byte @ (b'"' | b'\\' | b'/')) => byte,
                Some(b'b') => 0x08,
                Some(b'f') => 0x0c,
                Some(b'n') => b'\n',
                Some(b'r') => b'\r',
                Some(b't') => b'\t',
                _ => {
                    self.block.clear();
                    return None;
                }
            };
            self.block.extend_from_slice(&rest[..at]);
            self.block.extend_from_slice(&[unescaped]);
            rest = &rest[at + 2..];
        }
        self.block.extend_from_slice(rest);
        Some(self.block.split().freeze())
    }

    fn make_room(&mut self, bytes: usize) {
        if self.block.capacity() < bytes {
            self.block = BytesMut::with_capacity(bytes.max(BLOCK_BYTES));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn strings_are_unquoted_as_serde_does_it(texts in proptest::collection::vec(r#"([a-zé ]|\\["\\/bfnrt]|\\u00e9){0,6}"#, 1..9)) {
            let mut arena = Arena::default();
            for json in texts.iter().map(|text| format!("\"{text}\"")) {
                let expected: String = serde_json::from_str(&json).expect("a valid string");
                match arena.unquote(&json) {
                    Some(unquoted) => prop_assert_eq!(unquoted, expected),
                    None => prop_assert!(json.contains("\\u")),
                }
            }
        }
    }
}
