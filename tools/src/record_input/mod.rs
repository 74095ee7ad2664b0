//! Turns lines into records: plain lines, or one JSON object a line.

mod kcat;

use std::collections::BTreeMap;
use std::io::{BufRead, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use quire_client::moment;
use quire_command::output::one_line;
use quire_protocol::Timestamp;
use quire_protocol::batch::{Header, Record};
use quire_protocol::limits;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::input_kind::Invocation;

/// How a line becomes a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LineFormat {
    /// The line is the value, or the key and the value around the first separator.
    Lines {
        /// The text between key and value.
        key_separator: Option<String>,
    },
    /// Each line is a JSON object: `{"key","value","timestamp","headers"}`.
    Ndjson,
}

/// A record and its line number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputRecord {
    /// The line number, from 1.
    pub line: u64,
    /// The record.
    pub record: Record,
    /// A warning about a likely mistake in the input.
    pub note: Option<String>,
}

/// An invalid line, or a read error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{source_name}:{line}: {what}")]
pub struct InputError {
    /// The input's name.
    pub source_name: String,
    /// The line, from 1.
    pub line: u64,
    /// The problem.
    pub what: String,
    /// The suggested fix.
    pub advice: String,
}

/// An iterator that parses lines into records, and ends after the first error.
pub struct RecordInput {
    source_name: String,
    invocation: Invocation,
    /// Whether the one warning about timestamps was given.
    has_noted_time: bool,
    format: LineFormat,
    reader: Box<dyn BufRead + Send>,
    line: u64,
    buffer: Vec<u8>,
    ended: bool,
    keep_cr: bool,
}

impl RecordInput {
    /// Creates a parser for `reader`. Errors refer to it as `source_name`.
    pub fn new(source_name: String, format: LineFormat, reader: Box<dyn BufRead + Send>) -> RecordInput {
        let invocation = Invocation::default();
        RecordInput {
            source_name,
            invocation,
            has_noted_time: false,
            format,
            reader,
            line: 0,
            buffer: Vec::new(),
            ended: false,
            keep_cr: false,
        }
    }

    /// Sets the command line that hints repeat.
    #[must_use]
    pub fn with_invocation(mut self, invocation: Invocation) -> RecordInput {
        self.invocation = invocation;
        self
    }

    /// Sets whether a carriage return before a newline is kept as data.
    #[must_use]
    pub fn keep_cr(mut self, keep_cr: bool) -> RecordInput {
        self.keep_cr = keep_cr;
        self
    }

    fn read(&mut self) -> Result<Option<InputRecord>, LineError> {
        loop {
            if !self.next_line()? {
                return Ok(None);
            }
            let record = match &self.format {
                LineFormat::Lines { key_separator } => {
                    parse_plain_line(&self.buffer, key_separator.as_deref())?
                }
                LineFormat::Ndjson => parse_ndjson_line(strip_bom(&self.buffer, self.line))?,
            };
            if let Some(record) = record {
                let note = self.input_warning(&record);
                return Ok(Some(InputRecord { line: self.line, record, note }));
            }
        }
    }

    /// Returns a warning about a likely mistake in the first line, or the first suspicious timestamp.
    fn input_warning(&mut self, record: &Record) -> Option<String> {
        match &self.format {
            LineFormat::Lines { key_separator } if self.line == 1 => {
                self.line_format_warning(if key_separator.is_some() { "key" } else { "value" })
            }
            LineFormat::Lines { .. } => None,
            LineFormat::Ndjson if self.has_noted_time => None,
            LineFormat::Ndjson => {
                let given = record.timestamp?;
                let meant = u64::try_from(given.0)
                    .ok()
                    .filter(|_| given < PLAUSIBLE_TIMESTAMP_MIN)
                    .and_then(moment::meant_by)?;
                self.has_noted_time = true;
                Some(format!(
                    "line {}: timestamps are in milliseconds, so that {} is {}\n  if it means {}: {}",
                    self.line,
                    given.0,
                    moment::show(given),
                    moment::show(meant),
                    self.invocation.piped_from("jq -c '.timestamp *= 1000'"),
                ))
            }
        }
    }

    fn line_format_warning(&self, part: &str) -> Option<String> {
        if self.buffer.starts_with(BYTE_ORDER_MARK) {
            let without = self.invocation.piped_from(r"sed '1s/^\xEF\xBB\xBF//'");
            return Some(format!("a byte-order mark is part of the first {part}\n  without it: {without}"));
        }
        let of_json = |program| {
            let command = self.invocation.piped_from(program);
            format!(
                "this looks like JSON over several lines, and each line becomes a record\n  for one record of each value: {command}"
            )
        };
        match self.buffer.trim_ascii() {
            b"[" => Some(of_json("jq -c '.[]'")),
            b"{" => Some(of_json("jq -c .")),
            line if line.contains(&b'\r') => Some(format!(
                "the first line has carriage returns in it, which end no line here\n  if they are to: {}",
                self.invocation.piped_from(r"tr '\r' '\n'")
            )),
            _ => None,
        }
    }

    /// Reads the next line into the buffer, without its terminator. Returns false at the end of the input.
    fn next_line(&mut self) -> Result<bool, LineError> {
        self.buffer.clear();
        self.line += 1;
        let most = limits::INPUT_LINE_BYTES_MAX as u64 + 1;
        let length =
            self.reader.by_ref().take(most).read_until(b'\n', &mut self.buffer).map_err(|error| {
                LineError::new(format!("cannot be read: {error}"), "check that the file is whole")
            })?;
        if self.buffer.pop_if(|last| *last == b'\n').is_some() {
            self.buffer.pop_if(|last| *last == b'\r' && !self.keep_cr);
        } else if length as u64 == most {
            return Err(LineError::new(
                format!("longer than {} MiB", limits::INPUT_LINE_BYTES_MAX >> 20),
                "no record is that large; check that the input is lines of text",
            ));
        }
        Ok(length > 0)
    }
}

impl Iterator for RecordInput {
    type Item = Result<InputRecord, InputError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let next = self.read();
        self.ended = !matches!(next, Ok(Some(_)));
        next.map_err(|problem| InputError {
            source_name: self.source_name.clone(),
            line: self.line,
            what: problem.what,
            advice: match problem.remedy {
                Remedy::Advice(advice) => advice.to_owned(),
                Remedy::Through(aim, program) => format!("{aim}: {}", self.invocation.piped_from(program)),
                Remedy::AsLines => {
                    format!("to write each line as a value: {}", self.invocation.with_lines_format())
                }
            },
        })
        .transpose()
    }
}

/// Timestamps before this, in 1973, are more likely to count seconds since 1970 than milliseconds.
const PLAUSIBLE_TIMESTAMP_MIN: Timestamp = Timestamp(100_000_000_000);
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

struct LineError {
    what: String,
    remedy: Remedy,
}

enum Remedy {
    Advice(&'static str),
    /// Pipe the input through a program: the purpose, then the command.
    Through(&'static str, &'static str),
    /// Use `--input lines`.
    AsLines,
}

impl LineError {
    fn new(what: impl Into<String>, advice: &'static str) -> LineError {
        LineError { what: what.into(), remedy: Remedy::Advice(advice) }
    }
}

/// Parses a plain line. Returns `None` for a blank line that lacks the key separator.
fn parse_plain_line(line: &[u8], key_separator: Option<&str>) -> Result<Option<Record>, LineError> {
    let Some(separator) = key_separator else {
        return Ok(Some(Record { value: Some(Bytes::copy_from_slice(line)), ..Record::default() }));
    };
    let Some(at) = find_bytes(line, separator.as_bytes()) else {
        let is_blank = line.iter().all(u8::is_ascii_whitespace);
        let missing = || {
            LineError::new(
                format!("no key separator {separator:?} in it"),
                "correct the line, or leave --key-separator out; --key KEY gives every record the same key",
            )
        };
        return if is_blank { Ok(None) } else { Err(missing()) };
    };
    Ok(Some(Record {
        key: Some(Bytes::copy_from_slice(&line[..at])),
        value: Some(Bytes::copy_from_slice(&line[at + separator.len()..])),
        ..Record::default()
    }))
}

/// Returns the first position of `needle`, which must not be empty.
fn find_bytes(line: &[u8], needle: &[u8]) -> Option<usize> {
    line.windows(needle.len()).position(|window| window == needle)
}

const NDJSON_ADVICE: &str = concat!(
    r#"a line is {"key": …, "value": …, "timestamp": …, "headers": {…}}; "#,
    "only value must be there (null is a tombstone)"
);

/// Strips a byte-order mark from the first line.
fn strip_bom(text: &[u8], line: u64) -> &[u8] {
    text.strip_prefix(BYTE_ORDER_MARK).filter(|_| line == 1).unwrap_or(text)
}

/// Parses one line of JSON into a record; `None` for a blank line.
fn parse_ndjson_line(line: &[u8]) -> Result<Option<Record>, LineError> {
    if line.iter().all(u8::is_ascii_whitespace) {
        return Ok(None);
    }
    parse_native_ndjson(line)
        .or_else(|problem| {
            kcat::parse_record(line).map_err(|error| kcat_format_error(line, &error).unwrap_or(problem))
        })
        .map(Some)
}

fn kcat_format_error(line: &[u8], error: &serde_json::Error) -> Option<LineError> {
    let object: BTreeMap<String, serde::de::IgnoredAny> =
        serde_json::from_str(&String::from_utf8_lossy(line)).ok()?;
    ["topic", "partition", "offset", "payload"].iter().all(|name| object.contains_key(*name)).then(|| {
        let what = format!("not a record as kcat -J writes it: {}", format_json_error(error));
        LineError::new(what, "dump the topic with kcat -C -e -J, without -s")
    })
}

fn parse_native_ndjson(line: &[u8]) -> Result<Record, LineError> {
    let text = std::str::from_utf8(line).map_err(|error| {
        let column = error.valid_up_to() + 1;
        LineError::new(
            format!("not UTF-8 at column {column}"),
            "put bytes that are not text into \"value_base64\"; convert text from Windows: iconv -f WINDOWS-1252 -t UTF-8",
        )
    })?;
    let fields: NdjsonFields<'_> =
        serde_json::from_str(text).map_err(|error| diagnose_json_error(text, &error))?;
    let timestamp = fields.timestamp.map(|raw| parse_timestamp(raw.get())).transpose()?;
    if fields.value.is_none() && fields.value_base64.is_none() {
        return Err(LineError::new("no \"value\" in it", NDJSON_ADVICE));
    }
    Ok(Record {
        key: decode_field("key", fields.key, fields.key_base64.as_deref())?,
        value: decode_field("value", fields.value, fields.value_base64.as_deref())?,
        timestamp,
        headers: fields.headers.map(|raw| parse_headers(raw.get())).transpose()?.unwrap_or_default(),
    })
}

/// Diagnoses a line that failed to parse, such as multi-line JSON or an object with other fields.
fn diagnose_json_error(text: &str, error: &serde_json::Error) -> LineError {
    if text.trim_start().starts_with('[') {
        let remedy = Remedy::Through("to make a line of each of its elements", "jq -c '.[]'");
        return LineError { what: "this is a JSON array, not an object a line".to_owned(), remedy };
    }
    if text.trim_ascii_end().contains('\r') {
        let remedy = Remedy::Through("to end them with line feeds", r"tr '\r' '\n'");
        return LineError { what: "its lines end with carriage returns alone".to_owned(), remedy };
    }
    if !text.trim_start().starts_with('{') {
        return LineError::new("this line is not a JSON object", NDJSON_ADVICE);
    }
    if error.is_eof() {
        let what = format!("the JSON object does not end on its line ({})", format_json_error(error));
        return LineError { what, remedy: Remedy::Through("to put each object on one line", "jq -c .") };
    }
    match serde_json::from_str::<BTreeMap<String, serde::de::IgnoredAny>>(text) {
        Ok(object) if !object.is_empty() && !object.keys().any(|name| resembles_value_field(name)) => {
            let names: Vec<_> = object.keys().take(3).map(|name| format!("\"{}\"", one_line(name))).collect();
            let what = format!("this object is not a record: it has {} and no \"value\"", names.join(", "));
            LineError { what, remedy: Remedy::AsLines }
        }
        _ => LineError::new(format_json_error(error), NDJSON_ADVICE),
    }
}

/// Returns whether a field name is `value` or `value_base64`, allowing for typos.
fn resembles_value_field(name: &str) -> bool {
    name.len() < 20
        && ["value", "value_base64"].iter().any(|known| strsim::damerau_levenshtein(known, name) <= 2)
}

/// The fields of an ndjson line. Accepts the output of `quire consume --json`, so that topics can be piped.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NdjsonFields<'a> {
    #[serde(borrow, default, deserialize_with = "deserialize_present")]
    key: Option<&'a RawValue>,
    key_base64: Option<String>,
    #[serde(borrow, default, deserialize_with = "deserialize_present")]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
    #[serde(borrow)]
    timestamp: Option<&'a RawValue>,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
    #[serde(rename = "topic", default)]
    _topic: serde::de::IgnoredAny,
    #[serde(rename = "partition", default)]
    _partition: serde::de::IgnoredAny,
    #[serde(rename = "offset", default)]
    _offset: serde::de::IgnoredAny,
}

/// Distinguishes an explicit null from a missing field.
fn deserialize_present<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// Decodes a key or value: a string is unquoted, other JSON is kept verbatim, and null gives `None`.
fn decode_field(
    name: &str,
    json: Option<&RawValue>,
    base64: Option<&str>,
) -> Result<Option<Bytes>, LineError> {
    match (json, base64) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(LineError::new(
            format!("both \"{name}\" and \"{name}_base64\" in it"),
            "leave one of them out",
        )),
        (None, Some(base64)) => {
            let bytes = BASE64.decode(base64).map_err(|error| {
                LineError::new(format!("\"{name}_base64\" is not base64: {error}"), "encode it again")
            })?;
            Ok(Some(Bytes::from(bytes)))
        }
        (Some(json), None) => json_to_bytes(json.get()),
    }
}

fn json_to_bytes(json: &str) -> Result<Option<Bytes>, LineError> {
    if json == "null" {
        return Ok(None);
    }
    if !json.starts_with('"') {
        return Ok(Some(Bytes::copy_from_slice(json.as_bytes())));
    }
    let text: String = serde_json::from_str(json)
        .map_err(|error| LineError::new(format_json_error(&error), NDJSON_ADVICE))?;
    Ok(Some(Bytes::from(text)))
}

fn parse_timestamp(json: &str) -> Result<Timestamp, LineError> {
    let millis = |number: i64| Some(Timestamp(number));
    let parsed = match serde_json::from_str(json) {
        Ok(serde_json::Value::Number(number)) => number.as_i64().and_then(millis),
        Ok(serde_json::Value::String(text)) => {
            text.parse().map_or_else(|_| moment::parse_time(&text), millis)
        }
        _ => None,
    };
    let given = json.chars().take(48).collect::<String>();
    match parsed.filter(|time| time.0 >= 0) {
        Some(time) if time > moment::TIMESTAMP_MAX => {
            let what = format!("\"timestamp\" is {given}, which is after the year 9999 in milliseconds");
            let program = match time.0 {
                ..100_000_000_000_000_000 => "jq -c '.timestamp = (.timestamp / 1e3 | floor)'",
                _ => "jq -c '.timestamp = (.timestamp / 1e6 | floor)'",
            };
            Err(LineError { what, remedy: Remedy::Through("to make milliseconds of it", program) })
        }
        Some(time) => Ok(time),
        None => Err(LineError::new(
            format!("\"timestamp\" is {given}"),
            "give milliseconds since 1970 (1357035420000) or RFC 3339 (\"2013-01-01T10:17:00Z\")",
        )),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderFields<'a> {
    key: String,
    #[serde(borrow, default, deserialize_with = "deserialize_present")]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
}

/// `{"name": value…}`, or `[{"key", "value"}…]` where names repeat.
fn parse_headers(json: &str) -> Result<Vec<Header>, LineError> {
    const ADVICE: &str = r#"give headers as {"name": "value"} or [{"key": "name", "value": "value"}]"#;
    let wrong =
        |error: &serde_json::Error| LineError::new(format!("headers: {}", format_json_error(error)), ADVICE);
    if json.starts_with('{') {
        let map: NamedHeaders = serde_json::from_str(json).map_err(|error| wrong(&error))?;
        return Ok(map.0);
    }
    let list: Vec<HeaderFields<'_>> = serde_json::from_str(json).map_err(|error| wrong(&error))?;
    list.into_iter()
        .map(|header| {
            let value = decode_field("value", header.value, header.value_base64.as_deref())?;
            Ok(Header { key: header.key, value })
        })
        .collect()
}

/// A JSON object read as headers, in its order.
struct NamedHeaders(Vec<Header>);

impl<'de> Deserialize<'de> for NamedHeaders {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<NamedHeaders, D::Error> {
        struct Visitor;
        impl<'de> serde::de::Visitor<'de> for Visitor {
            type Value = NamedHeaders;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object of headers")
            }

            fn visit_map<A: serde::de::MapAccess<'de>>(self, mut map: A) -> Result<NamedHeaders, A::Error> {
                let mut headers = Vec::new();
                while let Some((key, json)) = map.next_entry::<String, &RawValue>()? {
                    let value = json_to_bytes(json.get())
                        .map_err(|problem| serde::de::Error::custom(problem.what))?;
                    headers.push(Header { key, value });
                }
                Ok(NamedHeaders(headers))
            }
        }
        deserializer.deserialize_map(Visitor)
    }
}

/// Formats a JSON error without its line number, since each line is parsed alone.
fn format_json_error(error: &serde_json::Error) -> String {
    error.to_string().replace(" at line 1 column ", " at column ")
}

#[cfg(test)]
mod tests {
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
        let nanoseconds =
            parse_one(r#"{"timestamp":1357035420000000000,"value":1}"#).expect_err("later still");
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
        let record = parse_one(r#"{"timestamp":1357035420000,"key":"N1","value":{"b": 1.50,"a":[ ]}}"#)
            .expect("valid");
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
        let at =
            |json: &str| parse_one(&format!(r#"{{"value":"x","timestamp":{json}}}"#)).map(|r| r.timestamp);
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
        let list =
            parse_one(r#"{"value":1,"headers":[{"key":"b","value":"1"},{"key":"a"}]}"#).expect("valid");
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
                key: key.as_deref(), value: value.as_deref(), headers: &headers,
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
}
