//! Tests through the public interface. tests/kafka compares the codecs with Confluent's serializers.

mod avro;
mod files;
mod framing;
mod json_schema;
mod protobuf;
mod spreadsheet;

use proptest::collection::vec;
use proptest::prelude::any;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use crate::{Reference, Schema};

fn reference(name: &str, text: &str) -> Reference {
    Reference { name: name.to_owned(), text: text.to_owned() }
}

#[track_caller]
fn assert_both_ways(schema: &Schema, json: &str, bytes: &[u8]) {
    assert_eq!(schema.decode(bytes).map(|decoded| decoded.json).as_deref(), Ok(json));
    assert_eq!(schema.encode(json).as_deref(), Ok(bytes), "{json}");
}

#[track_caller]
fn reprinted(schema: &Schema, json: &str) -> String {
    schema.decode(&schema.encode(json).expect(json)).expect(json).json
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, impl ToString>, expected: &str) {
    let message = result.map_err(|error| error.to_string()).expect_err(expected);
    assert!(message.contains(expected), "{message:?} lacks {expected:?}");
}

/// Calls `check` with copies of `original` in which a few bytes are replaced, inserted or removed.
fn fuzz(original: &[u8], check: impl Fn(&[u8])) {
    let config = Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() };
    let result =
        TestRunner::new(config).run(&vec((0..original.len() - 3, any::<u8>(), 0..6), 1..3), |edits| {
            let mut bytes = original.to_vec();
            for (at, byte, kind) in edits {
                match kind {
                    0 => bytes.insert(at, byte),
                    1 => _ = bytes.remove(at),
                    2 => bytes[at] = byte,
                    _ => bytes[at] ^= 1 << (byte % 7),
                }
            }
            check(&bytes);
            Ok(())
        });
    result.expect("every changed copy passes");
}

/// Damaged bytes and damaged JSON are refused, or give JSON that encodes to the same value.
fn fuzz_values(schema: &Schema, json: &str) {
    fuzz(&schema.encode(json).expect("the sample fits"), |bytes| {
        if let Ok(decoded) = schema.decode(bytes) {
            assert_eq!(reprinted(schema, &decoded.json), decoded.json);
        }
    });
    fuzz(json.as_bytes(), |text| {
        if let Ok(bytes) = schema.encode(&String::from_utf8_lossy(text)) {
            schema.decode(&bytes).expect("encoded bytes decode");
        }
    });
}
