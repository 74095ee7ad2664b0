//! A line of `kcat -J`. kcat copies bytes that are not UTF-8 into its strings unchanged, so strings are read as bytes.

use std::fmt;

use bytes::Bytes;
use quire_client::moment;
use quire_protocol::Timestamp;
use quire_protocol::batch::{Header, Record};
use quire_protocol::limits;
use serde::de::{Error, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Topic, partition and offset are required, so that other objects with a `payload` do not match. Unknown
/// fields are rejected: kcat adds some when it decodes Avro, which loses the original bytes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KcatRecord {
    #[serde(rename = "topic")]
    _topic: IgnoredAny,
    #[serde(rename = "partition")]
    _partition: IgnoredAny,
    #[serde(rename = "offset")]
    _offset: IgnoredAny,
    #[serde(rename = "broker", default)]
    _broker: IgnoredAny,
    tstype: Option<String>,
    ts: Option<i64>,
    /// Alternating names and values.
    #[serde(default)]
    headers: HeaderPairs,
    key: Option<ByteString>,
    /// The record's value. The field is required, although it may be null.
    #[serde(deserialize_with = "Option::deserialize")]
    payload: Option<ByteString>,
}

pub(super) fn parse_record(line: &[u8]) -> Result<Record, serde_json::Error> {
    let line: KcatRecord = serde_json::from_slice(line)?;
    let is_known = line.tstype.as_deref() != Some("unknown");
    let timestamp = line.ts.filter(|ts| is_known && *ts >= 0).map(Timestamp);
    if timestamp.is_some_and(|time| time > moment::TIMESTAMP_MAX) {
        return Err(Error::custom("\"ts\" is after the year 9999 in milliseconds"));
    }
    Ok(Record {
        key: line.key.map(|key| key.0),
        value: line.payload.map(|payload| payload.0),
        timestamp,
        headers: line.headers.0,
    })
}

#[derive(Default)]
struct HeaderPairs(Vec<Header>);

impl<'de> Deserialize<'de> for HeaderPairs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<HeaderPairs, D::Error> {
        deserializer.deserialize_seq(HeaderPairs::default())
    }
}

impl<'de> Visitor<'de> for HeaderPairs {
    type Value = HeaderPairs;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<HeaderPairs, A::Error> {
        while let Some(name) = list.next_element::<Option<ByteString>>()? {
            if self.0.len() == limits::RECORD_HEADERS_MAX {
                return Err(Error::custom(super::too_many_headers()));
            }
            let key = name.and_then(|name| String::from_utf8(name.0.into()).ok());
            let Some((key, value)) = key.zip(list.next_element::<Option<ByteString>>()?) else {
                return Err(Error::custom("\"headers\" are not pairs of a name and a value"));
            };
            self.0.push(Header { key, value: value.map(|value| value.0) });
        }
        Ok(self)
    }
}

struct ByteString(Bytes);

impl<'de> Deserialize<'de> for ByteString {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ByteString, D::Error> {
        struct BytesVisitor;
        impl Visitor<'_> for BytesVisitor {
            type Value = ByteString;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<ByteString, E> {
                Ok(ByteString(Bytes::copy_from_slice(bytes)))
            }
        }
        deserializer.deserialize_bytes(BytesVisitor)
    }
}
