//! Loads a partition's producer state from the latest snapshot and the frames after it.

use quire_engine::producer::{ProducerLimits, ProducerStates};
use quire_protocol::{Offset, frame};
use quire_storage::{Log, LogReader};

/// Loads the producer state. Blocks on the disk.
///
/// Stops at damage: later frames cannot be read, and a damaged log accepts no writes.
pub(super) fn load(log: &Log) -> ProducerStates {
    load_before(&log.reader(), log.end_offset())
}

/// Like [`load`], for the frames that a truncation at `end` leaves. Reads the whole log if the snapshot covers later ones.
pub(super) fn load_before(reader: &LogReader, end: Offset) -> ProducerStates {
    let snapshot = read_snapshot(reader).filter(|(_, covered)| *covered <= end);
    let (mut states, covered) = snapshot.unwrap_or_else(|| {
        let states = ProducerStates::new(ProducerLimits::default());
        (states, reader.log_start())
    });
    // A truncation below the high watermark may remove committed markers.
    let keeps_commits = end >= reader.high_watermark();
    states.close_transactions_before(if keeps_commits {
        reader.last_stable_offset()
    } else {
        reader.log_start()
    });
    for frame in reader.frames_since(covered) {
        match frame {
            Ok((header, _)) if header.next_offset() > end => break,
            Ok((header, frame)) => states.replay(&header, &frame[frame::HEADER_LEN..]),
            Err(error) => {
                tracing::warn!(%error, "cannot read the whole log: the state of its producers lacks the batches after this offset");
                break;
            }
        }
    }
    states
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
