//! Reads TOML or JSON into one tree whose values know their positions. No message quotes the text, which could contain a secret.

use std::fmt;
use std::io;
use std::path::Path;

use quire_base::whole_file;
use quire_command::advice;
use quire_command::failure::Failure;
use quire_node::config::cause_in_line;
use quire_protocol::text;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use toml::de::{DeTable, DeValue};

const FILE_BYTES_MAX: u64 = 32 << 20;
/// JSON is read once for each level, so this keeps the cost linear. The parser of TOML has a limit of its own.
const JSON_DEPTH_MAX: usize = 12;

/// A value, and the offset in bytes at which it starts.
pub(super) struct Node {
    pub(super) at: usize,
    pub(super) value: Value,
}

pub(super) enum Value {
    Null,
    /// A string, a number or a boolean. They are not distinguished, because templates quote values freely.
    Text(String),
    List(Vec<Node>),
    /// JSON can repeat a key.
    Table(Vec<(String, Node)>),
}

/// A reason not to apply the file, and the offset that it concerns.
#[derive(Debug)]
pub(super) struct Problem {
    pub(super) at: usize,
    pub(super) what: String,
}

pub(super) struct Document {
    pub(super) name: String,
    pub(super) text: String,
}

impl Document {
    pub(super) fn read(path: &Path) -> Result<Document, Failure> {
        let (name, bytes) = match path == Path::new("-") {
            true => ("standard input".to_owned(), whole_file::read_from(io::stdin(), FILE_BYTES_MAX)),
            false => (path.display().to_string(), whole_file::read(path, FILE_BYTES_MAX)),
        };
        let bytes = bytes.map_err(|error| match error.kind() {
            io::ErrorKind::FileTooLarge => Failure::usage(format!("{name}: {error}")),
            _ => Failure::file(path, &error),
        })?;
        let text = text::decode(&bytes).map_err(|error| Failure::usage(format!("{name} {error}")))?;
        if text.trim().is_empty() {
            return Err(Failure::usage(format!("{name} is empty")));
        }
        Ok(Document { name, text })
    }

    pub(super) fn describe(&self, problem: &Problem) -> String {
        format!("{}, line {}: {}", self.name, line_at(self.text.as_bytes(), problem.at), problem.what)
    }
}

/// Detects the format from the first line that is not a comment.
pub(super) fn parse(text: &str) -> Result<Node, Problem> {
    let first =
        text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#')).unwrap_or(text);
    let is_list = first
        .strip_prefix('[')
        .is_some_and(|rest| rest.trim().chars().next().is_none_or(|c| "{]".contains(c)));
    if is_list || first.starts_with(['{', '/']) {
        let root = serde_json::from_str(text).map_err(|error| json_problem(text, 0, &error))?;
        return from_json(text, root, 0);
    }
    let table = DeTable::parse(text).map_err(|error| {
        let is_yaml = first.starts_with(['-', '%'])
            || first.split(['=', '#']).next().is_some_and(|key| key.contains(':'));
        let at = error.span().map_or(0, |span| span.start);
        let what = match is_yaml {
            true => {
                format!(
                    "this is YAML, and only TOML and JSON are read; convert it: yq -o json FILE | {}",
                    advice!("apply -")
                )
            }
            false => format!("invalid TOML: {}", cause_in_line(text, at).unwrap_or(error.message())),
        };
        Problem { at, what }
    })?;
    Ok(from_toml(0, &DeValue::Table(table.into_inner())))
}

fn line_at(bytes: &[u8], at: usize) -> usize {
    bytes.iter().take(at).filter(|byte| **byte == b'\n').count() + 1
}

fn from_toml(at: usize, value: &DeValue) -> Node {
    let child = |value: &toml::Spanned<DeValue>| from_toml(value.span().start, value.get_ref());
    let value = match value {
        DeValue::String(text) => Value::Text(text.to_string()),
        DeValue::Integer(number) => Value::Text(
            i128::from_str_radix(number.as_str(), number.radix())
                .map_or_else(|_| number.to_string(), |it| it.to_string()),
        ),
        DeValue::Float(number) => Value::Text(number.as_str().to_owned()),
        DeValue::Boolean(flag) => Value::Text(flag.to_string()),
        DeValue::Datetime(time) => Value::Text(time.to_string()),
        DeValue::Array(items) => Value::List(items.iter().map(child).collect()),
        DeValue::Table(table) => {
            Value::Table(table.iter().map(|(key, value)| (key.get_ref().to_string(), child(value))).collect())
        }
    };
    Node { at, value }
}

/// `raw` is a slice of `text`, which gives its position.
fn from_json(text: &str, raw: &RawValue, depth: usize) -> Result<Node, Problem> {
    let json = raw.get();
    let at = json.as_ptr().addr() - text.as_ptr().addr();
    if depth > JSON_DEPTH_MAX {
        return Err(Problem {
            at,
            what: format!("values are nested more than {JSON_DEPTH_MAX} levels deep"),
        });
    }
    let (invalid, child) = (|error| json_problem(json, at, &error), |raw| from_json(text, raw, depth + 1));
    let value = match json.chars().next() {
        Some('{') => {
            let members =
                serde_json::Deserializer::from_str(json).deserialize_map(Members).map_err(invalid)?;
            Value::Table(
                members
                    .into_iter()
                    .map(|(key, raw)| Ok((key, child(raw)?)))
                    .collect::<Result<_, Problem>>()?,
            )
        }
        Some('[') => {
            let items: Vec<&RawValue> = serde_json::from_str(json).map_err(invalid)?;
            Value::List(items.into_iter().map(child).collect::<Result<_, _>>()?)
        }
        Some('"') => Value::Text(serde_json::from_str(json).map_err(invalid)?),
        Some('n') => Value::Null,
        _ => Value::Text(json.to_owned()),
    };
    Ok(Node { at, value })
}

fn json_problem(json: &str, start: usize, error: &serde_json::Error) -> Problem {
    let before: usize = json.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let why = error.to_string().replace(&format!(" line {}", error.line()), "");
    let read = json.get(..before + error.column()).and_then(|read| read.strip_suffix(['}', ']']));
    let why = match read.is_some_and(|read| read.trim_end().ends_with(',')) {
        true => "a comma precedes the closing bracket",
        false => cause_in_line(json, before).unwrap_or(&why),
    };
    Problem { at: start + before, what: format!("invalid JSON: {why}") }
}

/// Collects all members of an object. A map would silently drop the first of two with one name.
struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
