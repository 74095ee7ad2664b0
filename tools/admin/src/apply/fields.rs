//! Reads the keys of one table, and names the key in each problem.

use std::collections::BTreeMap;
use std::fmt::Display;

use quire_command::failure::Failure;
use quire_protocol::nearest::nearest;
use quire_protocol::quantity;

use super::document::{Node, Problem, Value};

/// Other tools' names for keys, in the form of [`fold`].
const SYNONYMS: &[(&str, &str)] = &[
    ("acls", "permissions"),
    ("replicationfactor", "replicas"),
    ("settings", "config"),
    ("user", "principal"),
    ("producerbyterate", "produce"),
    ("consumerbyterate", "consume"),
];

/// A table that has only known keys.
pub(super) struct Fields<'a> {
    pub(super) at: usize,
    /// Such as `topics[2]`; empty for the top level.
    path: String,
    known: &'static [&'static str],
    values: BTreeMap<&'static str, &'a Node>,
}

impl<'a> Fields<'a> {
    pub(super) fn new(
        node: &'a Node,
        path: String,
        known: &'static [&'static str],
    ) -> Result<Fields<'a>, Problem> {
        let mut fields = Fields { at: node.at, path, known, values: BTreeMap::new() };
        let Value::Table(members) = &node.value else {
            return Err(fields.problem("", format!("expected a table with the keys {}", known.join(", "))));
        };
        for (given, node) in members {
            let Some(key) = known.iter().find(|key| fold(key).eq(fold(given))) else {
                return Err(Problem { at: node.at, ..fields.problem("", describe_unknown(given, known)) });
            };
            if fields.values.insert(key, node).is_some() {
                return Err(fields.problem(key, "the key is given twice"));
            }
        }
        Ok(fields)
    }

    /// Returns a problem of one key, or with an empty key of the whole table.
    pub(super) fn problem(&self, key: &str, why: impl Display) -> Problem {
        let what = match format!("{}.{key}", self.path).trim_matches('.') {
            "" => why.to_string(),
            path => format!("{path}: {why}"),
        };
        Problem { at: self.values.get(key).map_or(self.at, |node| node.at), what }
    }

    /// Converts the error of a parser of the command line.
    pub(super) fn refusal(&self, key: &str, failure: &Failure) -> Problem {
        let why = failure.to_string().trim_start_matches("error: ").replace("\n  ", "; ");
        self.problem(key, with_keys_for_flags(why, self.known))
    }

    pub(super) fn node(&self, key: &str) -> Option<&'a Node> {
        self.values.get(key).copied().filter(|node| !matches!(node.value, Value::Null))
    }

    /// For tables in which a missing key has a wide meaning: a template's unset value must not select it.
    pub(super) fn refuse_nulls(&self) -> Result<(), Problem> {
        let null = self.values.keys().find(|key| self.node(key).is_none());
        null.map_or(Ok(()), |key| Err(self.problem(key, "the value is null; give one, or leave the key out")))
    }

    pub(super) fn text(&self, key: &str) -> Result<Option<&'a str>, Problem> {
        self.node(key).map(|node| self.text_in(key, node)).transpose()
    }

    pub(super) fn required(&self, key: &str) -> Result<&'a str, Problem> {
        self.text(key)?.ok_or_else(|| self.problem(key, "the key is missing"))
    }

    /// Reads one value, or a list of them.
    pub(super) fn texts(&self, key: &str) -> Result<Vec<&'a str>, Problem> {
        match self.node(key).map(|node| &node.value) {
            Some(Value::List(items)) => items.iter().map(|item| self.text_in(key, item)).collect(),
            _ => Ok(Vec::from_iter(self.text(key)?)),
        }
    }

    pub(super) fn flag(&self, key: &str) -> Result<bool, Problem> {
        self.text(key)?.map_or(Ok(false), str::parse).map_err(|_| self.problem(key, "expected true or false"))
    }

    pub(super) fn count(&self, key: &str, max: u32) -> Result<Option<u32>, Problem> {
        let Some(text) = self.text(key)? else { return Ok(None) };
        match quantity::whole(&plain_number(text)) {
            Some(count) if (1..=max.into()).contains(&count) => Ok(Some(count as u32)),
            _ => Err(self.problem(key, format!("expected a whole number from 1 to {max}"))),
        }
    }

    fn text_in(&self, key: &str, node: &'a Node) -> Result<&'a str, Problem> {
        match &node.value {
            Value::Text(text) => Ok(text),
            _ => Err(Problem { at: node.at, ..self.problem(key, "expected a single value") }),
        }
    }
}

/// Converts `6.048e+08` and `3.0` to whole numbers. Helm keeps numbers as floats, and quotes large ones with an exponent.
pub(super) fn plain_number(text: &str) -> String {
    match text.parse::<f64>() {
        Ok(number) if text.contains(['e', 'E']) && number.is_finite() => number.to_string(),
        Ok(_) => text.strip_suffix(".0").unwrap_or(text).to_owned(),
        Err(_) => text.to_owned(),
    }
}

/// Replaces `--all-topics` by `all_topics` in a message that was written for the command line.
pub(super) fn with_keys_for_flags(message: String, keys: &[&str]) -> String {
    keys.iter().fold(message, |message, key| message.replace(&format!("--{}", key.replace('_', "-")), key))
}

/// Makes `exact_group`, `exact-group` and `exactGroup` equal.
fn fold(key: &str) -> impl Iterator<Item = u8> {
    key.bytes().filter(|byte| !matches!(byte, b'-' | b'_')).map(|byte| byte.to_ascii_lowercase())
}

fn describe_unknown(given: &str, known: &[&str]) -> String {
    if fold(given).eq(fold("password")) {
        return "a password does not belong in this file; give a user's password_file or password_env"
            .to_owned();
    }
    let given: String = given.chars().take(64).collect();
    let synonym = SYNONYMS.iter().find(|(other, key)| fold(&given).eq(other.bytes()) && known.contains(key));
    match synonym.map(|(_, key)| *key).or_else(|| nearest(&given, known.iter().copied())) {
        Some(key) => format!("unknown key {given:?}; did you mean {key:?}?"),
        None => format!("unknown key {given:?}; the keys are {}", known.join(", ")),
    }
}
