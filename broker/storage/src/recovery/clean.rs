//! Opens a log that was closed cleanly, without scanning or writing.

use std::sync::Arc;

use quire_protocol::ids::Timestamp;

use super::{DirectoryState, OpenContext, RecoveredLog, RecoveryReport, derived};
use crate::checkpoint::Checkpoint;
use crate::error::OpenError;
use crate::index::SegmentIndex;
use crate::log::ActiveSegment;
use crate::manifest::{Manifest, SegmentFile, SegmentName};
use crate::segment::{Extent, Segment};

pub(super) fn open(
    opening: &OpenContext<'_>,
    manifest: Manifest,
    clean: Checkpoint,
) -> Result<RecoveredLog, OpenError> {
    let suspicion = opening.load_suspicion()?;
    let mut report = RecoveryReport { was_clean: true, suspicion, ..RecoveryReport::default() };
    let mut segments = Vec::with_capacity(manifest.segments.len());
    let mut active = None;
    for entry in &manifest.segments {
        let name = entry.name;
        let extent = match entry.sealed {
            Some(sealed) => Extent::of(&sealed),
            None => active_extent(name, &clean),
        };
        if extent.position > 0 {
            report.rebuilt.extend(missing_indexes(opening, name));
        }
        // An empty segment has nothing to load an index from.
        let index = (extent.position == 0).then(|| SegmentIndex::new(name.base_offset));
        let segment = Arc::new(opening.build_segment(name, extent, index));
        if entry.sealed.is_none() {
            active = Some(ActiveSegment { segment: Arc::clone(&segment), file: None, writable: 0 });
        }
        segments.push(segment);
    }
    let epochs = derived::load_epochs(opening, &manifest, &clean, &mut report)?;
    Ok(RecoveredLog {
        shared: opening.build_shared_log(segments, manifest.log_start, &clean),
        manifest,
        active,
        tail: clean,
        durable: clean,
        failure: None,
        epochs,
        checkpoint: clean.next_offset,
        directory: DirectoryState::MarkedClean,
        report,
    })
}

fn active_extent(name: SegmentName, clean: &Checkpoint) -> Extent {
    let is_empty = name.serial != clean.segment_serial;
    Extent {
        position: if is_empty { 0 } else { clean.position },
        end: clean.next_offset,
        // Determined when the segment is opened for writing.
        max_timestamp: if is_empty { Timestamp(i64::MIN) } else { Segment::TIMESTAMP_UNKNOWN },
        last_append_time: clean.last_append_time,
    }
}

/// Returns the names of missing index files. They are rebuilt when a read needs them.
fn missing_indexes(opening: &OpenContext<'_>, name: SegmentName) -> impl Iterator<Item = String> {
    [SegmentFile::OffsetIndex, SegmentFile::TimeIndex]
        .map(|file| name.file(file))
        .into_iter()
        .filter(|file| !opening.has_file(file))
}
