//! Recovers a log together with its frames in the broker's journal.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quire_protocol::ids::Offset;

use super::{OpenContext, RecoveredLog, RecoveryReport};
use crate::disk::Disk;
use crate::journal::{Lease, Overlay};
use crate::suspicion::Suspicion;

/// The journal's frames of a log that is being opened.
pub(super) struct JournaledFrames {
    overlay: Arc<Overlay>,
    /// The offset after the last frame in the journal.
    end: Offset,
    is_incomplete: bool,
    /// The log is suspect unless recovery finds that it reaches this offset.
    pub(super) required_end: Option<Offset>,
}

impl JournaledFrames {
    /// Loads the frames, if there are any. If some cannot be used, the log becomes suspect, and `names` gets the file that says so.
    ///
    /// Intact entries are also left out at a hole in the middle of a log. If holes are repaired, the log's end therefore decides.
    pub(super) fn load(
        lease: &Lease,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        names: &mut Vec<String>,
        repairs_holes: bool,
    ) -> io::Result<Option<JournaledFrames>> {
        lease.retry_void()?;
        let replay = lease.journal.replay(lease.partition, dir)?;
        let (end, is_incomplete) = (replay.end, replay.is_incomplete);
        if end == Offset::ZERO && !is_incomplete {
            return Ok(None);
        }

        let may_be_hole = is_incomplete && repairs_holes && !replay.has_bad_entries;
        if is_incomplete && !may_be_hole && !names.is_empty() {
            Suspicion::UNCLEAN.add_if_possible(&**disk, dir);
            *names = disk.list(dir)?;
        }
        let overlay = Arc::new(Overlay::new(Arc::clone(disk), [replay]));
        Ok(Some(JournaledFrames { overlay, end, is_incomplete, required_end: may_be_hole.then_some(end) }))
    }

    /// The disk on which recovery finds the frames in their segments.
    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        self.overlay.clone()
    }

    /// Releases the log's entries if recovery has synced their frames. A log that opened unchanged keeps reading through the overlay.
    pub(super) fn finish(self, lease: &Lease, recovered: &RecoveredLog) -> io::Result<()> {
        let report = &recovered.report;
        let log_end = recovered.tail.next_offset;
        if self.is_incomplete && log_end < self.end {
            tracing::warn!(
                log = %recovered.shared.dir.display(), from = %log_end, to = %self.end,
                "the journal shows that this log has lost acknowledged records at its end"
            );
        }
        if recovered.failure.is_some() || (report.corruption.is_some() && report.suspicion.has_lost_writes) {
            lease.mark_failed();
            return Ok(());
        }
        self.overlay.clear();
        // New appends may take the place of frames that the log does not have.
        if self.is_incomplete || log_end < self.end {
            return lease.void();
        }
        lease.release();
        Ok(())
    }
}

impl OpenContext<'_> {
    /// Makes the log suspect if entries of the journal were left out, and the log ends before the journal's last frame.
    ///
    /// If that cannot be stored, recovery must not void the entries, because only they show the loss.
    pub(super) fn check_required_end(&self, log_end: Offset, report: &mut RecoveryReport) -> io::Result<()> {
        if self.required_end.is_some_and(|required| log_end < required) {
            report.suspicion.is_unclean = true;
            Suspicion::UNCLEAN.add(&*self.disk, &self.dir)?;
        }
        Ok(())
    }
}
