//! Zig-zag variable-length integers, as Kafka's records use them.

/// Longest encoding of a 64-bit value (bytes).
pub(super) const LEN_MAX: usize = 10;
/// Longest encoding of a 32-bit value (bytes).
const INT_LEN_MAX: usize = 5;

pub(super) fn put(out: &mut Vec<u8>, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)) as u64;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// How many bytes [`put`] appends for `value`.
pub(super) fn len(value: i64) -> usize {
    let zigzag = ((value << 1) ^ (value >> 63)) as u64;
    (64 - (zigzag | 1).leading_zeros() as usize).div_ceil(7)
}

/// Takes one integer off the front of `bytes`; `None` if it is cut short or too long.
#[inline(always)]
pub(super) fn take(bytes: &mut &[u8]) -> Option<i64> {
    take_unsigned(bytes).map(zigzag_decode)
}

/// Like [`take`], for 32 bits. As in Kafka, `IS_STRICT` drops a fifth byte's excess bits and rejects a sixth.
#[inline(always)]
pub(super) fn take_int<const IS_STRICT: bool>(bytes: &mut &[u8]) -> Option<i64> {
    let before = bytes.len();
    let value = take_unsigned(bytes)?;
    match before - bytes.len() {
        ..=INT_LEN_MAX => Some(zigzag_decode(u64::from(value as u32))),
        _ if IS_STRICT => None,
        _ => Some(zigzag_decode(value)),
    }
}

#[inline(always)]
fn take_unsigned(bytes: &mut &[u8]) -> Option<u64> {
    let (value, rest) = match *bytes {
        [low @ ..0x80, rest @ ..] => (u64::from(*low), rest),
        [low, high @ ..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
        longer => {
            let mut value = 0;
            let last = longer.iter().take(LEN_MAX).enumerate().position(|(index, byte)| {
                value |= u64::from(byte & 0x7f) << (7 * index);
                *byte < 0x80
            })?;
            (value, &longer[last + 1..])
        }
    };
    *bytes = rest;
    Some(value)
}

#[inline(always)]
fn zigzag_decode(zigzag: u64) -> i64 {
    (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn varint_round_trips(value: i64) {
            let mut out = Vec::new();
            put(&mut out, value);
            prop_assert_eq!(out.len(), len(value));
            let mut rest = out.as_slice();
            prop_assert_eq!(take(&mut rest), Some(value));
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let mut rest = bytes.as_slice();
            let _ = take(&mut rest);
        }
    }

    #[test]
    fn an_endless_integer_is_rejected() {
        assert_eq!(take(&mut [0xff; 32].as_slice()), None);
        assert_eq!(take(&mut [].as_slice()), None);
    }
}
