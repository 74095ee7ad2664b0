//! The partitions and positions that `--from`, `--until` and `--partition` select together.

use std::collections::{BTreeMap, BTreeSet};

use quire_client::{Offset, PartitionIndex, Position, TimeRange};
use quire_command::failure::Failure;
use quire_command::flags::PartitionRange;
use quire_command::offset_list::PositionOrOffsets;
use quire_command::position::{PositionArg, reject_reversed, time_range};
use quire_protocol::CollectBTree;

#[derive(Debug)]
pub(crate) struct ReadRange {
    /// Empty for all partitions.
    pub partitions: BTreeSet<PartitionIndex>,
    pub from: Position,
    pub until: Option<Position>,
    /// Unless they are empty, these have every selected partition, and replace `from` and `until`.
    pub start_offsets: BTreeMap<PartitionIndex, Offset>,
    pub end_offsets: BTreeMap<PartitionIndex, Offset>,
}

impl ReadRange {
    /// Without `--partition`, a list of offsets selects its partitions.
    ///
    /// # Errors
    /// If a list lacks a selected partition, or `--until` lies before `--from`.
    pub(crate) fn new(
        from: &PositionOrOffsets,
        until: Option<&PositionOrOffsets>,
        chosen: &[PartitionRange],
    ) -> Result<ReadRange, Failure> {
        let starts = from.offsets();
        let ends = until.and_then(PositionOrOffsets::offsets);
        let partitions: BTreeSet<_> = match chosen {
            [] => starts.into_iter().chain(ends).flat_map(|list| list.0.keys().copied()).collect_set(),
            _ => chosen.iter().flat_map(PartitionRange::partitions).collect_set(),
        };
        for (flag, list) in [("--from", starts), ("--until", ends)] {
            if let Some(list) = list {
                list.require(flag, partitions.iter().copied())?;
            }
        }

        let range = ReadRange {
            partitions,
            from: from.position().unwrap_or(Position::Beginning),
            until: until.and_then(PositionOrOffsets::position),
            start_offsets: starts.cloned().unwrap_or_default().0,
            end_offsets: ends.cloned().unwrap_or_default().0,
        };
        reject_reversed(PositionArg(range.from), range.until.map(PositionArg))?;
        for partition in &range.partitions {
            let from = range.start_offsets.get(partition).copied().map_or(range.from, Position::Offset);
            let until = range.end_offsets.get(partition).copied().map(Position::Offset).or(range.until);
            reject_reversed(PositionArg(from), until.map(PositionArg))?;
        }
        Ok(range)
    }

    /// Returns the timestamps of the selected records.
    pub(crate) fn times(&self) -> TimeRange {
        time_range(self.from, self.until.unwrap_or(Position::End))
    }
}
