//! A consumed record: its fields by name, and its conversion into a new record.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::batch::{Header, Record};
use quire_protocol::retry::{self, RetryMark};
use quire_protocol::{Offset, PartitionIndex, Timestamp, TopicId};
use tracing::Span;

use crate::metadata::topic_ids::find_id;
use crate::telemetry::traces;

/// A record as it was read, sharing the memory it was received into.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumedRecord {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: PartitionIndex,
    /// The record's position in the partition.
    pub offset: Offset,
    /// Its create time, or its append time if the topic is configured so.
    pub timestamp: Timestamp,
    /// The record's key, if it has one.
    pub key: Option<Bytes>,
    /// The record's payload; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The record's headers.
    pub headers: Vec<Header>,
}

/// Where a record is in its topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordPosition {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: PartitionIndex,
    /// The record's offset.
    pub offset: Offset,
}

impl fmt::Display for RecordPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offset {} of partition {} of \"{}\"", self.offset, self.partition, self.topic)
    }
}

impl ConsumedRecord {
    /// Returns the id of the topic that the record was read from. A topic that is created again has the same name and offsets, but
    /// another id. `None` if the program has built the record, or has replaced its `topic`.
    pub fn topic_id(&self) -> Option<TopicId> {
        find_id(&self.topic)
    }

    /// For the command line: gives a retry of this group the position and the timestamp of its first record, and removes its mark.
    #[doc(hidden)]
    #[must_use]
    pub fn into_origin(mut self, group: &str) -> ConsumedRecord {
        let Some(mark) = self.retry_mark().filter(|mark| mark.group == group) else { return self };
        self.headers.retain(|header| !header.key.starts_with(retry::HEADER_PREFIX));
        ConsumedRecord {
            topic: if *self.topic == *mark.topic { self.topic } else { mark.topic.into() },
            partition: mark.partition,
            offset: mark.offset,
            timestamp: mark.timestamp.unwrap_or(self.timestamp),
            ..self
        }
    }

    #[inline]
    pub(crate) fn retry_mark(&self) -> Option<RetryMark> {
        if self.headers.is_empty() {
            None
        } else {
            RetryMark::read(&self.topic, self.partition, &self.headers)
        }
    }

    pub(crate) fn position(&self) -> RecordPosition {
        RecordPosition { topic: Arc::clone(&self.topic), partition: self.partition, offset: self.offset }
    }

    /// Returns the value of the last header with this name; `None` if there is no such header, or it has no value.
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        Header::last_value(&self.headers, name)
    }

    /// As [`ConsumedRecord::header`], as text; `None` also if the value is not UTF-8.
    pub fn header_str(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.header(name)?).ok()
    }

    /// Returns the key as text; `None` if there is no key, or it is not UTF-8.
    pub fn key_str(&self) -> Option<&str> {
        str::from_utf8(self.key.as_ref()?).ok()
    }

    /// Returns the value as text; `None` for a tombstone, or if the value is not UTF-8.
    pub fn value_str(&self) -> Option<&str> {
        str::from_utf8(self.value.as_ref()?).ok()
    }

    /// A `receive` span to process this record in. `set_parent` gets the span and the record's text headers, such as `traceparent`,
    /// by their names in lower case. With `tracing-opentelemetry` it is
    /// `|span, headers| span.set_parent(propagator.extract(headers))`; its result is ignored.
    pub fn receive_span<T>(&self, set_parent: impl FnOnce(&Span, &HashMap<String, String>) -> T) -> Span {
        let span = traces::receive_span(&self.topic);
        set_parent(&span, &traces::text_headers(&self.headers));
        traces::record_offset(&span, self.partition, self.offset);
        span
    }
}

/// Keeps the key, the value, the headers and the timestamp.
impl From<ConsumedRecord> for Record {
    fn from(record: ConsumedRecord) -> Record {
        let ConsumedRecord { key, value, headers, timestamp, .. } = record;
        Record { key, value, headers, timestamp: Some(timestamp).filter(|time| *time != Timestamp::NONE) }
    }
}

/// Keeps the key, the value, the headers and the timestamp. Their bytes are shared, not copied.
impl From<&ConsumedRecord> for Record {
    fn from(record: &ConsumedRecord) -> Record {
        Record::from(record.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::test_record;

    fn consumed(record: &Record) -> ConsumedRecord {
        let Record { key, value, headers, timestamp } = record.clone();
        let timestamp = timestamp.unwrap_or(Timestamp::NONE);
        ConsumedRecord { key, value, headers, timestamp, ..test_record(0, 0) }
    }

    #[test]
    fn builders_set_the_fields() {
        let headers = vec![Header { key: "a".into(), value: Some("1".into()) }];
        let expected =
            Record { key: Some("k".into()), value: Some("v".into()), timestamp: Some(Timestamp(5)), headers };
        let built = Record::from_value("v").with_key("k").with_timestamp(Timestamp(5));
        let built = built.with_header("b", "x").with_header("a", "1").with_header("b", "y");
        assert_eq!(built.without_header("b"), expected);
        assert_eq!(Record::tombstone("k"), Record { key: Some("k".into()), ..Record::default() });
        assert_eq!(Record::tombstone("k").with_value("v"), Record::new("k", "v"));
    }

    #[test]
    fn the_last_header_of_a_name_counts() {
        let mut record = Record::default().with_header("a", "1").with_header("a", "2");
        record = record.with_header("binary", vec![0xff]).with_header("null", "earlier");
        record.headers.push(Header { key: "null".into(), value: None });
        let read = consumed(&record);
        for (name, bytes, text) in [
            ("a", Some(&b"2"[..]), Some("2")),
            ("A", None, None),
            ("binary", Some(&[0xff][..]), None),
            ("null", None, None),
        ] {
            assert_eq!((record.header(name), record.header_str(name)), (bytes, text), "{name}");
            assert_eq!((read.header(name), read.header_str(name)), (bytes, text), "{name}");
        }
    }

    #[test]
    fn only_utf8_is_text() {
        for (record, expected) in [
            (Record::new("ké", ""), (Some("ké"), Some(""))),
            (Record::new(vec![0xff], vec![0xc3]), (None, None)),
            (Record::default(), (None, None)),
        ] {
            let read = consumed(&record);
            assert_eq!((record.key_str(), record.value_str()), expected);
            assert_eq!((read.key_str(), read.value_str()), expected);
        }
    }

    #[test]
    fn a_consumed_record_converts_to_the_record_that_was_sent() {
        let full = Record::new("k", "v").with_header("a", "1").with_timestamp(Timestamp(0));
        for record in [full, Record::tombstone("k")] {
            assert_eq!(Record::from(&consumed(&record)), record);
            assert_eq!(Record::from(consumed(&record)), record);
        }
    }
}
