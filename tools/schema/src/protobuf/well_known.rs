//! The messages that have a JSON form of their own.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost_reflect::MessageDescriptor;

use super::decode::Fields;
use crate::DataError;
use crate::decimal::Decimal;
use crate::json::{Json, Member};
use crate::time::{NANOS_PER_SECOND, TimeKind};

pub(super) const NULL_VALUE: &str = "google.protobuf.NullValue";

/// Ten thousand years, the range of a `Duration`.
const DURATION_SECONDS_MAX: u128 = 315_576_000_000;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum WellKnown {
    /// A message that is shown as its first field.
    Wrapper,
    Value,
    Any,
    Text(TextForm),
}

/// A message that is shown as a string. A value that has no such string is shown as an ordinary message.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum TextForm {
    Timestamp,
    Duration,
    FieldMask,
    Decimal,
}

impl WellKnown {
    pub fn of(message: &MessageDescriptor) -> Option<Self> {
        if message.full_name() == "confluent.type.Decimal" {
            return Some(Self::Text(TextForm::Decimal));
        }
        Some(match message.full_name().strip_prefix("google.protobuf.")? {
            "DoubleValue" | "FloatValue" | "Int64Value" | "UInt64Value" | "Int32Value" | "UInt32Value"
            | "BoolValue" | "StringValue" | "BytesValue" | "Struct" | "ListValue" => Self::Wrapper,
            "Value" => Self::Value,
            "Any" => Self::Any,
            "Timestamp" => Self::Text(TextForm::Timestamp),
            "Duration" => Self::Text(TextForm::Duration),
            "FieldMask" => Self::Text(TextForm::FieldMask),
            _ => return None,
        })
    }
}

/// The type of the message in an `Any`, if the schema or its imports define it.
pub(super) fn packed_type(any: &MessageDescriptor, url: &str) -> Option<MessageDescriptor> {
    any.parent_pool().get_message_by_name(url.rsplit('/').next()?)
}

impl TextForm {
    pub fn format(self, fields: &Fields<'_>) -> Option<String> {
        let (seconds, nanos) =
            (i128::from(fields.last(1).bits as i64), i128::from(fields.last(2).bits as i32));
        let (digits, unit) = [(0, NANOS_PER_SECOND), (3, 1_000_000), (6, 1000), (9, 1)]
            .into_iter()
            .find(|(_, unit)| nanos % unit == 0)?;
        let count = (seconds * NANOS_PER_SECOND + nanos) / unit;
        match self {
            Self::Timestamp => {
                TimeKind::Timestamp(digits).format(count).filter(|_| (0..NANOS_PER_SECOND).contains(&nanos))
            }
            Self::Duration => {
                let is_valid = seconds.unsigned_abs() <= DURATION_SECONDS_MAX
                    && nanos.abs() < NANOS_PER_SECOND
                    && seconds * nanos >= 0;
                is_valid
                    .then_some(format!("{}s", Decimal::from_bytes(&count.to_be_bytes(), digits.into()).ok()?))
            }
            Self::FieldMask => {
                let paths = fields.all(1).iter().map(|path| camel_case(str::from_utf8(path.bytes).ok()?));
                Some(paths.collect::<Option<Vec<_>>>()?.join(","))
            }
            Self::Decimal => {
                let decimal = Decimal::from_bytes(fields.last(1).bytes, fields.last(3).bits as i32).ok()?;
                // Confluent's readers round to a smaller precision.
                let precision = fields.last(2).bits as u32 as usize;
                (precision == 0 || precision >= decimal.digits()).then(|| decimal.to_string())
            }
        }
    }

    /// The members of the ordinary message that a string stands for.
    pub fn parse(self, json: &Json) -> Result<Vec<Member>, DataError> {
        let number = |name: &str, value: i128| (name.to_owned(), Json::Number(value.to_string()));
        Ok(match self {
            Self::Timestamp => {
                let nanos = json.string().ok().and_then(|text| TimeKind::Timestamp(9).parse(text));
                let nanos = nanos.ok_or_else(|| json.expected(&TimeKind::Timestamp(0).description()))?;
                vec![
                    number("seconds", nanos.div_euclid(NANOS_PER_SECOND)),
                    number("nanos", nanos.rem_euclid(NANOS_PER_SECOND)),
                ]
            }
            Self::Duration => {
                let nanos =
                    json.string().ok().and_then(|text| Decimal::parse(text.strip_suffix('s')?)?.to_units(9));
                let nanos =
                    nanos.filter(|nanos| (nanos / NANOS_PER_SECOND).unsigned_abs() <= DURATION_SECONDS_MAX);
                let nanos = nanos.ok_or_else(|| json.expected("a duration such as \"1.5s\""))?;
                vec![number("seconds", nanos / NANOS_PER_SECOND), number("nanos", nanos % NANOS_PER_SECOND)]
            }
            Self::FieldMask => {
                let paths = json.string()?.split_terminator(',').map(|path| Json::String(snake_case(path)));
                vec![("paths".to_owned(), Json::Array(paths.collect()))]
            }
            Self::Decimal => {
                let decimal = json.decimal()?;
                let value = ("value".to_owned(), Json::String(BASE64_STANDARD.encode(decimal.to_bytes(0))));
                vec![
                    value,
                    number("precision", decimal.digits() as i128),
                    number("scale", decimal.scale.into()),
                ]
            }
        })
    }
}

/// Returns `None` if the path could not be read back.
fn camel_case(path: &str) -> Option<String> {
    let mut words = path.split('_');
    let mut camel = words.next()?.to_owned();
    for word in words {
        let (first, rest) = word.split_at_checked(1)?;
        camel.extend([first.to_ascii_uppercase().as_str(), rest]);
    }
    (!path.is_empty() && !path.contains(',') && snake_case(&camel) == path).then_some(camel)
}

fn snake_case(path: &str) -> String {
    path.chars()
        .flat_map(|letter| [letter.is_ascii_uppercase().then_some('_'), Some(letter.to_ascii_lowercase())])
        .flatten()
        .collect()
}
