//! Scans the keys and ids of a batch without copying its records, for the key index.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::condition::ID_HEADER;
use crate::ids::{Offset, Timestamp};
use crate::limits;

use super::header::{BatchHeader, HEADER_LEN, TimestampType};
use super::raw::{self, RawRecord};
use super::record::Header;
use super::records::RecordView;

/// A well-formed record that has a key. The key may be empty.
#[derive(Debug, Clone, Copy)]
pub struct KeyedRecord<'a> {
    /// Its position in the partition.
    pub offset: Offset,
    /// Its key.
    pub key: &'a [u8],
    batch: &'a BatchHeader,
    raw: RawRecord<'a>,
}

/// The parts of a well-formed record that the key index holds.
#[derive(Debug, Clone, Copy)]
pub struct IndexedRecord<'a> {
    /// Its position in the partition.
    pub offset: Offset,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// The value of its last [`ID_HEADER`].
    pub id: Option<&'a [u8]>,
}

impl KeyedRecord<'_> {
    /// The length of the encoded record (bytes).
    pub fn encoded_len(&self) -> usize {
        self.raw.bytes.len()
    }

    /// Copies the record, so that the result does not keep its batch in memory.
    pub fn to_view(&self) -> RecordView {
        let timestamp = match self.batch.timestamp_type {
            TimestampType::CreateTime => {
                Timestamp(self.batch.base_timestamp.0.wrapping_add(self.raw.timestamp_delta))
            }
            TimestampType::LogAppendTime => self.batch.max_timestamp,
        };
        let mut headers = Vec::new();
        let parsed = self.raw.each_header::<false>(|name, value| {
            let key = String::from_utf8_lossy(name).into_owned();
            headers.push(Header { key, value: value.map(Bytes::copy_from_slice) });
        });
        parsed.expect("the scan has checked the headers");
        let (key, value) = (Bytes::copy_from_slice(self.key), self.raw.value.map(Bytes::copy_from_slice));
        RecordView { offset: self.offset, timestamp, key: Some(key), value, headers }
    }
}

/// Passes the records that have a key to `visit`, in offset order, and returns the uncompressed bytes that it scanned. `header` must be
/// parsed from the whole `batch`.
///
/// The scan ends at the first malformed record, as a consumer does, or when `visit` breaks. The rest of the batch is then not
/// decompressed. Control batches have no such records.
pub fn scan_keyed_records(
    header: &BatchHeader,
    batch: &[u8],
    mut visit: impl FnMut(KeyedRecord<'_>) -> ControlFlow<()>,
) -> usize {
    scan_records(header, batch, |IndexedRecord { offset, key, .. }, raw| match key {
        Some(key) => visit(KeyedRecord { offset, key, batch: header, raw }),
        None => ControlFlow::Continue(()),
    })
}

/// As [`scan_keyed_records`], for the keys and ids of all records.
pub fn scan_indexed_records(
    header: &BatchHeader,
    batch: &[u8],
    mut visit: impl FnMut(IndexedRecord<'_>) -> ControlFlow<()>,
) -> usize {
    scan_records(header, batch, |record, _| visit(record))
}

fn scan_records(
    header: &BatchHeader,
    batch: &[u8],
    mut visit: impl for<'a> FnMut(IndexedRecord<'a>, RawRecord<'a>) -> ControlFlow<()>,
) -> usize {
    if header.is_control {
        return 0;
    }
    let body = batch.get(HEADER_LEN..).unwrap_or_default();
    let (mut delta_min, mut scanned) = (0, 0);
    let _ = raw::each_record::<false>(header, body, limits::BATCH_DECOMPRESSED_BYTES_MAX, |_, raw| {
        let delta = raw.checked_delta(header, delta_min)?;
        let mut id = None;
        raw.each_header::<false>(|name, value| {
            if name == ID_HEADER.as_bytes() {
                id = value;
            }
        })?;
        delta_min = delta + 1;
        scanned += raw.bytes.len();
        let offset = Offset(header.base_offset.0 + u64::from(delta));
        match visit(IndexedRecord { offset, key: raw.key, id }, raw) {
            ControlFlow::Break(()) => Err("the visitor ended the scan"),
            ControlFlow::Continue(()) => Ok(()),
        }
    });
    scanned
}
