//! How far `--to-origin` got in each partition of the dead-letter topic, and whether that part may be trimmed.

use std::collections::BTreeMap;

use serde::Serialize;

/// Where a record is in the replayed topic.
#[derive(Debug, Clone, Copy, Serialize)]
#[non_exhaustive]
pub struct SourcePosition {
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
}

/// The progress of each partition that has had a record.
#[derive(Debug, Default)]
pub(super) struct SourceProgress {
    partitions: BTreeMap<u32, PartitionProgress>,
}

#[derive(Debug, Default, Clone, Copy)]
struct PartitionProgress {
    /// The offset after the last record that was enqueued, skipped or rejected.
    handled_to: u64,
    /// The first record whose outcome is unknown.
    first_in_doubt: Option<u64>,
    /// Whether a record was skipped or rejected.
    has_unsent: bool,
}

/// One partition's row of the summary.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NextOffset {
    /// The partition of the dead-letter topic.
    pub partition: u32,
    /// Every chosen record below it was sent back or reported.
    pub next_offset: u64,
    /// Whether this run sent back every record below `next_offset`.
    pub is_safe_to_trim: bool,
}

impl SourceProgress {
    /// Records that the replay has reached this record, and has not enqueued it yet.
    pub(super) fn mark_reached(&mut self, source: SourcePosition) {
        self.partitions.entry(source.partition).or_default().handled_to = source.offset;
    }

    /// Records that the record was enqueued, skipped or rejected.
    pub(super) fn mark_handled(&mut self, source: SourcePosition) {
        self.partitions.entry(source.partition).or_default().handled_to = source.offset + 1;
    }

    /// Records that the record was skipped or rejected, so that the dead letter is its only copy.
    pub(super) fn mark_unsent(&mut self, source: SourcePosition) {
        self.partitions.entry(source.partition).or_default().has_unsent = true;
    }

    /// Records that the record may be written or not, so that the next run must start at or before it.
    pub(super) fn mark_in_doubt(&mut self, source: SourcePosition) {
        let first = &mut self.partitions.entry(source.partition).or_default().first_in_doubt;
        *first = Some(first.map_or(source.offset, |first| first.min(source.offset)));
    }

    /// Returns each partition's row. `has_read_all` says that the replay left out no record before those that it passed on.
    pub(super) fn next_offsets(&self, has_read_all: bool) -> Vec<NextOffset> {
        let row = |(partition, progress): (&u32, &PartitionProgress)| NextOffset {
            partition: *partition,
            next_offset: progress.first_in_doubt.unwrap_or(progress.handled_to),
            is_safe_to_trim: has_read_all && !progress.has_unsent,
        };
        self.partitions.iter().map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_offset_passes_no_record_of_unknown_outcome() {
        let at = |partition, offset| SourcePosition { partition, offset };
        let mut progress = SourceProgress::default();
        progress.mark_handled(at(0, 9));
        [7, 4, 8].into_iter().for_each(|offset| progress.mark_in_doubt(at(0, offset)));
        progress.mark_reached(at(1, 5));
        progress.mark_unsent(at(2, 3));
        progress.mark_handled(at(2, 3));
        let row =
            |partition, next_offset, is_safe_to_trim| NextOffset { partition, next_offset, is_safe_to_trim };
        assert_eq!(progress.next_offsets(true), [row(0, 4, true), row(1, 5, true), row(2, 4, false)]);
    }
}
