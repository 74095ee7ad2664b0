//! Incompressible payloads that are the same in every run.

use bytes::Bytes;
use quire_client::Record;

/// Returns `len` incompressible bytes.
pub fn incompressible_bytes(len: usize, seed: u64) -> Bytes {
    quire::random::incompressible(len, seed).into()
}

/// Generates records whose values are different slices of one incompressible buffer.
#[derive(Debug)]
pub struct RecordGenerator {
    pool: Bytes,
    value_bytes: usize,
}

impl RecordGenerator {
    const POOL_BYTES: usize = 1 << 20;

    /// Creates a generator of values of `value_bytes` each.
    pub fn new(value_bytes: usize) -> RecordGenerator {
        let pool = incompressible_bytes(RecordGenerator::POOL_BYTES + value_bytes, 5);
        RecordGenerator { pool, value_bytes }
    }

    /// Returns the record with this index.
    pub fn record(&self, number: u64) -> Record {
        let at = number.wrapping_mul(4099) as usize % RecordGenerator::POOL_BYTES;
        Record { value: Some(self.pool.slice(at..at + self.value_bytes)), ..Record::default() }
    }
}
