//! The lines of a download: NDJSON with the stored bytes for programs, and CSV with readable text for spreadsheets.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use quire_client::{ConsumedRecord, Header, Timestamp};
use quire_command::schema::{DecodedRecord, Decoding};
use quire_command::time;
use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};

use super::visibility::Hidden;

/// Without the byte order mark, Excel does not read the file as UTF-8.
const CSV_HEADER: &str = "\u{feff}partition,offset,timestamp,key,value,headers,\
                          key_format,value_format,key_schema_id,value_schema_id,key_error,value_error,transaction\r\n";
/// A spreadsheet rounds longer numbers.
const EXACT_DIGITS_MAX: usize = 15;
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '\u{ff1d}', '\u{ff0b}', '\u{ff0d}', '\u{ff20}'];
const OTHER_SEPARATORS: [char; 5] = [';', '\t', '|', '\r', '\n'];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Ndjson,
    Csv,
}

impl Format {
    pub fn extension(self) -> &'static str {
        if self == Format::Csv { "csv" } else { "ndjson" }
    }

    pub fn content_type(self) -> &'static str {
        if self == Format::Csv { "text/csv; charset=utf-8" } else { "application/x-ndjson" }
    }

    pub fn header(self) -> &'static str {
        if self == Format::Csv { CSV_HEADER } else { "" }
    }

    /// Returns a record's line for [`Format::finish_line`].
    pub fn line(self, record: &ConsumedRecord, decoded: &DecodedRecord) -> String {
        let (partition, offset) = (record.partition.0, record.offset.0);
        let headers: Vec<_> = record.headers.iter().map(HeaderJson::new).collect();
        if self == Format::Ndjson {
            return to_json(&RecordJson {
                topic: &record.topic,
                partition,
                offset,
                timestamp: record.timestamp.0,
                key: Exact("key", record.key.as_deref()),
                value: Exact("value", record.value.as_deref()),
                headers,
                decoded: decoded.json_fields(),
            });
        }
        let timestamp = Some(record.timestamp).filter(|time| *time != Timestamp::NONE);
        let time = timestamp.map(time::show).unwrap_or_default();
        let [key, key_format, key_id, key_error] = cells(record.key.as_deref(), &decoded.key);
        let [value, value_format, value_id, value_error] = cells(record.value.as_deref(), &decoded.value);
        let headers = if headers.is_empty() { String::new() } else { text_cell(&to_json(&headers)) };
        let rest =
            [time, key, value, headers, key_format, value_format, key_id, value_id, key_error, value_error];
        format!("{partition},{offset},{}", rest.join(","))
    }

    /// Adds the state of the record's transaction, and the line break.
    pub fn finish_line(self, mut line: String, hidden: Option<Hidden>) -> String {
        match (self, hidden.map(Hidden::name)) {
            (Format::Ndjson, None) => line + "\n",
            (Format::Ndjson, Some(state)) => {
                // The field goes before the object's closing brace.
                line.pop();
                format!("{line},\"transaction\":\"{state}\"}}\n")
            }
            (Format::Csv, state) => format!("{line},{}\r\n", state.unwrap_or_default()),
        }
    }

    /// Returns the last line of a download that lacks records. It is not a valid record, so an import of the file reports it too.
    pub fn incomplete_line(self, reason: &str) -> String {
        let text = format!("The download is incomplete: {reason}");
        match self {
            Format::Ndjson => to_json(&text) + "\n",
            Format::Csv => text_cell(&text) + "\r\n",
        }
    }
}

/// The fields of `quire consume --json`.
#[derive(Serialize)]
struct RecordJson<'a, D> {
    topic: &'a str,
    partition: u32,
    offset: u64,
    timestamp: i64,
    #[serde(flatten)]
    key: Exact<'a>,
    #[serde(flatten)]
    value: Exact<'a>,
    headers: Vec<HeaderJson<'a>>,
    #[serde(flatten)]
    decoded: D,
}

#[derive(Serialize)]
struct HeaderJson<'a> {
    key: &'a str,
    #[serde(flatten)]
    value: Exact<'a>,
}

impl HeaderJson<'_> {
    fn new(header: &Header) -> HeaderJson<'_> {
        HeaderJson { key: &header.key, value: Exact("value", header.value.as_deref()) }
    }
}

/// A field's name and bytes. Bytes that are not UTF-8 go into `NAME_base64`.
struct Exact<'a>(&'static str, Option<&'a [u8]>);

impl Serialize for Exact<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (Exact(name, bytes), mut map) = (self, serializer.serialize_map(Some(1))?);
        match bytes.map(str::from_utf8).transpose() {
            Ok(text) => map.serialize_entry(name, &text)?,
            Err(_) => map.serialize_entry(&format!("{name}_base64"), &bytes.map(|it| BASE64.encode(it)))?,
        }
        map.end()
    }
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all names of fields are strings")
}

/// Returns the content, format, schema id and error of a key or value.
fn cells(bytes: Option<&[u8]>, decoding: &Decoding) -> [String; 4] {
    let is_text = |text: &&str| !text.contains(|c: char| c.is_control() && !matches!(c, '\t' | '\r' | '\n'));
    let (content, format, id) = match (bytes, decoding) {
        (_, Decoding::Json(it)) => (text_cell(&it.json), &it.format[..], it.id),
        (None, _) => (String::new(), "null", None),
        (Some(bytes), _) => match str::from_utf8(bytes).ok().filter(is_text) {
            Some(text) => (text_cell(text), "text", None),
            None => (text_cell(&BASE64.encode(bytes)), "base64", None),
        },
    };
    let error = decoding.notice().as_deref().or(decoding.ambiguity()).map(text_cell);
    [content, format.to_owned(), id.map(|id| id.to_string()).unwrap_or_default(), error.unwrap_or_default()]
}

/// Quotes text. An apostrophe precedes text that a spreadsheet would run as a formula, or rewrite as a number or a date.
/// It also precedes an apostrophe, so the text can always be restored.
fn text_cell(text: &str) -> String {
    let is_short_integer =
        text.len() <= EXACT_DIGITS_MAX && text.parse::<i64>().is_ok_and(|it| it.to_string() == text);
    let is_formula =
        text.starts_with(['\'', '\t', '\r', '\n']) || text.trim_start().starts_with(FORMULA_STARTS);
    let is_numeric = text.contains(|c: char| c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_digit() || " .,:/+-eE%$()".contains(c));
    let guard = if (is_formula || is_numeric) && !is_short_integer { "'" } else { "" };
    format!("\"{guard}{}\"", guard_after_separators(text).replace('"', "\"\""))
}

/// A spreadsheet that splits at another separator than the comma ignores a cell's quotes, so each such separator and each line break
/// starts a cell. An apostrophe precedes a formula or an apostrophe there, after any spaces and quotes.
fn guard_after_separators(text: &str) -> String {
    let mut guarded = String::with_capacity(text.len());
    let mut is_cell_start = false;
    for c in text.chars() {
        if is_cell_start && (c == '\'' || FORMULA_STARTS.contains(&c)) {
            guarded.push('\'');
        }
        guarded.push(c);
        is_cell_start = OTHER_SEPARATORS.contains(&c) || is_cell_start && (c == '"' || c.is_whitespace());
    }
    guarded
}

#[cfg(test)]
mod tests {
    use quire_client::{Offset, PartitionIndex};

    use super::*;

    #[test]
    fn formulas_and_numbers_that_would_change_get_an_apostrophe() {
        for text in
            ["=1+1", " @a", "-a", "+49 30", "\tx", "'x", "007", "9007199254740993", "1.10", "3/4", "1e5"]
        {
            assert_eq!(text_cell(text), format!("\"'{text}\""));
        }
        for text in ["", "-5", "42", "a=1", "a,\r\nb", "e"] {
            assert_eq!(text_cell(text), format!("\"{text}\""));
        }
    }

    #[test]
    fn null_empty_and_a_missing_timestamp_stay_distinct() {
        let record = ConsumedRecord {
            topic: "t".into(),
            partition: PartitionIndex(1),
            offset: Offset(2),
            timestamp: Timestamp::NONE,
            key: Some("".into()),
            value: None,
            headers: vec![Header { key: "h".into(), value: Some(vec![0xff].into()) }],
        };
        let [json, csv] =
            [Format::Ndjson, Format::Csv].map(|format| format.line(&record, &DecodedRecord::default()));
        assert!(
            json.ends_with(
                r#""timestamp":-1,"key":"","value":null,"headers":[{"key":"h","value_base64":"/w=="}]}"#
            ),
            "{json}"
        );
        assert_eq!(csv, r#"1,2,,"",,"[{""key"":""h"",""value_base64"":""/w==""}]",text,null,,,,"#);
    }
}
