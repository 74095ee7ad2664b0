//! Encodes stored values: fields in order, little-endian, and a 32-bit count before each list or text.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::archive::ObjectRef;
use quire_protocol::frame::Chain;
use quire_protocol::transaction::AbortedTransaction;
use quire_protocol::{LeaderEpoch, Offset, ProducerId, Timestamp};
use quire_storage::epochs::EpochCache;
use quire_storage::small_file::{self, Format, LoadError};

pub(crate) trait Stored: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// Reads a value from the front of `input`. Returns `None` if it is malformed.
    fn take(input: &mut &[u8]) -> Option<Self>;
}

/// Implements [`Stored`] for a struct. The fields are stored in the order in which they are named here.
macro_rules! stored {
    ($name:ty { $($field:tt),+ $(,)? }) => {
        impl $crate::codec::Stored for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::codec::Stored::put(&self.$field, out);)+
            }

            fn take(input: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: $crate::codec::Stored::take(input)?),+ })
            }
        }
    };
}
pub(crate) use stored;

/// Encodes a value in the envelope of storage's small files.
pub(crate) fn seal(magic: [u8; 4], value: &impl Stored) -> Bytes {
    let mut body = Vec::new();
    value.put(&mut body);
    small_file::seal(format(magic), &body).into()
}

/// Decodes the result of [`seal`], or describes the defect.
pub(crate) fn open<T: Stored>(magic: [u8; 4], bytes: &[u8]) -> Result<T, String> {
    let mut body = small_file::open(format(magic), bytes).map_err(|error| match error {
        LoadError::Version { found, .. } => {
            format!("it has format {found}, which needs a newer release of Quire")
        }
        _ => ALTERED.to_owned(),
    })?;
    T::take(&mut body).filter(|_| body.is_empty()).ok_or_else(|| "its contents are malformed".to_owned())
}

pub(crate) fn check_hash(bytes: &[u8], hash: &[u8; 32]) -> Result<(), String> {
    if blake3::hash(bytes) == *hash { Ok(()) } else { Err(ALTERED.to_owned()) }
}

const ALTERED: &str = "it was altered or cut short";

fn format(magic: [u8; 4]) -> Format {
    Format { magic, version: 1, body_len_max: u32::MAX as usize }
}

macro_rules! stored_integers {
    ($($name:ty),+) => {$(
        impl Stored for $name {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn take(input: &mut &[u8]) -> Option<Self> {
                Stored::take(input).map(Self::from_le_bytes)
            }
        }
    )+};
}

stored_integers!(u8, u16, u32, u64, i64);
stored!(Offset { 0 });
stored!(Timestamp { 0 });
stored!(LeaderEpoch { 0 });
stored!(ProducerId { 0 });
stored!(Chain { 0 });
stored!(ObjectRef { name, hash });
stored!(AbortedTransaction { producer, first_offset, marker_offset });

impl<const N: usize> Stored for [u8; N] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        input.split_off(..N)?.try_into().ok()
    }
}

impl<T: Stored + Ord> Stored for Range<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.start.put(out);
        self.end.put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Some(T::take(input)?..T::take(input)?).filter(|range| range.start <= range.end)
    }
}

impl<T: Stored> Stored for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_some()));
        self.iter().for_each(|value| value.put(out));
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        match u8::take(input)? {
            0 => Some(None),
            1 => T::take(input).map(Some),
            _ => None,
        }
    }
}

impl<T: Stored> Stored for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        (0..u32::take(input)?).map(|_| T::take(input)).collect()
    }
}

impl Stored for Arc<str> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let len = u32::take(input)? as usize;
        str::from_utf8(input.split_off(..len)?).ok().map(Arc::from)
    }
}

impl Stored for EpochCache {
    fn put(&self, out: &mut Vec<u8>) {
        Stored::put(&self.encode(), out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        EpochCache::decode(&Vec::<u8>::take(input)?).ok()
    }
}
