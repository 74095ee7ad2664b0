//! Decodes the subscriptions and assignments of Kafka's `consumer` protocol type. Those of other protocol types stay opaque.
//!
//! ```text
//! metadata     version | n | topic … | …
//!              i16     | i32 text
//! assignment   version | n | topic | n | partition … | …
//!              i16     | i32 text   i32 i32
//! ```
//! Big-endian; a text has an `i16` length before it.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::{PartitionIndex, TopicPartition, limits};

use crate::group::records::{ClassicMember, ClassicProtocol};
use crate::group::topics::{Partitions, Topics};

/// The protocol type of consumers.
pub const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// Decodes the topics of a member's metadata; `None` if it is not a subscription.
pub fn decode_topics(metadata: &[u8]) -> Option<BTreeSet<Arc<str>>> {
    let mut fields = FieldReader(metadata);
    fields.read_version()?;
    let mut topics = BTreeSet::new();
    for _ in 0..fields.read_count()? {
        topics.insert(fields.read_string()?.into());
    }
    Some(topics)
}

/// Decodes an assignment's partitions, skipping unknown topics; `None` if it is not a consumer's.
pub fn decode_partitions(assignment: &[u8], topics: &Topics) -> Option<Partitions> {
    let mut fields = FieldReader(assignment);
    fields.read_version()?;
    let mut partitions = Partitions::new();
    for _ in 0..fields.read_count()? {
        let topic = topics.by_name(fields.read_string()?);
        for _ in 0..fields.read_count()? {
            let partition = PartitionIndex(u32::from_be_bytes(fields.read_array()?));
            partitions.extend(topic.map(|topic| TopicPartition { topic: topic.id, partition }));
        }
    }
    Some(partitions)
}

impl ClassicMember {
    /// Returns the member's metadata for a protocol.
    pub fn metadata(&self, protocol: &str) -> Option<&bytes::Bytes> {
        self.protocols.iter().find(|known| &*known.name == protocol).map(|known| &known.metadata)
    }

    /// Returns the topics that the member subscribes to; none if it is not a consumer.
    pub fn topics(&self, protocol: &ClassicProtocol) -> BTreeSet<Arc<str>> {
        let is_consumer = &*protocol.protocol_type == CONSUMER_PROTOCOL_TYPE;
        let current = self.metadata(&protocol.protocol);
        let metadata = current.or_else(|| self.protocols.first().map(|first| &first.metadata));
        metadata.filter(|_| is_consumer).and_then(|metadata| decode_topics(metadata)).unwrap_or_default()
    }
}

/// Decodes fields from the front of a buffer. Never allocates for a count that the input does not back.
struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    fn read_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*field)
    }

    fn read_version(&mut self) -> Option<i16> {
        Some(i16::from_be_bytes(self.read_array()?)).filter(|version| *version >= 0)
    }

    fn read_count(&mut self) -> Option<u32> {
        u32::try_from(i32::from_be_bytes(self.read_array()?)).ok()
    }

    fn read_string(&mut self) -> Option<&'a str> {
        let length = usize::try_from(i16::from_be_bytes(self.read_array()?)).ok()?;
        let (text, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        std::str::from_utf8(text).ok().filter(|text| text.len() <= limits::TOPIC_NAME_BYTES_MAX)
    }
}
