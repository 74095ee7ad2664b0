//! Filters records by key, headers and text.

use clap::Args;
use quire_client::ConsumedRecord;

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
}

impl FilterArgs {
    /// Returns whether there is no condition, so that every record matches.
    pub fn is_empty(&self) -> bool {
        self.key.is_empty() && self.header.is_empty() && self.contains.is_none()
    }

    /// Returns whether `record` meets every condition.
    pub fn matches(&self, record: &ConsumedRecord) -> bool {
        let has_key = |key: &String| record.key.as_deref() == Some(key.as_bytes());
        let has_header = |wanted: &HeaderArg| {
            let mut headers = record.headers.iter().filter(|header| header.key == wanted.name);
            headers.any(|header| header.value.as_deref() == Some(wanted.value.as_bytes()))
        };
        // Binary formats hold text too, between bytes that are not UTF-8.
        let has_text = |text: &String| {
            let mut chunks = record.key.iter().chain(&record.value).flat_map(|bytes| bytes.utf8_chunks());
            text.is_empty() || chunks.any(|chunk| chunk.valid().contains(text.as_str()))
        };
        (self.key.is_empty() || self.key.iter().any(has_key))
            && self.header.iter().all(has_header)
            && self.contains.iter().all(has_text)
    }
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
            FilterArgs { key, header, contains: None }.matches(&record)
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
}
