//! Stores the keys and values of many records in one allocation. Another thread frees them, which is slow for an allocation each.

use bytes::{Bytes, BytesMut};

const BLOCK_BYTES: usize = 64 * 1024;
/// A longer part gets its own allocation. A schema may replace a value with a much shorter one, and the record's key would then keep
/// the old value in memory, where the limit on the read-ahead does not count it.
const SHARED_PART_BYTES_MAX: usize = 2 * 1024;

/// A block stays allocated while any part of it is in use.
#[derive(Default)]
pub(super) struct Arena {
    /// The unused rest of the current block.
    block: BytesMut,
}

impl Arena {
    pub(super) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() > SHARED_PART_BYTES_MAX {
            return Bytes::copy_from_slice(bytes);
        }
        let block = self.block_with_room(bytes.len());
        block.extend_from_slice(bytes);
        block.split().freeze()
    }

    /// Returns the text of a valid JSON string. Returns `None` for other JSON, and for a string with a `\u` escape.
    pub(super) fn unquote(&mut self, json: &str) -> Option<Bytes> {
        let mut rest = json.strip_prefix('"')?.strip_suffix('"')?.as_bytes();
        let block = if rest.len() > SHARED_PART_BYTES_MAX {
            &mut BytesMut::with_capacity(rest.len())
        } else {
            self.block_with_room(rest.len())
        };

        while let Some(at) = memchr::memchr(b'\\', rest) {
            let unescaped = match rest.get(at + 1) {
                Some(&byte @ (b'"' | b'\\' | b'/')) => byte,
                Some(b'b') => 0x08,
                Some(b'f') => 0x0c,
                Some(b'n') => b'\n',
                Some(b'r') => b'\r',
                Some(b't') => b'\t',
                _ => {
                    block.clear();
                    return None;
                }
            };
            block.extend_from_slice(&rest[..at]);
            block.extend_from_slice(&[unescaped]);
            rest = &rest[at + 2..];
        }
        block.extend_from_slice(rest);
        Some(block.split().freeze())
    }

    fn block_with_room(&mut self, bytes: usize) -> &mut BytesMut {
        if self.block.capacity() < bytes {
            self.block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        &mut self.block
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_key_keeps_no_long_value_in_memory() {
        let mut arena = Arena::default();
        let key = arena.copy(b"key");
        let long = "v".repeat(SHARED_PART_BYTES_MAX + 1);
        let copied = arena.copy(long.as_bytes());
        let unquoted = arena.unquote(&format!("\"{long}\"")).expect("a valid string");
        assert!(copied == long && unquoted == long);
        assert!(copied.is_unique() && unquoted.is_unique() && !key.is_unique());
    }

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
