//! Loads a key index from its files, and keeps only the runs that match the log. It changes no file.

use std::sync::{Arc, Mutex, MutexGuard};

use quire_protocol::ids::Offset;

use super::buffer::EntryBuffer;
use super::run::{Run, RunName, RunTrailer};
use super::source::SourceSegments;
use super::{Contents, HashSeed, KeyIndex, KeyIndexError, LoadedIndex, WriterState, coverage};
use crate::error::ReadError;
use crate::jobs::shortage_of;
use crate::reader::{LogReader, Residency};
use crate::shared::SharedLog;

impl KeyIndex {
    /// Loads the index at the first call. The guard is the log's lock on key index files.
    pub(super) fn load(
        &self,
        log: &LogReader,
        _files: &MutexGuard<'_, ()>,
    ) -> Result<&LoadedIndex, KeyIndexError> {
        if let Some(loaded) = self.loaded.get() {
            return Ok(loaded);
        }
        let shared = log.shared();
        let names = shared.disk.list(&shared.dir)?.into_iter();
        let mut files: Vec<_> = names.filter_map(|file| Some((RunName::parse_any(&file)?, file))).collect();
        // A crash can leave both a run and those that it replaced.
        files.sort_by_key(|(name, _)| name.serial);
        let next_serial = files.last().map_or(0, |(name, _)| name.serial + 1);
        let (mut runs, mut garbage, mut seed) = (Vec::new(), Vec::new(), None);
        for (name, file) in files {
            let run = if file == name.file_name() { load_matching_run(log, name)? } else { None };
            match run.filter(|run| *seed.get_or_insert(run.trailer.seed) == run.trailer.seed) {
                Some(run) => garbage.extend(coverage::insert_run(&mut runs, run)),
                None => garbage.push(file),
            }
        }
        let indexed_to = runs.last().map_or(Offset::ZERO, |run| run.trailer.name.end).max(log.log_start());
        // A long backlog becomes a gap, which is built at a limited pace. New records do not wait for it.
        let is_far_behind = estimate_bytes_from(shared, indexed_to) > self.sizes.lookup_bytes_max;
        let tail = EntryBuffer::new(if is_far_behind { log.end_offset() } else { indexed_to }, 0);
        Ok(self.loaded.get_or_init(|| LoadedIndex {
            seed: seed.unwrap_or_else(|| HashSeed(shared.disk.random_seed())),
            contents: Mutex::new(Contents { runs, tail }),
            writer: Mutex::new(WriterState { next_serial, garbage, ..WriterState::default() }),
        }))
    }
}

/// Returns `None` if the run is damaged, or is not proven to be of this log.
fn load_matching_run(log: &LogReader, name: RunName) -> Result<Option<Arc<Run>>, KeyIndexError> {
    if name.end <= log.log_start() || name.end > log.end_offset() {
        return Ok(None);
    }
    let run = match Run::load(&*log.shared().disk, &log.shared().dir, name) {
        Ok(run) => run,
        Err(error) if shortage_of(&error).is_some() => return Err(error.into()),
        Err(_) => return Ok(None),
    };
    if SourceSegments::of(log, name.start..run.trailer.source.end) != run.trailer.source {
        return Ok(None);
    }
    match has_last_frame(log, &run.trailer) {
        Ok(is_match) => Ok(is_match.then_some(run)),
        Err(ReadError::OutOfRange { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Whether the log has the run's last frame. Its chain proves that the earlier frames have the same history.
fn has_last_frame(log: &LogReader, trailer: &RunTrailer) -> Result<bool, ReadError> {
    match trailer.last_frame {
        Some((end, _)) => Ok(log.chain_at(end, Residency::Any)? == trailer.last_frame),
        None => {
            let start = trailer.name.start.max(log.log_start());
            Ok(log.read(start, 1, trailer.name.end, Residency::Any)?.frames.is_empty())
        }
    }
}

/// An upper bound on the bytes of frames from `offset` on.
fn estimate_bytes_from(shared: &SharedLog, offset: Offset) -> u64 {
    let segments = shared.segments();
    let later = segments.iter().filter(|segment| segment.end() > offset);
    let bytes = later.map(|segment| {
        let start = if segment.base_offset() < offset { segment.find_offset(offset) } else { None };
        segment.position().saturating_sub(start.unwrap_or(0))
    });
    bytes.sum()
}
