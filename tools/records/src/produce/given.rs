//! The value, key and headers given on the command line.

use bytes::Bytes;
use clap::Args;
use quire_command::flags::HeaderArg;
use quire_protocol::batch::{Header, Record};

use quire_command::record_input::InputRecord;

/// The key and the headers of every record, unless its line has others.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct RecordDefaults {
    /// The key of every record; in ndjson and CSV, of those that have none
    #[arg(long, value_name = "KEY", conflicts_with = "key_separator")]
    key: Option<String>,
    /// A header for every record; may be repeated
    #[arg(short = 'H', long, value_name = "NAME=VALUE")]
    header: Vec<HeaderArg>,
    /// Write one record without a value, which deletes --key from a compacted topic
    #[arg(long, requires = "key", conflicts_with_all = ["value", "file", "input", "key_separator", "keep_cr", "from_line"])]
    pub(super) tombstone: bool,
}

impl RecordDefaults {
    pub(super) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    pub(super) fn has_header(&self, name: &str) -> bool {
        self.header.iter().any(|header| header.name == name)
    }

    /// Adds the headers, and the key if the record has none. A tombstone loses its value.
    pub(super) fn apply(&self, record: &mut Record) {
        if let (None, Some(key)) = (&record.key, &self.key) {
            record.key = Some(Bytes::copy_from_slice(key.as_bytes()));
        }
        if self.tombstone {
            record.value = None;
        }
        record.headers.extend(self.header.iter().map(|header| Header {
            key: header.name.clone(),
            value: Some(Bytes::copy_from_slice(header.value.as_bytes())),
        }));
    }
}

/// Builds the single record whose value is on the command line.
pub(super) fn record_from_value(value: &str) -> InputRecord {
    let value = Some(Bytes::copy_from_slice(value.as_bytes()));
    InputRecord {
        line: 1,
        record: Record { value, ..Record::default() },
        partition: None,
        is_dumped: false,
        original_partition: None,
        note: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_keeps_its_own_key_and_gets_every_header() {
        let given = RecordDefaults {
            key: Some("k".into()),
            header: vec!["a=b=c".parse().expect("a header")],
            tombstone: false,
        };
        let mut completed = Record::from_value("v");
        given.apply(&mut completed);
        assert_eq!((completed.key, completed.value), (Some("k".into()), Some("v".into())));
        assert_eq!(completed.headers, [Header { key: "a".into(), value: Some("b=c".into()) }]);
        let mut keyed = Record::new("own", "v");
        given.apply(&mut keyed);
        assert_eq!(keyed.key, Some("own".into()));
    }
}
