//! Finds the first record of each of many ids. The ids share one scan of the tail, and one read of each frame.
//!
//! The search runs in rounds. A round takes each id's next candidate from the index, and confirms it in the log. Only an id whose
//! candidate was removed, aborted or a collision needs another round.

use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quire_protocol::batch;
use quire_protocol::ids::Offset;

use super::candidate::{CandidateRead, CandidateReader};
use super::lookup::{AttemptError, Snapshot};
use super::run::{Entry, Run, RunReader};
use super::{HashSeed, KeyIndex, KeyLookupError};
use crate::reader::LogReader;

/// The size of the bitmap with which the scan of the tail passes over most entries.
const FILTER_BITS: usize = 1 << 15;

/// One attempt, on a snapshot of the index.
struct IdLookup<'a> {
    reader: CandidateReader<'a>,
    index: &'a KeyIndex,
    ids: &'a [Bytes],
    snapshot: Snapshot<Selection>,
    found: Vec<Option<Offset>>,
    /// The work that false candidates may still cause (bytes).
    bytes_left: u64,
}

/// The hash of each id, and the tail's entries with those hashes, sorted.
struct Selection {
    hashes: Vec<u64>,
    tail: Vec<Entry>,
}

/// An id, by its position in the request, and an offset: where its search continues, or its next candidate.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    id: usize,
    offset: Offset,
}

impl LogReader {
    /// Returns for each id the offset of the first record below `below` that has it. Aborted records are skipped. Blocks on the disk.
    ///
    /// # Errors
    /// As [`LogReader::last_record_of_key`]. The index is also being built while it has runs without ids.
    pub fn first_offsets_of_ids(
        &self,
        ids: &[Bytes],
        below: Offset,
    ) -> Result<Vec<Option<Offset>>, KeyLookupError> {
        self.look_up_in_index(|index| IdLookup::start(self, index, ids, below)?.run())
    }
}

impl<'a> IdLookup<'a> {
    fn start(
        log: &'a LogReader,
        index: &'a KeyIndex,
        ids: &'a [Bytes],
        below: Offset,
    ) -> Result<IdLookup<'a>, AttemptError> {
        let snapshot = Snapshot::take(log, index, Offset::ZERO..below, |seed, tail| select(seed, tail, ids))?;
        Ok(IdLookup {
            reader: CandidateReader::new(log, snapshot.log_end),
            index,
            ids,
            snapshot,
            found: vec![None; ids.len()],
            bytes_left: index.sizes.lookup_bytes_max,
        })
    }

    fn run(mut self) -> Result<Vec<Option<Offset>>, AttemptError> {
        let offset = self.snapshot.offsets.start;
        let mut searching: Vec<_> = (0..self.ids.len()).map(|id| Cursor { id, offset }).collect();
        while !searching.is_empty() {
            let mut candidates = self.next_candidates(std::mem::take(&mut searching))?;
            candidates.sort_unstable_by_key(|candidate| candidate.offset);

            let mut rest = &candidates[..];
            while !rest.is_empty() {
                let decided = self.confirm_in_frame(rest, &mut searching)?;
                rest = &rest[decided..];
            }
        }
        Ok(self.found)
    }

    /// Moves each cursor to its id's next candidate, and drops those that have none.
    fn next_candidates(&self, mut searching: Vec<Cursor>) -> Result<Vec<Cursor>, AttemptError> {
        let Selection { hashes, tail } = &self.snapshot.selected;
        let mut candidates = Vec::new();
        // In this order, neighbours often find their block in the reader.
        searching.sort_unstable_by_key(|cursor| hashes[cursor.id]);
        for span in &self.snapshot.spans {
            if searching.iter().all(|cursor| cursor.offset >= span.offsets.end) {
                continue;
            }
            let Some(run) = span.run.as_ref().filter(|run| run.trailer.has_ids) else {
                return Err(AttemptError::building(span.offsets.start));
            };
            let found = self.search_run(run, &span.offsets, &mut searching);
            candidates.extend(found.map_err(|_| AttemptError::Run(span.offsets.start))?);
        }

        for cursor in searching {
            let from = Entry { hash: hashes[cursor.id], offset: cursor.offset };
            if let Some(entry) = tail.get(tail.partition_point(|entry| *entry < from))
                && entry.hash == from.hash
                && entry.offset < self.snapshot.offsets.end
            {
                candidates.push(Cursor { offset: entry.offset, ..cursor });
            }
        }
        Ok(candidates)
    }

    /// Takes the cursors whose id has a candidate among a run's `offsets` out of `searching`, and returns them at their candidates.
    fn search_run(
        &self,
        run: &Arc<Run>,
        offsets: &Range<Offset>,
        searching: &mut Vec<Cursor>,
    ) -> io::Result<Vec<Cursor>> {
        let hashes = &self.snapshot.selected.hashes;
        let shared = self.reader.log.shared();
        let open = || RunReader::open(&*shared.disk, &shared.dir, run);

        let filter = if run.trailer.entry_count <= self.index.sizes.filtered_entries_max {
            run.filter.for_searches(searching.len(), run.trailer.block_count(), || open()?.build_filter())?
        } else {
            None
        };
        if filter.is_some() {
            self.index.has_filters.store(true, Ordering::Relaxed);
        }

        let may_be_in_run =
            |cursor: &Cursor| filter.as_ref().is_none_or(|filter| filter.contains_hash(hashes[cursor.id]));
        if !searching.iter().any(may_be_in_run) {
            return Ok(Vec::new());
        }

        let mut reader = open()?;
        let mut candidates = Vec::new();
        for cursor in std::mem::take(searching) {
            let mut first = None;
            if may_be_in_run(&cursor) {
                first = reader
                    .first_offset(hashes[cursor.id], &(cursor.offset.max(offsets.start)..offsets.end))?;
            }
            match first {
                Some(offset) => candidates.push(Cursor { offset, ..cursor }),
                None => searching.push(cursor),
            }
        }
        Ok(candidates)
    }

    /// Decides the sorted candidates that lie in the frame of the first, and returns their number. False ones return to `searching`.
    fn confirm_in_frame(
        &mut self,
        candidates: &[Cursor],
        searching: &mut Vec<Cursor>,
    ) -> Result<usize, AttemptError> {
        let first = candidates[0].offset;
        if self.bytes_left == 0 {
            return Err(AttemptError::building(first));
        }
        let read = self.scan_frame(candidates)?;
        let end = read.searched.end;

        let decided = &candidates[..candidates.partition_point(|candidate| candidate.offset < end)];
        let searched_before = searching.len();
        let unconfirmed = decided.iter().filter(|candidate| self.found[candidate.id].is_none());
        searching.extend(unconfirmed.map(|candidate| Cursor { offset: end, ..*candidate }));
        if searching.len() > searched_before {
            self.bytes_left = self.bytes_left.saturating_sub(read.work);
        }
        Ok(decided.len())
    }

    /// Looks for the candidates' ids in the frame of the first candidate.
    fn scan_frame(&mut self, candidates: &[Cursor]) -> Result<CandidateRead, AttemptError> {
        let (ids, found, offsets) = (self.ids, &mut self.found, &self.snapshot.offsets);
        let mut unstable = None;
        let read = self.reader.read(candidates[0].offset, |stored| {
            let mut wanted =
                candidates[..candidates.partition_point(|candidate| candidate.offset < stored.end)].to_vec();
            wanted.sort_unstable_by_key(|candidate| &ids[candidate.id]);

            batch::scan_indexed_records(stored.header, stored.bytes, |record| {
                if let Some(id) = record.id
                    && offsets.contains(&record.offset)
                {
                    let from = wanted.partition_point(|candidate| &ids[candidate.id][..] < id);
                    for candidate in wanted[from..].iter().take_while(|candidate| ids[candidate.id] == id) {
                        let first = *found[candidate.id].get_or_insert(record.offset);
                        unstable = stored.is_unstable.then_some(first);
                    }
                }
                ControlFlow::Continue(())
            })
        })?;
        match unstable {
            Some(offset) => Err(AttemptError::Lookup(KeyLookupError::Unstable { offset })),
            None => Ok(read),
        }
    }
}

fn select(seed: &HashSeed, tail: &[Entry], ids: &[Bytes]) -> Selection {
    let hashes: Vec<_> = ids.iter().map(|id| seed.hash_id(id)).collect();
    let place = |hash: u64| (hash as usize % FILTER_BITS / 64, 1u64 << (hash % 64));
    let mut filter = [0u64; FILTER_BITS / 64];
    for (word, bit) in hashes.iter().copied().map(place) {
        filter[word] |= bit;
    }

    let may_match = |entry: &&Entry| {
        let (word, bit) = place(entry.hash);
        filter[word] & bit != 0
    };
    let mut tail: Vec<_> = tail.iter().filter(may_match).copied().collect();
    tail.sort_unstable();
    Selection { hashes, tail }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quire_protocol::batch::Record;
    use quire_protocol::condition::ID_HEADER;

    use super::*;
    use crate::disk::{Fault, SimDisk};
    use crate::key_index::fixtures::{append, open_indexed_on};
    use crate::key_index::lock;
    use crate::key_index::run::RunTrailer;
    use crate::{JobOptions, Log, LogOptions};

    const RECORDS: u64 = 99;
    const IDS: u64 = 60;

    /// Record `n` has the id `n % IDS`. Odd records also have that as their key. Most of them are in runs.
    fn indexed_log(disk: Arc<SimDisk>) -> Log {
        let mut log =
            open_indexed_on(disk, LogOptions { key_index_run_entries: 16, ..LogOptions::default() });
        let record = |number: u64| {
            let key = (number % 2 == 1).then(|| id(number % IDS));
            Record { key, ..Record::default() }.with_header(ID_HEADER, id(number % IDS))
        };
        for first in (0..RECORDS).step_by(3) {
            append(&mut log, (first..first + 3).map(record));
            log.run_jobs(JobOptions { sync: false });
        }
        log
    }

    fn id(number: u64) -> Bytes {
        number.to_string().into()
    }

    fn assert_finds_first_records(log: &Log) {
        let ids: Vec<_> = (0..IDS + 5).rev().map(id).collect();
        for below in [RECORDS, 30] {
            let expected =
                (0..IDS + 5).rev().map(|number| (number < IDS.min(below)).then_some(Offset(number)));
            let found = log.reader().first_offsets_of_ids(&ids, Offset(below)).expect("indexed");
            assert_eq!(found, expected.collect::<Vec<_>>());
        }
    }

    #[test]
    fn each_id_is_found_at_its_first_record_with_or_without_a_key() {
        assert_finds_first_records(&indexed_log(Arc::new(SimDisk::new(1))));
    }

    #[test]
    fn most_new_ids_need_no_file_until_the_idle_log_has_freed_its_filters() {
        let disk = Arc::new(SimDisk::new(1));
        let mut log = indexed_log(Arc::clone(&disk));
        let reader = log.reader();
        let is_known_as_new = |number: &u64| {
            reader.first_offsets_of_ids(&[id(*number)], Offset::MAX).is_ok_and(|found| found == [None])
        };
        let count_without_files = || {
            disk.inject(Fault::FewDescriptors { count: 0 });
            let count = (2000..2100).filter(is_known_as_new).count();
            disk.heal();
            count
        };

        assert_eq!(count_without_files(), 0);
        // The second round starts in a log that is idle already.
        for _ in 0..2 {
            // Each run has one block, so the first search builds its filter.
            assert!(is_known_as_new(&1000));
            assert!(count_without_files() > 70);

            log.release_key_index_memory();
            log.run_jobs(JobOptions { sync: false });
            assert_eq!(count_without_files(), 0);
        }
    }

    #[test]
    fn runs_without_ids_serve_keys_and_no_id_until_they_are_rebuilt() {
        let mut log = indexed_log(Arc::new(SimDisk::new(1)));
        let reader = log.reader();
        let index = reader.shared().key_index().expect("switched on");
        for run in &mut lock(&index.loaded.get().expect("a job loaded it").contents).runs {
            *run = Run::new(RunTrailer { has_ids: false, ..run.trailer });
        }
        let last = reader.last_record_of_key(b"41", Offset::MAX).expect("indexed");
        assert_eq!(last.map(|record| record.offset), Some(Offset(41)));
        let refused = reader.first_offsets_of_ids(&[id(1000)], Offset::MAX);
        assert_matches!(refused, Err(KeyLookupError::Building { .. }));

        // The report starts an update, as the opening of a log does.
        index.has_damaged_run.store(true, Ordering::Release);
        log.run_jobs(JobOptions { sync: false });
        assert_finds_first_records(&log);
    }
}
