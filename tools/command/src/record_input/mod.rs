//! Turns lines into records: plain lines, one JSON object a line, or CSV.

mod arena;
mod csv;
mod kcat;
mod outline;

use std::io::{BufRead, ErrorKind};

use crate::input_kind::Invocation;
use crate::output::{one_line, thousands};
use crate::schema::RecordPart;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use quire_client::moment;
use quire_protocol::Timestamp;
use quire_protocol::batch::{Header, Record};
use quire_protocol::limits;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use arena::Arena;
pub use csv::{CsvArgs, CsvInput};
use outline::JsonOutline;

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
    /// The same, and each record keeps the partition that it names.
    NdjsonWithPartitions,
}

/// A record and its line number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputRecord {
    /// The line number, from 1.
    pub line: u64,
    pub record: Record,
    /// The partition that the line names, if the format keeps it.
    pub partition: Option<u32>,
    /// Whether the line has an offset, so that it is the copy of an earlier record.
    pub is_dumped: bool,
    /// The partition of that earlier record, if the line names it and has a key.
    pub original_partition: Option<u32>,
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
    arena: Arena,
    ended: bool,
    keep_cr: bool,
    encoded_parts: Vec<RecordPart>,
    /// The delimiter in the first line, if that looks like the header of CSV.
    csv_delimiter: Option<u8>,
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
            arena: Arena::default(),
            ended: false,
            keep_cr: false,
            encoded_parts: Vec::new(),
            csv_delimiter: None,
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

    /// Sets the parts that a schema will encode. Blank lines are then skipped, and a dump's decoded JSON replaces its bytes.
    #[must_use]
    pub fn with_encoded_parts(mut self, parts: Vec<RecordPart>) -> RecordInput {
        self.encoded_parts = parts;
        self
    }

    fn read(&mut self) -> Result<Option<InputRecord>, LineError> {
        loop {
            if !self.next_line()? {
                return Ok(None);
            }
            let has_schema = !self.encoded_parts.is_empty();
            if has_schema && self.line == 1 && self.buffer.starts_with(BYTE_ORDER_MARK) {
                self.buffer.drain(..BYTE_ORDER_MARK.len());
            }
            let mut origin = Origin::default();
            let record = match &self.format {
                LineFormat::Lines { key_separator: None }
                    if self.encoded_parts.contains(&RecordPart::Value) =>
                {
                    parse_json_line(&self.buffer, &mut self.arena)?
                }
                LineFormat::Lines { key_separator } => {
                    parse_plain_line(&self.buffer, key_separator.as_deref(), &mut self.arena)?
                }
                LineFormat::Ndjson | LineFormat::NdjsonWithPartitions => {
                    let line = strip_bom(&self.buffer, self.line);
                    let Some(parsed) = parse_ndjson_line(line, &self.encoded_parts, &mut self.arena)? else {
                        continue;
                    };
                    origin = parsed.1;
                    Some(parsed.0)
                }
            };
            if let Some(record) = record {
                let note = self.input_warning(&record);
                let has_partition = self.format == LineFormat::NdjsonWithPartitions;
                // Parsing the line again gives the error, or the partition of kcat's format.
                let named = || {
                    origin.partition.map_or_else(|| parse_partition(strip_bom(&self.buffer, self.line)), Ok)
                };
                let partition = has_partition.then(named).transpose()?;
                let original_partition = match origin.is_dumped && record.key.is_some() {
                    true => named().ok(),
                    false => None,
                };
                return Ok(Some(InputRecord {
                    line: self.line,
                    record,
                    partition,
                    is_dumped: origin.is_dumped,
                    original_partition,
                    note,
                }));
            }
        }
    }

    /// Returns a warning about a likely mistake in the first line, or the first suspicious timestamp.
    fn input_warning(&mut self, record: &Record) -> Option<String> {
        if let Some(warning) = self.csv_warning() {
            return Some(warning);
        }
        match &self.format {
            LineFormat::Ndjson | LineFormat::NdjsonWithPartitions
                if self.line == 1
                    && self.encoded_parts.is_empty()
                    && JsonOutline::of(&self.buffer).has_all(&["value_decoded"]) =>
            {
                let advice = "to encode its \"value_decoded\" instead, give --value-schema";
                Some(format!("the dump's stored bytes are written; {advice}"))
            }
            LineFormat::Lines { key_separator } if self.line == 1 => {
                self.line_format_warning(if key_separator.is_some() { "key" } else { "value" })
            }
            LineFormat::Lines { .. } => None,
            LineFormat::Ndjson | LineFormat::NdjsonWithPartitions if self.has_noted_time => None,
            LineFormat::Ndjson | LineFormat::NdjsonWithPartitions => {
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

    /// Recognizes CSV by the file's name, or by its first two lines.
    fn csv_warning(&mut self) -> Option<String> {
        let LineFormat::Lines { key_separator } = &self.format else { return None };
        let is_csv = match self.line {
            1 if csv::has_csv_name(&self.source_name) => true,
            1 if key_separator.is_none() => {
                self.csv_delimiter = csv::header_delimiter(&self.buffer);
                false
            }
            _ => self.csv_delimiter.take().is_some_and(|delimiter| self.buffer.contains(&delimiter)),
        };
        let what = "this looks like CSV, and each line becomes a record, also a header";
        let advice =
            if self.invocation.reads_only_lines { "" } else { "\n  for a record of each row: --input csv" };
        is_csv.then(|| format!("{what}{advice}"))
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
        let most = limits::INPUT_LINE_BYTES_MAX + 1;
        // `BufRead::read_until` does the same without vector instructions.
        while self.buffer.last() != Some(&b'\n') && self.buffer.len() < most {
            let buffered = match self.reader.fill_buf() {
                Ok([]) => break,
                Ok(buffered) => &buffered[..buffered.len().min(most - self.buffer.len())],
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(LineError::unreadable(error)),
            };
            let taken = memchr::memchr(b'\n', buffered).map_or(buffered.len(), |at| at + 1);
            self.buffer.extend_from_slice(&buffered[..taken]);
            self.reader.consume(taken);
        }

        let length = self.buffer.len();
        if self.buffer.pop_if(|last| *last == b'\n').is_some() {
            self.buffer.pop_if(|last| *last == b'\r' && !self.keep_cr);
        } else if length == most {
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
        next.map_err(|problem| problem.locate(&self.source_name, self.line, &self.invocation)).transpose()
    }
}

/// Timestamps before this, in 1973, are more likely to count seconds since 1970 than milliseconds.
const PLAUSIBLE_TIMESTAMP_MIN: Timestamp = Timestamp(100_000_000_000);
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The fields of an ndjson line that describe an earlier record.
#[derive(Clone, Copy, Default)]
struct Origin {
    /// Whether the line has an offset.
    is_dumped: bool,
    /// `None` if the line has no valid partition, or has kcat's format.
    partition: Option<u32>,
}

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

    fn unreadable(error: std::io::Error) -> LineError {
        LineError::new(format!("cannot be read: {error}"), "check that the file is whole")
    }

    fn locate(self, source_name: &str, line: u64, invocation: &Invocation) -> InputError {
        let advice = match self.remedy {
            Remedy::Advice(advice) => advice.to_owned(),
            Remedy::Through(aim, program) => format!("{aim}: {}", invocation.piped_from(program)),
            Remedy::AsLines => format!("to write each line as a value: {}", invocation.with_lines_format()),
        };
        InputError { source_name: source_name.to_owned(), line, what: self.what, advice }
    }
}

/// Cuts text that an error quotes.
fn shorten(text: &str) -> String {
    const CHARS_MAX: usize = 400;
    text.char_indices()
        .nth(CHARS_MAX)
        .map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// Parses a line that a schema will encode. Returns `None` for a blank line.
fn parse_json_line(line: &[u8], arena: &mut Arena) -> Result<Option<Record>, LineError> {
    let program = match line.trim_ascii() {
        b"" => return Ok(None),
        b"{" => "jq -c .",
        b"[" => "jq -c '.[]'",
        _ => return parse_plain_line(line, None, arena),
    };
    Err(LineError {
        what: "the JSON does not end on its line".to_owned(),
        remedy: Remedy::Through("to put each value on one line", program),
    })
}

/// Parses a plain line. Returns `None` for a blank line that lacks the key separator.
fn parse_plain_line(
    line: &[u8],
    key_separator: Option<&str>,
    arena: &mut Arena,
) -> Result<Option<Record>, LineError> {
    let Some(separator) = key_separator else {
        return Ok(Some(Record { value: Some(arena.copy(line)), ..Record::default() }));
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
        key: Some(arena.copy(&line[..at])),
        value: Some(arena.copy(&line[at + separator.len()..])),
        ..Record::default()
    }))
}

/// Returns the first position of `needle`, which must not be empty.
fn find_bytes(line: &[u8], needle: &[u8]) -> Option<usize> {
    memchr::memchr_iter(needle[0], line).find(|at| line[*at..].starts_with(needle))
}

const NDJSON_ADVICE: &str = concat!(
    r#"a line is {"key": …, "value": …, "timestamp": …, "headers": {…}}; "#,
    "only value must be there (null is a tombstone)"
);

/// Strips a byte-order mark from the first line.
fn strip_bom(text: &[u8], line: u64) -> &[u8] {
    text.strip_prefix(BYTE_ORDER_MARK).filter(|_| line == 1).unwrap_or(text)
}

/// Parses one line of JSON into a record. Returns `None` for a blank line.
fn parse_ndjson_line(
    line: &[u8],
    encoded: &[RecordPart],
    arena: &mut Arena,
) -> Result<Option<(Record, Origin)>, LineError> {
    if line.iter().all(u8::is_ascii_whitespace) {
        return Ok(None);
    }
    parse_native_ndjson(line, encoded, arena)
        .or_else(|problem| {
            kcat::parse_record(line)
                .map(|record| (record, Origin { is_dumped: true, partition: None }))
                .map_err(|error| kcat_format_error(line, &error).unwrap_or(problem))
        })
        .map(Some)
}

fn parse_partition(line: &[u8]) -> Result<u32, LineError> {
    #[derive(Deserialize)]
    struct Fields {
        partition: u32,
    }
    let advice = "--keep-partitions needs a number in the field \"partition\" of each line";
    let fields: Fields =
        serde_json::from_slice(line).map_err(|error| LineError::new(format_json_error(&error), advice))?;
    Ok(fields.partition)
}

fn kcat_format_error(line: &[u8], error: &serde_json::Error) -> Option<LineError> {
    JsonOutline::of(line).has_all(&["topic", "partition", "offset", "payload"]).then(|| {
        let what = format!("not a record as kcat -J writes it: {}", format_json_error(error));
        LineError::new(what, "dump the topic with kcat -C -e -J, without -s")
    })
}

fn parse_native_ndjson(
    line: &[u8],
    encoded: &[RecordPart],
    arena: &mut Arena,
) -> Result<(Record, Origin), LineError> {
    let text = std::str::from_utf8(line).map_err(|error| {
        let column = error.valid_up_to() + 1;
        LineError::new(
            format!("not UTF-8 at column {column}"),
            "put bytes that are not text into \"value_base64\"; convert text from Windows: iconv -f WINDOWS-1252 -t UTF-8",
        )
    })?;
    let fields: NdjsonFields<'_> =
        serde_json::from_str(text).map_err(|error| diagnose_json_error(text, &error))?;
    if let Some(state) = fields.transaction {
        return Err(LineError {
            what: format!(
                "this record is not committed: its \"transaction\" is {}",
                one_line(&shorten(state.get()))
            ),
            remedy: Remedy::Through("to leave such records out", "jq -c 'select(.transaction | not)'"),
        });
    }
    // A dump has -1 for a record without a timestamp, and keeps any other negative one that a producer has sent.
    let timestamp = match fields.timestamp.map(|raw| (raw.get(), raw.get().parse::<i64>())) {
        Some((_, Ok(-1))) if fields.offset.is_some() => None,
        Some((_, Ok(millis @ ..0))) if fields.offset.is_some() => Some(Timestamp(millis)),
        // The general parser is slow. It also gets 0, because it rejects "-0".
        Some((_, Ok(millis))) if (1..=moment::TIMESTAMP_MAX.0).contains(&millis) => Some(Timestamp(millis)),
        given => given.map(|(json, _)| parse_timestamp(json)).transpose()?,
    };
    let [key, value] = [(RecordPart::Key, fields.key_decoded), (RecordPart::Value, fields.value_decoded)]
        .map(|(part, json)| {
            json.filter(|_| encoded.contains(&part)).map(|json| Bytes::from(json.get().to_owned()))
        });
    if value.is_none() && fields.value.is_none() && fields.value_base64.is_none() {
        if fields.offset.is_some() && fields.value_decoded.is_none() {
            return Err(LineError {
                what: "no \"value\" in it: rpk dumps a tombstone like this, and some of its releases an empty value too".to_owned(),
                remedy: Remedy::Through("to write such records as tombstones", "jq -c '{value: null} + .'"),
            });
        }
        return Err(LineError::new("no \"value\" in it", NDJSON_ADVICE));
    }
    let record = Record {
        key: key.or(decode_field("key", fields.key, fields.key_base64.as_deref(), arena)?),
        value: value.or(decode_field("value", fields.value, fields.value_base64.as_deref(), arena)?),
        timestamp,
        headers: fields.headers.map(|raw| parse_headers(raw.get(), arena)).transpose()?.unwrap_or_default(),
    };
    let partition = fields.partition.and_then(|raw| raw.get().parse().ok());
    Ok((record, Origin { is_dumped: fields.offset.is_some(), partition }))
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
    if text.starts_with("\"The download is incomplete") {
        let advice = "the console ends a file with this line if records are missing; no record follows it";
        return LineError::new(one_line(&shorten(text.trim_end())), advice);
    }
    if !text.trim_start().starts_with('{') {
        return LineError::new("this line is not a JSON object", NDJSON_ADVICE);
    }
    if error.is_eof() {
        let what = format!("the JSON object does not end on its line ({})", format_json_error(error));
        return LineError { what, remedy: Remedy::Through("to put each object on one line", "jq -c .") };
    }
    match JsonOutline::of(text.as_bytes()).names {
        names if !names.is_empty() && !names.iter().any(|name| resembles_value_field(name)) => {
            let names: Vec<_> =
                names.iter().take(3).map(|name| format!("\"{}\"", one_line(&shorten(name)))).collect();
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
    #[serde(borrow, default, deserialize_with = "deserialize_present")]
    partition: Option<&'a RawValue>,
    offset: Option<serde::de::IgnoredAny>,
    #[serde(borrow, default, deserialize_with = "deserialize_present")]
    key_decoded: Option<&'a RawValue>,
    #[serde(rename = "key_schema_id", alias = "key_error", default)]
    _key_schema: serde::de::IgnoredAny,
    #[serde(borrow, default, deserialize_with = "deserialize_present")]
    value_decoded: Option<&'a RawValue>,
    #[serde(rename = "value_schema_id", alias = "value_error", default)]
    _value_schema: serde::de::IgnoredAny,
    #[serde(rename = "key_warning", default)]
    _key_warning: serde::de::IgnoredAny,
    #[serde(rename = "value_warning", default)]
    _value_warning: serde::de::IgnoredAny,
    /// The console's downloads mark aborted and held-back records with it.
    #[serde(borrow)]
    transaction: Option<&'a RawValue>,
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
    arena: &mut Arena,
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
        (Some(json), None) => match arena.unquote(json.get()) {
            Some(text) => Ok(Some(text)),
            None => json_to_bytes(json.get()),
        },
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
    // Parsing the whole of a long array would take many times its memory.
    let parsed = match serde_json::from_str(&shorten(json)) {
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
fn parse_headers(json: &str, arena: &mut Arena) -> Result<Vec<Header>, LineError> {
    const ADVICE: &str = r#"give headers as {"name": "value"} or [{"key": "name", "value": "value"}]"#;
    let wrong =
        |error: &serde_json::Error| LineError::new(format!("headers: {}", format_json_error(error)), ADVICE);
    // A stored header takes many times the memory of its text, so a long list is counted first.
    if json.len() > limits::RECORD_HEADERS_MAX
        && JsonOutline::of(json.as_bytes()).members > limits::RECORD_HEADERS_MAX
    {
        return Err(LineError::new(too_many_headers(), "split the record"));
    }
    if json.starts_with('{') {
        let map: NamedHeaders = serde_json::from_str(json).map_err(|error| wrong(&error))?;
        return Ok(map.0);
    }
    let list: Vec<HeaderFields<'_>> = serde_json::from_str(json).map_err(|error| wrong(&error))?;
    list.into_iter()
        .map(|header| {
            let value = decode_field("value", header.value, header.value_base64.as_deref(), arena)?;
            Ok(Header { key: header.key, value })
        })
        .collect()
}

fn too_many_headers() -> String {
    format!("a record has at most {} headers", thousands(limits::RECORD_HEADERS_MAX as u64))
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
    shorten(&error.to_string()).replace(" at line 1 column ", " at column ")
}

#[cfg(test)]
mod tests;
