//! Deserializes a consumed record's value from JSON. Needs the feature `json`.

use std::sync::Arc;

use quire_protocol::{Offset, PartitionIndex};
use serde::Deserialize;

use super::ConsumedRecord;

/// A record's value is not the JSON of the expected type. Reading the record again gives the same error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the record at offset {offset} of \"{topic}\", partition {partition}, is not the expected JSON: {why}"
)]
#[non_exhaustive]
pub struct JsonError {
    /// The record's topic.
    pub topic: Arc<str>,
    /// Its partition.
    pub partition: PartitionIndex,
    /// Its offset.
    pub offset: Offset,
    /// The parser's message.
    pub why: String,
}

impl ConsumedRecord {
    /// Deserializes the value from JSON. A tombstone is read as `null`, so `Option<T>` accepts it. Needs the feature `json`.
    ///
    /// # Errors
    /// If the value is not JSON, or does not match `T`.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, JsonError> {
        serde_json::from_slice(self.value.as_deref().unwrap_or(b"null")).map_err(|error| JsonError {
            topic: Arc::clone(&self.topic),
            partition: self.partition,
            offset: self.offset,
            why: if self.value.is_some() { error.to_string() } else { "it is a tombstone".into() },
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quire_protocol::batch::Record;
    use serde::Serialize;

    use super::*;
    use crate::fixtures::test_record;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Order<'a> {
        item: &'a str,
        cents: u32,
    }

    fn consumed(record: Record) -> ConsumedRecord {
        ConsumedRecord { value: record.value, ..test_record(3, 17) }
    }

    #[test]
    fn a_value_round_trips() {
        let order = Order { item: "tea", cents: 250 };
        let record = Record::json("k", &order).expect("a struct");
        assert_eq!(record, Record::new("k", r#"{"item":"tea","cents":250}"#));
        assert_eq!(consumed(record).json(), Ok(order));
        assert!(Record::json("k", &BTreeMap::from([((1, 2), 3)])).is_err(), "keys must be strings");
    }

    #[test]
    fn errors_name_the_record_and_the_cause() {
        for (record, cause) in [
            (Record::from_value(r#"{"item":"tea"}"#), "missing field `cents`"),
            (Record::from_value(""), "EOF"),
            (Record::tombstone("k"), "it is a tombstone"),
        ] {
            let message = consumed(record).json::<Order<'_>>().expect_err(cause).to_string();
            assert!(
                message.contains("offset 17 of \"t\", partition 3") && message.contains(cause),
                "{message}"
            );
        }
        assert_eq!(consumed(Record::tombstone("k")).json::<Option<u32>>(), Ok(None));
    }
}
