//! Avro. Schemas are written with single quotes.

use super::{assert_both_ways, assert_fails, fuzz, fuzz_values, reference, reprinted};
use crate::{Format, Schema, SchemaError, SchemaId};

const MONEY: &str = "{'type':'bytes','logicalType':'decimal','precision':30,'scale':2}";
const LIST: &str = "{'type':'record','name':'L','fields':[{'name':'next','type':['null','L']}]}";
const EVENTS: &str = "[{'type':'record','name':'x.A','fields':[{'name':'n','type':'int'}]},
    {'type':'record','name':'x.B','fields':[{'name':'n','type':'int'},{'name':'m','type':'int','default':7}]}]";
const ORDER: &str = "{'type':'record','name':'Order','namespace':'shop','fields':[
    {'name':'id','type':'long'},
    {'name':'note','type':['null','string']},
    {'name':'paid','type':'boolean','default':false},
    {'name':'fee','type':{'type':'bytes','logicalType':'decimal','precision':900,'scale':2},'default':'\\u00ff'},
    {'name':'items','default':[],'type':{'type':'array','items':{'type':'record','name':'Item','fields':[
        {'name':'size','type':{'type':'enum','name':'Size','symbols':['S','L']}},
        {'name':'any','type':['null','int',{'type':'long','logicalType':'timestamp-micros'},'float','double','bytes','Size','string',
            {'type':'map','values':'Item'}]}]}}}]}";

fn parse(text: &str) -> Result<Schema, SchemaError> {
    Schema::parse(Format::Avro, &text.replace('\'', "\""), &[])
}

fn avro(text: &str) -> Schema {
    parse(text).expect(text)
}

fn logical(base: &str, name: &str) -> Schema {
    avro(&format!("{{'type':'{base}','logicalType':'{name}'}}"))
}

#[test]
fn numbers_are_exact() {
    assert_both_ways(&avro("'long'"), "-9223372036854775808", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01");
    assert_eq!(reprinted(&avro("'long'"), "9007199254740993.0"), "9007199254740993");
    assert_both_ways(&avro("'float'"), "0.1", &0.1_f32.to_le_bytes());
    assert_both_ways(&avro("'double'"), "\"NaN\"", &f64::NAN.to_le_bytes());
    assert_both_ways(&avro("'double'"), "-0.0", &(-0.0_f64).to_le_bytes());
    assert_both_ways(&avro(MONEY), "\"1.28\"", b"\x04\x00\x80");
    assert_eq!(
        reprinted(&avro(MONEY), "1234567890123456789012345678.9"),
        "\"1234567890123456789012345678.90\""
    );
    let fixed = avro("{'type':'fixed','name':'F','size':3,'logicalType':'decimal','precision':6,'scale':3}");
    assert_both_ways(&fixed, "\"-0.002\"", b"\xff\xff\xfe");
    assert_both_ways(&logical("bytes", "big-decimal"), "\"5E+2\"", b"\x06\x02\x05\x03");
    for json in ["0.001", "1e28", "1e999999999"] {
        assert_fails(avro(MONEY).encode(json), "at most 28 digits before the point and 2 after it");
    }
    assert_fails(avro("'int'").encode("2147483648"), "expected a 32-bit integer, found 2147483648");
    assert_fails(avro("'float'").encode("1e39"), "32-bit floating-point");
}

#[test]
fn a_whole_value_of_the_type_bytes_has_no_length_after_an_id() {
    let fixed = "{'type':'fixed','name':'F','size':3,'logicalType':'decimal','precision':6,'scale':2}";
    let cases: [(Schema, &str, &[u8]); 7] = [
        (avro(MONEY), "\"5.50\"", b"\x02\x26"),
        (avro(MONEY), "\"-0.01\"", b"\xff"),
        (avro(MONEY), "\"655.36\"", b"\x01\0\0"),
        (logical("bytes", "big-decimal"), "\"5E+2\"", b"\x02\x05\x03"),
        (logical("bytes", "unknown"), "\"/wA=\"", b"\xff\0"),
        (avro(fixed), "\"5.50\"", b"\0\x02\x26"),
        (avro(&format!("['null',{MONEY}]")), "\"5.50\"", b"\x02\x04\x02\x26"),
    ];
    for (schema, json, payload) in cases {
        assert_eq!(schema.encode_framed(json).as_deref(), Ok(payload), "{json}");
        let id = schema.prefix(SchemaId::Id(1));
        let prefixed = [&id[..], payload].concat();
        for decoded in [schema.decode_local(&prefixed, None), schema.decode_local(payload, Some(&id))] {
            assert_eq!(decoded.expect(json).json, json);
        }
    }
    let money = avro(MONEY);
    let ambiguity =
        |payload| money.decode_local(payload, Some(b"\0\0\0\0\x01")).expect("a decimal").ambiguity;
    assert!(ambiguity(b"\x02\x26").is_some_and(|it| it.starts_with("it is \"0.38\" instead of \"5.50\"")));
    assert_eq!(ambiguity(b"\x03\x26"), None);
    // With a large id, these eight bytes could also be a payload without an id.
    assert_eq!(money.decode_local(b"\0\0\x01\x86\xa1\x01\0\0", None).expect("framed").json, "\"655.36\"");
    assert_fails(money.decode_local(b"", Some(b"\0\0\0\0\x01")), "at least one byte");
}

#[test]
fn times_are_iso_8601_or_else_numbers() {
    for (base, name, count, json) in [
        ("int", "date", "-1", "\"1969-12-31\""),
        ("int", "time-millis", "3723004", "\"01:02:03.004\""),
        ("long", "time-micros", "86400000000", "86400000000"),
        ("long", "timestamp-millis", "253402300799999", "\"9999-12-31T23:59:59.999Z\""),
        ("long", "timestamp-millis", "9223372036854775807", "9223372036854775807"),
        ("long", "timestamp-nanos", "-1", "\"1969-12-31T23:59:59.999999999Z\""),
        ("long", "local-timestamp-micros", "0", "\"1970-01-01T00:00:00.000000\""),
        ("long", "date", "5", "5"),
    ] {
        assert_both_ways(&logical(base, name), json, &avro("'long'").encode(count).expect("a long"));
    }
    let millis = logical("long", "timestamp-millis");
    assert_eq!(reprinted(&millis, "\"2024-03-01 01:00:00+02:00\""), "\"2024-02-29T23:00:00.000Z\"");
    for json in ["\"2024-03-01T01:00:00\"", "\"2024-03-01T01:00:00.0001Z\"", "\"2023-02-29T01:00:00Z\""] {
        assert_fails(millis.encode(json), "such as \"1970-01-01T00:00:00.000Z\"");
    }
}

#[test]
fn bytes_uuids_and_durations_are_strings() {
    assert_both_ways(&avro("'bytes'"), "\"/wA=\"", b"\xff\0");
    let fixed = |size: u8, name: &str| {
        avro(&format!("{{'type':'fixed','name':'F','size':{size},'logicalType':'{name}'}}"))
    };
    assert_both_ways(&fixed(16, "uuid"), "\"30313233-3435-3637-3839-616263646566\"", b"0123456789abcdef");
    assert_both_ways(&fixed(12, "duration"), "\"P1M2DT0.003S\"", b"\x01\0\0\0\x02\0\0\0\x03\0\0\0");
    assert_fails(logical("string", "uuid").encode("\"7\""), "expected a UUID");
}

#[test]
fn a_union_has_a_label_only_where_the_branch_is_unclear() {
    let scalars = avro("['null','bytes','double','int','long','string']");
    assert_both_ways(&scalars, "5", b"\x06\x0a");
    assert_both_ways(&scalars, r#"{"long":5}"#, b"\x08\x0a");
    assert_both_ways(&scalars, "\"1234\"", b"\x0a\x081234");
    assert_both_ways(&scalars, r#"{"bytes":"AA=="}"#, b"\x02\x02\0");
    assert_eq!(reprinted(&scalars, "9007199254740993"), "9007199254740993");
    let map = avro("['string',{'type':'map','values':'string'}]");
    assert_both_ways(&map, r#"{"a":""}"#, b"\x02\x02\x02a\0\0");
    assert_both_ways(&map, r#"{"map":{"string":""}}"#, b"\x02\x02\x0cstring\0\0");
    assert_eq!(reprinted(&avro(EVENTS), r#"{"n":1,"m":2}"#), r#"{"x.B":{"n":1,"m":2}}"#);
    assert_eq!(reprinted(&avro(EVENTS), r#"{"B":{"n":1}}"#), r#"{"x.B":{"n":1,"m":7}}"#);
    assert_fails(avro(EVENTS).encode(r#"{"n":1}"#), "fits both x.A and x.B");
}

#[test]
fn defaults_fill_missing_fields() {
    assert_eq!(
        reprinted(&avro(ORDER), r#"{"id":1}"#),
        r#"{"id":1,"note":null,"paid":false,"fee":"-0.01","items":[]}"#
    );
    let wrong = avro("{'type':'record','name':'R','fields':[{'name':'a','type':'string','default':null}]}");
    assert_both_ways(&wrong, r#"{"a":""}"#, b"\0");
    assert_fails(wrong.encode("{}"), "field a: the field is missing, and the schema's default is not valid");
}

#[test]
fn cells_take_the_types_of_their_fields() {
    let order = avro(ORDER);
    let expected = b"\x0e\x02\x0412\x01\x02\xff\0".to_vec();
    assert_eq!(
        order.encode_row(r#"{"id":"007","note":"12","paid":"TRUE","fee":"","items":"[]"}"#),
        Ok(expected)
    );
    assert_eq!(order.encode_row(r#"{"id":"1","note":""}"#), order.encode(r#"{"id":1}"#));
}

#[test]
fn errors_name_the_field() {
    let order = avro(ORDER);
    assert_fails(order.encode("{}"), "field id: this required field is missing");
    assert_fails(order.encode(r#"{"id":1,"id":2}"#), "field id: the field is given twice");
    assert_fails(
        order.encode(r#"{"id":1,"nose":2}"#),
        "field nose: the schema has no such field; it has id, note",
    );
    assert_fails(
        order.encode(r#"{"id":1,"items":[{"size":"S"},{"size":"M"}]}"#),
        "field items[1].size: expected one of S, L",
    );
    assert_fails(order.decode(b"\0\0\0\0\x02\x04"), "field items[0].size: the enum has no index 2");
    assert_fails(order.decode(&[0; 6]), "only 5 of 6 bytes");
}

#[test]
fn references_resolve_in_any_order() {
    let outer = reference(
        "x.A",
        r#"{"type":"record","name":"x.A","fields":[{"name":"b","type":"B"},{"name":"c","type":"C"}]}"#,
    );
    let inner = reference("x.B", r#"{"type":"enum","name":"B","namespace":"x","symbols":["ON"]}"#);
    let global = reference("C", r#"{"type":"fixed","name":"C","size":0}"#);
    let all = [inner.clone(), outer, global, inner];
    assert_both_ways(
        &Schema::parse(Format::Avro, "\"x.A\"", &all).expect("complete"),
        r#"{"b":"ON","c":""}"#,
        b"\0",
    );
    assert_fails(Schema::parse(Format::Avro, "\"x.A\"", &all[1..3]), "the type x.B is not defined");
}

#[test]
fn blocks_may_have_negative_counts() {
    let decoded = avro("{'type':'array','items':'int'}").decode(b"\x03\x04\x02\x04\x02\x06\0");
    assert_eq!(decoded.expect("two blocks").json, "[1,2,3]");
}

#[test]
fn depth_and_size_are_bounded() {
    let nested = |depth| format!("{}null{}", "{\"next\":".repeat(depth), "}".repeat(depth));
    assert_both_ways(&avro(LIST), &nested(100), &[&[2; 99][..], &[0]].concat());
    assert_fails(avro(LIST).decode(&[2; 100]), "more than 100 levels");
    assert_fails(avro(LIST).encode(&nested(20_000)), "more than 100 levels");
    let endless = avro("{'type':'record','name':'R','fields':[{'name':'r','type':'R','default':{}}]}");
    assert_fails(endless.decode(b""), "more than 100 levels");
    assert_fails(endless.encode("{}"), "more than 100 levels");
    let huge = b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f";
    assert_fails(avro("{'type':'array','items':'null'}").decode(huge), "expands to more than");
    assert_fails(avro("'string'").decode(huge), "end too early");
    assert_fails(avro(MONEY).decode(&[&[0x80, 0x10][..], &[1; 1024]].concat()), "more than 1000 digits");
    let doubling = (1..60).fold("{'type':'record','name':'R0','fields':[]}".to_owned(), |inner, level| {
        let fields = format!(
            "{{'name':'a','default':{{}},'type':{inner}}},{{'name':'b','default':{{}},'type':'R{}'}}",
            level - 1
        );
        format!("{{'type':'record','name':'R{level}','fields':[{fields}]}}")
    });
    assert_fails(avro(&doubling).decode(b""), "expands to more than");
    assert_fails(avro(&doubling).encode("{}"), "expands to more than");
    let arrays = |depth| format!("{}'int'{}", "{'type':'array','items':".repeat(depth), "}".repeat(depth));
    assert_both_ways(&avro(&arrays(300)), "[]", b"\0");
    assert_fails(parse(&arrays(301)), "more than 300 levels");
}

#[test]
fn damaged_values_and_schemas_never_panic() {
    let values = [
        "1",
        "1.5",
        r#"{"float":2}"#,
        "\"2024-01-01T00:00:00Z\"",
        "\"L\"",
        "\"é\"",
        r#"{"inu":{"size":"S"}}"#,
    ];
    let items = values.map(|value| format!(r#"{{"size":"L","any":{value}}}"#)).join(",");
    let json = format!(r#"{{"id":77,"note":"a\"b","fee":12.5,"items":[{items}]}}"#);
    fuzz_values(&avro(ORDER), &json);
    fuzz(ORDER.as_bytes(), |text| {
        _ = parse(&String::from_utf8_lossy(text)).map(|schema| schema.encode(&json))
    });
}
