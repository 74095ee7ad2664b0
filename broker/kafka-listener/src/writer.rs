//! Writes a response by hand, around batches that remain slices of the log's memory maps.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quire_handlers::reading::ColdRead;
use quire_kafka::schema::put_varint;

use super::addresses::{Endpoint, NewLeader};
use super::api::{EncodedResponse, RequestHeader, set_response_length};
use super::outcomes::ErrorCodes;

/// Batches shorter than this (bytes) are copied between the headers, which is cheaper than a separate slice.
const ZERO_COPY_BYTES_MIN: usize = 2048;
/// The maximum number of bytes copied for one response.
const COPIED_BYTES_MAX: usize = 256 * 1024;

pub(super) struct ResponseWriter {
    pub(super) is_flexible: bool,
    pieces: Vec<Bytes>,
    /// The encoded bytes that follow the last buffer in `pieces`.
    pub(super) bytes: BytesMut,
    /// The total length of `pieces`.
    len: usize,
    copied: usize,
    leaders: BTreeMap<i32, Endpoint>,
    pub(super) errors: ErrorCodes,
}

impl ResponseWriter {
    pub(super) fn new(head: RequestHeader) -> ResponseWriter {
        ResponseWriter {
            is_flexible: head.is_flexible(),
            pieces: Vec::new(),
            bytes: head.start_response(512),
            len: 0,
            copied: 0,
            leaders: BTreeMap::new(),
            errors: ErrorCodes::default(),
        }
    }

    pub(super) fn put_error(&mut self, error: i16) {
        self.bytes.put_i16(error);
        self.errors.add(error);
    }

    /// Writes the batches behind their total length.
    pub(super) fn put_batches(&mut self, batches: Vec<Bytes>) {
        self.put_length(batches.iter().map(Bytes::len).sum());
        for batch in batches {
            if batch.len() < ZERO_COPY_BYTES_MIN && self.copied < COPIED_BYTES_MAX {
                self.copied += batch.len();
                self.bytes.put_slice(&batch);
                continue;
            }
            self.len += self.bytes.len() + batch.len();
            if !self.bytes.is_empty() {
                self.pieces.push(self.bytes.split().freeze());
            }
            self.pieces.push(batch);
        }
    }

    /// Writes the length of a byte string or an array.
    pub(super) fn put_length(&mut self, length: usize) {
        match self.is_flexible {
            true => put_varint(&mut self.bytes, length as u32 + 1),
            false => self.bytes.put_i32(length as i32),
        }
    }

    /// Writes a nullable string. A version that is not flexible has room only for its first 32,767 bytes.
    pub(super) fn put_string(&mut self, text: Option<&str>) {
        if self.is_flexible {
            return put_text(&mut self.bytes, text);
        }
        let Some(text) = text else { return self.bytes.put_i16(-1) };
        let len = text.floor_char_boundary(i16::MAX as usize);
        self.bytes.put_i16(len as i16);
        self.bytes.put_slice(&text.as_bytes()[..len]);
    }

    /// Writes a partition's tagged fields, with the hint that Produce and Fetch have under this tag.
    pub(super) fn put_leader_tag(&mut self, tag: u8, new_leader: Option<NewLeader>) {
        let Some(NewLeader { endpoint, epoch }) = new_leader else { return self.put_empty_tags() };
        self.put_single_tag(tag, &[&endpoint.id.0.to_be_bytes()[..], &epoch.to_be_bytes(), &[0]].concat());
        self.leaders.insert(endpoint.id.0, endpoint);
    }

    /// Writes the response's tagged fields, with the endpoints of the leaders that [`Self::put_leader_tag`] has named.
    pub(super) fn put_endpoints_tag(&mut self, tag: u8) {
        if self.leaders.is_empty() {
            return self.put_empty_tags();
        }
        let mut field = BytesMut::new();
        put_endpoints(&mut field, &self.leaders);
        self.put_single_tag(tag, &field);
    }

    fn put_single_tag(&mut self, tag: u8, field: &[u8]) {
        self.bytes.put_slice(&[1, tag]);
        put_varint(&mut self.bytes, field.len() as u32);
        self.bytes.put_slice(field);
    }

    pub(super) fn put_empty_tags(&mut self) {
        if self.is_flexible {
            self.bytes.put_u8(0);
        }
    }

    /// Ends a response that has no batches.
    pub(super) fn finish_in_one_piece(mut self) -> (BytesMut, ErrorCodes) {
        assert!(self.pieces.is_empty(), "only batches are separate pieces");
        set_response_length(&mut self.bytes);
        (self.bytes, self.errors)
    }

    pub(super) fn finish(mut self, memory: Option<ColdRead<'_>>) -> EncodedResponse<'_> {
        let Some(first) = self.pieces.first_mut() else {
            return EncodedResponse {
                errors: self.errors,
                cold_read: memory,
                ..EncodedResponse::of(self.bytes)
            };
        };

        // The first piece is frozen, so a piece of its own replaces the length field.
        first.advance(size_of::<i32>());
        let length = (self.len + self.bytes.len() - size_of::<i32>()) as i32;
        self.pieces.insert(0, Bytes::copy_from_slice(&length.to_be_bytes()));
        self.pieces.push(self.bytes.freeze());
        EncodedResponse { pieces: self.pieces, errors: self.errors, cold_read: memory, control: None }
    }
}

/// Writes the list of the leaders that errors refer to, in a flexible version.
pub(super) fn put_endpoints(bytes: &mut BytesMut, endpoints: &BTreeMap<i32, Endpoint>) {
    put_varint(bytes, endpoints.len() as u32 + 1);
    for Endpoint { id, host, port, rack } in endpoints.values() {
        bytes.put_i32(id.0);
        put_text(bytes, Some(host));
        bytes.put_i32(*port);
        put_text(bytes, rack.as_deref());
        bytes.put_u8(0);
    }
}

/// Writes a nullable string of a flexible version.
pub(super) fn put_text(bytes: &mut BytesMut, text: Option<&str>) {
    put_varint(bytes, text.map_or(0, |text| text.len() as u32 + 1));
    bytes.put_slice(text.unwrap_or_default().as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{FETCH, find_api};

    #[test]
    fn the_length_field_covers_copied_and_separate_batches() {
        let head = RequestHeader { api: find_api(FETCH).expect("it is served"), version: 4, correlation: 9 };
        for (len, pieces) in [(1, 1), (ZERO_COPY_BYTES_MIN, 4)] {
            let mut out = ResponseWriter::new(head);
            out.put_batches(vec![vec![7; len].into()]);
            out.bytes.put_u8(8);
            let response = out.finish(None);

            let fields = [len as u32 + 9, 9, len as u32].map(u32::to_be_bytes).concat();
            assert_eq!(response.pieces.concat(), [fields, vec![7; len], vec![8]].concat());
            assert_eq!(response.pieces.len(), pieces);
        }
    }
}
