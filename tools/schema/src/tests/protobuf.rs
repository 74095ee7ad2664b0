//! Protobuf.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;

use super::{assert_both_ways, assert_fails, fuzz, fuzz_values, reference, reprinted};
use crate::{Format, Framed, Schema, SchemaError, SchemaId};

const ORDER: &str = "syntax = 'proto3'; package shop;
    message Order { int64 order_id = 1; repeated sint32 counts = 2; map<int32, Item> items = 3;
        oneof pay { string card = 4; bool cash = 5; }
        Item first = 6; message Item { Size size = 1; optional double weight = 2; } }
    enum Size { S = 0; L = 1; }
    message Refund { string reason = 1; }";

fn parse(text: &str) -> Result<Schema, SchemaError> {
    Schema::parse(Format::Protobuf, text, &[])
}

fn proto(text: &str) -> Schema {
    parse(text).expect(text)
}

/// A message whose only field `v` has this type.
fn holder(kind: &str) -> Schema {
    let imports = ["any", "duration", "field_mask", "struct", "timestamp", "wrappers"];
    let imports = imports.map(|name| format!("import 'google/protobuf/{name}.proto';")).concat();
    proto(&format!(
        "syntax = 'proto3'; package google.protobuf; {imports} import 'confluent/meta.proto'; import 'confluent/type/decimal.proto';
        message M {{ {kind} v = 1 [(confluent.field_meta) = {{ params: [{{ key: 'a', value: 'b' }}] }}]; }}"
    ))
}

#[test]
fn every_kind_of_field_has_its_json_form() {
    let cases: &[(&str, &str, &[u8])] = &[
        ("uint64", "18446744073709551615", b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        ("int32", "-1", b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        ("sint64", "-2", b"\x08\x03"),
        ("int32", "0", b""),
        ("optional int32", "0", b"\x08\0"),
        ("float", "-0.0", b"\x0d\0\0\0\x80"),
        ("float", "\"-Infinity\"", b"\x0d\0\0\x80\xff"),
        ("bytes", "\"AA==\"", b"\x0a\x01\0"),
        ("repeated bool", "[true,false]", b"\x0a\x02\x01\0"),
        ("map<bool, string>", r#"{"true":"a"}"#, b"\x0a\x05\x08\x01\x12\x01a"),
        ("Int64Value", "0", b"\x0a\0"),
        ("Timestamp", "\"1970-01-01T00:00:01Z\"", b"\x0a\x02\x08\x01"),
        ("Timestamp", r#"{"seconds":4398046511104,"nanos":0}"#, b"\x0a\x08\x08\x80\x80\x80\x80\x80\x80\x01"),
        ("Duration", "\"1.000000002s\"", b"\x0a\x04\x08\x01\x10\x02"),
        ("FieldMask", "\"aB,c\"", b"\x0a\x08\x0a\x03a_b\x0a\x01c"),
        ("Value", "null", b"\x0a\x02\x08\0"),
        ("Struct", r#"{"a":[]}"#, b"\x0a\x09\x0a\x07\x0a\x01a\x12\x02\x32\0"),
        (
            "Any",
            r#"{"@type":"/google.protobuf.M","v":{}}"#,
            b"\x0a\x18\x0a\x12/google.protobuf.M\x12\x02\x0a\0",
        ),
        ("Any", r#"{"@type":"/X","@unknown":"CAE="}"#, b"\x0a\x08\x0a\x02/X\x12\x02\x08\x01"),
        ("confluent.type.Decimal", "\"-0.01\"", b"\x0a\x07\x0a\x01\xff\x10\x01\x18\x02"),
    ];
    for (kind, json, bytes) in cases {
        assert_both_ways(&holder(kind), &format!("{{\"v\":{json}}}"), bytes);
    }
}

#[test]
fn repeated_occurrences_merge_and_unknown_fields_survive() {
    let bytes = b"\x08\x01\x08\x02\x10\x01\x12\x01\x04\x22\0\x28\x01\x32\x02\x08\x09\x32\0\x78\x01";
    let json =
        r#"{"order_id":2,"counts":[-1,2],"items":{},"cash":true,"first":{"size":9},"@unknown":"eAE="}"#;
    assert_eq!(proto(ORDER).decode(bytes).expect("valid").json, json);
    assert_eq!(reprinted(&proto(ORDER), json), json);
}

#[test]
fn proto2_has_groups_extensions_and_required_fields() {
    let schema = proto(
        "message M { required int32 a = 1 [default = 3, json_name = 'z']; optional group G = 2 { repeated int32 b = 1; } extensions 9; }
        extend M { repeated int32 e = 9 [packed = true]; }",
    );
    assert_both_ways(&schema, r#"{"a":0,"g":{"b":[1]},"[e]":[2]}"#, b"\x08\0\x13\x08\x01\x14\x4a\x01\x02");
    assert_eq!(schema.encode(r#"{"z":1}"#), Ok(vec![8, 1]));
    assert_fails(schema.encode("{}"), "field a: this required field is missing");
    assert_fails(schema.decode(b""), "field a: this required field is missing");
}

#[test]
fn errors_name_the_field() {
    let order = proto(ORDER);
    assert_fails(order.encode(r#"{"items":{"7":{"size":"M"}}}"#), "field items.7.size: expected one of S, L");
    assert_fails(order.encode(r#"{"counts":[1,1.5]}"#), "field counts[1]: expected a 32-bit integer");
    assert_fails(order.encode(r#"{"card":"","cash":true}"#), "field cash: the field card of the same oneof");
    assert_fails(order.encode(r#"{"orderId":1,"order_id":1}"#), "field order_id: the field is given twice");
    assert_fails(order.decode(b"\x32\x02\x10\x01"), "field first.weight: expected the wire type");
    assert_fails(parse("syntax = 'proto3';\nmessage M { Gone a = 1; }"), ":2:13");
    assert_fails(parse("edition = \"2023\"; message M {}"), "not Protobuf editions");
    assert_eq!(
        order.encode_row(r#"{"order_id":"1","card":"42","cash":""}"#),
        Ok(b"\x08\x01\x22\x0242".to_vec())
    );
}

#[test]
fn message_indexes_select_the_message() {
    let order = proto(ORDER);
    for (name, indexes) in [("Order", &[0][..]), ("Refund", &[2, 2]), ("Order.Item", &[4, 0, 0])] {
        let prefix = order.with_message(name).expect(name).prefix(SchemaId::Id(7));
        assert_eq!(prefix, [&[0, 0, 0, 0, 7], indexes].concat());
        for framed in [Framed::parse(&prefix, None), Framed::parse(b"", Some(&prefix))] {
            let decoded = order.decode_framed(&framed.expect("valid").expect("an id")).expect("empty");
            assert_eq!(decoded.message, Some(format!("shop.{name}")));
        }
    }
    assert_fails(order.decode_local(b"\0\0\0\0\x07\x02\x04", None), "no message at the indexes [2]");
    assert_fails(
        order.decode_local(b"\0\0\0\0\x07\xfe\xff\xff\x7f", None),
        "indexes after the schema id are not valid",
    );
    assert_fails(order.with_message("fund"), "no message fund; it has shop.Order");
}

#[test]
fn message_indexes_count_the_messages_of_the_registered_text() {
    let event = |first: &str| {
        format!("package p; message Event {{ {first} message Charge {{}} message Refund {{}} }}")
    };
    let map = event("map<string, string> tags = 1;");
    let group = event("optional group Tags = 1 {}");
    // Confluent's registry prints a descriptor like this.
    let entry = event(
        "repeated TagsEntry tags = 1;
        message TagsEntry { option map_entry = true; optional string key = 1; optional string value = 2; }",
    );
    let descriptor = protox::file::File::from_source("event.proto", &map).expect("valid");
    let descriptor = BASE64_STANDARD.encode(descriptor.file_descriptor_proto().encode_to_vec());
    let framed = |index: u8| [0, 0, 0, 0, 7, 4, 0, 2 * index];
    let read = |schema: &Schema, index| {
        schema.decode_local(&framed(index), None).map(|decoded| decoded.message.unwrap_or_default())
    };
    for (text, first) in [(&map, 0), (&group, 0), (&entry, 1), (&descriptor, 1)] {
        let schema = proto(text);
        for (name, index) in [("p.Event.Charge", first), ("p.Event.Refund", first + 1)] {
            assert_eq!(
                schema.with_message(name).expect(name).prefix(SchemaId::Id(7)),
                framed(index),
                "{text}"
            );
            assert_eq!(read(&schema, index).as_deref(), Ok(name), "{text}");
        }
    }
    assert_eq!(read(&proto(&map), 2).as_deref(), Ok("p.Event.Refund"), "only a descriptor has this index");
    let warning = proto(&map).decode_local(&framed(1), None).expect("it is empty").ambiguity;
    assert!(warning.is_some_and(|text| text.contains("a p.Event.Charge instead of a p.Event.Refund")));
    assert_fails(proto(&group).with_message("Tags"), "no message Tags");

    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("event.proto");
    std::fs::write(&path, &map).expect("it can be written");
    let local = Schema::load(&path, &[]).expect("valid");
    assert_eq!(read(&local, 0).as_deref(), Ok("p.Event.Charge"));
    assert_fails(read(&local, 1), "name p.Event.Refund, or p.Event.Charge if the writer counts maps");
    assert_eq!(read(&local.with_message("Refund").expect("it exists"), 1).as_deref(), Ok("p.Event.Refund"));
}

#[test]
fn imports_come_from_references_or_are_built_in() {
    let main = "syntax = 'proto3'; import 'a/order.proto'; message M { shop.Refund r = 1; }";
    for text in [ORDER, &BASE64_STANDARD.encode(descriptor())] {
        let schema =
            Schema::parse(Format::Protobuf, main, &[reference("a/order.proto", text)]).expect("complete");
        assert_both_ways(&schema, r#"{"r":{"reason":""}}"#, b"\x0a\0");
        assert_fails(schema.with_message("Refund"), "no message Refund");
    }
    let public = [
        reference("a/order.proto", "import public 'b';"),
        reference("b", "import public 'c';"),
        reference("c", ORDER),
    ];
    Schema::parse(Format::Protobuf, main, &public).expect("public imports are transitive");
    assert_fails(parse(main), "the import a/order.proto was not found");
    assert_fails(Schema::parse(Format::Protobuf, main, &[reference("a/order.proto", main)]), "form a cycle");
    let names = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text money month \
        phone_number postal_address quaternion timeofday";
    let imports: String =
        names.split(' ').map(|name| format!("import 'google/type/{name}.proto';")).collect();
    let schema = proto(&format!(
        "{imports} import 'confluent/types/decimal.proto'; message M {{ optional google.type.Date d = 1; }}"
    ));
    assert_both_ways(&schema, r#"{"d":{"year":0,"month":5,"day":0}}"#, b"\x0a\x02\x10\x05");
}

#[test]
fn depth_is_bounded() {
    let nested = format!("{}{{}}{}", "{\"v\":".repeat(99), "}".repeat(99));
    for kind in ["M", "Value"] {
        assert_eq!(reprinted(&holder(kind), &nested), nested);
    }
    let wrap = |head: &[u8], inner: Vec<u8>| {
        let mut outer = head.to_vec();
        crate::wire::put_varint(&mut outer, inner.len() as u64);
        [outer, inner].concat()
    };
    let messages = (0..2000).fold(Vec::new(), |inner, _| wrap(b"\x0a", inner));
    assert_fails(holder("M").decode(&messages), "more than 100 levels");
    let anys = (0..2000).fold(Vec::new(), |inner, _| wrap(b"\x0a\x14/google.protobuf.Any\x12", inner));
    assert_fails(holder("Any").decode(&wrap(b"\x0a", anys)), "more than 100 levels");
    assert_fails(holder("M").decode(&[0x13; 10_000]), "more than 100 levels");
    let endless = proto("package google.protobuf; message BoolValue { optional BoolValue value = 1; }");
    assert_fails(endless.decode(b""), "more than 100 levels");
    assert_fails(endless.encode("true"), "more than 100 levels");
    assert_fails(parse(&"message M {".repeat(5000)), "recursion limit");
    proto(&format!("option (x) = {}{}; message M {{}}", "{a ".repeat(10_000), "}".repeat(10_000)));
}

#[test]
fn damaged_values_never_panic() {
    fuzz_values(
        &proto(ORDER),
        r#"{"order_id":300,"counts":[1,-9],"items":{"1":{"weight":1.5},"2":{"size":"L"}},"card":"é"}"#,
    );
    fuzz_values(&holder("repeated Timestamp"), r#"{"v":["1969-01-01T00:00:00.5Z","2024-01-01T00:00:00Z"]}"#);
    fuzz_values(&holder("repeated Duration"), r#"{"v":["-0.5s","86400.000001s"]}"#);
    fuzz_values(
        &holder("Any"),
        r#"{"v":{"@type":"/google.protobuf.Value","value":{"a":[1,null,"b",{"c":true}]}}}"#,
    );
}

#[test]
fn damaged_schemas_never_panic() {
    let try_out = |text: &str| {
        _ = parse(text).map(|schema| (schema.decode(b"\x1a\0\x32\0"), schema.encode(r#"{"items":{"1":{}}}"#)))
    };
    fuzz(ORDER.as_bytes(), |text| try_out(&String::from_utf8_lossy(text)));
    fuzz(&descriptor(), |bytes| try_out(&BASE64_STANDARD.encode(bytes)));
}

fn descriptor() -> Vec<u8> {
    let mut file =
        protox::file::File::from_source("order.proto", ORDER).expect("valid").file_descriptor_proto().clone();
    file.source_code_info = None;
    file.encode_to_vec()
}

/// A registry that prints a descriptor as text can spell out a map's entry.
#[test]
fn a_map_may_be_written_as_its_entries() {
    let schema = proto(
        "syntax = 'proto3'; message M { repeated .M.VEntry v = 1;
        message VEntry { option map_entry = true; string key = 1; int32 value = 2; } }",
    );
    assert_both_ways(&schema, r#"{"v":{"a":1}}"#, b"\x0a\x05\x0a\x01a\x10\x01");
}
