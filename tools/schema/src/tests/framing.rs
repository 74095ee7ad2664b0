//! Schema ids and big-endian numbers.

use super::assert_fails;
use crate::{Format, Framed, Primitive, Schema, SchemaId, likely_schema_id};

#[test]
fn a_header_overrides_the_prefix() {
    let id = |bytes, header| Framed::parse(bytes, header).map(|framed| framed.map(|framed| framed.id));
    let guid = "30313233-3435-3637-3839-616263646566".parse().ok();
    assert_eq!(id(b"\0\0\0\x01\x02", None), Ok(Some(SchemaId::Id(258))));
    assert_eq!(id(b"\0\0\0\x01\x02", Some(b"\x010123456789abcdef")), Ok(guid));
    assert_eq!(id(b"\0\0\0\x01", None), Ok(None));
    assert_fails(id(b"", Some(b"7")), "neither an id nor a GUID");
}

#[test]
fn counts_and_times_get_no_hint() {
    assert_eq!(likely_schema_id(b"\0\0\0\0\x01\nann-5\x9aN", None), Some(SchemaId::Id(1)));
    for number in [0_i64, 70_000, 1_700_000_000_000] {
        assert_eq!(likely_schema_id(&number.to_be_bytes(), None), None);
    }
}

#[test]
fn a_local_schema_reads_bytes_with_and_without_a_prefix() {
    let schema = Schema::parse(Format::Avro, "\"double\"", &[]).expect("valid");
    let bare = 1.5_f64.to_le_bytes();
    for bytes in [bare.to_vec(), [&schema.prefix(SchemaId::Id(3))[..], &bare].concat()] {
        assert_eq!(schema.decode_local(&bytes, None).expect("a double").json, "1.5");
    }
}

#[test]
fn numbers_are_big_endian() {
    for (name, json, bytes) in [
        ("short", "-2", &b"\xff\xfe"[..]),
        ("int32", "258", b"\0\0\x01\x02"),
        ("long", "9007199254740993", b"\0\x20\0\0\0\0\0\x01"),
        ("float", "\"Infinity\"", b"\x7f\x80\0\0"),
        ("double", "1.5", b"\x3f\xf8\0\0\0\0\0\0"),
    ] {
        let primitive = Primitive::from_name(name).expect(name);
        assert_eq!(primitive.decode(bytes).as_deref(), Ok(json));
        assert_eq!(primitive.encode(json).as_deref(), Ok(bytes));
    }
    assert_fails(Primitive::Int64.decode(b"1234"), "expected 8 bytes for int64, found 4");
    assert_fails(Primitive::Int16.encode("32768"), "a 16-bit integer");
}
