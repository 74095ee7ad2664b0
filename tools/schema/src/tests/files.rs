//! Local schemas.

use std::fs;

use prost::Message;
use prost_reflect::prost_types::FileDescriptorSet;

use super::{assert_both_ways, assert_fails};
use crate::limits::SCHEMA_BYTES_MAX;
use crate::{Format, Schema, SchemaError};

const MAIN: &str = "// Orders\nsyntax = 'proto3'; import 'shop/item.proto'; message Order { Item item = 1; } message Other {}";
const ITEM: &str = "// Items\nsyntax = 'proto3'; message Item { int32 n = 1; }";

/// Writes the files and loads the first.
fn load(files: &[(&str, impl AsRef<[u8]>)]) -> Result<Schema, SchemaError> {
    let folder = tempfile::Builder::new().prefix("é #%20").tempdir().expect("a folder");
    fs::create_dir(folder.path().join("shop")).expect("a folder");
    for (name, bytes) in files {
        fs::write(folder.path().join(name), bytes).expect("written");
    }
    Schema::load(&folder.path().join(files[0].0), &[])
}

#[test]
fn the_format_and_the_encoding_are_detected() {
    let texts = [
        (Format::Avro, "{\n\"type\":\"long\"}"),
        (Format::Json, "{\"type\":\"object\"}"),
        (Format::Protobuf, ITEM),
    ];
    for (format, text) in texts {
        let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [little, big, marked.into(), text.replace('\n', "\r").into()] {
            assert_eq!(load(&[("schema", bytes)]).map(|schema| schema.format()), Ok(format));
        }
    }
}

#[test]
fn protobuf_loads_from_a_source_tree_or_a_descriptor_set() {
    let sources = [("shop/order.proto", MAIN), ("shop/item.proto", ITEM)];
    let file = sources
        .iter()
        .map(|(name, text)| protox::file::File::from_source(name, text).expect("valid").into())
        .collect();
    for schema in [load(&sources), load(&[("set.pb", FileDescriptorSet { file }.encode_to_vec())])] {
        let schema = schema.expect("complete");
        assert_both_ways(&schema, r#"{"item":{"n":1}}"#, b"\x0a\x02\x08\x01");
        let item = schema.with_message("Item").expect("imported");
        assert_eq!(
            item.decode_local(b"\0\0\0\0\x01\x02\x02\x08\x01", None).expect("an item").json,
            r#"{"n":1}"#
        );
    }
}

#[test]
fn references_are_found_beside_the_file() {
    let size = r#"{"type":"enum","name":"x.Size","symbols":["S"]}"#;
    for name in ["Size.avsc", "common.avsc"] {
        let schema = load(&[("a.avsc", r#"["null","x.Size"]"#), (name, size), ("broken.avsc", "{")]);
        assert_both_ways(&schema.expect("complete"), "\"S\"", b"\x02\0");
    }
    for root in [
        r#"{"items":{"$ref":"shop/n.json"}}"#,
        r#"{"$id":"schemas:/v1/a.json","items":{"$ref":"shop/n.json"}}"#,
    ] {
        let schema = load(&[("a.json", root), ("shop/n.json", r#"{"type":"integer"}"#)]);
        assert_fails(schema.expect("complete").encode("[true]"), "field [0]: expected integer");
    }
}

#[test]
fn errors_name_the_file_and_the_cause() {
    assert_fails(load(&[("a.avsc", " \n")]), "a.avsc: the file is empty");
    assert_fails(load(&[("a.avsc", "{\n,}")]), "line 2");
    assert_fails(load(&[("a.avsc", b"Obj\x01\xff")]), "not text");
    assert_fails(load(&[("a.avsc", b"{\0}\0")]), "UTF-16 with a byte-order mark: save it as UTF-8");
    assert_fails(load(&[("a.json", r#"{"id":7}"#)]), "not a schema");
    assert_fails(load(&[("a.json", r#"{"type":"text"}"#)]), "not valid: field type");
    assert_fails(load(&[("a.proto", MAIN)]), "a.proto: the import shop/item.proto was not found");
    assert_fails(load(&[("a.avsc", vec![0; SCHEMA_BYTES_MAX + 1])]), "more than 8 MiB");
    assert_fails(Schema::load(tempfile::tempdir().expect("a folder").path(), &[]), "a folder");
}
