//! The frozen bytes of the metadata log's records and snapshots, and of the controller's requests and responses.
//!
//! Each example gives its fields distinct values, so a swap of two fields changes the bytes. Flags have only two values, so the examples
//! are built once for each value of `flag`.
//!
//! A line in `testdata/*.hex` never changes. `QUIRE_FREEZE=1` appends the lines of new examples.

mod parts;
mod records;
mod requests;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::Path;

use quire_engine::controller::image::records::DecodeError;
use quire_engine::controller::wire::WireError;
use quire_engine::controller::{Image, Record, Request, Response};

use crate::fixtures::assert_recorded;

#[test]
fn records_keep_their_bytes() {
    assert_frozen("records.hex", both(records::examples), Record::encode, Record::decode);
}

#[test]
fn snapshots_keep_their_bytes() {
    assert_frozen("snapshots.hex", both(images), Image::encode_snapshot, Image::decode_snapshot);
}

#[test]
fn requests_keep_their_bytes() {
    assert_frozen("requests.hex", both(requests::examples), Request::encode, Request::decode);
}

#[test]
fn responses_keep_their_bytes() {
    assert_frozen("responses.hex", both(requests::responses), Response::encode, Response::decode);
}

#[test]
fn damaged_messages_are_rejected_for_the_recorded_fields() {
    let mut lines = BTreeSet::new();
    for record in both(records::examples) {
        let fields = rejections(record.encode(), |bytes| match Record::decode(bytes) {
            Err(DecodeError::Field(field)) => Some(field),
            _ => None,
        });
        lines.extend(fields.iter().map(|field| format!("record {}: {field}\n", name_of(&record))));
    }
    for request in both(requests::examples) {
        let fields = rejections(request.encode(), |bytes| match Request::decode(bytes) {
            Err(WireError::Malformed(DecodeError::Field(field))) => Some(field),
            _ => None,
        });
        lines.extend(fields.iter().map(|field| format!("request {}: {field}\n", name_of(&request))));
    }
    assert_recorded("rejections.txt", &String::from_iter(lines));
}

fn both<T>(examples: fn(bool) -> Vec<T>) -> Vec<T> {
    [true, false].into_iter().flat_map(examples).collect()
}

fn images(flag: bool) -> Vec<Image> {
    vec![records::image(flag)]
}

#[track_caller]
fn assert_frozen<T: Debug + PartialEq, E: Debug + PartialEq>(
    file: &str,
    examples: Vec<T>,
    encode: fn(&T) -> Vec<u8>,
    decode: fn(&[u8]) -> Result<T, E>,
) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(file);
    let mut frozen = std::fs::read_to_string(&path).unwrap_or_default();
    let mut lines = BTreeSet::new();
    for example in examples {
        let bytes = encode(&example);
        let hex = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
        let line = format!("{} {hex}", name_of(&example));
        if !frozen.lines().any(|it| it == line) {
            assert!(std::env::var_os("QUIRE_FREEZE").is_some(), "{file} lacks this line: {line}");
            frozen += &format!("{line}\n");
            std::fs::write(&path, &frozen).expect("testdata is writable");
        }
        assert_eq!(decode(&bytes), Ok(example));
        lines.insert(line);
    }
    assert_eq!(frozen.lines().find(|line| !lines.contains(*line)), None, "every line has an example");
}

/// Returns the name of the variant or struct.
fn name_of(example: &impl Debug) -> String {
    format!("{example:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// Damages each byte in turn, and returns the fields for which the result is rejected. In a tag, 0x40 changes the field's number.
fn rejections(mut bytes: Vec<u8>, reject: impl Fn(&[u8]) -> Option<&'static str>) -> BTreeSet<&'static str> {
    let mut fields = BTreeSet::new();
    for at in 0..bytes.len() {
        for bits in [0x01, 0x40] {
            bytes[at] ^= bits;
            fields.extend(reject(&bytes));
            bytes[at] ^= bits;
        }
    }
    fields
}
