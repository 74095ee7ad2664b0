//! The leader epoch cache: the start offset of each leader epoch of a partition.
//!
//! Epochs and start offsets both increase strictly. An epoch is added at the log end offset when it starts,
//! even if it never writes. Every truncation of the log truncates the cache. It can be rebuilt from the
//! frames, except for a last epoch without any. See `FORMAT.md`.

use std::io;
use std::path::Path;

use bytes::Buf;
use quire_protocol::ids::{LeaderEpoch, Offset};
use quire_protocol::limits;

use crate::disk::Disk;
use crate::small_file::{self, Format, LoadError, SmallFile};

/// Name of the file in the partition's directory.
pub const FILE_NAME: &str = "epochs";

const ENTRY_LEN: usize = 12;
const FORMAT: Format =
    Format { magic: *b"QEPO", version: 1, body_len_max: ENTRY_LEN * limits::LEADER_EPOCHS_MAX };

/// The start of one leader epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochStart {
    pub epoch: LeaderEpoch,
    /// The first offset that was, or would have been, written in this leader epoch.
    pub start_offset: Offset,
}

/// Every leader epoch that has records in the log, and the current one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EpochCache {
    entries: Vec<EpochStart>,
}

/// Where a log diverges from what a reader has read of the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Divergence {
    /// The latest leader epoch in the log before the reader's position that is not later than the reader's.
    pub epoch: Option<LeaderEpoch>,
    /// The start offset of that epoch; equal to `end` if there is none.
    pub epoch_start: Offset,
    /// The log and the reader's records may match up to this offset, exclusive.
    pub end: Offset,
}

/// A leader epoch or its start offset is lower than the last entry's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("leader epoch {} at offset {} does not follow epoch {} at offset {}",
    .next.epoch, .next.start_offset, .last.epoch, .last.start_offset)]
pub struct EpochOrderError {
    /// The last entry.
    pub last: EpochStart,
    /// The rejected entry.
    pub next: EpochStart,
}

impl EpochCache {
    /// Creates an empty cache.
    pub fn new() -> EpochCache {
        EpochCache::default()
    }

    /// Records that `epoch` starts at `start_offset`, and returns whether it is new. An earlier epoch with
    /// the same start offset wrote nothing, and is removed.
    ///
    /// # Errors
    /// If the epoch or the offset is below the last entry's.
    pub fn assign(&mut self, epoch: LeaderEpoch, start_offset: Offset) -> Result<bool, EpochOrderError> {
        let next = EpochStart { epoch, start_offset };
        if let Some(last) = self.entries.last().copied() {
            if epoch < last.epoch || start_offset < last.start_offset {
                return Err(EpochOrderError { last, next });
            }
            if epoch == last.epoch {
                return Ok(false);
            }
            if start_offset == last.start_offset {
                self.entries.pop();
            }
        }
        if self.entries.len() == limits::LEADER_EPOCHS_MAX {
            // Drop the oldest epoch. A query for it is then directed to the log start.
            self.entries.remove(0);
        }
        self.entries.push(next);
        Ok(true)
    }

    /// The latest leader epoch.
    pub fn latest(&self) -> Option<EpochStart> {
        self.entries.last().copied()
    }

    /// All entries, oldest first.
    pub fn entries(&self) -> &[EpochStart] {
        &self.entries
    }

    /// The leader epoch that wrote, or would write, the record at `offset`.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|entry| entry.start_offset <= offset);
        after.checked_sub(1).map(|at| self.entries[at].epoch)
    }

    /// Returns the largest epoch at or below `epoch` and its end offset, in a log that ends at `log_end`;
    /// `None` if there is none. A follower truncates to the lower of the leader's result and its own.
    pub fn end_offset_for(&self, epoch: LeaderEpoch, log_end: Offset) -> Option<(LeaderEpoch, Offset)> {
        let after = self.entries.partition_point(|entry| entry.epoch <= epoch);
        let found = self.entries[after.checked_sub(1)?];
        let end = self.entries.get(after).map_or(log_end, |next| next.start_offset);
        Some((found.epoch, end))
    }

    /// Returns the first offset of an epoch after `epoch`, or the largest offset if there is none.
    pub fn start_after(&self, epoch: LeaderEpoch) -> Offset {
        let after = self.entries.partition_point(|entry| entry.epoch <= epoch);
        self.entries.get(after).map_or(Offset::MAX, |entry| entry.start_offset)
    }

    /// Where this log, which ends at `log_end`, diverges from what a reader has read up to `position`; `None` if it does not. `last`
    /// is the leader epoch of the last record that was read: epoch and offset identify a record.
    ///
    /// Compacted logs have all entries too: compaction keeps the first frame of each leader epoch.
    pub fn divergence(&self, last: LeaderEpoch, position: Offset, log_end: Offset) -> Option<Divergence> {
        let first = self.entries.first()?;
        if position <= first.start_offset {
            return None;
        }
        let after =
            self.entries.partition_point(|entry| entry.epoch <= last && entry.start_offset < position);
        let Some(found) = after.checked_sub(1).map(|at| self.entries[at]) else {
            return Some(Divergence {
                epoch: None,
                epoch_start: first.start_offset,
                end: first.start_offset,
            });
        };
        let end = self.entries.get(after).map_or(log_end, |next| next.start_offset.min(log_end));
        if position <= end && found.epoch == last {
            return None;
        }
        let end = end.min(Offset(position.0 - 1));
        Some(Divergence { epoch: Some(found.epoch), epoch_start: found.start_offset.min(end), end })
    }

    /// Removes the epochs that start at or after `end`, after a truncation. Returns whether there were any.
    pub fn truncate(&mut self, end: Offset) -> bool {
        self.truncate_while(|entry| entry.start_offset < end)
    }

    /// Removes the epochs that start after `end`, after recovery. Unlike a truncation, this keeps an empty
    /// epoch at `end`. Returns whether any was removed.
    pub fn recover(&mut self, end: Offset) -> bool {
        self.truncate_while(|entry| entry.start_offset <= end)
    }

    /// Removes the epochs with no records from `log_start` on, and moves the first remaining one's start
    /// there. Returns whether anything changed.
    pub fn forget_before(&mut self, log_start: Offset) -> bool {
        let before = self.entries.partition_point(|entry| entry.start_offset <= log_start);
        let Some(first) = before.checked_sub(1) else {
            return false;
        };
        self.entries.drain(..first);
        let moved = self.entries[0].start_offset < log_start;
        self.entries[0].start_offset = log_start;
        first > 0 || moved
    }

    /// Replaces the partition's file, durably.
    ///
    /// # Errors
    /// As [`small_file::replace`].
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        self.to_file().store(disk, dir)
    }

    pub(crate) fn to_file(&self) -> SmallFile {
        SmallFile::new(FILE_NAME, FORMAT, &self.encode())
    }

    /// Loads the partition's file.
    ///
    /// # Errors
    /// As [`small_file::load`], and if its entries are out of order: rebuild it.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<EpochCache, LoadError> {
        let body = small_file::load(disk, dir, FILE_NAME, FORMAT)?;
        EpochCache::decode(&body).map_err(LoadError::Damaged)
    }

    /// Encodes the body of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(ENTRY_LEN * self.entries.len());
        for entry in &self.entries {
            out.extend_from_slice(&entry.epoch.0.to_le_bytes());
            out.extend_from_slice(&entry.start_offset.0.to_le_bytes());
        }
        out
    }

    /// Decodes the body of the file.
    ///
    /// # Errors
    /// A description of the defect.
    pub fn decode(body: &[u8]) -> Result<EpochCache, &'static str> {
        let (chunks, rest) = body.as_chunks::<ENTRY_LEN>();
        if !rest.is_empty() || chunks.len() > limits::LEADER_EPOCHS_MAX {
            return Err("a wrong length");
        }
        let entries: Vec<_> = chunks
            .iter()
            .map(|chunk| {
                let bytes = &mut chunk.as_slice();
                EpochStart {
                    epoch: LeaderEpoch(bytes.get_u32_le()),
                    start_offset: Offset(bytes.get_u64_le()),
                }
            })
            .collect();
        if entries.iter().any(|entry| entry.start_offset > Offset::MAX) {
            return Err("an impossible offset");
        }
        let is_ordered = |pair: &[EpochStart]| {
            pair[0].epoch < pair[1].epoch && pair[0].start_offset < pair[1].start_offset
        };
        if !entries.windows(2).all(is_ordered) {
            return Err("entries out of order");
        }
        Ok(EpochCache { entries })
    }

    fn truncate_while(&mut self, keep: impl Fn(&EpochStart) -> bool) -> bool {
        let kept = self.entries.partition_point(keep);
        let dropped = kept < self.entries.len();
        self.entries.truncate(kept);
        dropped
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::disk::SimDisk;

    fn cache_of(entries: &[(u32, u64)]) -> EpochCache {
        let mut cache = EpochCache::new();
        for (epoch, start_offset) in entries {
            cache.assign(LeaderEpoch(*epoch), Offset(*start_offset)).expect("in order");
        }
        cache
    }

    fn epoch_offset_pairs(cache: &EpochCache) -> Vec<(u32, u64)> {
        cache.entries().iter().map(|entry| (entry.epoch.0, entry.start_offset.0)).collect()
    }

    #[derive(Debug, Clone)]
    enum Step {
        Assign(u32, u64),
        Truncate(u64),
        Recover(u64),
        Forget(u64),
    }

    fn any_step() -> impl Strategy<Value = Step> {
        prop_oneof![
            5 => (0u32..20, 0u64..100).prop_map(|(epoch, offset)| Step::Assign(epoch, offset)),
            1 => (0u64..100).prop_map(Step::Truncate),
            1 => (0u64..100).prop_map(Step::Recover),
            1 => (0u64..100).prop_map(Step::Forget),
        ]
    }

    proptest! {
        /// Epochs and offsets stay strictly monotonic under any operations, and survive a store and load.
        #[test]
        fn it_is_always_strictly_monotonic(steps in proptest::collection::vec(any_step(), 0..40)) {
            let mut cache = EpochCache::new();
            for step in steps {
                let before = cache.clone();
                match step {
                    Step::Assign(epoch, offset) => {
                        let (epoch, offset) = (LeaderEpoch(epoch), Offset(offset));
                        match cache.assign(epoch, offset) {
                            Ok(true) => prop_assert_eq!(cache.epoch_at(offset), Some(epoch)),
                            Ok(false) | Err(_) => prop_assert_eq!(&cache, &before),
                        }
                    }
                    Step::Truncate(end) => {
                        cache.truncate(Offset(end));
                        prop_assert!(cache.latest().is_none_or(|last| last.start_offset.0 < end));
                    }
                    Step::Recover(end) => {
                        cache.recover(Offset(end));
                        prop_assert!(cache.latest().is_none_or(|last| last.start_offset.0 <= end));
                    }
                    Step::Forget(start) => {
                        let changed = cache.forget_before(Offset(start));
                        prop_assert_eq!(changed, cache != before);
                        for offset in start..100 {
                            prop_assert_eq!(cache.epoch_at(Offset(offset)), before.epoch_at(Offset(offset)));
                        }
                    }
                }
                prop_assert_eq!(EpochCache::decode(&cache.encode()), Ok(cache.clone()));
            }
            let disk = SimDisk::new(0);
            cache.store(&disk, Path::new("/")).expect("room");
            prop_assert_eq!(EpochCache::load(&disk, Path::new("/")).expect("intact"), cache);
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_round_trip(
            entries in proptest::collection::vec(proptest::collection::vec(0u8..3, ENTRY_LEN), 0..5),
            rest in proptest::collection::vec(any::<u8>(), 0..2),
        ) {
            let body = [entries.concat(), rest].concat();
            let Ok(cache) = EpochCache::decode(&body) else { return Err(TestCaseError::reject("not valid")) };
            prop_assert_eq!(cache.encode(), body);
        }
    }

    #[test]
    fn an_epoch_without_writes_is_there_until_the_next_begins() {
        let mut cache = cache_of(&[(1, 0), (4, 10)]);
        assert_eq!(cache.assign(LeaderEpoch(4), Offset(12)), Ok(false), "already known");
        assert_eq!(cache.assign(LeaderEpoch(6), Offset(10)), Ok(true));
        assert_eq!(epoch_offset_pairs(&cache), [(1, 0), (6, 10)]);
        assert!(cache.assign(LeaderEpoch(5), Offset(20)).is_err());
        assert!(cache.assign(LeaderEpoch(7), Offset(9)).is_err());
    }

    #[test]
    fn recovery_keeps_an_empty_last_epoch_and_truncation_drops_it() {
        let mut recovered = cache_of(&[(1, 0), (2, 10), (3, 20)]);
        let mut truncated = recovered.clone();
        assert!(recovered.recover(Offset(10)) && truncated.truncate(Offset(10)));
        assert_eq!(epoch_offset_pairs(&recovered), [(1, 0), (2, 10)]);
        assert_eq!(epoch_offset_pairs(&truncated), [(1, 0)]);
        assert!(!truncated.truncate(Offset(5)));
    }

    #[test]
    fn end_offset_for_returns_the_epoch_end() {
        let cache = cache_of(&[(1, 0), (3, 10), (5, 30)]);
        let end_of =
            |epoch| cache.end_offset_for(LeaderEpoch(epoch), Offset(42)).map(|(epoch, end)| (epoch.0, end.0));
        assert_eq!(end_of(0), None);
        assert_eq!(end_of(1), Some((1, 10)));
        assert_eq!(end_of(4), Some((3, 30)));
        assert_eq!(end_of(9), Some((5, 42)));
    }

    #[test]
    fn divergence_from_a_reader_is_located() {
        let cache = cache_of(&[(2, 100), (3, 110), (5, 130)]);
        let parts = |last, position| {
            let divergence = cache.divergence(LeaderEpoch(last), Offset(position), Offset(142));
            divergence.map(|divergence| {
                (divergence.epoch.map(|epoch| epoch.0), divergence.epoch_start.0, divergence.end.0)
            })
        };
        // The record that was read last is in the log, or deleted.
        for (last, position) in [(5, 142), (5, 131), (3, 130), (2, 101), (2, 100), (1, 100), (1, 7)] {
            assert_eq!(parts(last, position), None, "epoch {last}, up to {position}");
        }
        assert_eq!(parts(5, 143), Some((Some(5), 130, 142)), "the log was truncated");
        assert_eq!(parts(3, 140), Some((Some(3), 110, 130)), "and has grown since");
        assert_eq!(parts(4, 180), Some((Some(3), 110, 130)), "a leader epoch that the log lacks");
        assert_eq!(parts(1, 120), Some((None, 100, 100)), "the log has none of the records that were read");
        assert_eq!(
            parts(4, 125),
            Some((Some(3), 110, 124)),
            "the earlier epoch has more records than were read"
        );
        assert_eq!(parts(4, 105), Some((Some(2), 100, 104)), "leader epoch 3 starts after the position");
        assert_eq!(parts(9, 142), Some((Some(5), 130, 141)), "the log was restored from a backup");
        assert_eq!(EpochCache::new().divergence(LeaderEpoch(1), Offset(5), Offset(0)), None);
    }

    #[test]
    fn the_oldest_is_forgotten_when_there_are_too_many() {
        let mut cache = EpochCache::new();
        for number in 0..=limits::LEADER_EPOCHS_MAX as u32 {
            cache.assign(LeaderEpoch(number), Offset(u64::from(number))).expect("in order");
        }
        assert_eq!(cache.entries().len(), limits::LEADER_EPOCHS_MAX);
        assert_eq!(cache.epoch_at(Offset(0)), None);
        assert_eq!(cache.epoch_at(Offset(1)), Some(LeaderEpoch(1)));
    }
}
