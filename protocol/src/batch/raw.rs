//! Encoded records, parsed without a copy. Consumers, compaction and the check of produced batches share this parser.
//!
//! With `IS_STRICT` it accepts what Kafka accepts. Without, it also reads 32-bit fields of more than five bytes, which earlier
//! releases stored.

use crate::limits;

use super::decoder::Decoder;
use super::header::BatchHeader;
use super::{Compression, RecordsError, varint};

/// Bytes that [`each_record`] decompresses at once: they stay in the processor's cache.
const DECOMPRESS_CHUNK_BYTES: usize = 128 * 1024;

/// One record. Its offset and its headers are not checked yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct RawRecord<'a> {
    /// The whole encoded record, including its length.
    pub bytes: &'a [u8],
    attributes: u8,
    pub timestamp_delta: i64,
    pub offset_delta: i64,
    /// Everything after the offset delta.
    fields: &'a [u8],
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    /// Everything after the value.
    headers: &'a [u8],
}

impl<'a> RawRecord<'a> {
    /// Parses the record at the front of `records`.
    #[inline(always)]
    pub(super) fn parse<const IS_STRICT: bool>(records: &'a [u8]) -> Result<RawRecord<'a>, &'static str> {
        let mut rest = records;
        let length = take_length::<IS_STRICT>(&mut rest)?.ok_or("length is negative")?;
        let (body, rest) = rest.split_at_checked(length).ok_or("length runs past the batch")?;
        let (&attributes, mut cursor) = body.split_first().ok_or("attributes are missing")?;
        let timestamp_delta = varint::take(&mut cursor).ok_or("timestamp is cut short or too long")?;
        let offset_delta =
            varint::take_int::<IS_STRICT>(&mut cursor).ok_or("offset is cut short or too long")?;
        let fields = cursor;
        let key = take_field::<IS_STRICT>(&mut cursor)?;
        let value = take_field::<IS_STRICT>(&mut cursor)?;
        let bytes = &records[..records.len() - rest.len()];
        Ok(RawRecord {
            bytes,
            attributes,
            timestamp_delta,
            offset_delta,
            fields,
            key,
            value,
            headers: cursor,
        })
    }

    /// Checks the rest of the record, and passes each header's name and value to `each`.
    #[inline(always)]
    pub(super) fn each_header<const IS_STRICT: bool>(
        &self,
        mut each: impl FnMut(&'a [u8], Option<&'a [u8]>),
    ) -> Result<(), &'static str> {
        let mut cursor = self.headers;
        let count = take_length::<IS_STRICT>(&mut cursor)?.ok_or("header count is negative")?;
        if count > limits::RECORD_HEADERS_MAX {
            return Err("it has too many headers");
        }
        for _ in 0..count {
            let name = take_field::<IS_STRICT>(&mut cursor)?.ok_or("a header has no name")?;
            each(name, take_field::<IS_STRICT>(&mut cursor)?);
        }
        if cursor.is_empty() { Ok(()) } else { Err("it is longer than its fields") }
    }

    /// Returns the offset delta, if it is within the batch and at least `delta_min`. In an uncompacted batch
    /// it is the record's index, because Kafka and earlier releases store any value in that field.
    #[inline(always)]
    pub(super) fn checked_delta(&self, header: &BatchHeader, delta_min: u32) -> Result<u32, &'static str> {
        if header.is_whole() {
            return Ok(delta_min);
        }
        let delta = u32::try_from(self.offset_delta).ok();
        delta
            .filter(|delta| (delta_min..=header.last_offset_delta).contains(delta))
            .ok_or("offset is out of order")
    }

    /// Encodes the record with its current deltas.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let length =
            1 + varint::len(self.timestamp_delta) + varint::len(self.offset_delta) + self.fields.len();
        varint::put(out, length as i64);
        out.push(self.attributes);
        varint::put(out, self.timestamp_delta);
        varint::put(out, self.offset_delta);
        out.extend_from_slice(self.fields);
    }
}

/// Passes each record and its index to `each`. `body` is the bytes after the header, possibly compressed.
/// Returns the uncompressed length, which is limited to `decompressed_bytes_max` for compressed records.
#[inline(always)]
pub(super) fn each_record<const IS_STRICT: bool>(
    header: &BatchHeader,
    body: &[u8],
    decompressed_bytes_max: usize,
    mut each: impl FnMut(u32, RawRecord<'_>) -> Result<(), &'static str>,
) -> Result<usize, RecordsError> {
    let mut decoder = match is_compressed(header) {
        true => Some(Decoder::new(header.compression, body, decompressed_bytes_max)?),
        false => None,
    };
    let (mut window, mut index) = (Vec::new(), 0);
    loop {
        let (mut rest, is_last) = match &mut decoder {
            Some(decoder) => {
                decoder.fill_window(&mut window, DECOMPRESS_CHUNK_BYTES)?;
                (window.as_slice(), decoder.is_at_end())
            }
            None => (body, true),
        };
        while index < header.record_count && (is_last || first_record_len(rest) <= rest.len()) {
            let malformed = |what| RecordsError::Malformed { base_offset: header.base_offset, index, what };
            let record = RawRecord::parse::<IS_STRICT>(rest).map_err(malformed)?;
            each(index, record).map_err(malformed)?;
            rest = &rest[record.bytes.len()..];
            index += 1;
        }
        if index == header.record_count && !rest.is_empty() {
            return Err(RecordsError::LeftOver(rest.len()));
        }
        if is_last {
            return Ok(decoder.map_or(body.len(), |decoder| decoder.len()));
        }
        let used = window.len() - rest.len();
        window.drain(..used);
    }
}

pub(super) fn is_compressed(header: &BatchHeader) -> bool {
    header.record_count > 0 && header.compression != Compression::None
}

/// How long `records` must be before its first record can be parsed, or found malformed.
#[inline(always)]
pub(super) fn first_record_len(records: &[u8]) -> usize {
    let mut rest = records;
    match varint::take_int::<false>(&mut rest) {
        Some(length) => (records.len() - rest.len()).saturating_add(usize::try_from(length).unwrap_or(0)),
        None => varint::LEN_MAX,
    }
}

/// Reads a length. Every negative one is `None`, as in Kafka.
#[inline(always)]
fn take_length<const IS_STRICT: bool>(cursor: &mut &[u8]) -> Result<Option<usize>, &'static str> {
    let length = varint::take_int::<IS_STRICT>(cursor).ok_or("a length is cut short or too long")?;
    Ok(usize::try_from(length).ok())
}

/// Reads a length-prefixed field.
#[inline(always)]
fn take_field<'a, const IS_STRICT: bool>(cursor: &mut &'a [u8]) -> Result<Option<&'a [u8]>, &'static str> {
    let Some(length) = take_length::<IS_STRICT>(cursor)? else { return Ok(None) };
    let (field, rest) = cursor.split_at_checked(length).ok_or("a field runs past its record")?;
    *cursor = rest;
    Ok(Some(field))
}
