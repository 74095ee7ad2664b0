//! The records inside a batch.

use bytes::{Buf, Bytes};

use crate::ids::{Offset, Timestamp};
use crate::limits;

use super::CompressionError;
use super::decoder::Decoder;
use super::header::{BatchHeader, HEADER_LEN, TimestampType};
use super::raw::{self, RawRecord};
use super::record::Header;

/// Bytes that are decompressed at once. Most batches fit, and then no decoder is kept while their records are read.
const DECOMPRESS_CHUNK_BYTES: usize = 4 * 1024 * 1024;

/// A record as it was read, sharing its batch's memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordView {
    /// The record's position in the partition.
    pub offset: Offset,
    /// The event time, or the append time if the topic is configured so.
    pub timestamp: Timestamp,
    /// The record's key, if it has one.
    pub key: Option<Bytes>,
    /// The record's payload; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The record's headers.
    pub headers: Vec<Header>,
}

/// The records do not match their batch header although its CRC is right, so the producer is faulty.
#[derive(Debug, thiserror::Error)]
pub enum RecordsError {
    /// The records could not be decompressed.
    #[error(transparent)]
    Compression(#[from] CompressionError),
    /// A field runs past its record, or is invalid.
    #[error("record {index} of the batch is malformed: {what}")]
    Malformed {
        /// The batch's base offset.
        base_offset: Offset,
        /// The record's index in the batch.
        index: u32,
        /// Which field.
        what: &'static str,
    },
    /// More bytes than the records use.
    #[error("{0} or more bytes follow the last record that the batch counts")]
    LeftOver(usize),
}

/// Iterates over the records of one batch, in offset order. Stops after the first error.
#[derive(Debug)]
pub struct Records {
    header: BatchHeader,
    /// Decompressed bytes that are not yet parsed. Records share slices of them.
    rest: Bytes,
    /// The source of the bytes after `rest`, if there may be any.
    decoder: Option<Decoder<Bytes>>,
    /// Records read.
    next: u32,
    /// The smallest offset delta that the next record may have.
    delta_min: u32,
    failed: bool,
}

impl Records {
    /// Opens a whole batch with its parsed header. Compressed records are decompressed a few MiB at a time.
    ///
    /// # Errors
    /// If the first of them cannot be decompressed.
    pub fn open(header: &BatchHeader, batch: &Bytes) -> Result<Records, RecordsError> {
        let rest = batch.slice(HEADER_LEN.min(batch.len())..);
        let mut records =
            Records { header: *header, rest, decoder: None, next: 0, delta_min: 0, failed: false };
        if raw::is_compressed(header) {
            let body = std::mem::take(&mut records.rest);
            records.decoder =
                Some(Decoder::new(header.compression, body, limits::BATCH_DECOMPRESSED_BYTES_MAX)?);
            records.decompress()?;
        }
        Ok(records)
    }

    /// Takes the next record if it is decompressed and well-formed, and `is_wanted` accepts its offset and
    /// timestamp. Everything else is left to [`Iterator::next`].
    ///
    /// Inlined, so that the record is built where the caller needs it. Moving it there costs more than parsing it.
    #[inline(always)]
    pub fn next_if(&mut self, is_wanted: impl FnOnce(Offset, Timestamp) -> bool) -> Option<RecordView> {
        if self.failed || self.next == self.header.record_count {
            return None;
        }
        self.read(is_wanted).ok()?
    }

    /// Parses one record if it is wanted. To save reference counting, only its fields reference the batch.
    #[inline(always)]
    fn read(
        &mut self,
        is_wanted: impl FnOnce(Offset, Timestamp) -> bool,
    ) -> Result<Option<RecordView>, &'static str> {
        let record = RawRecord::parse::<false>(&self.rest)?;
        let offset_delta = record.checked_delta(&self.header, self.delta_min)?;
        let offset = Offset(self.header.base_offset.0 + u64::from(offset_delta));
        let timestamp = match self.header.timestamp_type {
            TimestampType::CreateTime => {
                Timestamp(self.header.base_timestamp.0.wrapping_add(record.timestamp_delta))
            }
            TimestampType::LogAppendTime => self.header.max_timestamp,
        };
        if !is_wanted(offset, timestamp) {
            return Ok(None);
        }
        let share = |field| self.rest.slice_ref(field);
        let mut headers = Vec::new();
        record.each_header::<false>(|name, value| {
            headers.push(Header { key: String::from_utf8_lossy(name).into_owned(), value: value.map(share) });
        })?;
        let (key, value, len) = (record.key.map(share), record.value.map(share), record.bytes.len());
        self.rest.advance(len);
        self.delta_min = offset_delta + 1;
        self.next += 1;
        Ok(Some(RecordView { offset, timestamp, key, value, headers }))
    }

    /// Decompresses more, unless `rest` holds the next record.
    fn decompress(&mut self) -> Result<(), CompressionError> {
        let Some(decoder) = &mut self.decoder else { return Ok(()) };
        if raw::first_record_len(&self.rest) > self.rest.len() {
            let mut window = std::mem::take(&mut self.rest).to_vec();
            decoder.fill_window(&mut window, DECOMPRESS_CHUNK_BYTES)?;
            self.rest = window.into();
            self.decoder.take_if(|decoder| decoder.is_at_end());
        }
        Ok(())
    }
}

impl Iterator for Records {
    type Item = Result<RecordView, RecordsError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        if let Err(error) = self.decompress() {
            self.failed = true;
            return Some(Err(error.into()));
        }
        if self.next == self.header.record_count {
            self.failed = true;
            return (!self.rest.is_empty()).then(|| Err(RecordsError::LeftOver(self.rest.len())));
        }
        let (base_offset, index) = (self.header.base_offset, self.next);
        let record =
            self.read(|_, _| true).map_err(|what| RecordsError::Malformed { base_offset, index, what });
        self.failed = record.is_err();
        record.transpose()
    }
}
