//! Loads a partition's producer state from the latest snapshot and the frames after it.

use quire_engine::producer::{ProducerLimits, ProducerStates};
use quire_protocol::{Offset, frame};
use quire_storage::{Log, LogReader, ReadError};

/// The producer state of a log, as far as the log could be read.
#[derive(Debug)]
pub struct LoadedProducers {
    pub(crate) states: ProducerStates,
    /// The error that ended the replay early. The state then lacks all later batches and markers.
    pub(crate) error: Option<ReadError>,
}

/// Loads the producer state. Blocks on the disk.
pub(crate) fn load(log: &Log) -> LoadedProducers {
    load_before(&log.reader(), log.end_offset())
}

/// Like [`load`], for the frames that a truncation at `end` leaves. Reads the whole log if the snapshot covers later ones.
pub(crate) fn load_before(reader: &LogReader, end: Offset) -> LoadedProducers {
    let snapshot = read_snapshot(reader).filter(|(_, covered)| *covered <= end);
    let (mut states, covered) = snapshot.unwrap_or_else(|| {
        let states = ProducerStates::new(ProducerLimits::default());
        (states, reader.log_start())
    });
    // A truncation below the high watermark may remove committed markers.
    let keeps_commits = end >= reader.high_watermark();
    let stable = if keeps_commits { reader.last_stable_offset() } else { reader.log_start() };
    // A new replica can have an open transaction in a first batch that begins before the log start.
    let oldest_open = reader.open_transactions().first().map_or(stable, |open| open.first_offset);
    states.close_transactions_before(stable.min(oldest_open));
    let error = replay(&mut states, reader, covered, end).err();
    LoadedProducers { states, error }
}

/// Replays the frames from `from` to `end`. Damage after `end` is no error, because the truncation removes it.
fn replay(
    states: &mut ProducerStates,
    reader: &LogReader,
    from: Offset,
    end: Offset,
) -> Result<(), ReadError> {
    let mut next = from.max(reader.log_start());
    let mut frames = reader.frames_since(next);
    while next < end
        && let Some((header, frame)) = frames.next().transpose()?
    {
        next = header.next_offset();
        if next <= end {
            states.replay(&header, &frame[frame::HEADER_LEN..]);
        }
    }
    Ok(())
}

/// Returns the snapshot and the offset that it covers, unless it is missing or unusable.
fn read_snapshot(reader: &LogReader) -> Option<(ProducerStates, Offset)> {
    let snapshot = match reader.producers() {
        Ok(snapshot) => snapshot?,
        Err(error) => {
            tracing::warn!(%error, "cannot read the stored state of the producers: rebuilding it from the log");
            return None;
        }
    };
    match ProducerStates::decode(&snapshot.bytes, ProducerLimits::default()) {
        Ok(states) => Some((states, snapshot.covers)),
        Err(error) => {
            tracing::warn!(%error, "the stored state of the producers is damaged: rebuilding it from the log");
            None
        }
    }
}
