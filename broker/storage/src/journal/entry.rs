//! One entry of the journal: frames of one log, with their place in its segment. See `FORMAT.md`.

use bytes::{Buf, BufMut};
use quire_protocol::frame::FrameHeader;
use quire_protocol::ids::{Offset, PartitionIndex, TopicId, TopicPartition};

use crate::manifest::{SEGMENT_LEN_MAX, SegmentName};

/// The bytes of an entry before its frames.
pub(super) const HEADER_LEN: usize = 57;
const CRC_LEN: usize = 4;

/// An entry's effect on the earlier entries of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum EntryKind {
    /// They are still needed.
    Next = 1,
    /// Their frames are synced in the segments.
    First = 2,
    /// They must never be replayed. Any bytes of this entry are padding.
    Void = 3,
}

/// The place of an entry's frames in their log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FramePlace {
    pub(crate) segment: SegmentName,
    pub(crate) position: u64,
    /// The frame before `position`; `None` at the start of a segment, and after the log was opened.
    pub(crate) previous: Option<FrameMark>,
}

/// Identifies a frame whose end is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameMark {
    pub(crate) len: u32,
    pub(crate) crc: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry<'a> {
    pub(super) kind: EntryKind,
    pub(super) partition: TopicPartition,
    pub(super) place: FramePlace,
    pub(super) frames: &'a [u8],
}

impl FrameMark {
    pub(crate) fn of(frame: &FrameHeader) -> FrameMark {
        FrameMark { len: frame.frame_len() as u32, crc: frame.crc }
    }
}

impl<'a> Entry<'a> {
    pub(super) fn void(partition: TopicPartition) -> Entry<'a> {
        let segment = SegmentName { base_offset: Offset::ZERO, serial: 0 };
        let place = FramePlace { segment, position: 0, previous: None };
        Entry { kind: EntryKind::Void, partition, place, frames: &[] }
    }

    /// Returns an entry that only takes space. It voids a log that cannot exist.
    pub(super) fn padding(zeros: &'a [u8]) -> Entry<'a> {
        let partition = TopicPartition { topic: TopicId([0; 16]), partition: PartitionIndex(u32::MAX) };
        Entry { frames: zeros, ..Entry::void(partition) }
    }

    pub(super) fn len(&self) -> usize {
        HEADER_LEN + self.frames.len()
    }

    /// Appends the entry to `out`. `seed` ties its CRC to one position of one ring.
    pub(super) fn encode(&self, mut seed: crc32fast::Hasher, out: &mut Vec<u8>) {
        let start = out.len();
        let previous = self.place.previous.unwrap_or(FrameMark { len: 0, crc: 0 });
        out.put_u32_le(0);
        out.put_u32_le(self.frames.len() as u32);
        out.put_u8(self.kind as u8);
        out.put_slice(self.partition.topic.as_bytes());
        out.put_u32_le(self.partition.partition.0);
        out.put_u64_le(self.place.segment.base_offset.0);
        out.put_u32_le(self.place.segment.serial);
        out.put_u64_le(self.place.position);
        out.put_u32_le(previous.len);
        out.put_u32_le(previous.crc);
        out.put_slice(self.frames);
        seed.update(&out[start + CRC_LEN..]);
        out[start..start + CRC_LEN].copy_from_slice(&seed.finalize().to_le_bytes());
    }

    /// Decodes the entry at the start of `bytes`; `None` unless it is intact.
    pub(super) fn decode(mut seed: crc32fast::Hasher, bytes: &'a [u8]) -> Option<Entry<'a>> {
        let mut header = bytes.get(..HEADER_LEN)?;
        let crc = header.get_u32_le();
        let len = HEADER_LEN.checked_add(header.get_u32_le() as usize)?;
        seed.update(bytes.get(CRC_LEN..len)?);
        if seed.finalize() != crc {
            return None;
        }
        let number = header.get_u8();
        let kinds = [EntryKind::Next, EntryKind::First, EntryKind::Void];
        let kind = kinds.into_iter().find(|kind| *kind as u8 == number)?;
        let mut topic = TopicId([0; 16]);
        header.copy_to_slice(&mut topic.0);
        let partition = TopicPartition { topic, partition: PartitionIndex(header.get_u32_le()) };
        let segment = SegmentName { base_offset: Offset(header.get_u64_le()), serial: header.get_u32_le() };
        let position = header.get_u64_le();
        let previous = FrameMark { len: header.get_u32_le(), crc: header.get_u32_le() };
        if position > SEGMENT_LEN_MAX || u64::from(previous.len) > position {
            return None;
        }
        let place = FramePlace { segment, position, previous: Some(previous).filter(|mark| mark.len > 0) };
        Some(Entry { kind, partition, place, frames: &bytes[HEADER_LEN..len] })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_entry_round_trips_and_every_flipped_bit_is_found(
            frames in prop::collection::vec(any::<u8>(), 0..100),
            position in 100..SEGMENT_LEN_MAX,
            previous in prop::option::of((1u32..100, any::<u32>())),
            bit in any::<prop::sample::Index>(),
        ) {
            let partition = TopicPartition { topic: TopicId([9; 16]), partition: PartitionIndex(4) };
            let segment = SegmentName { base_offset: Offset(77), serial: 3 };
            let place = FramePlace { segment, position, previous: previous.map(|(len, crc)| FrameMark { len, crc }) };
            let entry = Entry { kind: EntryKind::Next, partition, place, frames: &frames };
            let seed = crc32fast::Hasher::new_with_initial;
            let mut bytes = Vec::new();
            entry.encode(seed(1), &mut bytes);
            prop_assert_eq!(bytes.len(), entry.len());
            prop_assert_eq!(Entry::decode(seed(1), &bytes), Some(entry));
            prop_assert_eq!(Entry::decode(seed(2), &bytes), None);
            let bit = bit.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(Entry::decode(seed(1), &bytes), None);
        }

        #[test]
        fn arbitrary_bytes_are_no_entry(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert_eq!(Entry::decode(crc32fast::Hasher::new_with_initial(1), &bytes), None);
        }
    }
}
