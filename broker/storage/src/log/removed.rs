//! Tracks the offset below which the log may lack tombstones and markers, and keeps the file `removals` ahead of the segments.

use quire_protocol::ids::Offset;

use super::Log;
use crate::jobs::JobKind;
use crate::manifest::Manifest;
use crate::removals::{CompactionBounds, Removals};

#[derive(Debug, Default)]
pub(super) struct RemovalState {
    /// Rises when the job that stores it starts, so it is never below the truth.
    end: Offset,
    /// The leader's offset, which becomes this log's with the first compacted frame that it copies.
    inherited: Offset,
    /// The frames that came from other replicas are compacted up to this offset. During a first copy it lies beyond the log's end.
    copied_compacted_to: Offset,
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
    pub(super) fn start_store(&mut self, manifest: &Manifest, durable_end: Offset) -> Option<Removals> {
        let copied = self.copied_compacted_to.min(durable_end);
        let compacted_to = if copied > manifest.compacted_end() { copied } else { Offset::ZERO };
        let is_stored = self.stored.is_some_and(|it| {
            (it.end, it.compacted_to) == (self.end, compacted_to) && it.describes(manifest)
        });
        let wanted = Removals { end: self.end, next_serial: manifest.next_serial, compacted_to };
        self.storing = (manifest.compacted.is_some() && !is_stored).then_some(wanted);
        self.storing
    }

    /// Like [`RemovalState::start_store`], for the job that lets the log copy its leader's compacted frames.
    pub(super) fn start_inheriting(&mut self, manifest: &Manifest, durable_end: Offset) -> Option<Removals> {
        self.raise(self.inherited);
        self.start_store(manifest, durable_end)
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
        self.manifest.compacted_end().max(self.removals.copied_compacted_to.min(self.end_offset()))
    }

    /// The [`Log::compacted_to`] on which a follower may rely. It is zero while the log is damaged, because the repair can bring in frames
    /// that are compacted less.
    pub fn compacted_to_for_followers(&self) -> Offset {
        if self.has_damaged_segments() { Offset::ZERO } else { self.compacted_to() }
    }

    /// Announces the [`Log::compacted_to`] of the leader whose frames are appended from now on.
    pub fn inherit_compaction(&mut self, compacted_to: Offset) {
        let end = self.end_offset();
        self.removals.copied_compacted_to = match end <= self.start_offset() {
            true => compacted_to,
            false => self.removals.copied_compacted_to.min(compacted_to.max(end)),
        };
        self.publish_compaction_bounds();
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
        // A backup may have a newer file than its segments.
        let fitting = stored.filter(|stored| stored.next_serial <= self.manifest.next_serial);
        let copied_compacted_to = fitting.map_or(Offset::ZERO, |it| it.compacted_to.min(self.end_offset()));
        self.removals = RemovalState { end, stored, copied_compacted_to, ..RemovalState::default() };
        self.publish_compaction_bounds();
    }

    /// Applies the effect of a repair's substitutes to the bounds, and to the manifest that will list them. The next compaction reads the
    /// keys of every segment that may now replace an earlier record.
    pub(super) fn apply_substitutes(&mut self, effect: CompactionBounds, manifest: &mut Manifest) {
        let own = self.manifest.compacted_end().max(self.removals.copied_compacted_to);
        self.removals.copied_compacted_to = own.min(effect.compacted_to);
        self.removals.raise(effect.removed_to);
        manifest.compacted.get_or_insert_default();
        for entry in &mut manifest.segments {
            entry.is_compacted &= entry.sealed.is_some_and(|sealed| sealed.end_offset <= effect.compacted_to);
        }
        self.publish_bounds_with(manifest);
    }

    /// Shows readers the bounds. Those of a running repair were published before it changed any segment.
    pub(super) fn publish_compaction_bounds(&self) {
        if self.maintenance.running != Some(JobKind::InstallRepair) {
            self.publish_bounds_with(&self.manifest);
        }
    }

    fn publish_bounds_with(&self, manifest: &Manifest) {
        let compacted_to = manifest.compacted_end().max(self.removals.copied_compacted_to);
        self.shared
            .publish_compaction_bounds(CompactionBounds { removed_to: self.removals.end, compacted_to });
    }

    /// A replica that is elected before its copy is complete has inherited an offset beyond its end. Its own records lack nothing.
    pub(super) fn limit_removals_to_end(&mut self) {
        self.removals.end = self.removals.end.min(self.end_offset());
        self.removals.inherited = Offset::ZERO;
        self.inherit_compaction(Offset::ZERO);
    }
}
