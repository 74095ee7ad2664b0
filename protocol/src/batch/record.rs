//! A record to be produced, and its headers.

use bytes::Bytes;

use crate::ids::Timestamp;

/// A named value carried beside a record. Names may repeat; their order is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// The name. In a record that was read, U+FFFD replaces bytes that are not UTF-8, as in Kafka's Java client.
    pub key: String,
    /// The value, if it has one.
    pub value: Option<Bytes>,
}

/// A record to be produced.
///
/// Keys, values and headers take a `String`, a `Vec<u8>`, [`Bytes`] or a literal without copying. Borrowed text needs `to_owned()`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Record {
    /// The key, which determines the partition and is used by compaction.
    pub key: Option<Bytes>,
    /// The payload; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The event time; `None` uses the time of sending.
    pub timestamp: Option<Timestamp>,
    /// The record's headers.
    pub headers: Vec<Header>,
}

impl Header {
    /// Returns the value of the last header with this name; `None` if there is no such header, or it has no value.
    pub fn last_value<'a>(headers: &'a [Header], name: &str) -> Option<&'a [u8]> {
        headers.iter().rfind(|header| header.key == name)?.value.as_deref()
    }
}

impl Record {
    /// Creates a record with a key and a value, timestamped when it is sent.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Record {
        Record::from_value(value).with_key(key)
    }

    /// Creates a record without a key.
    pub fn from_value(value: impl Into<Bytes>) -> Record {
        Record { value: Some(value.into()), ..Record::default() }
    }

    /// Creates a record without a value. In a compacted topic it deletes the key.
    pub fn tombstone(key: impl Into<Bytes>) -> Record {
        Record::default().with_key(key)
    }

    /// Creates a record with a key, and a value that is serialized as JSON. Needs the feature `json`.
    ///
    /// # Errors
    /// If the value has no JSON form, such as a map whose keys are structs.
    #[cfg(feature = "json")]
    pub fn json(
        key: impl Into<Bytes>,
        value: &(impl serde::Serialize + ?Sized),
    ) -> Result<Record, serde_json::Error> {
        Record::default().with_key(key).with_json(value)
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Record {
        self.key = Some(key.into());
        self
    }

    /// Sets the value.
    #[must_use]
    pub fn with_value(mut self, value: impl Into<Bytes>) -> Record {
        self.value = Some(value.into());
        self
    }

    /// Sets the value, serialized as JSON. Needs the feature `json`.
    ///
    /// # Errors
    /// As [`Record::json`].
    #[cfg(feature = "json")]
    pub fn with_json(self, value: &(impl serde::Serialize + ?Sized)) -> Result<Record, serde_json::Error> {
        Ok(self.with_value(serde_json::to_vec(value)?))
    }

    /// Sets the event time.
    #[must_use]
    pub fn with_timestamp(mut self, timestamp: Timestamp) -> Record {
        self.timestamp = Some(timestamp);
        self
    }

    /// Appends a header. Earlier headers of the same name stay.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Record {
        self.headers.push(Header { key: name.into(), value: Some(value.into()) });
        self
    }

    /// Removes every header of this name.
    #[must_use]
    pub fn without_header(mut self, name: &str) -> Record {
        self.headers.retain(|header| header.key != name);
        self
    }

    /// Returns the value of the last header with this name; `None` if there is no such header, or it has no value.
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        Header::last_value(&self.headers, name)
    }

    /// As [`Record::header`], as text; `None` also if the value is not UTF-8.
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
}
