//! Lower bounds on the timestamps in an object, with which a lookup finds the end of a time range without downloading later records.
//!
//! Manifests and footers have only the highest timestamps, and 0.2.0 rejects any further field in them. So an object's name carries the
//! bounds, in a form that 0.2.0 parses too. See `FORMAT.md`.

use std::ops::Range;

use quire_protocol::{Offset, TimeRange, Timestamp};

use crate::names::{ObjectKind, ObjectName};
use crate::{Footer, ObjectEntry};

/// The class of a lateness without a bound.
const UNBOUNDED: u8 = 15;

/// Bounds the timestamps of an object's records from below, in 36 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeBounds {
    /// No record is earlier than this many seconds since 1970.
    pub(crate) lowest_s: u32,
    /// A record is less than 4 to this power (ms) earlier than any record in the blocks before its own.
    pub(crate) lateness_class: u8,
}

impl TimeBounds {
    /// Returns `None` if a record is earlier than 1970, or has no timestamp.
    pub(crate) fn new(lowest: Timestamp, lateness_ms: i64) -> Option<TimeBounds> {
        let lowest_s = u32::try_from(u64::try_from(lowest.0).ok()? / 1000).unwrap_or(u32::MAX);
        let lateness_class = (0..UNBOUNDED).find(|class| lateness_ms < 4_i64.pow((*class).into()));
        Some(TimeBounds { lowest_s, lateness_class: lateness_class.unwrap_or(UNBOUNDED) })
    }

    fn lowest(self) -> Timestamp {
        Timestamp(i64::from(self.lowest_s) * 1000)
    }

    /// Returns a lower bound for a block, from the highest timestamp in the blocks before it.
    fn lowest_after(self, highest: Timestamp) -> Timestamp {
        if self.lateness_class == UNBOUNDED {
            return self.lowest();
        }
        self.lowest().max(Timestamp(highest.0.saturating_sub(4_i64.pow(self.lateness_class.into()) - 1)))
    }
}

impl ObjectEntry {
    /// Returns `None` for an object that 0.2.0 or an earlier release wrote.
    pub fn time_bounds(&self) -> Option<TimeBounds> {
        match ObjectName::parse(&self.name)?.kind {
            ObjectKind::Frames(_, bounds) => bounds,
            ObjectKind::Manifest | ObjectKind::Page => None,
        }
    }

    /// Whether the object may have a record among `offsets` whose timestamp is in `times`.
    pub fn may_have(&self, times: TimeRange, offsets: &Range<Offset>) -> bool {
        overlaps(&self.offsets, offsets)
            && Some(self.max_timestamp) >= times.from
            && self.time_bounds().is_none_or(|bounds| !times.ends_before(bounds.lowest()))
    }
}

impl Footer {
    /// Returns the end of the last block that may have a record among `offsets` whose timestamp is in `times`.
    pub fn end_of_times(
        &self,
        bounds: TimeBounds,
        times: TimeRange,
        offsets: &Range<Offset>,
    ) -> Option<Offset> {
        let (mut highest, mut end) = (Timestamp::NONE, None);
        for block in &self.blocks {
            if overlaps(&block.offsets, offsets)
                && Some(block.max_timestamp) >= times.from
                && !times.ends_before(bounds.lowest_after(highest))
            {
                end = Some(block.offsets.end);
            }
            highest = highest.max(block.max_timestamp);
        }
        end
    }
}

fn overlaps(one: &Range<Offset>, other: &Range<Offset>) -> bool {
    one.start.max(other.start) < one.end.min(other.end)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record};
    use quire_protocol::frame::{Chain, Digest, FrameHeader, FrameSeed, Placement};
    use quire_protocol::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
    use quire_storage::Slice;

    use super::*;
    use crate::{ObjectBuilder, check_footer};

    const ALL: Range<Offset> = Offset::ZERO..Offset::MAX;

    /// Builds an object with a block for each pair of timestamps, and returns the end that a lookup of each range finds in it.
    fn lookup(blocks: &[[i64; 2]]) -> impl Fn(Range<i64>) -> Option<u64> + use<> {
        let seed = FrameSeed::new(TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) });
        let mut object = ObjectBuilder::new(Offset::ZERO, 1);
        for times in blocks {
            let mut builder = BatchBuilder::new(Compression::Lz4);
            let record = Record { value: Some(vec![0; 1000].into()), ..Record::default() };
            times.iter().for_each(|time| builder.push(&record, Timestamp(*time)).expect("it fits"));
            let mut batch = builder.finish().expect("it fits").to_vec();
            let placement = Placement {
                base_offset: object.end(),
                leader_epoch: LeaderEpoch(0),
                append_time: Timestamp(0),
                durable_floor: Offset::ZERO,
                digest: Digest::Crc32c,
            };
            let header = BatchHeader::parse(&batch).expect("it is valid");
            let header = FrameHeader::seal(seed, &Chain::START, placement, &header, &mut batch);
            let frames = vec![Bytes::from([&header.encode()[..], &batch].concat())];
            object.push(&Slice { frames, bytes: header.frame_len(), next_offset: header.next_offset() }, &[]);
        }

        let name =
            ObjectName { kind: object.kind(), generation: 1, leader_epoch: LeaderEpoch(0), random: u64::MAX };
        let (parts, entry) = object.finish(name.under("c/"));
        let footer = check_footer(&entry, &parts[parts.len() - 1]).expect("it is intact");
        move |range| {
            let times = TimeRange { from: Some(Timestamp(range.start)), until: Some(Timestamp(range.end)) };
            if !entry.may_have(times, &ALL) {
                return None;
            }
            let Some(bounds) = entry.time_bounds() else { return Some(entry.offsets.end.0) };
            footer.end_of_times(bounds, times, &ALL).map(|end| end.0)
        }
    }

    #[test]
    fn a_range_among_rising_timestamps_ends_within_one_block() {
        let end = lookup(&[[5000, 5500], [6000, 6500], [7000, 7500], [8000, 8500]]);
        assert_eq!([0..5000, 5000..5500, 6000..6001, 9000..9999].map(end), [None, Some(2), Some(4), None]);
    }

    #[test]
    fn no_late_record_is_missed() {
        for late in [-1, 0, 999, 5499, 5500, 6499, 6484, 6485, 7499, 1 << 50] {
            for first in [5000, 1 << 40] {
                let blocks = [[first, 5500], [6000, 6500], [7500, late], [8000, 8500]];
                let end = lookup(&blocks);
                for (index, time) in blocks.as_flattened().iter().enumerate() {
                    assert!(end(*time..time + 1) > Some(index as u64), "{blocks:?} {time}");
                }
            }
        }
    }
}
