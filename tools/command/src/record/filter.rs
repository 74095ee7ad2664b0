//! Filters records by key and headers.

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
}

impl FilterArgs {
    /// Returns whether `record` meets every condition.
    pub fn matches(&self, record: &ConsumedRecord) -> bool {
        let has_key = |key: &String| record.key.as_deref() == Some(key.as_bytes());
        let has_header = |wanted: &HeaderArg| {
            let mut headers = record.headers.iter().filter(|header| header.key == wanted.name);
            headers.any(|header| header.value.as_deref() == Some(wanted.value.as_bytes()))
        };
        (self.key.is_empty() || self.key.iter().any(has_key)) && self.header.iter().all(has_header)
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
            FilterArgs { key, header }.matches(&record)
        };
        assert!(wants(&[], &[]) && wants(&["b", "a"], &[]) && wants(&["a"], &["carrier=UA"]));
        assert!(!wants(&["b"], &[]) && !wants(&[], &["carrier=B6"]) && !wants(&[], &["carrier=UA", "x=y"]));
    }
}
