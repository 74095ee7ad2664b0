//! Bytes that do not compress, the same in every run.

use bytes::Bytes;
use quire_client::Record;

/// `len` bytes that no compressor shortens.
pub fn incompressible(len: usize, seed: u64) -> Bytes {
    quire::random::incompressible(len, seed).into()
}

/// Values to produce, each a different part of bytes that do not compress.
#[derive(Debug)]
pub struct Records {
    pool: Bytes,
    value_bytes: usize,
}

impl Records {
    const POOL_BYTES: usize = 1 << 20;

    /// Values of this length.
    pub fn new(value_bytes: usize) -> Records {
        Records { pool: incompressible(Records::POOL_BYTES + value_bytes, 5), value_bytes }
    }

    /// The record of this number.
    pub fn record(&self, number: u64) -> Record {
        let at = number.wrapping_mul(4099) as usize % Records::POOL_BYTES;
        Record { value: Some(self.pool.slice(at..at + self.value_bytes)), ..Record::default() }
    }
}
