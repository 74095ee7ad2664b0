//! Lookups by key. The index names candidate offsets, and the log confirms them.
//!
//! The index has entries for the records of all transactions, because their outcome is unknown when they are indexed. A lookup skips
//! aborted records, and fails at a transactional record that is not below the last stable offset.

use std::ops::{ControlFlow, Range};
use std::sync::atomic::Ordering;

use quire_protocol::batch::{self, KeyedRecord, RecordView};
use quire_protocol::ids::Offset;

use super::buffer::ReadLimits;
use super::candidate::CandidateReader;
use super::coverage::{self, Span};
use super::run::{Entry, RunReader};
use super::{HashSeed, KeyIndex, KeyIndexError, lock};
use crate::error::ReadError;
use crate::reader::LogReader;

/// A lookup starts again if a merge or a compaction has replaced files under it, up to this many times in all.
const ATTEMPTS_MAX: usize = 3;

/// One page of a key's records.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyRecords {
    /// The records, oldest first.
    pub records: Vec<RecordView>,
    /// The offset at which the next page starts; `None` after the last page. The next page may be empty.
    pub next: Option<Offset>,
}

/// Why a lookup by key has no result.
#[derive(Debug, thiserror::Error)]
pub enum KeyLookupError {
    /// The log has no key index.
    #[error("the log has no key index")]
    Disabled,
    /// The index is too far behind the log for a quick result. Retry later.
    #[error("the key index is being built and has reached offset {indexed_to}; retry later")]
    Building {
        /// The first offset that the lookup needs and the index cannot serve.
        indexed_to: Offset,
    },
    /// The result depends on the outcome of a transaction. Retry later.
    #[error(
        "the key has a record at offset {offset} whose transaction, or an earlier one, is still open; retry later"
    )]
    Unstable {
        /// The offset of the record.
        offset: Offset,
    },
    /// Skipping the key's aborted records takes more work than one lookup may do.
    #[error(
        "the key has too many aborted records from offset {offset} on; write the key again without a condition, or compact the topic"
    )]
    TooManyAborted {
        /// The offset at which the lookup stopped.
        offset: Offset,
    },
    /// The log is damaged or unreadable. The index's own files never cause this.
    #[error(transparent)]
    Read(#[from] ReadError),
}

pub(super) enum AttemptError {
    /// The file of the run that starts at this offset could not be read.
    Run(Offset),
    Lookup(KeyLookupError),
}

/// The state of an index for one attempt of a lookup.
pub(super) struct Snapshot<T> {
    /// The requested offsets that the log has.
    pub(super) offsets: Range<Offset>,
    pub(super) log_end: Offset,
    pub(super) spans: Vec<Span>,
    /// The part of the tail that the lookup has selected.
    pub(super) selected: T,
}

/// One attempt, on a snapshot of the index.
struct Lookup<'a> {
    candidates: CandidateReader<'a>,
    key: &'a [u8],
    hash: u64,
    /// The offsets that are still to be searched.
    offsets: Range<Offset>,
    spans: Vec<Span>,
    /// The candidates after the spans, in order.
    tail: Vec<Offset>,
    /// The run that was searched last, by its position in `spans`. It is the lookup's only descriptor.
    open_run: Option<(usize, RunReader)>,
    bytes_left: u64,
    /// The work spent on aborted batches, and its limit (bytes).
    aborted_bytes: u64,
    aborted_bytes_max: u64,
}

impl LogReader {
    /// Returns the last record with this key below `below`, which may exceed the high watermark. A tombstone is a record, and
    /// aborted records are skipped. Blocks on the disk.
    ///
    /// # Errors
    /// If the log has no key index, the index is being built, the record's outcome is unknown, or the log cannot be read.
    pub fn last_record_of_key(
        &self,
        key: &[u8],
        below: Offset,
    ) -> Result<Option<RecordView>, KeyLookupError> {
        self.look_up_key(key, Offset::ZERO..below, |lookup| lookup.find_last_record())
    }

    /// Returns the first records with this key among `offsets`, without aborted ones: up to `bytes_max` of encoded records, or one
    /// larger record. The page also ends after a bounded amount of work. Blocks on the disk.
    ///
    /// # Errors
    /// As [`LogReader::last_record_of_key`].
    pub fn records_of_key(
        &self,
        key: &[u8],
        offsets: Range<Offset>,
        bytes_max: usize,
    ) -> Result<KeyRecords, KeyLookupError> {
        self.look_up_key(key, offsets, |lookup| lookup.read_page(bytes_max))
    }

    fn look_up_key<T>(
        &self,
        key: &[u8],
        offsets: Range<Offset>,
        search: impl Fn(&mut Lookup<'_>) -> Result<T, AttemptError>,
    ) -> Result<T, KeyLookupError> {
        self.look_up_in_index(|index| search(&mut Lookup::start(self, index, key, offsets.clone())?))
    }

    /// Repeats `attempt` if the index or the log has changed under it.
    pub(super) fn look_up_in_index<T>(
        &self,
        attempt: impl Fn(&KeyIndex) -> Result<T, AttemptError>,
    ) -> Result<T, KeyLookupError> {
        let index = self.shared().key_index().ok_or(KeyLookupError::Disabled)?;
        let mut indexed_to = self.log_start();
        for _ in 0..ATTEMPTS_MAX {
            let swap_count = self.shared().swap_count();
            match attempt(&index) {
                // A truncation may have changed the log under the lookup, and may be the cause of an error.
                _ if index.is_retired() => break,
                // A compaction may have removed a record in favour of one that was appended after the snapshot.
                _ if self.shared().swap_count() != swap_count => {}
                Ok(found) => return Ok(found),
                Err(AttemptError::Lookup(error)) => return Err(index.explain_stalled_build(error)),
                Err(AttemptError::Run(start)) => {
                    index.has_damaged_run.store(true, Ordering::Release);
                    indexed_to = start;
                }
            }
        }
        Err(KeyLookupError::Building { indexed_to })
    }
}

impl KeyIndex {
    /// Replaces `Building` with the cause if the build cannot continue, so that callers stop retrying.
    fn explain_stalled_build(&self, error: KeyLookupError) -> KeyLookupError {
        match (error, lock(&self.build_failure).clone()) {
            (KeyLookupError::Building { .. }, Some(cause)) => KeyLookupError::Read(ReadError::Io {
                segment: "the log to build its key index".to_owned(),
                source: std::io::Error::other(cause),
            }),
            (error, _) => error,
        }
    }
}

impl<T> Snapshot<T> {
    /// Extends the tail over `offsets`, which saves later lookups that work, and takes a snapshot.
    pub(super) fn take(
        log: &LogReader,
        index: &KeyIndex,
        offsets: Range<Offset>,
        select: impl FnOnce(&HashSeed, &[Entry]) -> T,
    ) -> Result<Snapshot<T>, AttemptError> {
        let loaded = match index.loaded.get() {
            Some(loaded) => loaded,
            None => index.load(log, &log.shared().lock_key_index_files()).map_err(|error| match error {
                KeyIndexError::File(_) => AttemptError::building(log.log_start()),
                KeyIndexError::Log(error) => error.into(),
            })?,
        };
        let log_end = log.end_offset();
        let end = offsets.end.min(log_end);
        let mut contents = lock(&loaded.contents);
        if contents.tail.offsets.end < end {
            let (entries_max, bytes_max) = (index.sizes.tail_entries_max, index.sizes.lookup_bytes_max);
            contents.tail.extend_from_log(
                log,
                &loaded.seed,
                ReadLimits { below: log_end, entries_max, bytes_max },
            )?;
        }
        let (offsets, tail) = (offsets.start.max(log.log_start())..end, &contents.tail);
        if tail.offsets.end < end {
            return Err(AttemptError::building(tail.offsets.end));
        }
        let spans = coverage::split_into_spans(&contents.runs, offsets.start..end.min(tail.offsets.start));
        Ok(Snapshot { offsets, log_end, spans, selected: select(&loaded.seed, &tail.entries) })
    }
}

impl<'a> Lookup<'a> {
    fn start(
        log: &'a LogReader,
        index: &KeyIndex,
        key: &'a [u8],
        offsets: Range<Offset>,
    ) -> Result<Lookup<'a>, AttemptError> {
        let Snapshot { offsets, log_end, spans, selected: (hash, tail) } =
            Snapshot::take(log, index, offsets, |seed, tail| {
                let hash = seed.hash_key(key);
                (hash, tail.iter().filter(|entry| entry.hash == hash).map(|entry| entry.offset).collect())
            })?;
        Ok(Lookup {
            candidates: CandidateReader::new(log, log_end),
            key,
            hash,
            spans,
            tail,
            offsets,
            open_run: None,
            bytes_left: index.sizes.lookup_bytes_max,
            aborted_bytes: 0,
            aborted_bytes_max: index.sizes.aborted_bytes_max,
        })
    }

    fn find_last_record(&mut self) -> Result<Option<RecordView>, AttemptError> {
        while let Some(candidate) = self.last_candidate()? {
            if self.aborted_bytes >= self.aborted_bytes_max {
                return Err(AttemptError::Lookup(KeyLookupError::TooManyAborted { offset: candidate }));
            }
            let mut found = None;
            let skipped = self.scan_frame(candidate, candidate, |record| {
                found = Some(record.to_view());
                ControlFlow::Break(())
            })?;
            if found.is_some() {
                return Ok(found);
            }
            self.offsets.end = skipped.start;
        }
        Ok(None)
    }

    fn read_page(&mut self, bytes_max: usize) -> Result<KeyRecords, AttemptError> {
        let (mut page, mut bytes) = (KeyRecords::default(), 0);
        while let Some(candidate) = self.first_candidate()? {
            let is_full = !page.records.is_empty() && (bytes >= bytes_max || self.bytes_left == 0);
            if is_full || self.aborted_bytes >= self.bytes_left.max(1) {
                return Ok(KeyRecords { next: Some(candidate), ..page });
            }
            let scanned = self.scan_frame(candidate, Offset(self.offsets.end.0 - 1), |record| {
                bytes += record.encoded_len();
                if bytes > bytes_max && !page.records.is_empty() {
                    page.next = Some(record.offset);
                    return ControlFlow::Break(());
                }
                page.records.push(record.to_view());
                ControlFlow::Continue(())
            })?;
            self.offsets.start = scanned.end;
            if page.next.is_some() {
                break;
            }
        }
        Ok(page)
    }

    /// Passes the key's records from `first` to `last` (inclusive) in the frame of `first` to `visit`. Returns the offsets that need no
    /// further search.
    fn scan_frame(
        &mut self,
        first: Offset,
        last: Offset,
        mut visit: impl FnMut(KeyedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<Range<Offset>, AttemptError> {
        if self.bytes_left == 0 {
            // Compaction has removed very many records of the key, and the build has not replaced their entries yet.
            return Err(AttemptError::building(first));
        }

        let mut unstable = None;
        let read = self.candidates.read(first, |found| {
            batch::scan_keyed_records(found.header, found.bytes, |record| {
                if (first..=last).contains(&record.offset) && record.key == self.key {
                    if found.is_unstable {
                        unstable = Some(record.offset);
                        return ControlFlow::Break(());
                    }
                    visit(record)?;
                }
                if record.offset < last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
        })?;
        if let Some(offset) = unstable {
            return Err(AttemptError::Lookup(KeyLookupError::Unstable { offset }));
        }

        match read.is_aborted {
            true => self.aborted_bytes += read.work,
            false => self.bytes_left = self.bytes_left.saturating_sub(read.work),
        }
        // Retention may have deleted the candidate, and with it all earlier ones.
        if let Some(log_start) = read.log_start {
            self.offsets.start = log_start;
        }
        Ok(read.searched)
    }

    fn last_candidate(&mut self) -> Result<Option<Offset>, AttemptError> {
        if let Some(offset) = self.tail.iter().rfind(|offset| self.offsets.contains(offset)) {
            return Ok(Some(*offset));
        }
        let mut found = (0..self.spans.len()).rev().map(|at| self.search_span(at, RunReader::last_offset));
        found.find_map(Result::transpose).transpose()
    }

    fn first_candidate(&mut self) -> Result<Option<Offset>, AttemptError> {
        let mut found = (0..self.spans.len()).map(|at| self.search_span(at, RunReader::first_offset));
        let in_run = found.find_map(Result::transpose).transpose()?;
        let in_tail = self.tail.get(self.tail.partition_point(|offset| *offset < self.offsets.start));
        Ok(in_run.or(in_tail.copied().filter(|offset| *offset < self.offsets.end)))
    }

    fn search_span(
        &mut self,
        at: usize,
        search: impl Fn(&mut RunReader, u64, &Range<Offset>) -> std::io::Result<Option<Offset>>,
    ) -> Result<Option<Offset>, AttemptError> {
        let span = &self.spans[at];
        let offsets = span.offsets.start.max(self.offsets.start)..span.offsets.end.min(self.offsets.end);
        if offsets.is_empty() {
            return Ok(None);
        }
        let run = span.run.as_ref().ok_or(AttemptError::building(offsets.start))?;
        let failed = |_| AttemptError::Run(offsets.start);
        let shared = self.candidates.log.shared();
        let reader = match self.open_run.take().filter(|(open, _)| *open == at) {
            Some((_, reader)) => reader,
            None => RunReader::open(&*shared.disk, &shared.dir, run).map_err(failed)?,
        };
        let (_, reader) = self.open_run.insert((at, reader));
        search(reader, self.hash, &offsets).map_err(failed)
    }
}

impl AttemptError {
    pub(super) fn building(indexed_to: Offset) -> AttemptError {
        AttemptError::Lookup(KeyLookupError::Building { indexed_to })
    }
}

impl From<ReadError> for AttemptError {
    fn from(error: ReadError) -> AttemptError {
        AttemptError::Lookup(error.into())
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::batch::Record;

    use super::*;
    use crate::LogOptions;
    use crate::key_index::fixtures::{append, open_indexed};

    #[test]
    fn a_record_of_another_key_with_the_same_hash_is_skipped() {
        let mut log = open_indexed(LogOptions::default());
        append(&mut log, ["b", "a", "b"].map(|key| Record::new(key, "")));
        let reader = log.reader();
        let record = reader.last_record_of_key(b"a", Offset::MAX).expect("indexed").expect("appended");

        let index = reader.shared().key_index().expect("switched on");
        let loaded = index.loaded.get().expect("the lookup loaded it");
        lock(&loaded.contents)
            .tail
            .entries
            .iter_mut()
            .for_each(|entry| entry.hash = loaded.seed.hash_key(b"a"));
        assert_eq!(reader.last_record_of_key(b"a", Offset::MAX).expect("indexed"), Some(record.clone()));
        let page = reader.records_of_key(b"a", Offset::ZERO..Offset::MAX, 1000).expect("indexed");
        assert_eq!(page, KeyRecords { records: vec![record], next: None });
    }
}
