//! Tracks the offset below which the log may lack tombstones and markers, and keeps the file `removals` ahead of the segments.

use quire_protocol::ids::Offset;

use super::Log;
use crate::jobs::JobKind;
use crate::manifest::Manifest;
use crate::removals::Removals;

#[derive(Debug, Default)]
pub(super) struct RemovalState {
    /// Rises when the job that stores it starts, so it is never below the truth.
    end: Offset,
    /// The leader's offset, which becomes this log's with the first compacted frame that it copies.
    inherited: Offset,
    /// The contents of the file, if they are known.
    stored: Option<Removals>,
    /// The contents that the running job writes.
    storing: Option<Removals>,
}

impl RemovalState {
    pub(super) fn raise(&mut self, end: Offset) {
        self.end = self.end.max(end);
    }

    /// Returns the contents that the next job must write with this manifest, unless the file has them.
    pub(super) fn start_store(&mut self, manifest: &Manifest) -> Option<Removals> {
        let is_stored = self.stored.is_some_and(|it| it.end == self.end && it.describes(manifest));
        let wanted = Removals { end: self.end, next_serial: manifest.next_serial };
        self.storing = (manifest.compacted.is_some() && !is_stored).then_some(wanted);
        self.storing
    }

    /// Like [`RemovalState::start_store`], for the job that lets the log copy its leader's compacted frames.
    pub(super) fn start_inheriting(&mut self, manifest: &Manifest) -> Option<Removals> {
        self.raise(self.inherited);
        self.start_store(manifest)
    }

    pub(super) fn is_inheritance_stored(&self) -> bool {
        self.inherited <= self.stored.map_or(Offset::ZERO, |stored| stored.end)
    }

    /// Handles the end of any maintenance job. After a failure the file has the old or the new contents.
    pub(super) fn on_job_done(&mut self, has_succeeded: bool) {
        if let Some(written) = self.storing.take() {
            self.stored = has_succeeded.then_some(written);
        }
    }
}

impl Log {
    /// The offset below which compaction may have removed tombstones or markers, here or on a leader that this log copied. A follower
    /// whose log ends below it cannot learn from this log what happened to all of its records.
    pub fn removed_to(&self) -> Offset {
        self.removals.end
    }

    /// No record below this offset is aborted, or replaced by another below it.
    pub fn compacted_to(&self) -> Offset {
        self.manifest.compacted_end()
    }

    /// Whether compacted segments are about to replace the ones that readers see, and may lack tombstones or markers from `offset` on. A
    /// follower that started there now would copy parts of both.
    pub fn is_removing_from(&self, offset: Offset) -> bool {
        self.maintenance.running == Some(JobKind::Swap) && offset < self.removals.end
    }

    /// Announces the [`Log::removed_to`] of the leader whose frames are appended from now on.
    pub fn inherit_removals(&mut self, removed_to: Offset) {
        self.removals.inherited = if removed_to > self.end_offset() { removed_to } else { Offset::ZERO };
    }

    /// Reads the file. Without a usable one, any committed tombstone or marker of a compacted log may be gone.
    pub(super) fn load_removals(&mut self) {
        if self.manifest.compacted.is_none() {
            return;
        }
        let stored = Removals::load(&*self.shared.disk, &self.shared.dir).ok();
        let stored = stored.filter(|stored| stored.describes(&self.manifest));
        let end = stored.map_or(self.high_watermark().max(self.compacted_to()), |stored| stored.end);
        self.removals = RemovalState { end, stored, ..RemovalState::default() };
    }

    /// A replica that is elected before its copy is complete has inherited an offset beyond its end. Its own records lack nothing.
    pub(super) fn limit_removals_to_end(&mut self) {
        self.removals.end = self.removals.end.min(self.end_offset());
        self.removals.inherited = Offset::ZERO;
    }
}
