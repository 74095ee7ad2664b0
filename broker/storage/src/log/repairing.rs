//! Tracks a log's damaged segments, and schedules their repair. `repair/` does the work.
//!
//! The owner reports read errors, fetches the frames that the log wants, and passes them in. A *round* tries each damaged segment once.
//! The owner starts the next round when it sees fit.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::ids::Offset;

use super::Log;
use super::schedule::state::DueJob;
use crate::error::ReadError;
use crate::jobs::{Job, JobKind};
use crate::manifest::{Manifest, SealedBounds, SegmentEntry, SegmentName};
use crate::recovery::{Corruption, KnownDamage};
use crate::removals::CompactionBounds;
use crate::repair::{
    DamagedSegment, Hole, InstallWork, RepairOutcome, RepairStep, Replacement, SegmentRepair, SourceState,
};

/// An event in the repair of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepairEvent {
    /// A segment has holes that were not known.
    Found {
        /// File name of the segment.
        segment: String,
        /// The offsets from its first hole to its last.
        offsets: Range<Offset>,
    },
    /// The frames that were passed in last cannot be used. The log wants the unproven frames before them again.
    Mismatch,
    /// A segment was replaced by one with fewer holes.
    Repaired {
        /// File name of the segment.
        segment: String,
        /// The bytes of frames that came from other replicas.
        fetched_bytes: u64,
    },
}

#[derive(Debug, Default)]
pub(super) struct RepairState {
    damaged: BTreeMap<SegmentName, Damage>,
    stage: Stage,
    pub(super) is_running: bool,
    /// The contents of the file `holes`; `None` if they are unknown.
    stored: Option<Vec<Range<Offset>>>,
    events: Vec<RepairEvent>,
}

#[derive(Debug, Default)]
struct Damage {
    holes: Vec<Hole>,
    /// Whether the segment was read since the last report of damage outside `holes`.
    is_checked: bool,
    /// Whether this round has dealt with the segment.
    is_tried: bool,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// The repair waits for frames, or has been given some.
    Filling(Box<SegmentRepair>, Option<(Vec<Bytes>, Option<SourceState>)>),
    /// The replacement waits for its turn among the maintenance jobs.
    Written(Box<Replacement>),
}

impl RepairState {
    /// Whether the log has no damage, and its file lists no holes.
    fn is_settled(&self) -> bool {
        self.stored.as_ref().is_some_and(Vec::is_empty) && !self.has_damage()
    }

    /// Whether a segment is known to be damaged, or is about to be checked.
    pub(super) fn has_damage(&self) -> bool {
        !self.damaged.is_empty()
    }

    pub(super) fn is_damaged(&self, segment: SegmentName) -> bool {
        self.damaged.contains_key(&segment)
    }
}

impl Log {
    /// Handles damage that a reader found: schedules a check of that segment, and its repair. The log goes on meanwhile. Returns `false`
    /// if the log does not repair such damage; call [`Log::mark_corrupt`] then.
    pub fn report_damage(&mut self, error: &ReadError) -> bool {
        let (file, position) = match error {
            ReadError::Corrupt { segment, position, .. } => (segment, *position),
            ReadError::Io { segment, .. } => (segment, 0),
            ReadError::OutOfRange { .. } | ReadError::NotResident => return false,
        };
        let Some((name, _)) = SegmentName::parse(file).filter(|_| self.options.repairs_holes) else {
            return false;
        };
        // Readers repeat their reports while they wait. An error about a whole file has position 0.
        let is_known = |hole: &Hole| position == 0 || (hole.bytes.start..=hole.bytes.end).contains(&position);
        if !self.repairs.damaged.get(&name).is_some_and(|damage| damage.holes.iter().any(is_known)) {
            self.check_segment(name);
        }
        true
    }

    /// Like [`Log::report_damage`], for damage that hides state on which appends depend. The log rejects appends and stores no state.
    /// Open it again after the repair.
    pub fn suspend_for_repair(&mut self, error: &ReadError) -> bool {
        let (segment, offset, position) = match error {
            ReadError::Corrupt { segment, offset, position, .. } => (segment.clone(), *offset, *position),
            ReadError::Io { segment, .. } => (segment.clone(), self.start_offset(), 0),
            ReadError::OutOfRange { .. } | ReadError::NotResident => return false,
        };
        let intact_from = self.end_offset();
        self.suspend(Corruption {
            offset,
            intact_from,
            reaches_end: false,
            segment,
            position,
            why: error.to_string(),
        })
    }

    /// Whether the log is corrupt only because of holes, and must be opened again once they are filled.
    pub fn awaits_repair(&self) -> bool {
        self.corruption.is_some() && !self.is_marked_corrupt
    }

    /// Whether a segment is known to be damaged, or is about to be checked.
    pub fn has_damaged_segments(&self) -> bool {
        self.repairs.has_damage()
    }

    /// The offsets in the log that are known to be unreadable, in order.
    pub fn holes(&self) -> Vec<Range<Offset>> {
        let (start, holes) = (self.start_offset(), self.repairs.damaged.values().flat_map(|it| &it.holes));
        holes
            .map(|hole| hole.offsets.start.max(start)..hole.offsets.end)
            .filter(|it| !it.is_empty())
            .collect()
    }

    /// The offsets whose frames the log waits for. Answer with [`Log::fill_hole`] or [`Log::skip_hole`].
    pub fn wanted_frames(&self) -> Option<Range<Offset>> {
        match &self.repairs.stage {
            Stage::Filling(repair, None) => repair.wanted(),
            _ => None,
        }
    }

    /// Passes in consecutive frames of another replica, from the start of [`Log::wanted_frames`] on. The next job checks them.
    ///
    /// With a `source`, they may be compacted differently than the lost ones. Pass it only if neither log has removed a tombstone or a
    /// marker that records of the other need, by [`Log::bounds_after_repair`].
    pub fn fill_hole(&mut self, frames: Vec<Bytes>, source: Option<SourceState>) {
        if let Stage::Filling(repair, given @ None) = &mut self.repairs.stage
            && repair.wanted().is_some()
        {
            *given = Some((frames, source));
        }
    }

    /// How far the log is compacted, with the frames that the running repair has accepted.
    pub fn bounds_after_repair(&self) -> CompactionBounds {
        let own = CompactionBounds { removed_to: self.removed_to(), compacted_to: self.compacted_to() };
        match &self.repairs.stage {
            Stage::Filling(repair, _) => own.combine(repair.compaction()),
            _ => own,
        }
    }

    /// Leaves the offsets of [`Log::wanted_frames`] for a later round.
    pub fn skip_hole(&mut self) {
        self.skip_hole_to(Offset::MAX);
    }

    /// Like [`Log::skip_hole`], for the offsets before `offset` only.
    pub fn skip_hole_to(&mut self, offset: Offset) {
        if let Stage::Filling(repair, None) = &mut self.repairs.stage {
            repair.skip_to(offset);
        }
    }

    /// Whether the log has nothing left to try in this round.
    pub fn is_repair_round_over(&self) -> bool {
        matches!(self.repairs.stage, Stage::Idle)
            && !self.repairs.is_running
            && self.maintenance.running != Some(JobKind::InstallRepair)
            && self.next_damaged_segment().is_none()
    }

    /// Starts another round for the segments that are still damaged.
    pub fn retry_repairs(&mut self) {
        self.repairs.damaged.values_mut().for_each(|damage| damage.is_tried = false);
        self.seal_if_damaged();
    }

    /// Starts no more repairs, so that the log can be closed soon.
    pub fn stop_repairs(&mut self) {
        self.options.repairs_holes = false;
    }

    /// Takes the events of the jobs that have completed since the last call.
    pub fn take_repair_events(&mut self) -> Vec<RepairEvent> {
        std::mem::take(&mut self.repairs.events)
    }

    /// Schedules the checks of a log that was just opened.
    pub(super) fn resume_repairs(&mut self, KnownDamage { stored, missing }: KnownDamage) {
        self.repairs.stored = stored.is_none().then(Vec::new);
        let segments = self.shared.segments();
        for hole in stored.unwrap_or_default() {
            let place = segments.partition_point(|segment| segment.end() <= hole.start);
            segments.get(place).into_iter().for_each(|segment| self.check_segment(segment.name()));
        }
        missing.into_iter().for_each(|name| self.check_segment(name));
        if let Some(corruption) = self.corruption.clone() {
            self.suspend(corruption);
        }
    }

    /// Makes the log corrupt until it is opened again, and schedules checks from the damage to the end, which the next open replays.
    pub(super) fn suspend(&mut self, corruption: Corruption) -> bool {
        let Some((first, _)) = SegmentName::parse(&corruption.segment).filter(|_| self.options.repairs_holes)
        else {
            return false;
        };
        self.corruption.get_or_insert(corruption);
        for segment in self.shared.segments().iter().filter(|segment| segment.name() >= first) {
            self.check_segment(segment.name());
        }
        true
    }

    pub(super) fn check_segment(&mut self, name: SegmentName) {
        if self.options.repairs_holes && self.place_of(name).is_some() {
            let damage = self.repairs.damaged.entry(name).or_default();
            (damage.is_checked, damage.is_tried) = (false, false);
            self.seal_if_damaged();
        }
    }

    /// Forgets the damage of segments that have left the log. A segment that was cut is checked again.
    pub(super) fn forget_deleted_damage(&mut self) {
        let mut damaged = std::mem::take(&mut self.repairs.damaged);
        damaged.retain(|name, damage| {
            let Some(place) = self.place_of(*name) else { return false };
            let end = self.manifest.segments[place].sealed.map_or(Offset::MAX, |sealed| sealed.end_offset);
            if damage.holes.last().is_some_and(|hole| hole.offsets.end > end) {
                *damage = Damage::default();
            }
            end > self.start_offset()
        });
        self.repairs.damaged = damaged;
    }

    /// Returns the next step of a repair, other than the replacement of a segment.
    pub(super) fn next_repair_job(&mut self) -> Option<Job> {
        // The repair of a corrupt log reads the active segment's file.
        let awaits_write = self.flush.deferred.is_some() && self.is_corrupt() && !self.is_poisoned();
        if self.repairs.is_running || self.maintenance.running == Some(JobKind::InstallRepair) || awaits_write
        {
            return None;
        }
        // Every write of an intact log gets here twice.
        if matches!(self.repairs.stage, Stage::Idle) && self.repairs.is_settled() {
            return None;
        }
        let step = self.discard_step().or_else(|| self.store_step()).or_else(|| self.repair_step())?;
        self.repairs.is_running = true;
        Some(Job::repair(step))
    }

    pub(super) fn on_repair_step(&mut self, result: io::Result<RepairOutcome>) {
        self.repairs.is_running = false;
        match result {
            Ok(RepairOutcome::Found(target, holes)) => self.on_holes_found(&target, holes),
            Ok(RepairOutcome::Filled { repair, is_mismatch }) => {
                self.repairs.events.extend(is_mismatch.then_some(RepairEvent::Mismatch));
                if repair.needs_next_sealed {
                    self.seal_active();
                }
                self.repairs.stage = Stage::Filling(repair, None);
            }
            Ok(RepairOutcome::Written(replacement)) => {
                // Raised before the segment changes, so that a leader can make its followers join again in time.
                self.removals.raise(replacement.compaction.unwrap_or_default().removed_to);
                self.repairs.stage = Stage::Written(replacement);
                self.request_checkpoint_for_repair();
            }
            Ok(RepairOutcome::Done) => {}
            // The log's own files are unchanged.
            Err(error) => tracing::warn!(log = %self.shared.dir.display(), %error, "a repair is postponed"),
        }
    }

    /// Schedules the checkpoint that a written replacement waits for, once its frames are synced.
    pub(super) fn request_checkpoint_for_repair(&mut self) {
        if matches!(&self.repairs.stage, Stage::Written(replacement) if self.is_ready_for_checkpoint(replacement))
        {
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
    }

    /// Returns the job that puts a written replacement into the log. A compaction would change the list of segments meanwhile.
    pub(super) fn install_work(&mut self) -> Option<InstallWork> {
        let Stage::Written(replacement) = &self.repairs.stage else { return None };
        let old = replacement.target.segment.name();
        let is_ready = replacement.replaced().all(|it| self.is_current(it))
            && !self.compacting.is_busy()
            && !self.awaits_checkpoint(replacement);
        let place = self.place_of(old).filter(|_| is_ready)?;
        let Stage::Written(replacement) = std::mem::take(&mut self.repairs.stage) else { return None };
        let (mut manifest, mut name) = (self.manifest.clone(), old);
        if replacement.is_changed {
            name = SegmentName { base_offset: replacement.base_offset, serial: manifest.next_serial };
            manifest.next_serial += 1;
        }
        let last = place + replacement.replaced().count() - 1;
        let entry = manifest.segments[last];
        let sealed = entry
            .sealed
            .map(|sealed| SealedBounds { last_append_time: sealed.last_append_time, ..replacement.bounds });
        manifest.segments.splice(place..=last, [SegmentEntry { name, sealed, ..entry }]);
        if let Some(effect) = replacement.compaction {
            self.apply_substitutes(effect, &mut manifest);
            // The substitutes may have records that the runs lack.
            self.key_indexing.retire_index();
        }
        Some(InstallWork {
            synced_end: self.outdates_checkpoint(&replacement).then_some(self.maintenance.checkpoint.offset),
            replacement,
            place,
            name,
            removals: self.removals.start_store(&manifest, self.durable.next_offset),
            manifest: (manifest != self.manifest).then_some(manifest),
        })
    }

    pub(super) fn on_replaced(
        &mut self,
        replacement: Replacement,
        name: SegmentName,
        manifest: Option<Manifest>,
    ) {
        let Replacement { target, holes, fetched_bytes, compaction, .. } = replacement;
        manifest.into_iter().for_each(|manifest| self.on_manifest_stored(manifest));
        if compaction.is_some() && self.manifest.is_transactional {
            self.shared.transactions.lock().mark_complete_from(self.manifest.compacted_end());
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
        self.repairs.damaged.remove(&target.segment.name());
        if !holes.is_empty() {
            self.repairs.damaged.insert(name, Damage { holes, is_checked: true, is_tried: true });
        }
        self.repairs
            .events
            .push(RepairEvent::Repaired { segment: target.segment.file_name(), fetched_bytes });
    }

    /// Removes the files of an unfinished repair before the log closes.
    pub(super) fn discard_repair(&mut self) {
        self.stop_repairs();
        let _ = self.discard_step().map(RepairStep::run);
    }

    /// Whether the checkpoint, or one that is written now, may name a position that the replacement changes.
    fn outdates_checkpoint(&self, replacement: &Replacement) -> bool {
        let is_passed = replacement.bounds.end_offset <= self.maintenance.checkpoint.offset;
        replacement.is_changed && !(is_passed && replacement.replaced().all(|it| it.is_sealed))
    }

    /// A corrupt log writes no checkpoint. Its next open reads all segments if the old one does not fit.
    fn awaits_checkpoint(&self, replacement: &Replacement) -> bool {
        self.outdates_checkpoint(replacement) && !self.is_corrupt()
    }

    fn is_ready_for_checkpoint(&self, replacement: &Replacement) -> bool {
        self.awaits_checkpoint(replacement) && replacement.bounds.end_offset <= self.durable.next_offset
    }

    /// Whether the checkpoint for a replacement has failed.
    fn has_missed_checkpoint(&self, replacement: &Replacement) -> bool {
        self.is_ready_for_checkpoint(replacement)
            && self.maintenance.running.is_none()
            && !self.maintenance.due.contains(DueJob::Checkpoint)
    }

    /// A segment is replaced only once it is sealed, because appends would go to the old file.
    fn seal_if_damaged(&mut self) {
        if self.active.as_ref().is_some_and(|active| self.repairs.is_damaged(active.segment.name())) {
            self.seal_active();
        }
    }

    fn place_of(&self, name: SegmentName) -> Option<usize> {
        let first = self.manifest.segments.partition_point(|entry| entry.name.base_offset < name.base_offset);
        let mut same_base =
            self.manifest.segments[first..].iter().take_while(|it| it.name.base_offset == name.base_offset);
        Some(first + same_base.position(|entry| entry.name == name)?)
    }

    /// Whether repairs may go on, and the segment is in the log as it was when its repair began.
    fn is_current(&self, target: &DamagedSegment) -> bool {
        let place = self.place_of(target.segment.name()).filter(|_| self.may_repair());
        place.is_some_and(|place| {
            self.shared.segments().get(place).is_some_and(|it| Arc::ptr_eq(it, &target.segment))
        })
    }

    fn may_repair(&self) -> bool {
        self.options.repairs_holes && !self.is_truncating() && !self.is_poisoned()
    }

    /// Later segments come first, because the frame behind a hole proves the hole's frames.
    fn next_damaged_segment(&self) -> Option<(SegmentName, usize)> {
        let untried = self.repairs.damaged.iter().rev().filter(|(_, damage)| !damage.is_tried);
        let mut listed = untried.filter_map(|(name, _)| Some((*name, self.place_of(*name)?)));
        listed.find(|(_, place)| self.manifest.segments[*place].sealed.is_some() || self.is_corrupt())
    }

    fn discard_step(&mut self) -> Option<RepairStep> {
        let (target, is_usable) = match &self.repairs.stage {
            Stage::Idle => return None,
            Stage::Filling(repair, _) => (&repair.target, self.is_current(&repair.target)),
            Stage::Written(it) => {
                (&it.target, it.replaced().all(|old| self.is_current(old)) && !self.has_missed_checkpoint(it))
            }
        };
        let step = (!is_usable).then(|| RepairStep::Discard(target.clone()))?;
        self.repairs.stage = Stage::Idle;
        Some(step)
    }

    /// Stores the holes once every reported segment is checked. A failure is not retried, because reading finds them again.
    fn store_step(&mut self) -> Option<RepairStep> {
        if self.repairs.is_settled()
            || !self.may_repair()
            || self.repairs.damaged.values().any(|damage| !damage.is_checked)
        {
            return None;
        }
        let holes = self.holes();
        let has_changed = self.repairs.stored.replace(holes.clone()).as_ref() != Some(&holes);
        has_changed.then(|| RepairStep::StoreHoles(Arc::clone(&self.shared), holes))
    }

    fn repair_step(&mut self) -> Option<RepairStep> {
        if matches!(self.repairs.stage, Stage::Idle) && self.may_repair() {
            let (name, place) = self.next_damaged_segment()?;
            let target = self.damaged_segment(name, place)?;
            let next =
                self.manifest.segments.get(place + 1).and_then(|it| self.damaged_segment(it.name, place + 1));
            let next = next.filter(|next| next.bounds.len > 0 && (next.is_sealed || self.is_corrupt()));
            let damage = self.repairs.damaged.get_mut(&name)?;
            damage.is_tried = true;
            if !damage.is_checked {
                return Some(RepairStep::FindHoles(target));
            }
            self.repairs.stage =
                Stage::Filling(Box::new(SegmentRepair::new(target, next, damage.holes.clone())), None);
        }
        match std::mem::take(&mut self.repairs.stage) {
            Stage::Filling(repair, Some((frames, source))) => Some(RepairStep::Fill(repair, frames, source)),
            Stage::Filling(repair, None) if repair.wanted().is_none() => Some(RepairStep::Finish(repair)),
            waiting => {
                self.repairs.stage = waiting;
                None
            }
        }
    }

    /// `None` while a running job has changed the segments, and its result has not changed the manifest yet.
    fn damaged_segment(&self, name: SegmentName, place: usize) -> Option<DamagedSegment> {
        let segment = Arc::clone(self.shared.segments().get(place).filter(|segment| segment.name() == name)?);
        let sealed = self.manifest.segments[place].sealed;
        let bounds = sealed.unwrap_or_else(|| segment.sealed_bounds());
        Some(DamagedSegment {
            shared: Arc::clone(&self.shared),
            segment,
            bounds,
            is_sealed: sealed.is_some(),
            end_chain: self.known_chain().filter(|_| bounds.end_offset == self.end_offset()),
            log_start: self.start_offset(),
            may_be_compacted: self.manifest.compacted.is_some(),
        })
    }

    fn on_holes_found(&mut self, target: &DamagedSegment, holes: Vec<Hole>) {
        let name = target.segment.name();
        let is_current = self.is_current(target);
        let Some(damage) = self.repairs.damaged.get_mut(&name) else { return };
        damage.is_tried = false;
        if !is_current {
            return;
        }
        let Some((first, last)) =
            holes.first().zip(holes.last()).filter(|_| target.bounds.end_offset > target.log_start)
        else {
            self.repairs.damaged.remove(&name);
            return;
        };
        let offsets = first.offsets.start..last.offsets.end;
        if damage.holes != holes {
            self.repairs
                .events
                .push(RepairEvent::Found { segment: target.segment.file_name(), offsets: offsets.clone() });
        }
        *damage = Damage { holes, is_checked: true, is_tried: false };
        // The frame behind the last hole is in the next segment, and the same damage may reach into it.
        let next = self.place_of(name).and_then(|place| self.manifest.segments.get(place + 1));
        if let Some(next) = next.filter(|next| next.sealed.is_some() && offsets.end == next.name.base_offset)
            && !self.repairs.is_damaged(next.name)
        {
            self.check_segment(next.name);
        }
    }
}
