//! Formats consumed records with a kcat-style template, or as one JSON object per line.

use std::io::{self, Write};
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use quire_protocol::batch::Header;
use serde::Serialize;
use serde::ser::{SerializeSeq, Serializer};
use serde_json::value::RawValue;

use crate::printable;
use crate::schema::DecodedRecord;

/// A borrowed view of a record, for formatting.
#[derive(Debug, Clone, Copy)]
pub struct RecordView<'a> {
    /// The topic's name.
    pub topic: &'a str,
    /// The partition's number.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
    /// Milliseconds since 1970.
    pub timestamp: i64,
    /// The key, if there is one.
    pub key: Option<&'a [u8]>,
    /// The value; `None` is a tombstone.
    pub value: Option<&'a [u8]>,
    /// Headers, in their order.
    pub headers: &'a [Header],
    /// The decoded key and value. Templates write them in place of the bytes, and JSON beside the bytes.
    pub decoded: Option<&'a DecodedRecord>,
}

/// A parsed `--format`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(Vec<TemplatePart>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum TemplatePart {
    Text(Vec<u8>),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key,
    Value,
    Headers,
    KeySchemaId,
    ValueSchemaId,
}

/// An invalid `--format`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// An unknown `%` placeholder.
    #[error(
        "%{0} means nothing; use %t topic, %p partition, %o offset, %T timestamp (ms), %k key, %s value, %h headers, \
         %I and %i schema ids, %% for a percent sign"
    )]
    UnknownField(char),
    /// The template has no placeholder.
    #[error("it shows nothing of a record; use --json for JSON, or fields such as %k and %s: '%k %s\\n'")]
    NoField,
    /// An unknown backslash escape.
    #[error("\\{0} means nothing; use \\n, \\t, \\r, \\0 or \\\\")]
    UnknownEscape(char),
    /// The template ends with `%` or a backslash.
    #[error("it ends after {0}; write {0}{0} for the sign itself")]
    CutShort(char),
}

impl FromStr for Template {
    type Err = TemplateError;

    fn from_str(text: &str) -> Result<Template, TemplateError> {
        let mut pieces = Vec::new();
        let mut plain = Vec::new();
        let mut chars = text.chars();
        while let Some(char) = chars.next() {
            match char {
                '\\' => plain.push(parse_escape(chars.next())?),
                '%' => match parse_placeholder(chars.next())? {
                    TemplatePart::Text(text) => plain.extend(text),
                    piece => {
                        push_text(&mut pieces, &mut plain);
                        pieces.push(piece);
                    }
                },
                other => plain.extend(other.encode_utf8(&mut [0; 4]).bytes()),
            }
        }
        push_text(&mut pieces, &mut plain);
        // Allow templates of only punctuation or whitespace, which are useful for counting records.
        let has_words = |piece: &TemplatePart| matches!(piece, TemplatePart::Text(text) if text.iter().any(u8::is_ascii_alphanumeric));
        let is_text = pieces.iter().all(|piece| matches!(piece, TemplatePart::Text(_)));
        match is_text && (pieces.is_empty() || pieces.iter().any(has_words)) {
            true => Err(TemplateError::NoField),
            false => Ok(Template(pieces)),
        }
    }
}

fn push_text(pieces: &mut Vec<TemplatePart>, plain: &mut Vec<u8>) {
    if !plain.is_empty() {
        pieces.push(TemplatePart::Text(std::mem::take(plain)));
    }
}

fn parse_placeholder(letter: Option<char>) -> Result<TemplatePart, TemplateError> {
    Ok(match letter.ok_or(TemplateError::CutShort('%'))? {
        't' => TemplatePart::Topic,
        'p' => TemplatePart::Partition,
        'o' => TemplatePart::Offset,
        'T' => TemplatePart::Timestamp,
        'k' => TemplatePart::Key,
        's' => TemplatePart::Value,
        'h' => TemplatePart::Headers,
        'I' => TemplatePart::KeySchemaId,
        'i' => TemplatePart::ValueSchemaId,
        '%' => TemplatePart::Text(vec![b'%']),
        other => return Err(TemplateError::UnknownField(other)),
    })
}

fn parse_escape(letter: Option<char>) -> Result<u8, TemplateError> {
    Ok(match letter.ok_or(TemplateError::CutShort('\\'))? {
        'n' => b'\n',
        't' => b'\t',
        'r' => b'\r',
        '0' => 0,
        '\\' => b'\\',
        other => return Err(TemplateError::UnknownEscape(other)),
    })
}

impl Template {
    /// Returns the default template: one value per line.
    pub fn value_lines() -> Template {
        Template(vec![TemplatePart::Value, TemplatePart::Text(vec![b'\n'])])
    }

    /// Returns whether the template ends with a newline.
    pub fn ends_lines(&self) -> bool {
        matches!(self.0.last(), Some(TemplatePart::Text(text)) if text.ends_with(b"\n"))
    }

    /// Writes one record. A null key or value prints nothing, as in kcat.
    ///
    /// # Errors
    /// If the write fails.
    pub fn write(&self, record: &RecordView<'_>, out: &mut impl Write) -> io::Result<()> {
        self.write_with(record, out, |bytes, out| out.write_all(bytes))
    }

    /// As [`Template::write`], with the record's control characters escaped. Those of the template stay.
    pub fn write_printable(&self, record: &RecordView<'_>, out: &mut impl Write) -> io::Result<()> {
        self.write_with(record, out, printable::write_bytes)
    }

    fn write_with<W: Write>(
        &self,
        record: &RecordView<'_>,
        out: &mut W,
        field: impl Fn(&[u8], &mut W) -> io::Result<()>,
    ) -> io::Result<()> {
        let (key, value) = record.decoded.map(|decoded| (&decoded.key, &decoded.value)).unzip();
        let [key_json, value_json] = [key, value].map(|part| part?.json().map(str::as_bytes));
        let [key_id, value_id] = [key, value].map(|part| part?.schema_id());
        self.0.iter().try_for_each(|piece| match piece {
            TemplatePart::Text(text) => out.write_all(text),
            TemplatePart::Topic => field(record.topic.as_bytes(), out),
            TemplatePart::Partition => write!(out, "{}", record.partition),
            TemplatePart::Offset => write!(out, "{}", record.offset),
            TemplatePart::Timestamp => write!(out, "{}", record.timestamp),
            TemplatePart::Key => field(key_json.or(record.key).unwrap_or_default(), out),
            TemplatePart::Value => field(value_json.or(record.value).unwrap_or_default(), out),
            TemplatePart::Headers => write_headers(record.headers, out, &field),
            TemplatePart::KeySchemaId => key_id.map_or(Ok(()), |id| write!(out, "{id}")),
            TemplatePart::ValueSchemaId => value_id.map_or(Ok(()), |id| write!(out, "{id}")),
        })
    }
}

/// Writes a record's headers as `name=value,name=value`.
fn write_headers<W: Write>(
    headers: &[Header],
    out: &mut W,
    field: impl Fn(&[u8], &mut W) -> io::Result<()>,
) -> io::Result<()> {
    for (index, header) in headers.iter().enumerate() {
        if index > 0 {
            out.write_all(b",")?;
        }
        field(header.key.as_bytes(), out)?;
        out.write_all(b"=")?;
        field(header.value.as_deref().unwrap_or_default(), out)?;
    }
    Ok(())
}

/// Writes one record as one line of JSON:
/// `{"topic","partition","offset","timestamp","key","value","headers"}`.
///
/// Bytes that are not UTF-8 go in `key_base64` or `value_base64` instead. A value that is JSON is a string
/// unless `parse_json`, which puts objects, lists, numbers and booleans in as they are.
///
/// # Errors
/// Those of `out`.
pub fn write_json(record: &RecordView<'_>, parse_json: bool, out: &mut impl Write) -> io::Result<()> {
    let parsed = match record.value {
        Some(value) if parse_json && record.decoded.is_none_or(|decoded| decoded.value.json().is_none()) => {
            serde_json::from_slice::<&RawValue>(value).ok().filter(|json| round_trips(json.get(), value))
        }
        _ => None,
    };
    let (key, key_base64) = text_or_base64(record.key);
    let (value, value_base64) = text_or_base64(record.value);
    let json = RecordJson {
        topic: record.topic,
        partition: record.partition,
        offset: record.offset,
        timestamp: record.timestamp,
        key,
        key_base64,
        value: parsed
            .map(|json| Some(ValueJson::Parsed(json)))
            .or(value.map(|text| text.map(ValueJson::Text))),
        value_base64,
        headers: HeadersJson(record.headers),
        decoded: record.decoded,
    };
    serde_json::to_writer(&mut *out, &json)?;
    out.write_all(b"\n")
}

/// Whether `quire produce` makes the bytes `value` of this JSON in a line. It reads `null` as a tombstone, and unquotes strings. A line
/// can keep neither line breaks nor the white space around a value.
fn round_trips(json: &str, value: &[u8]) -> bool {
    json.len() == value.len() && json != "null" && !json.starts_with('"') && !json.contains(['\n', '\r'])
}

#[derive(Serialize)]
struct RecordJson<'a> {
    topic: &'a str,
    partition: u32,
    offset: u64,
    timestamp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Option<&'a str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<ValueJson<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    headers: HeadersJson<'a>,
    #[serde(flatten)]
    decoded: Option<&'a DecodedRecord>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ValueJson<'a> {
    Text(&'a str),
    Parsed(&'a RawValue),
}

/// Serializes headers as a list, since names may repeat and order matters.
struct HeadersJson<'a>(&'a [Header]);

#[derive(Serialize)]
struct HeaderJson<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<&'a str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl Serialize for HeadersJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.0.len()))?;
        for header in self.0 {
            let (value, value_base64) = text_or_base64(header.value.as_deref());
            list.serialize_element(&HeaderJson { key: &header.key, value, value_base64 })?;
        }
        list.end()
    }
}

/// Returns the bytes as text (null if absent), or as base64 if they are not UTF-8.
fn text_or_base64(bytes: Option<&[u8]>) -> (Option<Option<&str>>, Option<String>) {
    match bytes.map(|bytes| std::str::from_utf8(bytes).map_err(|_| bytes)) {
        None => (Some(None), None),
        Some(Ok(text)) => (Some(Some(text)), None),
        Some(Err(bytes)) => (None, Some(BASE64.encode(bytes))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_knows_whether_it_ends_its_line() {
        for (text, ends) in
            [("%s\\n", true), ("%k %s", false), ("\\n%s", false), ("%s \\n", true), (".", false)]
        {
            assert_eq!(Template::from_str(text).expect("valid").ends_lines(), ends, "{text:?}");
        }
        assert!(Template::value_lines().ends_lines());
    }
    use proptest::prelude::*;

    const RECORD: RecordView<'_> = RecordView {
        topic: "flights",
        partition: 4,
        offset: 18422,
        timestamp: 1_371_081_600_000,
        key: Some(b"N14228"),
        value: Some(b"{\"carrier\": \"UA\",\n\"delay\":1.0}"),
        headers: &[],
        decoded: None,
    };

    fn formatted(template: &str, record: &RecordView<'_>) -> String {
        let mut out = Vec::new();
        let template: Template = template.parse().expect("a valid template");
        template.write(record, &mut out).expect("in-memory write");
        String::from_utf8(out).expect("text")
    }

    fn json(record: &RecordView<'_>, parse_json: bool) -> String {
        let mut out = Vec::new();
        write_json(record, parse_json, &mut out).expect("in-memory write");
        String::from_utf8(out).expect("JSON is text")
    }

    #[test]
    fn every_letter_and_escape_stands_for_its_field() {
        let headers =
            [Header { key: "a".into(), value: Some("1".into()) }, Header { key: "b".into(), value: None }];
        let record = RecordView { headers: &headers, value: Some(b"v"), ..RECORD };
        assert_eq!(
            formatted(r"%t %p:%o\t%T %k|%s|%h 100%% \\é\n", &record),
            "flights 4:18422\t1371081600000 N14228|v|a=1,b= 100% \\é\n"
        );
        assert_eq!(formatted("%k%s", &RecordView { key: None, value: None, ..RECORD }), "");
    }

    #[test]
    fn invalid_template_names_the_problem() {
        for text in ["json", "", "value\\n", "100%%"] {
            assert_eq!(text.parse::<Template>(), Err(TemplateError::NoField), "{text}");
        }
        assert!(r"\n".parse::<Template>().is_ok(), "a line for each record can be counted");
        assert_eq!("%x".parse::<Template>(), Err(TemplateError::UnknownField('x')));
        assert_eq!(r"\q".parse::<Template>(), Err(TemplateError::UnknownEscape('q')));
        assert_eq!("50%".parse::<Template>(), Err(TemplateError::CutShort('%')));
        assert_eq!("a\\".parse::<Template>(), Err(TemplateError::CutShort('\\')));
    }

    #[test]
    fn json_value_is_a_string_without_parse_json() {
        assert_eq!(
            json(&RECORD, false),
            "{\"topic\":\"flights\",\"partition\":4,\"offset\":18422,\"timestamp\":1371081600000,\"key\":\"N14228\",\
             \"value\":\"{\\\"carrier\\\": \\\"UA\\\",\\n\\\"delay\\\":1.0}\",\"headers\":[]}\n"
        );
        assert_eq!(json(&RECORD, true), json(&RECORD, false), "a line cannot keep the line break");
        let one_line = RecordView { value: Some(br#"{"carrier": "UA", "delay":1.0}"#), ..RECORD };
        assert!(json(&one_line, true).contains(r#""value":{"carrier": "UA", "delay":1.0},"headers""#));
        let plain = RecordView { value: Some(b"not json"), ..RECORD };
        assert!(json(&plain, true).contains(r#""value":"not json""#));
    }

    #[test]
    fn absent_is_null_and_binary_is_base64() {
        let nothing = RecordView { key: None, value: None, ..RECORD };
        assert!(json(&nothing, true).contains(r#""key":null,"value":null,"headers":[]"#));
        let headers = [Header { key: "h".into(), value: Some(vec![0xff].into()) }];
        let binary =
            RecordView { key: Some(&[0xff, 0xfe]), value: Some(&[0x80]), headers: &headers, ..RECORD };
        let json = json(&binary, false);
        assert!(json.contains(r#""key_base64":"//4=","value_base64":"gA==""#), "{json}");
        assert!(json.contains(r#""headers":[{"key":"h","value_base64":"/w=="}]"#), "{json}");
    }

    proptest! {
        #[test]
        fn json_is_one_parsable_line(
            key in proptest::option::of(any::<Vec<u8>>()),
            value in proptest::option::of(any::<Vec<u8>>()),
            parse in any::<bool>(),
        ) {
            let line = json(&RecordView { key: key.as_deref(), value: value.as_deref(), ..RECORD }, parse);
            prop_assert_eq!(line.matches('\n').count(), 1);
            prop_assert!(serde_json::from_str::<serde_json::Value>(&line).is_ok());
        }

        #[test]
        fn plain_template_text_is_unchanged(text in "[^%\\\\]{0,40}") {
            prop_assert_eq!(formatted(&format!("{text}%p"), &RECORD), format!("{text}4"));
        }
    }
}
