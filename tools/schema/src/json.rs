//! A JSON tree whose numbers keep their digits.
//!
//! serde_json checks the syntax. Its own exact numbers need a feature that changes every other use of serde_json in the program.

use std::str::FromStr;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD};
use serde_json::value::RawValue;

use crate::DataError;
use crate::decimal::Decimal;
use crate::error::excerpt;
use crate::limits::{DEPTH_MAX, JSON_BYTES_MAX};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Number(String),
    String(String),
    Array(Vec<Json>),
    Object(Vec<Member>),
}

pub(crate) type Member = (String, Json);

impl Json {
    pub fn parse(text: &str) -> Result<Self, DataError> {
        Self::parse_to_depth(text, DEPTH_MAX)
    }

    pub fn parse_to_depth(text: &str, depth_max: usize) -> Result<Self, DataError> {
        check(text, depth_max)?;
        let mut tokens = tokens(text).filter(|token| !matches!(*token, "," | ":"));
        Ok(Self::build(&mut tokens)?.expect("valid JSON has a value"))
    }

    /// Returns `None` at the end of an array or object.
    fn build<'a>(tokens: &mut impl Iterator<Item = &'a str>) -> Result<Option<Self>, DataError> {
        Ok(Some(match tokens.next() {
            None | Some("]" | "}") => return Ok(None),
            Some("null") => Self::Null,
            Some("true") => Self::Bool(true),
            Some("false") => Self::Bool(false),
            Some("[") => {
                let mut items = Vec::new();
                while let Some(item) = Self::build(tokens).map_err(|error| error.in_item(items.len()))? {
                    items.push(item);
                }
                Self::Array(items)
            }
            Some("{") => {
                let mut members = Vec::new();
                while let Some(Self::String(name)) = Self::build(tokens)? {
                    let value = Self::build(tokens).map_err(|error| error.in_field(&name))?;
                    members.push((name, value.expect("a member has a value")));
                }
                Self::Object(members)
            }
            Some(token) if token.starts_with('"') => Self::String(
                serde_json::from_str(token)
                    .map_err(|_| DataError::new("the string has half of a surrogate pair"))?,
            ),
            Some(token) => Self::Number(token.to_owned()),
        }))
    }

    pub fn get(&self, name: &str) -> Option<&Self> {
        let Self::Object(members) = self else { return None };
        members.iter().find(|member| member.0 == name).map(|member| &member.1)
    }

    pub fn expected(&self, wanted: &str) -> DataError {
        let found = match self {
            Self::Null => "null".to_owned(),
            Self::Bool(value) => value.to_string(),
            Self::Number(text) => excerpt(text, 60),
            Self::String(text) => format!("{:?}", excerpt(text, 60)),
            Self::Array(_) => "an array".to_owned(),
            Self::Object(_) => "an object".to_owned(),
        };
        DataError::new(format!("expected {wanted}, found {found}"))
    }

    pub fn boolean(&self) -> Result<bool, DataError> {
        if let Self::Bool(value) = self { Ok(*value) } else { Err(self.expected("true or false")) }
    }

    pub fn string(&self) -> Result<&str, DataError> {
        if let Self::String(text) = self { Ok(text) } else { Err(self.expected("a string")) }
    }

    pub fn items(&self) -> Result<&[Self], DataError> {
        if let Self::Array(items) = self { Ok(items) } else { Err(self.expected("an array")) }
    }

    pub fn members(&self) -> Result<&[Member], DataError> {
        if let Self::Object(members) = self { Ok(members) } else { Err(self.expected("an object")) }
    }

    pub fn bytes(&self) -> Result<Vec<u8>, DataError> {
        let decode =
            |text| BASE64_STANDARD_NO_PAD.decode(text).or_else(|_| BASE64_URL_SAFE_NO_PAD.decode(text)).ok();
        let bytes = self.string().ok().and_then(|text| decode(text.trim_end_matches('=')));
        bytes.ok_or_else(|| self.expected("bytes in base64"))
    }

    pub fn decimal(&self) -> Result<Decimal, DataError> {
        Decimal::parse(self.numeral()).ok_or_else(|| self.expected("a decimal number"))
    }

    /// Accepts `1e3` and `1.0`, and never rounds.
    pub fn integer<T: TryFrom<i128>>(&self) -> Result<T, DataError> {
        let text = self.numeral();
        let wide = text.parse().ok().or_else(|| Decimal::parse(text)?.to_integer());
        wide.and_then(|wide| T::try_from(wide).ok()).ok_or_else(|| {
            let article = if T::try_from(-1).is_ok() { "a" } else { "an unsigned" };
            self.expected(&format!("{article} {}-bit integer", size_of::<T>() * 8))
        })
    }

    pub fn float<T: FromStr + Into<f64> + Copy>(&self) -> Result<T, DataError> {
        let text = self.numeral();
        let fits =
            |value: &T| (*value).into().is_finite() || matches!(text, "NaN" | "Infinity" | "-Infinity");
        let value = text.parse().ok().filter(fits);
        value.ok_or_else(|| self.expected(&format!("a {}-bit floating-point number", size_of::<T>() * 8)))
    }

    /// Numbers may be quoted, because JavaScript and Protobuf's JSON write long integers as strings.
    fn numeral(&self) -> &str {
        match self {
            Self::Number(text) | Self::String(text) => text,
            _ => "",
        }
    }
}

/// Checks the syntax and the limits without recursion, and returns the depth.
pub(crate) fn check(text: &str, depth_max: usize) -> Result<usize, DataError> {
    if text.len() > JSON_BYTES_MAX {
        return Err(DataError::new(format!("the JSON has more than {JSON_BYTES_MAX} bytes")));
    }
    serde_json::from_str::<&RawValue>(text).map_err(|error| {
        // The caller reports a record's line in its file, which a second "line 1" would contradict.
        DataError::new(format!("the text is not JSON: {error}").replace("at line 1 column", "at column"))
    })?;
    let (mut depth, mut deepest) = (0, 0);
    for token in tokens(text) {
        match token {
            "[" | "{" if depth == depth_max => {
                return Err(DataError::new(format!("the JSON is nested more than {depth_max} levels deep")));
            }
            "[" | "{" => depth += 1,
            "]" | "}" => depth -= 1,
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    Ok(deepest)
}

/// The tokens of a text that has passed [`check`], without white space.
pub(crate) fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        rest = rest.trim_ascii_start();
        let bytes = rest.as_bytes();
        let length = match bytes.first()? {
            b'[' | b']' | b'{' | b'}' | b',' | b':' => 1,
            b'"' => {
                let mut end = 1;
                while *bytes.get(end)? != b'"' {
                    end += if bytes[end] == b'\\' { 2 } else { 1 };
                }
                end + 1
            }
            _ => rest.find([',', ']', '}', ' ', '\t', '\r', '\n']).unwrap_or(rest.len()),
        };
        let token;
        (token, rest) = rest.split_at(length);
        Some(token)
    })
}
