//! Varints and byte strings, which Avro and Protobuf share.

use crate::DataError;

/// The unread rest of a payload.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn take(&mut self, length: u64) -> Result<&'a [u8], DataError> {
        let split = usize::try_from(length).ok().and_then(|length| self.0.split_at_checked(length));
        let (taken, rest) = split.ok_or_else(|| DataError::new("the bytes end too early"))?;
        self.0 = rest;
        Ok(taken)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DataError> {
        Ok(self.take(N as u64)?.try_into().expect("take returns the requested length"))
    }

    pub fn varint(&mut self) -> Result<u64, DataError> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            if shift == 63 && byte > 1 {
                break;
            }
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(DataError::new("an integer has more than 64 bits"))
    }

    pub fn zigzag(&mut self) -> Result<i64, DataError> {
        self.varint().map(unzigzag)
    }
}

pub(crate) fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

pub(crate) fn put_varint(out: &mut Vec<u8>, value: u64) {
    prost::encoding::encode_varint(value, out);
}

pub(crate) fn put_zigzag(out: &mut Vec<u8>, value: i64) {
    put_varint(out, ((value << 1) ^ (value >> 63)) as u64);
}

pub(crate) fn utf8(bytes: &[u8]) -> Result<&str, DataError> {
    str::from_utf8(bytes).map_err(|_| DataError::new("the text is not UTF-8"))
}
