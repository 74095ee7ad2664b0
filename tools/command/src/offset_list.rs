//! An offset for each partition on the command line: `0=711,1=698`. A colon would look like a time of day.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use quire_client::{Offset, PartitionIndex, Position};

use crate::failure::Failure;
use crate::position::PositionArg;

/// Partitions, each with an offset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OffsetList(pub BTreeMap<PartitionIndex, Offset>);

/// The value of a flag that takes a position or a list of offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PositionOrOffsets {
    /// The same position in every partition.
    Position(Position),
    /// Only these partitions, each at its offset.
    Offsets(OffsetList),
}

impl OffsetList {
    /// Checks that the list, which is the value of `flag`, has all these partitions.
    ///
    /// # Errors
    /// A usage error that names the first missing partition.
    pub fn require(
        &self,
        flag: &str,
        partitions: impl IntoIterator<Item = PartitionIndex>,
    ) -> Result<(), Failure> {
        match partitions.into_iter().find(|partition| !self.0.contains_key(partition)) {
            Some(missing) => Err(Failure::usage(format!("{flag} has no offset for partition {missing}"))
                .hint(format!("add {missing}=OFFSET to it, or leave that partition out"))),
            None => Ok(()),
        }
    }
}

impl FromStr for OffsetList {
    type Err = String;

    fn from_str(text: &str) -> Result<OffsetList, String> {
        let parse_entry = |entry: &str| {
            let (partition, offset) = entry.trim().split_once('=')?;
            let offset = Offset(offset.parse().ok()?);
            (offset <= Offset::MAX).then_some((PartitionIndex(partition.parse().ok()?), offset))
        };
        let mut offsets = BTreeMap::new();
        for entry in text.split(',') {
            let (partition, offset) =
                parse_entry(entry).ok_or("write PARTITION=OFFSET in plain digits, e.g. 0=18422,1=698")?;
            if offsets.insert(partition, offset).is_some() {
                return Err(format!("partition {partition} is listed twice"));
            }
        }
        Ok(OffsetList(offsets))
    }
}

impl fmt::Display for OffsetList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries: Vec<_> =
            self.0.iter().map(|(partition, offset)| format!("{partition}={offset}")).collect();
        f.write_str(&entries.join(","))
    }
}

impl PositionOrOffsets {
    /// Returns the position, unless this is a list.
    pub fn position(&self) -> Option<Position> {
        match self {
            PositionOrOffsets::Position(position) => Some(*position),
            PositionOrOffsets::Offsets(_) => None,
        }
    }

    /// Returns the list, if this is one.
    pub fn offsets(&self) -> Option<&OffsetList> {
        match self {
            PositionOrOffsets::Position(_) => None,
            PositionOrOffsets::Offsets(offsets) => Some(offsets),
        }
    }
}

impl FromStr for PositionOrOffsets {
    type Err = String;

    fn from_str(text: &str) -> Result<PositionOrOffsets, String> {
        if text.contains('=') {
            return text.parse().map(PositionOrOffsets::Offsets);
        }
        let PositionArg(position) = PositionArg::from_str(text).map_err(|error| error.to_string())?;
        Ok(PositionOrOffsets::Position(position))
    }
}
