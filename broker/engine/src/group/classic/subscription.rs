//! The subscriptions and assignments of Kafka's `consumer` protocol type. Those of other protocol types stay opaque.
//!
//! ```text
//! metadata     version | n | topic … | user data | owned partitions | generation | rack
//!              i16     | i32 text    | bytes     | from version 1   | i32, from 2 | text, from 3
//! assignment   version | partitions | user data
//! partitions   n | topic | n | partition …
//!              i32 text   i32 i32
//! ```
//! Big-endian. A text has an `i16` length before it, bytes an `i32` one; -1 is null. Later versions only append fields.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::{PartitionIndex, TopicPartition, limits};

use crate::group::records::{ClassicMember, ClassicProtocol};
use crate::group::topics::{Partitions, TopicNames, Topics};

/// The protocol type of consumers.
pub const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// The assignor of Kafka Streams, whose members cannot work without its user data.
pub(in crate::group) const STREAMS_ASSIGNOR: &str = "stream";
/// The assignor of Faust, whose members exit if an assignment differs from its copy in the user data.
pub(in crate::group) const FAUST_ASSIGNOR: &str = "faust";

/// The highest version of subscriptions and assignments that Kafka defines.
const VERSION_MAX: i16 = 3;

/// A consumer's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// The names of the topics that it subscribes to.
    pub topics: BTreeSet<Arc<str>>,
    /// The partitions of known topics that it keeps while it joins; none for an eager consumer.
    pub owned: Partitions,
    /// The consumer's rack.
    pub rack: Option<Arc<str>>,
}

/// A consumer's assignment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The partitions of known topics.
    pub partitions: Partitions,
    /// Whether the assignor added data of its own.
    pub has_user_data: bool,
}

/// Decodes a member's metadata; `None` if it is not a subscription.
pub fn decode_subscription(metadata: &[u8], known: &Topics) -> Option<Subscription> {
    let mut fields = FieldReader(metadata);
    let version = fields.read_version()?;
    let topics = fields.read_topics()?;
    fields.read_user_data()?;
    let owned = if version >= 1 { fields.read_partitions(known)? } else { Partitions::new() };
    // Some clients announce a version without writing its last fields. The assignment does not depend on them.
    let rack = (version >= 3).then(|| fields.read_array::<4>().and_then(|_| fields.read_string())).flatten();
    Some(Subscription { topics, owned, rack: rack.map(Arc::from) })
}

/// Decodes an assignment; `None` if it is not a consumer's. A leader sends no bytes for a member that gets nothing.
pub fn decode_assignment(assignment: &[u8], known: &Topics) -> Option<Assignment> {
    if assignment.is_empty() {
        return Some(Assignment::default());
    }
    let mut fields = FieldReader(assignment);
    fields.read_version()?;
    let partitions = fields.read_partitions(known)?;
    Some(Assignment {
        partitions,
        has_user_data: fields.read_user_data().is_some_and(|data| !data.is_empty()),
    })
}

/// Encodes an assignment without user data, skipping unknown topics.
pub fn encode_assignment(version: i16, partitions: &Partitions, known: &Topics) -> Bytes {
    let mut out = encode_partitions(version, partitions, known);
    // The user data is empty, not null, because some clients decode it without checking.
    out.extend(0_u32.to_be_bytes());
    out.into()
}

fn encode_partitions(version: i16, partitions: &Partitions, known: &Topics) -> Vec<u8> {
    let partitions: Vec<&TopicPartition> = partitions.iter().collect();
    let by_topic = partitions.chunk_by(|one, next| one.topic == next.topic);
    let by_name: Vec<_> = by_topic.filter_map(|all| Some((&known.topic(all[0].topic)?.name, all))).collect();
    let mut out = version.to_be_bytes().to_vec();
    out.extend((by_name.len() as u32).to_be_bytes());
    for (name, partitions) in by_name {
        out.extend((name.len() as u16).to_be_bytes());
        out.extend(name.as_bytes());
        out.extend((partitions.len() as u32).to_be_bytes());
        out.extend(partitions.iter().flat_map(|id| id.partition.0.to_be_bytes()));
    }
    out
}

/// Returns an assignment with only the partitions of known topics that `keep` selects. Its version and user data stay.
pub(in crate::group) fn filter_assignment(
    assignment: &[u8],
    known: &Topics,
    keep: impl Fn(&TopicPartition) -> bool,
) -> Option<Bytes> {
    let mut fields = FieldReader(assignment);
    let version = fields.read_version()?;
    let mut partitions = fields.read_partitions(known)?;
    partitions.retain(keep);
    let mut out = encode_partitions(version, &partitions, known);
    out.extend(fields.0);
    Some(out.into())
}

/// Decodes the topics of a member's metadata; `None` if it is not a subscription.
pub fn decode_topics(metadata: &[u8]) -> Option<BTreeSet<Arc<str>>> {
    let mut fields = FieldReader(metadata);
    fields.read_version()?;
    fields.read_topics()
}

/// Returns the topics of a member's metadata, as far as it can be read as a subscription.
pub(in crate::group) fn topic_names(metadata: &[u8]) -> impl Iterator<Item = &str> {
    let mut fields = FieldReader(metadata);
    let count = fields.read_version().and_then(|_| fields.read_count());
    (0..count.unwrap_or(0)).map_while(move |_| fields.read_string())
}

/// Decodes an assignment's partitions, skipping unknown topics; `None` if it is not a consumer's.
pub fn decode_partitions(assignment: &[u8], topics: &Topics) -> Option<Partitions> {
    let mut fields = FieldReader(assignment);
    fields.read_version()?;
    fields.read_partitions(topics)
}

/// Decodes an assignment's topic names and partition indexes, whether they exist or not; `None` if it is not a consumer's.
pub fn decode_named_partitions(assignment: &[u8]) -> Option<BTreeSet<(&str, i32)>> {
    let mut fields = FieldReader(assignment);
    fields.read_version()?;

    let mut partitions = BTreeSet::new();
    for _ in 0..fields.read_count()? {
        let topic = fields.read_string()?;
        for _ in 0..fields.read_count()? {
            partitions.insert((topic, i32::from_be_bytes(fields.read_array()?)));
        }
    }
    Some(partitions)
}

impl ClassicMember {
    /// Returns the member's metadata for a protocol.
    pub fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|known| &*known.name == protocol).map(|known| &known.metadata)
    }

    /// Returns the member's metadata for the group's protocol. If the member lacks that protocol, its favourite one counts.
    fn current_metadata(&self, protocol: &ClassicProtocol) -> Option<&Bytes> {
        self.metadata(&protocol.protocol).or_else(|| self.protocols.first().map(|first| &first.metadata))
    }

    /// Returns whether the member's metadata names its topics.
    pub(in crate::group) fn has_subscription(&self, protocol: &ClassicProtocol) -> bool {
        self.current_metadata(protocol).is_some_and(|metadata| decode_topics(metadata).is_some())
    }

    /// Encodes an assignment for this consumer, in the version of its subscription.
    pub(in crate::group) fn encode_assignment(&self, partitions: &Partitions, known: &Topics) -> Bytes {
        let version = self.protocols.first().and_then(|first| FieldReader(&first.metadata).read_version());
        encode_assignment(version.unwrap_or_default().min(VERSION_MAX), partitions, known)
    }
}

/// Decodes the topics of many members, and each distinct list only once. The keys are the encoded lists.
#[derive(Default)]
pub(in crate::group) struct TopicDecoder<'a>(BTreeMap<&'a [u8], TopicNames>);

impl<'a> TopicDecoder<'a> {
    /// Returns the topics that a member subscribes to; none if it is not a consumer.
    pub(in crate::group) fn topics(
        &mut self,
        member: &'a ClassicMember,
        protocol: &ClassicProtocol,
    ) -> TopicNames {
        let is_consumer = &*protocol.protocol_type == CONSUMER_PROTOCOL_TYPE;
        let metadata = member.current_metadata(protocol);
        metadata.filter(|_| is_consumer).and_then(|metadata| self.decode(metadata)).unwrap_or_default()
    }

    pub(in crate::group) fn into_distinct(self) -> impl Iterator<Item = TopicNames> {
        self.0.into_values()
    }

    fn decode(&mut self, metadata: &'a [u8]) -> Option<TopicNames> {
        let mut fields = FieldReader(metadata);
        fields.read_version()?;
        let rest = fields.0;
        // No list is a prefix of another, so only the preceding key can match.
        if let Some((list, names)) = self.0.range::<&[u8], _>(..=rest).next_back()
            && rest.starts_with(list)
        {
            return Some(names.clone());
        }
        let names = Arc::new(fields.read_topics()?);
        self.0.insert(&rest[..rest.len() - fields.0.len()], names.clone());
        Some(names)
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

    fn read_topics(&mut self) -> Option<BTreeSet<Arc<str>>> {
        (0..self.read_count()?).map(|_| self.read_string().map(Arc::from)).collect()
    }

    fn read_partitions(&mut self, known: &Topics) -> Option<Partitions> {
        let mut partitions = Partitions::new();
        for _ in 0..self.read_count()? {
            let topic = known.by_name(self.read_string()?);
            for _ in 0..self.read_count()? {
                let partition = PartitionIndex(u32::from_be_bytes(self.read_array()?));
                partitions.extend(topic.map(|topic| TopicPartition { topic: topic.id, partition }));
            }
        }
        Some(partitions)
    }

    fn read_user_data(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(i32::from_be_bytes(self.read_array()?)).unwrap_or(0);
        let (data, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(data)
    }

    fn read_string(&mut self) -> Option<&'a str> {
        let length = usize::try_from(i16::from_be_bytes(self.read_array()?)).ok()?;
        let (text, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        std::str::from_utf8(text).ok().filter(|text| text.len() <= limits::TOPIC_NAME_BYTES_MAX)
    }
}
