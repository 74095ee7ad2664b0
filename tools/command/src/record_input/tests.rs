//! Plain lines, NDJSON and the dumps of other tools.

use super::*;
use proptest::prelude::*;

fn read(format: LineFormat, text: &[u8]) -> Vec<Result<InputRecord, InputError>> {
    RecordInput::new("in".into(), format, Box::new(std::io::Cursor::new(text.to_vec()))).collect()
}

fn parse_one(line: &str) -> Result<Record, InputError> {
    let mut records = read(LineFormat::Ndjson, line.as_bytes());
    assert_eq!(records.len(), 1, "{line}");
    records.remove(0).map(|input| input.record)
}

fn bytes(text: &str) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(text.as_bytes()))
}

#[test]
fn lines_are_values_with_or_without_a_last_line_end() {
    let values: Vec<_> = read(LineFormat::Lines { key_separator: None }, b"one\r\n\ntwo")
        .into_iter()
        .map(|record| record.expect("a line is a record"))
        .map(|record| (record.line, record.record.value))
        .collect();
    assert_eq!(values, [(1, bytes("one")), (2, bytes("")), (3, bytes("two"))]);
}

#[test]
fn first_separator_splits_key_and_value() {
    let format = LineFormat::Lines { key_separator: Some("::".into()) };
    let records = read(format, b"a::b::c\n::d\nno\nnever read\n");
    let first = records[0].as_ref().expect("a record");
    assert_eq!((&first.record.key, &first.record.value), (&bytes("a"), &bytes("b::c")));
    let second = records[1].as_ref().expect("a record");
    assert_eq!((&second.record.key, &second.record.value), (&bytes(""), &bytes("d")));
    let error = records[2].as_ref().expect_err("no separator");
    assert_eq!(error.to_string(), "in:3: no key separator \"::\" in it");
    assert_eq!(records.len(), 3, "it stops at the first bad line");
}

#[test]
fn a_blank_line_is_no_record_where_there_are_keys() {
    let format = LineFormat::Lines { key_separator: Some("\t".into()) };
    let records = read(format, b"1001\tAnna\n\n1002\tBen\n\n");
    let keys: Vec<_> = records.into_iter().map(|record| record.expect("valid").record.key).collect();
    assert_eq!(keys, [bytes("1001"), bytes("1002")]);
}

#[test]
fn suspicious_first_line_causes_a_warning() {
    let note = |key_separator: Option<&str>, text: &[u8]| {
        let format = LineFormat::Lines { key_separator: key_separator.map(str::to_owned) };
        let first = read(format, text).remove(0).expect("a record");
        (first.record, first.note.unwrap_or_default())
    };
    let (record, message) = note(Some(":"), b"\xef\xbb\xbf1001:Anna\n");
    assert_eq!(record.key, bytes("\u{feff}1001"), "the bytes stay");
    assert!(message.starts_with("a byte-order mark is part of the first key\n"), "{message}");
    assert!(note(None, b"{\n  \"a\": 1\n}\n").1.contains("jq -c ."));
    assert!(note(None, b"one\rtwo\r").1.contains(r"tr '\r' '\n'"));
    for usual in [&b"one\r\ntwo\r\n"[..], b"{}\n", b"gr\xf6\xdfer\n", b""] {
        let records = read(LineFormat::Lines { key_separator: None }, usual);
        assert!(records.iter().flatten().all(|r| r.note.is_none()));
    }
}

#[test]
fn seconds_warn_once_and_microseconds_are_rejected() {
    let lines = b"{\"timestamp\":1357035420,\"value\":1}\n{\"timestamp\":1357035421,\"value\":2}\n";
    let records = read(LineFormat::Ndjson, lines);
    let notes: Vec<_> = records.iter().flatten().map(|record| record.note.as_deref()).collect();
    let message = notes[0].expect("a note");
    assert!(
        message.contains("1970-01-16T16:57:15.42Z") && message.contains("2013-01-01T10:17:00Z"),
        "{message}"
    );
    assert_eq!(notes[1..], [None]);
    let error = parse_one(r#"{"timestamp":1357035420000000,"value":1}"#).expect_err("the year 44972");
    assert!(error.to_string().contains("after the year 9999"), "{error}");
    assert!(error.advice.contains("/ 1e3"), "{}", error.advice);
    let nanoseconds = parse_one(r#"{"timestamp":1357035420000000000,"value":1}"#).expect_err("later still");
    assert!(nanoseconds.advice.contains("/ 1e6"), "{}", nanoseconds.advice);
}

#[test]
fn other_json_layouts_suggest_a_converter() {
    for (text, what, advice) in [
        ("[{\"value\":1}]", "this is a JSON array", "jq -c '.[]'"),
        ("[\n{\"value\":1}\n]", "this is a JSON array", "jq -c '.[]'"),
        ("{\n  \"value\": 1\n}", "the JSON object does not end on its line", "jq -c ."),
        ("{\"value\":1}\r{\"value\":2}\r", "carriage returns", r"tr '\r' '\n'"),
        ("one", "this line is not a JSON object", "a line is {"),
        (r#"{"id":17,"name":"Anna"}"#, r#"it has "id", "name" and no "value""#, "--input lines"),
    ] {
        let error = read(LineFormat::Ndjson, text.as_bytes()).remove(0).expect_err("no record");
        assert!(error.to_string().contains(what), "{error}");
        assert!(error.advice.contains(advice), "{}", error.advice);
    }
    let marked = read(LineFormat::Ndjson, b"\xef\xbb\xbf{\"value\":1}");
    assert_eq!(marked[0].as_ref().expect("a mark before JSON says nothing").record.value, bytes("1"));
}

#[test]
fn a_json_value_keeps_its_own_text() {
    let record =
        parse_one(r#"{"timestamp":1357035420000,"key":"N1","value":{"b": 1.50,"a":[ ]}}"#).expect("valid");
    assert_eq!(record.key, bytes("N1"));
    assert_eq!(record.value, bytes(r#"{"b": 1.50,"a":[ ]}"#));
    assert_eq!(record.timestamp, Some(Timestamp(1_357_035_420_000)));
    assert_eq!(parse_one(r#"{"value":"a\nb é"}"#).expect("valid").value, bytes("a\nb é"));
    assert_eq!(parse_one(r#"{"value":12.0e3}"#).expect("valid").value, bytes("12.0e3"));
    assert_eq!(parse_one(r#"{"key":7,"value":null}"#).map(|r| (r.key, r.value)), Ok((bytes("7"), None)));
    let binary = parse_one(r#"{"value_base64":"//4="}"#).expect("valid");
    assert_eq!(binary.value, Some(vec![0xff, 0xfe].into()));
}

#[test]
fn kcat_dumps_keep_binary_values_tombstones_and_repeated_headers() {
    let line = |rest: &[u8]| [br#"{"topic":"t","partition":0,"offset":1,"#, rest, b"}"].concat();
    let kcat = |rest: &[u8]| read(LineFormat::Ndjson, &line(rest)).remove(0).map(|input| input.record);
    let record =
        kcat(b"\"ts\":5,\"headers\":[\"a\",\"1\",\"a\",null],\"key\":null,\"payload\":\"\xff\\u0000\"");
    let headers = [bytes("1"), None].map(|value| Header { key: "a".into(), value }).to_vec();
    let value = Some(vec![0xff, 0].into());
    assert_eq!(record, Ok(Record { key: None, value, timestamp: Some(Timestamp(5)), headers }));
    let tombstone = kcat(br#""tstype":"unknown","ts":0,"key":"k","payload":null"#);
    assert_eq!(tombstone, Ok(Record { key: bytes("k"), ..Record::default() }));
    for (rest, what) in [
        (r#""headers":["a"],"payload":"v""#, "are not pairs"),
        (r#""payload":{"a":1},"value_schema_id":3"#, "as kcat -J writes it"),
        (r#""ts":1357035420000000,"payload":"v""#, "after the year 9999"),
        (r#""key":"k""#, "no \"value\""),
    ] {
        let error = kcat(rest.as_bytes()).expect_err("no record");
        assert!(error.what.contains(what), "{error}");
    }
    let foreign = parse_one(r#"{"payload":"of my own"}"#).expect_err("no dump");
    assert!(foreign.advice.contains("--input lines"));
}

#[test]
fn times_are_milliseconds_or_rfc_3339() {
    let at = |json: &str| parse_one(&format!(r#"{{"value":"x","timestamp":{json}}}"#)).map(|r| r.timestamp);
    assert_eq!(at("5"), Ok(Some(Timestamp(5))));
    assert_eq!(at("null"), Ok(None));
    assert_eq!(at("\"1970-01-01T00:00:01+00:00\""), Ok(Some(Timestamp(1000))));
    assert_eq!(at("\"1357035420000\""), Ok(Some(Timestamp(1_357_035_420_000))));
    for wrong in ["-1", "1.5", "\"noon\"", "true", "\"1969-01-01\""] {
        let error = at(wrong).expect_err("no time");
        assert!(error.to_string().contains("\"timestamp\" is"), "{error}");
    }
}

#[test]
fn headers_are_an_object_or_a_list() {
    let expected =
        vec![Header { key: "b".into(), value: bytes("1") }, Header { key: "a".into(), value: None }];
    let object = parse_one(r#"{"value":1,"headers":{"b":1,"a":null}}"#).expect("valid");
    assert_eq!(object.headers, expected);
    let list = parse_one(r#"{"value":1,"headers":[{"key":"b","value":"1"},{"key":"a"}]}"#).expect("valid");
    assert_eq!(list.headers, expected);
    assert!(parse_one(r#"{"value":1,"headers":"b=1"}"#).is_err());
}

#[test]
fn a_bad_line_says_where_and_what_to_do() {
    let records = read(LineFormat::Ndjson, b"{\"value\":1}\n\n{\"valeu\":1}\n");
    let error = records[1].as_ref().expect_err("mistyped");
    assert!(error.to_string().starts_with("in:3: unknown field `valeu`, expected one of"), "{error}");
    assert!(error.advice.contains("tombstone"));
    let cut = parse_one(r#"{"value": "#).expect_err("cut short");
    assert!(cut.to_string().contains("at column"), "{cut}");
    assert!(parse_one("{}").expect_err("no value").to_string().contains("no \"value\""));
    let both = parse_one(r#"{"value":1,"value_base64":""}"#).expect_err("two values");
    assert!(both.to_string().contains("both"), "{both}");
    let binary = read(LineFormat::Ndjson, b"{\"value\":\"\xff\"}");
    assert!(binary[0].as_ref().expect_err("no text").to_string().contains("not UTF-8 at column 11"));
}

#[test]
fn overlong_line_is_rejected() {
    let endless = std::io::BufReader::new(std::io::repeat(b'x'));
    let format = LineFormat::Lines { key_separator: None };
    let mut input = RecordInput::new("in".into(), format, Box::new(endless));
    let error = input.next().expect("an answer").expect_err("too long");
    assert_eq!(error.to_string(), "in:1: longer than 32 MiB");
    assert!(input.next().is_none());
}

#[test]
fn values_that_were_written_as_json_are_read_back_as_they_were() {
    for value in ["null", "\"text\"", "text", "{\"a\": 1}", "1.50", "true", "[null]", " null "] {
        let shown = crate::record_format::RecordView {
            topic: "t",
            partition: 0,
            offset: 0,
            timestamp: 0,
            key: None,
            value: Some(value.as_bytes()),
            headers: &[],
            decoded: None,
        };
        let mut line = Vec::new();
        crate::record_format::write_json(&shown, true, &mut line).expect("in-memory write");
        let record = parse_one(std::str::from_utf8(&line).expect("text")).expect("valid");
        assert_eq!(record.value, bytes(value));
    }
}

proptest! {
    #[test]
    fn any_text_survives_as_a_json_string(key in ".{0,20}", value in ".{0,60}") {
        let line = serde_json::json!({ "key": key, "value": value }).to_string();
        let record = parse_one(&line).expect("valid");
        prop_assert_eq!((record.key, record.value), (bytes(&key), bytes(&value)));
    }

    #[test]
    fn consume_output_round_trips(
        key in proptest::option::of(any::<Vec<u8>>()),
        value in proptest::option::of(any::<Vec<u8>>()),
        name in "[a-z]{0,5}",
        parse in any::<bool>(),
    ) {
        let headers = vec![Header { key: name, value: value.clone().map(Bytes::from) }];
        let shown = crate::record_format::RecordView {
            topic: "t", partition: 3, offset: 9, timestamp: 77,
            key: key.as_deref(), value: value.as_deref(), headers: &headers, decoded: None,
        };
        let mut line = Vec::new();
        crate::record_format::write_json(&shown, parse, &mut line).expect("in-memory write");
        let record = parse_one(std::str::from_utf8(&line).expect("text")).expect("valid");
        prop_assert_eq!(record.key, key.map(Bytes::from));
        prop_assert_eq!(record.value, value.map(Bytes::from));
        prop_assert_eq!(record.timestamp, Some(Timestamp(77)));
        prop_assert_eq!(record.headers, headers);
    }

    #[test]
    fn no_bytes_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        let _ = read(LineFormat::Ndjson, &bytes);
        let _ = read(LineFormat::Lines { key_separator: Some(":".into()) }, &bytes);
    }
}

#[test]
fn dumps_without_a_value_or_a_timestamp_are_understood() {
    let error = parse_one(r#"{"topic":"a","key":"k","timestamp":1,"partition":0,"offset":1}"#)
        .expect_err("ambiguous");
    assert!(error.advice.contains("jq -c '{value: null} + .'"), "{error:?}");
    let record =
        parse_one(r#"{"offset":1,"timestamp":-1,"value":"v","value_error":"why"}"#).expect("a record");
    assert_eq!((record.timestamp, record.value), (None, bytes("v")));
}

#[test]
fn headers_are_counted_before_they_are_parsed() {
    let line = format!(r#"{{"value":"x","headers":[{}0]}}"#, "0,".repeat(limits::RECORD_HEADERS_MAX));
    assert_eq!(parse_one(&line).expect_err("too many").what, "a record has at most 1,000,000 headers");
}
