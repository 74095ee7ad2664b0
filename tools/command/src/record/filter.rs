//! Filters records by key, headers, text and fields.

use clap::Args;
use quire_client::ConsumedRecord;

use super::field::{FieldCondition, unquote};
use crate::flags::HeaderArg;

/// The conditions that a record must meet.
#[derive(Debug, Clone, Default, Args)]
#[non_exhaustive]
pub struct FilterArgs {
    /// Only records with this key; of several, any (in 'quire produce', -k is --key-separator)
    #[arg(short, long, value_name = "KEY")]
    pub key: Vec<String>,
    /// Only records with this header; of several, all
    #[arg(short = 'H', long, value_name = "NAME=VALUE")]
    pub header: Vec<HeaderArg>,
    /// Only records whose key or value contains this text, in the same case
    #[arg(long, value_name = "TEXT")]
    pub contains: Option<String>,
    /// Only records whose JSON or decoded value has such a field: user.name=ann, 'items.price>9.5', key:id=7; of several, all
    #[arg(long, value_name = "CONDITION")]
    pub field: Vec<FieldCondition>,
    /// Only records with these timestamps, for callers that read ranges of offsets. [`FilterArgs::is_empty`] ignores it.
    #[arg(skip)]
    pub times: quire_client::TimeRange,
}

impl FilterArgs {
    /// Returns whether there is no condition, so that every record matches.
    pub fn is_empty(&self) -> bool {
        self.header.is_empty() && !self.reads_key() && !self.reads_value()
    }

    /// Returns whether a condition depends on the key.
    pub fn reads_key(&self) -> bool {
        !self.key.is_empty() || self.contains.is_some() || self.field.iter().any(FieldCondition::reads_key)
    }

    /// Returns whether a condition depends on the value.
    pub fn reads_value(&self) -> bool {
        self.contains.is_some() || self.reads_value_field()
    }

    /// Returns whether a condition names a field of the value.
    pub fn reads_value_field(&self) -> bool {
        self.field.iter().any(FieldCondition::reads_value)
    }

    /// Returns whether the stored bytes of `record` meet every condition.
    pub fn matches(&self, record: &ConsumedRecord) -> bool {
        self.matches_decoded(record, None, None)
    }

    /// Returns whether `record` meets every condition. The JSON of a decoded key or value takes the place of its bytes.
    pub fn matches_decoded(
        &self,
        record: &ConsumedRecord,
        key_json: Option<&str>,
        value_json: Option<&str>,
    ) -> bool {
        let key = key_json.map(str::as_bytes).or(record.key.as_deref());
        let value = value_json.map(str::as_bytes).or(record.value.as_deref());
        let has_key = |wanted: &String| {
            record.key.as_deref() == Some(wanted.as_bytes())
                || key_json.is_some_and(|json| {
                    without_spacing(json).eq(without_spacing(wanted))
                        || unquote(json).is_some_and(|text| text == *wanted)
                })
        };
        let has_header = |wanted: &HeaderArg| {
            let mut headers = record.headers.iter().filter(|header| header.key == wanted.name);
            headers.any(|header| header.value.as_deref() == Some(wanted.value.as_bytes()))
        };
        // Binary formats hold text too, between bytes that are not UTF-8.
        let has_text = |text: &String| {
            let mut chunks = key.iter().chain(&value).flat_map(|bytes| bytes.utf8_chunks());
            text.is_empty()
                || chunks.any(|chunk| chunk.valid().contains(text.as_str()))
                || key_json.iter().chain(&value_json).any(|json| contains_escaped(json, text))
        };
        self.times.contains(record.timestamp)
            && (self.key.is_empty() || self.key.iter().any(has_key))
            && self.header.iter().all(has_header)
            && self.contains.iter().all(has_text)
            && self.field.iter().all(|condition| condition.matches(key, value))
    }
}

/// Finds text with quotes, backslashes or line breaks, which decoding has escaped.
fn contains_escaped(json: &str, text: &str) -> bool {
    text.contains(|c| matches!(c, '"' | '\\' | ..' ')) && {
        let quoted = serde_json::Value::from(text).to_string();
        json.contains(&quoted[1..quoted.len() - 1])
    }
}

/// Returns the bytes of `json` without the white space between its tokens.
fn without_spacing(json: &str) -> impl Iterator<Item = u8> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    json.bytes().filter(move |byte| {
        is_in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_in_string || !byte.is_ascii_whitespace()
    })
}

#[cfg(test)]
mod tests {
    use quire_client::{Header, Offset, PartitionIndex, Timestamp};

    use super::*;

    #[test]
    fn any_key_and_every_header() {
        let record = ConsumedRecord {
            topic: "t".into(),
            partition: PartitionIndex(0),
            offset: Offset(0),
            timestamp: Timestamp(0),
            key: Some("a".into()),
            value: None,
            headers: vec![Header { key: "carrier".into(), value: Some("UA".into()) }],
        };
        let wants = |keys: &[&str], headers: &[&str]| {
            let key = keys.iter().map(|key| (*key).to_owned()).collect();
            let header = headers.iter().map(|header| header.parse().expect("a header")).collect();
            FilterArgs { key, header, ..FilterArgs::default() }.matches(&record)
        };
        assert!(wants(&[], &[]) && wants(&["b", "a"], &[]) && wants(&["a"], &["carrier=UA"]));
        assert!(!wants(&["b"], &[]) && !wants(&[], &["carrier=B6"]) && !wants(&[], &["carrier=UA", "x=y"]));
    }

    #[test]
    fn text_is_found_in_the_key_or_in_a_binary_value() {
        let record = ConsumedRecord {
            topic: "t".into(),
            partition: PartitionIndex(0),
            offset: Offset(0),
            timestamp: Timestamp(0),
            key: Some("order-7".into()),
            value: Some(b"\xff\x05K\xc3\xb6ln\xfe".to_vec().into()),
            headers: Vec::new(),
        };
        let finds =
            |text: &str| FilterArgs { contains: Some(text.into()), ..FilterArgs::default() }.matches(&record);
        assert_eq!(["der-", "Köln", "köln", "7K"].map(finds), [true, true, false, false]);
    }

    #[test]
    fn decoded_json_takes_the_place_of_the_bytes() {
        let record = ConsumedRecord {
            topic: "t".into(),
            partition: PartitionIndex(0),
            offset: Offset(0),
            timestamp: Timestamp(0),
            key: Some("stored".into()),
            value: Some("stored".into()),
            headers: Vec::new(),
        };
        let value = Some(r#"{"path":"C:\\temp","n":5005}"#);
        let finds = |text: &str| {
            FilterArgs { contains: Some(text.into()), ..FilterArgs::default() }.matches_decoded(
                &record,
                Some("7"),
                value,
            )
        };
        assert_eq!(["\"n\":5005", r"C:\temp", "7", "stored"].map(finds), [true, true, true, false]);
        let has_key = |wanted: &str, json| {
            FilterArgs { key: vec![wanted.into()], ..FilterArgs::default() }.matches_decoded(
                &record,
                Some(json),
                value,
            )
        };
        assert!(
            has_key("ann", "\"ann\"")
                && has_key("7", "7")
                && has_key(r#"{ "id": "a b" }"#, r#"{"id":"a b"}"#)
        );
        assert!(!has_key("7", "77") && !has_key(r#"{"id":"ab"}"#, r#"{"id":"a b"}"#));
    }
}
