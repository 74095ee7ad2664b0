//! The part of a replay that remains after a stop or a failure.
//!
//! It names both ends as offsets, because an age or `end` would mean other records in a later run. A time would not do either: late
//! records lie behind those that were already sent.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use quire_client::{Offset, PartitionIndex, TimeRange};

use super::copied::{CopiedRecords, SearchStart};
use super::copy::Copy;
use crate::offset_list::OffsetList;
use crate::time;

/// The value of `--between`: the time range of the first run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Between(pub TimeRange);

/// The part of a replay that remains.
#[derive(Debug)]
pub struct Continuation {
    from: OffsetList,
    until: OffsetList,
    times: TimeRange,
    skip_copied: Option<SearchStart>,
    /// The number of remaining records that the destination may have, and that the next run cannot find there.
    pub repeats: u64,
}

impl Continuation {
    /// Returns what remains of `ranges` from the offsets `next` on, if anything does. Other partitions remain whole.
    fn at(
        next: &BTreeMap<PartitionIndex, Offset>,
        ranges: &[(PartitionIndex, Range<Offset>)],
        times: TimeRange,
    ) -> Option<Continuation> {
        let mut from = OffsetList::default();
        let mut until = OffsetList::default();
        for (partition, range) in ranges {
            let next = next.get(partition).copied().unwrap_or(range.start);
            if next < range.end {
                from.0.insert(*partition, next);
                until.0.insert(*partition, range.end);
            }
        }
        (!from.0.is_empty()).then_some(Continuation { from, until, times, skip_copied: None, repeats: 0 })
    }

    /// Returns what remains of `ranges` after this copy, if anything does.
    pub fn after(
        copy: &Copy,
        copied: &CopiedRecords,
        ranges: &[(PartitionIndex, Range<Offset>)],
        times: TimeRange,
    ) -> Option<Continuation> {
        let rest = Continuation::at(&copy.progress().source_ends, ranges, times)?;
        let skip_copied = copied.search_start(copy.progress());
        let repeats = if skip_copied.is_some() { 0 } else { copy.records_after_gap() };
        Some(Continuation { skip_copied, repeats, ..rest })
    }

    /// Returns whether a second run of the command sends no record again.
    pub fn is_repeatable(&self) -> bool {
        self.skip_copied.is_some()
    }

    /// Returns the options of `quire replay` that select this part. No value needs quotes in a shell.
    pub fn options(&self) -> Vec<(&'static str, String)> {
        let mut options = vec![("--from", self.from.to_string()), ("--until", self.until.to_string())];
        if self.times.until.is_some() {
            options.push(("--between", Between(self.times).to_string()));
        }
        options.extend(self.skip_copied.as_ref().map(|start| ("--skip-copied", start.to_string())));
        options
    }
}

impl FromStr for Between {
    type Err = String;

    fn from_str(text: &str) -> Result<Between, String> {
        let (from, until) = text.split_once("..").ok_or("write two times, such as 2013-06-13..2013-06-14")?;
        let from = if from.is_empty() { None } else { Some(time::parse_time_or_age(from)?) };
        Ok(Between(TimeRange { from, until: Some(time::parse_time_or_age(until)?) }))
    }
}

impl fmt::Display for Between {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, until] = [self.0.from, self.0.until].map(|time| time.map(time::show).unwrap_or_default());
        write!(f, "{from}..{until}")
    }
}

#[cfg(test)]
mod tests {
    use quire_client::Timestamp;

    use super::*;

    #[test]
    fn the_rest_of_a_time_range_keeps_its_times() {
        let ranges = [(PartitionIndex(0), Offset(2)..Offset(9)), (PartitionIndex(1), Offset(0)..Offset(4))];
        let next = BTreeMap::from([(PartitionIndex(0), Offset(5)), (PartitionIndex(1), Offset(4))]);
        for from in [None, Some(Timestamp(1_371_081_600_001))] {
            let times = TimeRange { from, until: Some(Timestamp(1_371_168_000_000)) };
            let options = Continuation::at(&next, &ranges, times).expect("a part remains").options();
            assert_eq!(options[..2], [("--from", "0=5".to_owned()), ("--until", "0=9".to_owned())]);
            assert_eq!(options[2].1.parse(), Ok(Between(times)));
        }
    }
}
