//! Identifiers and offsets, each with its own type so that they cannot be confused.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

/// A topic's unique id. A topic that is deleted and recreated under the same name gets a new one.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct TopicId(pub [u8; 16]);

/// Hashes one number, because a hasher treats an array as a slice of any length.
impl Hash for TopicId {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u128(u128::from_le_bytes(self.0));
    }
}

/// Byte order, without a call to `memcmp`, because shards look up a partition for every event.
impl Ord for TopicId {
    #[inline]
    fn cmp(&self, other: &TopicId) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for TopicId {
    #[inline]
    fn partial_cmp(&self, other: &TopicId) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl TopicId {
    /// The id of the metadata log, which is not a user topic.
    pub const METADATA: TopicId = TopicId([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);

    /// Reads an id from exactly 16 bytes; `None` for any other length.
    pub fn from_slice(bytes: &[u8]) -> Option<TopicId> {
        bytes.try_into().ok().map(TopicId)
    }

    /// The 16 bytes as they are stored and sent.
    pub fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TopicId({self})")
    }
}

/// A topic id was not 32 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not a topic id: expected 32 hexadecimal digits")]
pub struct InvalidTopicId(String);

impl FromStr for TopicId {
    type Err = InvalidTopicId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || InvalidTopicId(text.chars().take(64).collect());
        if text.len() != 32 {
            return Err(invalid());
        }
        let digit = |at: usize| char::from(text.as_bytes()[at]).to_digit(16).ok_or_else(invalid);
        let mut id = [0u8; 16];
        for (index, byte) in id.iter_mut().enumerate() {
            *byte = (digit(2 * index)? << 4 | digit(2 * index + 1)?) as u8;
        }
        Ok(TopicId(id))
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// A partition's number within its topic, from 0.
    PartitionIndex(u32)
}
number! {
    /// A broker's id within its cluster.
    BrokerId(u32)
}
number! {
    /// A partition's leader epoch. At most `i32::MAX`, as Kafka's batches store it.
    LeaderEpoch(u32)
}
number! {
    /// A record's position in its partition, from 0. At most [`Offset::MAX`].
    Offset(u64)
}
number! {
    /// A producer id, unique within its cluster. At most `i64::MAX`, as Kafka's batches store it.
    ProducerId(u64)
}
number! {
    /// A producer's epoch. It fences the earlier epochs of the same id. At most [`ProducerEpoch::MAX`].
    ProducerEpoch(u16)
}
number! {
    /// A record's number per producer epoch and partition. It runs from 0 and wraps after [`Sequence::MAX`].
    Sequence(u32)
}
number! {
    /// Milliseconds since 1970-01-01T00:00Z.
    Timestamp(i64)
}

impl Offset {
    /// The first offset of a new partition.
    pub const ZERO: Offset = Offset(0);
    /// The largest offset that Kafka's signed field holds.
    pub const MAX: Offset = Offset(i64::MAX as u64);

    /// The offset `count` further on, or `None` beyond [`Offset::MAX`].
    pub fn checked_add(self, count: u64) -> Option<Offset> {
        self.0.checked_add(count).map(Offset).filter(|sum| *sum <= Offset::MAX)
    }

    /// How many offsets lie between `earlier` and this one; 0 if `earlier` is not earlier.
    pub fn since(self, earlier: Offset) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl ProducerEpoch {
    /// The largest epoch that Kafka's signed field holds.
    pub const MAX: ProducerEpoch = ProducerEpoch(i16::MAX as u16);

    /// Returns the next epoch, or `None` after [`ProducerEpoch::MAX`].
    pub fn next(self) -> Option<ProducerEpoch> {
        (self < ProducerEpoch::MAX).then(|| ProducerEpoch(self.0 + 1))
    }
}

impl Sequence {
    /// The first sequence number of every epoch.
    pub const ZERO: Sequence = Sequence(0);
    /// The largest number that Kafka's signed field holds.
    pub const MAX: Sequence = Sequence(i32::MAX as u32);
    /// The count of sequence numbers.
    const ROUND: u32 = 1 << 31;

    /// Adds `count`, at most 2³¹, with wraparound.
    #[must_use]
    pub fn plus(self, count: u32) -> Sequence {
        debug_assert!(self <= Sequence::MAX && count <= Sequence::ROUND);
        Sequence(self.0.wrapping_add(count) % Sequence::ROUND)
    }

    /// Subtracts `count`, at most 2³¹, with wraparound.
    #[must_use]
    pub fn minus(self, count: u32) -> Sequence {
        debug_assert!(self <= Sequence::MAX && count <= Sequence::ROUND);
        Sequence(self.0.wrapping_sub(count) % Sequence::ROUND)
    }

    /// Returns the distance from `earlier`, with wraparound; `None` if this number is nearer before it.
    pub fn after(self, earlier: Sequence) -> Option<u32> {
        let distance = self.0.wrapping_sub(earlier.0) % Sequence::ROUND;
        (distance < Sequence::ROUND / 2).then_some(distance)
    }
}

impl Timestamp {
    /// Kafka's mark for "no timestamp".
    pub const NONE: Timestamp = Timestamp(-1);
}

/// One partition of one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// The topic.
    pub topic: TopicId,
    /// The partition's number in it.
    pub partition: PartitionIndex,
}

impl TopicPartition {
    /// Returns the range of a topic's partitions, for ordered maps.
    pub fn all_of(topic: TopicId) -> std::ops::RangeInclusive<TopicPartition> {
        let id = |index| TopicPartition { topic, partition: PartitionIndex(index) };
        id(0)..=id(u32::MAX)
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_id_round_trips_through_text() {
        let id = TopicId([0xab; 16]);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!("zz".repeat(16).parse::<TopicId>().is_err());
        assert!("ab".repeat(15).parse::<TopicId>().is_err());
        assert!("é".repeat(16).parse::<TopicId>().is_err());
        assert!("+a".repeat(16).parse::<TopicId>().is_err(), "a sign is no digit");
    }

    /// A Kafka request with the epoch -1 is read as the second of these.
    #[test]
    fn no_epoch_follows_the_largest_or_an_invalid_one() {
        assert_eq!([ProducerEpoch::MAX.next(), ProducerEpoch(u16::MAX).next()], [None, None]);
    }

    #[test]
    fn sequences_wrap_around() {
        assert_eq!(Sequence::MAX.plus(1), Sequence::ZERO);
        assert_eq!(Sequence(i32::MAX as u32 - 1).plus(5), Sequence(3));
        assert_eq!(Sequence(3).minus(5), Sequence(i32::MAX as u32 - 1));
        assert_eq!(Sequence(3).after(Sequence::MAX), Some(4));
        assert_eq!(Sequence::MAX.after(Sequence(3)), None);
        assert_eq!(Sequence(7).after(Sequence(7)), Some(0));
        assert_eq!(Sequence(6).after(Sequence(7)), None);
    }

    #[test]
    fn offsets_stop_at_kafkas_limit() {
        assert_eq!(Offset::MAX.checked_add(1), None);
        assert_eq!(Offset(5).checked_add(2), Some(Offset(7)));
        assert_eq!(Offset(5).since(Offset(9)), 0);
    }
}
