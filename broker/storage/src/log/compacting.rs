//! Schedules compactions, merges and splits, and tracks the running one. `jobs/compact/` does the copying.

use std::ops::Range;
use std::sync::Arc;

use quire_protocol::ids::{Offset, Timestamp};
use quire_protocol::limits;

use super::schedule::JobEffects;
use super::schedule::state::DueJob;
use super::{Log, MergeSettings, Split, SplitSettings};
use crate::error::ReadError;
use crate::jobs::{
    Compaction, CompactionOutput, Failure, FailureKind, HeldForRepairs, Job, Plan, SourceSegment, StepError,
    StepOutcome, SwapWork,
};
use crate::manifest::{CompactionProgress, SegmentEntry, SegmentName};
use crate::recovery::DirectoryState;
use crate::segment::{Extent, Segment};

/// How a log is compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionSettings {
    /// The dirty ratio at which compaction starts, in millionths (`min.cleanable.dirty.ratio`).
    pub dirty_millionths_min: u32,
    /// Records younger than this (ms) are not compacted.
    pub lag_ms_min: u64,
    /// Records older than this (ms) are compacted whatever the dirty ratio, which may seal their segment.
    pub lag_ms_max: Option<u64>,
    /// How long a tombstone is kept after compaction first passes it (ms).
    pub delete_retention_ms: u64,
    /// The maximum number of keys in the offset map, at about 25 bytes each.
    pub keys_max: usize,
    /// The longest span of append times (ms) in one output segment, so that time-based retention can still
    /// delete old records. `None` without such retention.
    pub span_ms_max: Option<u64>,
    /// Records from this offset on are neither removed nor replace others.
    pub end: Offset,
}

impl Default for CompactionSettings {
    fn default() -> CompactionSettings {
        CompactionSettings {
            dirty_millionths_min: 500_000,
            lag_ms_min: 0,
            lag_ms_max: None,
            delete_retention_ms: 24 * 3600 * 1000,
            keys_max: limits::COMPACTION_KEYS_MAX,
            span_ms_max: None,
            end: Offset::MAX,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct CompactionState {
    pub(super) is_running: bool,
    /// The compaction in progress must be abandoned.
    is_cancelled: bool,
    /// The copy that is due, with the settings at the time of the decision.
    wanted: Option<RewriteKind>,
    /// The copy leaves its frames unchanged, as a merge or a split does.
    pub(super) is_merge: bool,
    pub(super) last_split: Option<Split>,
    /// Segments that left the manifest and whose files still exist.
    replaced: Vec<SegmentName>,
    decided_at: Timestamp,
    /// After a full disk, no copy starts before this time.
    postponed_until: Option<Timestamp>,
    /// The compaction in progress, between two steps.
    compaction: Option<Box<Compaction>>,
    /// Output segments that are not in the manifest yet.
    written: Option<Box<CompactionOutput>>,
    /// Tombstones below this offset may be removed.
    tombstones_to: Offset,
    /// Every replica has compacted its log up to this offset.
    markers_to: Offset,
    /// The other in-sync replicas have compacted their logs up to this offset; `None` if tombstones do not wait for that.
    tombstones_held_from: Option<Offset>,
    /// The tombstones and markers that the last compaction kept for other replicas.
    held: HeldForRepairs,
    /// The last compaction kept expired markers, because `markers_to` was too low.
    has_waiting_markers: bool,
    /// The leader has removed tombstones since this log last checked for expired ones.
    is_behind_leader: bool,
    /// The offset up to which the leader has removed tombstones.
    leader_removed_to: Offset,
    /// The end of the last batch whose tombstones were removed since the log was opened.
    tombstones_gone_to: Offset,
    /// The read error that ended a compaction or a step of the key index.
    pub(super) damage: Option<ReadError>,
}

impl CompactionState {
    /// Whether a compaction or merge has started and is not cleaned up yet.
    pub(super) fn is_busy(&self) -> bool {
        self.is_running || self.compaction.is_some() || self.written.is_some() || !self.replaced.is_empty()
    }
}

#[derive(Debug, Clone, Copy)]
enum RewriteKind {
    Compaction(CompactionSettings),
    Merge(MergeSettings),
    Split(SplitSettings),
}

/// The leading sealed segments that may be compacted.
struct EligibleSegments {
    count: usize,
    /// How many of the eligible segments were compacted before.
    compacted: usize,
    compacted_bytes: u64,
    dirty_bytes: u64,
}

impl Log {
    /// Schedules a compaction if the dirty ratio or the maximum lag is reached, or tombstones have expired.
    /// Compaction keeps the last committed record of each key and all committed records without a key. It reads only sealed
    /// segments below the high watermark, and never the newest. An active segment that is old or holds most
    /// of the dirty bytes is sealed now and compacted next time.
    ///
    /// Retention pauses meanwhile. Compaction needs disk space for a copy of its input, and is otherwise
    /// postponed for [`limits::COMPACTION_RETRY_INTERVAL`]. Call this periodically.
    pub fn compact(&mut self, now: Timestamp, settings: &CompactionSettings) {
        if !self.may_start_rewrite(now) {
            return;
        }
        let eligible = self.eligible_segments(now, settings);
        if self.should_seal_active(now, settings, &eligible) {
            self.seal_active();
        }
        let dirty = eligible.dirty_bytes;
        let have_all_compacted = self.compaction_to_report() <= self.compacting.markers_to;
        let held = self.compacting.held;
        let removable =
            dirty + if have_all_compacted { held.marker_bytes.min(eligible.compacted_bytes) } else { 0 };
        let is_dirty = removable > 0
            && u128::from(removable) * 1_000_000
                >= u128::from(dirty + eligible.compacted_bytes) * u128::from(settings.dirty_millionths_min);
        let is_overdue = eligible.compacted < eligible.count
            && dirty > 0
            && is_older(self.dirty_since(eligible.compacted), now, settings.lag_ms_max);
        // A replica that was out of sync cannot exchange compacted frames with the others until it has passed their removals.
        let is_lagging = dirty > 0
            && self.options.repairs_holes
            && self.compacted_to() < self.compacting.leader_removed_to;
        let has_expired = eligible.count > 0
            && held.first_tombstone.is_none_or(|end| end <= self.tombstones_held_from())
            && self.next_delete_horizon().is_some_and(|at| at <= now)
            && (std::mem::take(&mut self.compacting.is_behind_leader)
                || self.manifest.segments[eligible.count - 1]
                    .sealed
                    .is_some_and(|sealed| sealed.end_offset <= self.compacting.tombstones_to));
        let are_markers_released =
            eligible.count > 0 && self.compacting.has_waiting_markers && have_all_compacted;
        if is_dirty || is_overdue || is_lagging || has_expired || are_markers_released {
            self.schedule_rewrite(RewriteKind::Compaction(*settings), eligible.count, now);
        }
    }

    /// Schedules merging small old segments into one, if that is due. Frames are copied unchanged; otherwise
    /// a merge works like [`Log::compact`].
    pub fn merge(&mut self, now: Timestamp, settings: &MergeSettings) {
        let settled = self.count_sealed_below(self.last_stable_offset().min(self.durable.next_offset));
        if self.may_start_rewrite(now) && settings.choose_segments(&self.manifest, settled, now).is_some() {
            self.schedule_rewrite(RewriteKind::Merge(*settings), settled, now);
        }
    }

    /// Schedules splitting the oldest segment, if it keeps records long after their retention has ended. A split works like
    /// [`Log::merge`]. Returns whether it was scheduled.
    pub fn split(&mut self, now: Timestamp, settings: &SplitSettings) -> bool {
        let settled = self.count_sealed_below(self.last_stable_offset().min(self.durable.next_offset));
        let is_due = self.may_start_rewrite(now) && self.due_split(settings, settled).is_some();
        if is_due {
            self.schedule_rewrite(RewriteKind::Split(*settings), 1, now);
        }
        is_due
    }

    fn may_start_rewrite(&self, now: Timestamp) -> bool {
        let is_damaged = self.is_corrupt() || self.repairs.has_damage();
        !(self.is_poisoned() || is_damaged || self.is_truncating() || self.is_compacting())
            && self.compacting.postponed_until.is_none_or(|until| until <= now)
    }

    /// Schedules a copy of segments among the first `count`.
    fn schedule_rewrite(&mut self, wanted: RewriteKind, count: usize, now: Timestamp) {
        self.compacting.wanted = Some(wanted);
        self.compacting.is_merge = matches!(wanted, RewriteKind::Merge(_) | RewriteKind::Split(_));
        self.compacting.decided_at = now;
        self.compacting.postponed_until = None;
        let last = self.manifest.segments[count - 1].sealed;
        // The checkpoint removes the clean marker first, as a clean open would not delete output files.
        if self.maintenance.directory == DirectoryState::MarkedClean
            || last.is_some_and(|sealed| sealed.end_offset > self.compactable_end())
        {
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
    }

    /// How many segments end at or before `end`. The last one does not count, because the log continues from it.
    fn count_sealed_below(&self, end: Offset) -> usize {
        self.manifest.segments.partition_point(|next| next.name.base_offset <= end).saturating_sub(1)
    }

    /// Allows removing expired tombstones and unneeded commit markers below `offset`. Pass the lowest durable end of all replicas, in
    /// sync or not, or zero if unknown. A replica that missed a tombstone would keep the deleted value
    /// forever and serve it as leader. The offset starts at zero; report every change, decreases included.
    pub fn allow_tombstone_removal(&mut self, offset: Offset) {
        self.compacting.tombstones_to = offset;
    }

    /// Like [`Log::allow_tombstone_removal`], for a follower whose leader has removed tombstones up to `offset`.
    /// Each increase allows one compaction, even if nothing is dirty.
    pub fn follow_tombstone_removal(&mut self, offset: Offset) {
        self.compacting.is_behind_leader |= offset > self.compacting.tombstones_to;
        self.compacting.leader_removed_to = offset;
        self.allow_tombstone_removal(offset);
        self.hold_tombstones_from(None);
    }

    /// Makes a leader keep the tombstones from `offset` on. Pass the lowest [`Log::compaction_to_report`] of the other in-sync replicas:
    /// one that still has a deleted value needs the tombstone if it loses its own copy.
    pub fn hold_tombstones_from(&mut self, offset: Option<Offset>) {
        self.compacting.tombstones_held_from = offset;
    }

    fn tombstones_held_from(&self) -> Offset {
        self.compacting.tombstones_held_from.unwrap_or(Offset::MAX)
    }

    /// Allows removing the expired markers whose records compaction has removed below `offset`. Pass the lowest
    /// [`Log::compaction_to_report`] of all replicas, or zero if unknown.
    pub fn allow_marker_removal(&mut self, offset: Offset) {
        self.compacting.markers_to = offset;
    }

    /// How far this replica has compacted its log. Zero without transactions and repairs, because no removal waits for the report then.
    pub fn compaction_to_report(&self) -> Offset {
        let is_needed = self.manifest.is_transactional || self.options.repairs_holes;
        if is_needed { self.manifest.compacted_end() } else { Offset::ZERO }
    }

    /// The offset up to which tombstones were removed since the log was opened.
    pub fn tombstones_removed_to(&self) -> Offset {
        self.compacting.tombstones_gone_to
    }

    /// The earliest time from which one of the remaining tombstones or markers may be removed.
    fn next_delete_horizon(&self) -> Option<Timestamp> {
        self.manifest.compacted.and_then(|compacted| compacted.next_horizon)
    }

    /// The end of the range that may be compacted. Recovery must never start in that range or find its high
    /// watermark there: it could fall into a gap, ahead of the records that replaced ones already read. Nor may
    /// it replay transactions from there, because it could miss a marker that compaction has removed.
    fn compactable_end(&self) -> Offset {
        let stored = &self.maintenance.checkpoint;
        let end = stored.offset.min(stored.high_watermark);
        if self.manifest.is_transactional { end.min(stored.stable_offset) } else { end }
    }

    /// Whether a compaction or a merge is due or running.
    pub fn is_compacting(&self) -> bool {
        self.compacting.wanted.is_some() || self.compacting.is_busy()
    }

    /// Cancels a due or running compaction. The next jobs remove its output, and the log stays unchanged.
    pub fn cancel_compaction(&mut self) {
        self.compacting.wanted = None;
        self.compacting.is_cancelled = self.compacting.is_busy();
    }

    /// Cancels a due or running compaction for lack of disk space, and delays the next one.
    pub(super) fn postpone_compaction(&mut self) {
        if self.is_compacting() {
            self.delay_next_compaction();
        }
        self.cancel_compaction();
    }

    fn delay_next_compaction(&mut self) {
        let wait_ms = limits::COMPACTION_RETRY_INTERVAL.as_millis() as i64;
        self.compacting.postponed_until =
            Some(Timestamp(self.compacting.decided_at.0.saturating_add(wait_ms)));
    }

    /// Takes the read error of compaction or of the key index, if any. Handle it like a reader's.
    pub fn take_compaction_error(&mut self) -> Option<ReadError> {
        self.compacting.damage.take()
    }

    fn eligible_segments(&self, now: Timestamp, settings: &CompactionSettings) -> EligibleSegments {
        let committed = self.last_stable_offset().min(self.durable.next_offset).min(settings.end);
        let entries = &self.manifest.segments;
        let mut eligible = EligibleSegments { count: 0, compacted: 0, compacted_bytes: 0, dirty_bytes: 0 };
        let mut dirty_bytes = 0;
        // The last segment is excluded, because the log continues from it.
        for (at, entry) in entries.iter().take(entries.len().saturating_sub(1)).enumerate() {
            let Some(sealed) = entry.sealed else { break };
            let is_settled = sealed.end_offset <= committed
                && !is_younger(sealed.last_append_time, now, settings.lag_ms_min);
            if !is_settled {
                break;
            }
            if entry.is_compacted && eligible.compacted == at {
                eligible.compacted = at + 1;
                eligible.compacted_bytes += sealed.len;
            } else {
                dirty_bytes += sealed.len;
            }
            // Trailing empty segments wait for the next compaction.
            if sealed.len > 0 {
                (eligible.count, eligible.dirty_bytes) = (at + 1, dirty_bytes);
            }
        }
        eligible.compacted = eligible.compacted.min(eligible.count);
        eligible
    }

    /// Returns the first append time from this segment on. It is known for segments written since the log was
    /// opened, and for the first dirty one then. Otherwise the previous one's last is a lower bound.
    fn dirty_since(&self, segment: usize) -> Option<Timestamp> {
        let segments = self.shared.segments();
        let first = segments.get(segment..)?.iter().find(|segment| !segment.is_empty());
        let before = || self.manifest.segments[segment.saturating_sub(1)].sealed;
        first
            .and_then(|first| first.first_append_time())
            .or_else(|| before().map(|before| before.last_append_time))
    }

    /// Whether to seal the active segment early, so that a quiet log is compacted before it fills one.
    fn should_seal_active(
        &self,
        now: Timestamp,
        settings: &CompactionSettings,
        eligible: &EligibleSegments,
    ) -> bool {
        // A truncation has sealed the last segment, and only a roll makes it eligible.
        let Some(active) = &self.active else { return true };
        if active.segment.base_offset() > settings.end {
            // The previous segment still waits.
            return false;
        }
        let len = active.segment.position();
        let is_large = len >= limits::COMPACTION_SEAL_BYTES_MIN.min(active.segment.size_limit() / 2)
            && len >= eligible.compacted_bytes + eligible.dirty_bytes;
        len > 0 && (is_large || is_older(active.segment.first_append_time(), now, settings.lag_ms_max))
    }

    /// Returns the next step of a due or running compaction.
    pub(super) fn next_compaction(&mut self) -> Option<Job> {
        if self.compacting.is_running {
            return None;
        }
        if let Some(job) = self.remove_replaced_job() {
            self.compacting.is_running = true;
            return Some(job);
        }
        if std::mem::take(&mut self.compacting.is_cancelled) {
            let job = self.compaction_cleanup_job();
            self.compacting.is_running |= job.is_some();
            return job;
        }
        if self.compacting.compaction.is_none() {
            self.compacting.compaction = self.plan_rewrite().map(|plan| Box::new(Compaction::new(plan)));
        }
        let compaction = self.compacting.compaction.as_mut()?;
        if compaction.needs_segment_serial() {
            // A running maintenance job returns its own copy of the manifest, which would undo this serial.
            // The segment limit is checked only at the swap, because compaction reduces the count.
            if self.maintenance.running.is_some() || !self.manifest.has_free_serial() {
                return None;
            }
            compaction.set_segment_serial(self.manifest.next_serial);
            self.manifest.next_serial += 1;
        }
        self.compacting.is_running = true;
        self.compacting.compaction.take().map(Job::compact)
    }

    fn remove_replaced_job(&mut self) -> Option<Job> {
        let replaced = std::mem::take(&mut self.compacting.replaced);
        (!replaced.is_empty()).then(|| Job::remove_segments(self.job_context(), replaced))
    }

    /// Records the segments that the compacted ones have replaced in the manifest.
    pub(super) fn on_segments_swapped(&mut self, replaced: Vec<SegmentName>) {
        self.compacting.replaced = replaced;
        self.forget_aborted_before(self.manifest.compacted_end());
    }

    fn compaction_cleanup_job(&mut self) -> Option<Job> {
        if let Some(written) = self.compacting.written.take() {
            let names = written.entries.iter().map(|entry| entry.name).collect();
            return Some(Job::remove_segments(self.job_context(), names));
        }
        self.compacting.compaction.take().map(Job::cancel_compaction)
    }

    /// Plans the due copy, once a checkpoint covers its segments.
    fn plan_rewrite(&mut self) -> Option<Plan> {
        let (now, wanted) = (self.compacting.decided_at, self.compacting.wanted?);
        // Segments that retention is about to delete are not copied.
        let is_early =
            self.maintenance.due.contains(DueJob::Checkpoint) || self.maintenance.due.deletion.is_some();
        if self.maintenance.running.is_some() || is_early || self.compacting.written.is_some() {
            return None;
        }
        self.compacting.wanted = None;
        if self.maintenance.directory == DirectoryState::MarkedClean {
            return None;
        }
        match wanted {
            RewriteKind::Compaction(settings) => self.plan_compaction(now, &settings),
            RewriteKind::Merge(settings) => {
                let run = settings.choose_segments(
                    &self.manifest,
                    self.count_sealed_below(self.compactable_end()),
                    now,
                )?;
                Some(self.plan_copy(now, run, None))
            }
            RewriteKind::Split(settings) => {
                let split = self.due_split(&settings, self.count_sealed_below(self.compactable_end()))?;
                Some(self.plan_copy(now, 0..1, Some(split)))
            }
        }
    }

    /// Plans a merge of the segments in `run`, or their split.
    fn plan_copy(&self, now: Timestamp, run: Range<usize>, split: Option<Split>) -> Plan {
        Plan {
            shared: Arc::clone(&self.shared),
            floor: self.options.floor.clone(),
            is_merge: true,
            split,
            compacted: if self.manifest.segments[run.start].is_compacted { run.len() } else { 0 },
            sources: self.source_segments(run),
            log_start: self.start_offset(),
            tombstones_to: Offset::ZERO,
            markers_to: Offset::ZERO,
            tombstones_held_from: Offset::ZERO,
            holds_commit_markers: true,
            now,
            delete_retention_ms: i64::MAX,
            keys_max: 0,
            segment_bytes: limits::SEGMENT_BYTES_MAX,
            span_ms_max: None,
            index_interval: self.options.index_interval_bytes,
        }
    }

    fn source_segments(&self, range: Range<usize>) -> Vec<SourceSegment> {
        let source = |(entry, segment): (&SegmentEntry, &Arc<Segment>)| {
            assert_eq!(entry.name, segment.name(), "readers see what the manifest lists");
            Some(SourceSegment { segment: Arc::clone(segment), sealed: entry.sealed? })
        };
        self.manifest.segments[range.clone()]
            .iter()
            .zip(&self.shared.segments()[range])
            .map_while(source)
            .collect()
    }

    fn plan_compaction(&self, now: Timestamp, settings: &CompactionSettings) -> Option<Plan> {
        let eligible = self.eligible_segments(now, settings);
        let entries = &self.manifest.segments;
        let end = self.compactable_end();
        let is_covered = |entry: &SegmentEntry| {
            entry.sealed.is_some_and(|sealed| sealed.end_offset <= end && sealed.len > 0)
        };
        let count = entries[..eligible.count].iter().rposition(is_covered).map_or(0, |last| last + 1);
        let sources = self.source_segments(0..count);
        (!sources.is_empty()).then(|| Plan {
            shared: Arc::clone(&self.shared),
            floor: self.options.floor.clone(),
            is_merge: false,
            split: None,
            compacted: eligible.compacted.min(sources.len()),
            sources,
            log_start: self.start_offset(),
            tombstones_to: self.compacting.tombstones_to,
            markers_to: self.compacting.markers_to,
            tombstones_held_from: self.tombstones_held_from(),
            holds_commit_markers: self.options.repairs_holes,
            now,
            delete_retention_ms: i64::try_from(settings.delete_retention_ms).unwrap_or(i64::MAX),
            keys_max: settings.keys_max,
            segment_bytes: self.options.segment_bytes,
            span_ms_max: settings.span_ms_max,
            index_interval: self.options.index_interval_bytes,
        })
    }

    pub(super) fn on_compaction_step(&mut self, result: Result<StepOutcome, StepError>) -> JobEffects {
        self.compacting.is_running = false;
        match result {
            Ok(StepOutcome::Again(compaction)) => self.compacting.compaction = Some(compaction),
            Ok(StepOutcome::Written(written)) => self.compacting.written = Some(written),
            Ok(StepOutcome::Finished) => {}
            Err(StepError::Unreadable(error)) => self.compacting.damage = Some(error),
            Err(StepError::Failed(Failure { operation, error, kind: FailureKind::Fatal })) => {
                let reason = self.poison(operation, &error);
                return JobEffects { poisoned: Some((*reason).clone()), ..JobEffects::default() };
            }
            Err(StepError::Failed(Failure { operation, error, .. })) => {
                tracing::warn!(log = %self.shared.dir.display(), operation, %error, "compacting or merging is postponed");
                self.delay_next_compaction();
            }
        }
        self.compacting.is_cancelled &= self.compacting.is_busy();
        JobEffects::default()
    }

    /// Returns the job that puts the output segments into the manifest, if their sources are still there.
    pub(super) fn swap_work(&mut self) -> Option<SwapWork> {
        if self.compacting.is_cancelled {
            return None;
        }
        let written = self.compacting.written.take()?;
        let count = written.sources.len();
        let names = self.manifest.segments.iter().map(|entry| entry.name);
        let first = names.clone().position(|name| name == written.sources[0]).unwrap_or(0);
        let is_unchanged = names.skip(first).take(count).eq(written.sources.iter().copied());
        let after =
            self.manifest.segments.len() - count.min(self.manifest.segments.len()) + written.entries.len();
        // The limits may have decreased meanwhile, because a replica was added or lost records.
        let is_early = written.tombstones_gone_to > self.compacting.tombstones_to
            || written.removed_to > self.compacting.tombstones_to.max(self.compacting.markers_to);
        if !is_unchanged || is_early || after > limits::SEGMENTS_MAX {
            self.compacting.written = Some(written);
            self.compacting.is_cancelled = true;
            return None;
        }
        self.compacting.tombstones_gone_to = self.tombstones_removed_to().max(written.tombstones_gone_to);
        self.compacting.last_split = written.split.or(self.compacting.last_split);
        if written.dropped.is_some() {
            // The checkpoint stores the highest timestamp of the dropped frames.
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
        let mut manifest = self.manifest.clone();
        if !written.is_merge {
            self.compacting.has_waiting_markers = written.has_waiting_markers;
            self.compacting.held = written.held;
            // Compacted segments after the sources were not read this time, so their horizon still counts.
            let is_all = manifest.segments.get(count).is_none_or(|next| !next.is_compacted);
            let before = self.next_delete_horizon().filter(|_| !is_all);
            let next_horizon = written.next_horizon.into_iter().chain(before).min();
            manifest.compacted = Some(CompactionProgress { next_horizon });
        }
        manifest.segments.splice(first..first + count, written.entries.iter().copied());
        self.removals.raise(written.removed_to);
        let removals = self.removals.start_store(&manifest, self.durable.next_offset);
        let (size_limit, interval) = (self.options.segment_bytes, self.options.index_interval_bytes);
        let segment = |(entry, first_append_time): (&SegmentEntry, &Timestamp)| {
            let extent = Extent::of(&entry.sealed.expect("it was written to its end"));
            let limit = size_limit.max(extent.position);
            let segment = Segment::for_existing_file(entry.name, limit, interval, extent, None);
            segment.set_first_append_time(*first_append_time);
            segment.inherit_spans(&self.shared.segments()[first..first + count]);
            if written.split.is_some() {
                segment.inherit_age_as_part(&self.shared.segments()[first]);
            } else if written.is_merge {
                segment.inherit_age(&self.shared.segments()[first..first + count]);
            }
            Arc::new(segment)
        };
        assert_eq!(written.entries.len(), written.first_append_times.len());
        Some(SwapWork {
            shared: Arc::clone(&self.shared),
            manifest,
            removals,
            segments: written.entries.iter().zip(&written.first_append_times).map(segment).collect(),
            first,
            replaced: written.sources,
            dropped: written.dropped,
        })
    }

    /// Removes the files of an unfinished compaction before the log closes.
    pub(super) fn discard_compaction(&mut self) {
        self.compacting.wanted = None;
        for job in self.remove_replaced_job().into_iter().chain(self.compaction_cleanup_job()) {
            let _ = job.run();
        }
    }

    pub(super) fn reset_compaction_state(&mut self) {
        self.compacting = CompactionState::default();
    }
}

/// A time that far in the future counts too: a wrong clock gave it, so it says nothing about the age.
fn is_older(time: Option<Timestamp>, now: Timestamp, age_ms: Option<u64>) -> bool {
    let (Some(time), Some(age_ms)) = (time, age_ms) else { return false };
    now.0.abs_diff(time.0) > age_ms
}

fn is_younger(time: Timestamp, now: Timestamp, age_ms: u64) -> bool {
    age_ms > 0 && u64::try_from(now.0.saturating_sub(time.0)).is_ok_and(|age| age < age_ms)
}
