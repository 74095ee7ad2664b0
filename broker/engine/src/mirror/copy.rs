//! One partition's copy, for one local leader epoch.
//!
//! ```text
//!   ReadingLog ─► Bounds ─► EpochEnd ─► Comparing ─► Copying
//!                   ▲                                   │ an error, or a new leader at the source
//!                   └───────────────────────────────────┘
//! ```
//! The owner runs one [`CopyStep`] at a time and passes its result back. It may abandon a query.

use std::time::Duration;

use bytes::BytesMut;
use quire_protocol::advice::Sentence;
use quire_protocol::batch::BatchHeader;
use quire_protocol::{LeaderEpoch, Offset, Timestamp, sentence};

use super::batches::{end_of, is_same_batch, leader_epoch_of};
use super::source_ends::{EndSample, SourceEnds};
use super::trim_gate::TrimGate;
use super::{
    CopyContext, CopyProgress, CopyStep, CopyWrite, SourceAnswer, SourceBatches, SourceBounds, SourceLog,
    SourceQuery, WriteContent, halts, settings,
};
use crate::Time;
use crate::controller::image::mirrors::{Gap, Halt, HaltKind, MirrorEvent};

const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How often a halted partition asks for the source's end, which the status shows.
const HALTED_INTERVAL: Duration = Duration::from_secs(2);
/// How long the source must contradict the mirror. A broker can have outdated metadata, and a deposed leader a shorter log.
const MISMATCH_TIME_MIN: Duration = Duration::from_secs(5);
/// A copy that has caught up shows no lag for this long after a response, because an idle fetch waits at the source.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The shortest interval between a partition's [`MirrorEvent::CaughtUp`] reports.
const CHECKPOINT_INTERVAL_MIN: Duration = Duration::from_secs(60);
/// This many empty responses in a row from a log without tiered storage show that compaction left no batch before the source's end.
const EMPTY_FETCHES_MIN: u32 = 3;

/// Decides what a leader asks the source, what it appends, and when it halts.
#[derive(Debug)]
pub struct PartitionCopy {
    leader_epoch: LeaderEpoch,
    phase: Phase,
    /// The local log end.
    end: Offset,
    /// The batch that ends there, if it has records.
    last_batch: Option<BatchHeader>,
    /// The source's leader epoch of the last batch. The log does not store it.
    last_epoch: Option<LeaderEpoch>,
    /// Whether the copy has reached the source's log start. Records that were deleted before that are not missing.
    has_begun: bool,
    /// Since when the log can have records whose tombstones are not copied yet.
    first_fetch: EndSample,
    /// Whether the backlog's age is known. A wall clock that is behind would make an inherited backlog look young.
    is_backlog_dated: bool,
    source: Option<SourceBounds>,
    answered_at: Time,
    ends: SourceEnds,
    /// The source's log start in its last verified response.
    trim_to: Offset,
    trim_gate: TrimGate,
    /// The source has no record between the log end and this offset.
    gap_end: Offset,
    /// When the copy last passed records that the source had removed, or last ran without a restore point, or else when it began.
    unbroken_since: Time,
    empty_fetches: u32,
    /// Unknown again after each interruption, because the settings may have changed meanwhile.
    source_log: Option<SourceLog>,
    /// Whether a removal can be judged only with `source_log`.
    awaits_source_log: bool,
    mismatch_since: Option<Time>,
    /// Since when the source's current leader is known to lack copied records, and its end then.
    shorter_since: Option<(Time, Offset)>,
    retry_at: Time,
    error: Option<Sentence>,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    ReadingLog,
    Bounds {
        was_out_of_range: bool,
    },
    EpochEnd(LeaderEpoch),
    Comparing,
    Copying,
    /// A halt or a gap must be stored first.
    Reporting(MirrorEvent),
}

const UNVERIFIED: Phase = Phase::Bounds { was_out_of_range: false };

impl PartitionCopy {
    /// Starts with the local leadership.
    pub fn new(context: &CopyContext<'_>, leader_epoch: LeaderEpoch) -> PartitionCopy {
        let inherited = inherited_sample(context);
        PartitionCopy {
            leader_epoch,
            phase: Phase::ReadingLog,
            end: context.high_watermark,
            last_batch: None,
            last_epoch: None,
            // After a gap, the log can end in a bridge although it has had records.
            has_begun: context.stored.caught_up_at.is_some() || !context.stored.gaps.is_empty(),
            first_fetch: inherited,
            is_backlog_dated: context.is_wall_trusted,
            source: None,
            answered_at: context.now,
            ends: SourceEnds::new(inherited),
            trim_to: Offset::ZERO,
            trim_gate: TrimGate::default(),
            gap_end: Offset::ZERO,
            unbroken_since: context.now,
            empty_fetches: 0,
            source_log: None,
            awaits_source_log: false,
            mismatch_since: None,
            shorter_since: None,
            retry_at: context.now,
            error: None,
        }
    }

    /// Returns the step that is due, if any. Writes come from [`Self::on_answer`] instead.
    pub fn next_step(&self, context: &CopyContext<'_>) -> Option<CopyStep> {
        let source = self.source.unwrap_or_default();
        let query = match &self.phase {
            _ if context.now < self.retry_at => return None,
            Phase::ReadingLog => return Some(CopyStep::ReadLogEnd),
            // The event names the log end, which the next leader must have too.
            Phase::Reporting(event) => {
                return (context.high_watermark >= self.end).then(|| CopyStep::Report(event.clone()));
            }
            _ if self.mismatch_since.is_some() => return None,
            Phase::Bounds { .. } => SourceQuery::Bounds,
            Phase::EpochEnd(epoch) => SourceQuery::EpochEnd(*epoch),
            // If the source ends earlier, a fetch at our end distinguishes a truncation from a late high watermark.
            Phase::Comparing if source.end >= self.end => SourceQuery::Fetch(Offset(self.end.0 - 1)),
            Phase::Comparing | Phase::Copying => SourceQuery::Fetch(self.end.max(source.start)),
        };
        Some(CopyStep::Ask(query))
    }

    /// Returns the offset before which the log must be trimmed. This runs beside the steps.
    pub fn due_trim(&self, context: &CopyContext<'_>) -> Option<Offset> {
        Some(self.trim_to.min(context.stable_limit).min(self.trim_gate.limit(context)))
            .filter(|to| *to > context.log_start)
    }

    /// Returns a report from which the next leader learns how old or how large its backlog is. This runs beside the steps.
    /// The wall clock must be trusted, because a stored time in the future would hide the age of later backlogs.
    pub fn due_checkpoint(&self, context: &CopyContext<'_>) -> Option<MirrorEvent> {
        // The source may be lost, and a forced promotion must say what is missing.
        let known = context.stored.source_end.unwrap_or_default().max(self.end);
        let is_silent = self.error.is_some() && context.now.since(self.answered_at) >= SILENCE_MAX;
        if let Some(source) = self.source.filter(|source| is_silent && source.end > known) {
            return Some(MirrorEvent::SourceEnd(source.end));
        }
        let at = self.complete_at(context, context.high_watermark);
        let interval = (context.config.delete_retention / 8).max(CHECKPOINT_INTERVAL_MIN);
        let is_due = match context.stored.caught_up_at {
            None => self.has_begun && context.high_watermark >= self.trim_to,
            Some(stored) => context.config.cleanup.compacts() && halts::time_between(stored, at) >= interval,
        };
        // Until the next answer, the backlog may still have its age from a clock that was wrong.
        (is_due && self.is_backlog_dated && self.phase == Phase::Copying).then_some(MirrorEvent::CaughtUp(at))
    }

    /// Returns whether the owner must read the source's settings for [`Self::on_source_log`]. This runs beside the steps.
    pub fn needs_source_log(&self) -> bool {
        self.empty_fetches > 0 || self.awaits_source_log
    }

    /// Handles the source's current settings.
    pub fn on_source_log(&mut self, log: SourceLog) {
        self.source_log = Some(log);
        self.awaits_source_log = false;
    }

    /// Handles the result of [`CopyStep::ReadLogEnd`]. `last_batch` is `None` if the log is empty.
    pub fn on_log_end(&mut self, end: Offset, last_batch: Option<BatchHeader>) {
        self.last_batch = last_batch.filter(|last| last.record_count > 0 && end_of(last) == end);
        self.has_begun |= self.last_batch.is_some();
        (self.end, self.last_epoch, self.phase) = (end, None, UNVERIFIED);
        (self.trim_to, self.gap_end) = (Offset::ZERO, Offset::ZERO);
    }

    /// Handles a failure to read or write the local log. A failed write may have appended some batches.
    pub fn on_log_error(&mut self, now: Time, error: Sentence) {
        (self.phase, self.error, self.retry_at) = (Phase::ReadingLog, Some(error), now + RETRY_DELAY);
    }

    /// Handles a write that the log can never accept. `end` is the log end afterwards.
    pub fn on_write_refused(&mut self, context: &CopyContext<'_>, end: Offset, why: &str) {
        (self.end, self.trim_to) = (end, Offset::ZERO);
        self.report(context, halts::invalid_batch(context, end, end, &format!("cannot be stored ({why})")));
    }

    /// Handles a [`CopyStep::Report`] that the metadata now reflect.
    pub fn on_reported(&mut self) {
        if let Phase::Reporting(_) = self.phase {
            (self.phase, self.error) = (Phase::ReadingLog, None);
        }
    }

    /// Handles a new leader or leader epoch at the source, or with `error` the lack of one. A query in flight must be abandoned.
    pub fn on_source_leader(&mut self, error: Option<Sentence>) {
        self.shorter_since = None;
        if !matches!(self.phase, Phase::ReadingLog | Phase::Reporting(_)) {
            (self.phase, self.error) = (UNVERIFIED, error.or(self.error.take()));
        }
    }

    /// Handles the result of [`super::find_mismatch`] for new metadata of the source.
    pub fn on_identity(&mut self, context: &CopyContext<'_>, mismatch: Option<(HaltKind, Sentence)>) {
        let Some((kind, message)) = mismatch else { return self.mismatch_since = None };
        let since = *self.mismatch_since.get_or_insert(context.now);
        self.on_source_leader(Some(message.clone()));
        let is_lasting = context.now.since(since) >= MISMATCH_TIME_MIN;
        if is_lasting && self.phase == UNVERIFIED && context.stored.halt.is_none() {
            self.report(
                context,
                MirrorEvent::Halted(Halt { kind, offset: self.end, message: message.into() }),
            );
        }
    }

    /// Handles the response to a query that was sent at `asked_at`. The next step must wait for the returned write.
    pub fn on_answer(
        &mut self,
        context: &CopyContext<'_>,
        asked_at: Timestamp,
        answer: SourceAnswer,
    ) -> Option<CopyWrite> {
        let expected_end = self.end;
        if !matches!(answer, SourceAnswer::Failed(_)) {
            self.answered_at = context.now;
        }
        if context.mirror.point.is_none() {
            self.unbroken_since = context.now;
        }
        if !self.is_backlog_dated && context.is_wall_trusted {
            self.first_fetch = inherited_sample(context);
            self.ends = SourceEnds::new(self.first_fetch);
            self.is_backlog_dated = true;
        }
        match self.decide(context, asked_at, answer) {
            Ok(content) => content.map(|content| CopyWrite { expected_end, content }),
            Err(event) => {
                self.report(context, event);
                None
            }
        }
    }

    /// Returns the partition's status.
    pub fn progress(&self, context: &CopyContext<'_>) -> CopyProgress {
        let copied_to = self.copied_to(context);
        let backlog = self.source.map(|source| source.end.since(copied_to.max(source.start)));
        let lag = context.now.since(self.ends.before(copied_to).answered_at);
        let is_running = context.stored.halt.is_none();
        let is_late = is_running && lag >= SILENCE_MAX;
        let warn = || {
            let is_unexplained = self.empty_fetches >= EMPTY_FETCHES_MIN && backlog > Some(0);
            is_unexplained
                .then(|| halts::empty_fetch_warning(copied_to))
                .or_else(|| halts::compaction_warning(context, self.complete_at(context, copied_to)))
                .or_else(|| halts::retention_warning(context, self.source?, self.last_batch.as_ref(), lag))
        };
        CopyProgress {
            leader_epoch: self.leader_epoch,
            source_start: self.source.map(|source| source.start),
            source_end: self.source.map(|source| source.end),
            copied_to,
            unbroken_since: context.mirror.point.as_ref().map(|_| self.unbroken_since),
            is_verified: self.phase == Phase::Copying,
            has_caught_up: backlog == Some(0)
                || (Offset(1)..=copied_to).contains(&self.ends.before(copied_to).end),
            lag: if backlog == Some(0) && lag < SILENCE_MAX { Duration::ZERO } else { lag },
            time_left: backlog.filter(|_| is_running).and_then(|left| self.ends.time_left(context.now, left)),
            error: self.error.clone().filter(|_| is_running),
            warning: is_late
                .then(warn)
                .flatten()
                .or_else(|| halts::hanging_warning(context, self.source.filter(|_| is_running && !is_late)?)),
        }
    }

    /// Returns the frames to append, or the event that must be stored before the copy can continue.
    fn decide(
        &mut self,
        context: &CopyContext<'_>,
        asked_at: Timestamp,
        answer: SourceAnswer,
    ) -> Result<Option<WriteContent>, MirrorEvent> {
        match (&self.phase, answer) {
            (Phase::ReadingLog | Phase::Reporting(_), _) => {}
            _ if context.stored.halt.is_none() && has_compaction_ended(context) => {
                return Err(halts::compaction_ended(context, self.end));
            }
            (_, SourceAnswer::Failed(error)) => {
                (self.phase, self.error, self.retry_at) =
                    (UNVERIFIED, Some(error.into()), context.now + RETRY_DELAY);
            }
            (_, SourceAnswer::OutOfRange) => self.phase = Phase::Bounds { was_out_of_range: true },
            (&Phase::Bounds { was_out_of_range }, SourceAnswer::Bounds(bounds)) => {
                (self.source, self.empty_fetches, self.gap_end) = (Some(bounds), 0, Offset::ZERO);
                self.source_log = None;
                if context.stored.halt.is_some() {
                    (self.error, self.retry_at) = (None, context.now + HALTED_INTERVAL);
                } else if self.shorter_since.is_some() || (was_out_of_range && bounds.end < self.end) {
                    self.on_shorter_log(context.now, bounds.end)?;
                } else {
                    let epoch = self.last_epoch.filter(|_| bounds.start < self.end);
                    self.phase = epoch.map_or_else(|| self.first_fetch_phase(), Phase::EpochEnd);
                }
            }
            (Phase::EpochEnd(_), SourceAnswer::EpochEnd(end)) => match end {
                Some(end) if end < self.end => return Err(halts::truncated(self.end, end)),
                _ => self.phase = self.first_fetch_phase(),
            },
            (Phase::Comparing | Phase::Copying, SourceAnswer::Fetched { bounds, batches, is_limited }) => {
                let asked = self.source.unwrap_or_default();
                let source = bounds.unwrap_or(asked);
                (self.source, self.error) = (Some(source), None);
                if batches != SourceBatches::default() || source != asked {
                    self.empty_fetches = 0;
                } else if !is_limited && context.config.cleanup.compacts() {
                    // Other topics have no gaps.
                    self.empty_fetches = self.empty_fetches.saturating_add(1);
                }
                return self.on_fetched(context, asked_at, asked, batches);
            }
            _ => {}
        }
        Ok(None)
    }

    /// Waits for metadata that name another leader. A leader that commits as far as the copy has another history.
    fn on_shorter_log(&mut self, now: Time, end: Offset) -> Result<(), MirrorEvent> {
        let (since, shortest) = *self.shorter_since.get_or_insert((now, end));
        if end >= self.end || now.since(since) >= MISMATCH_TIME_MIN {
            return Err(halts::truncated(self.end, shortest));
        }
        self.error = Some(sentence!(
            "the source's leader ends at offset {end}, before the copy; it may have been deposed"
        ));
        self.retry_at = now + RETRY_DELAY;
        Ok(())
    }

    fn first_fetch_phase(&self) -> Phase {
        let both_have_it = self.last_batch.is_some() && self.source.is_some_and(|it| it.start < self.end);
        if both_have_it { Phase::Comparing } else { Phase::Copying }
    }

    /// `asked` are the bounds from which the fetch offset was chosen.
    fn on_fetched(
        &mut self,
        context: &CopyContext<'_>,
        asked_at: Timestamp,
        asked: SourceBounds,
        fetched: SourceBatches,
    ) -> Result<Option<WriteContent>, MirrorEvent> {
        let (SourceBatches { mut batches, problem }, source) = (fetched, self.source.unwrap_or(asked));
        let ends_in_gap =
            self.empty_fetches >= EMPTY_FETCHES_MIN && self.source_log.is_some_and(|it| it.is_local);
        let from = self.end.max(asked.start);
        if let Some(problem) = problem.filter(|_| batches.is_empty()) {
            return Err(halts::invalid_batch(context, self.end, from, &problem));
        }
        if self.phase == Phase::Comparing {
            let theirs = batches.iter().find(|(header, _)| end_of(header) >= self.end);
            if asked.end < self.end || (theirs.is_none() && !ends_in_gap) {
                return Ok(None);
            }
            self.compare_last_batch(theirs)?;
        }
        batches.retain(|(header, _)| end_of(header) > from);
        let first = batches.first().map(|(header, _)| header.base_offset);
        if first.is_some() {
            // The source contradicts its empty responses.
            self.gap_end = Offset::ZERO;
        }
        if context.stored.accepted_at == Some(self.end) && context.high_watermark < self.end {
            // The last stable offset does not show yet whether a transaction is open at the gap.
            return Ok(None);
        }
        // A first batch around the source's log start counts only once it is appended.
        self.has_begun |= self.last_batch.is_some() || self.last_epoch.is_some();
        if from > self.end {
            self.check_deleted(context, from)?;
            // The log can start inside a batch, which is copied whole.
            match first.or((source.end <= from || ends_in_gap).then_some(from)).map(|it| it.min(from)) {
                None => return Ok(None),
                Some(to) if to > self.end => {
                    (self.end, self.trim_to, self.last_batch, self.last_epoch) = (to, to, None, None);
                    self.unbroken_since = context.now;
                    return Ok(Some(WriteContent::SkipTo(to)));
                }
                Some(_) => {}
            }
        }
        if first.is_some_and(|first| first < self.end) {
            return Err(halts::other_batch(self.end, self.end));
        }
        let delay = halts::time_between(asked_at, context.wall);
        let sample = EndSample { end: source.end, answered_at: context.now, delay };
        // An inherited log can have records although it ends in a bridge.
        let is_empty = (!self.has_begun && self.trim_to >= self.end) || context.log_start >= self.end;
        if is_empty {
            self.first_fetch = sample;
            self.is_backlog_dated = true;
        }
        self.ends.record(sample, self.copied_to(context).max(source.start));
        let gap_end = if ends_in_gap { source.end } else { Offset::ZERO };
        let removal = self
            .first_removal(context, batches.iter().map(|(header, _)| header), gap_end)
            .filter(|_| !is_empty);
        if removal.is_some() && !self.is_backlog_dated {
            self.error = Some(
                "the source's log has a gap, whose age is unknown until this broker's clock is confirmed"
                    .into(),
            );
            self.retry_at = context.now + RETRY_DELAY;
            return Ok(None);
        }
        if let Some(Err(event)) = removal.map(|at| self.check_removal(context, at)) {
            // The source may have turned compaction on during an outage, before the mirror could follow.
            if context.config.cleanup.compacts() || self.source_log.is_some_and(|it| it.is_compacted) {
                return Err(event);
            }
            if self.source_log.is_none() {
                self.awaits_source_log = true;
                self.error =
                    Some("the source's log has a gap, and its settings have not been read yet".into());
                self.retry_at = context.now + RETRY_DELAY;
                return Ok(None);
            }
        }
        if has_removal(self.end, batches.iter().map(|(header, _)| header)) || gap_end > self.gap_end {
            self.unbroken_since = context.now;
        }
        self.has_begun |= from == self.end;
        self.trim_gate.on_source_start(context, source.start);
        (self.trim_to, self.gap_end) = (source.start, self.gap_end.max(gap_end));
        let Some(&(last, _)) = batches.last() else { return Ok(None) };
        (self.end, self.last_epoch) = (end_of(&last), batches.last().and_then(leader_epoch_of));
        self.last_batch = Some(last).filter(|last| last.record_count > 0);
        Ok(Some(WriteContent::Batches(batches)))
    }

    /// `theirs` is the source's first batch that reaches our last offset. It starts later if compaction removed ours.
    fn compare_last_batch(&mut self, theirs: Option<&(BatchHeader, BytesMut)>) -> Result<(), MirrorEvent> {
        if let Some((ours, theirs)) = self.last_batch.zip(theirs.filter(|it| it.0.base_offset < self.end)) {
            if !is_same_batch(&ours, &theirs.0) {
                return Err(halts::other_batch(self.end, ours.base_offset));
            }
            self.last_epoch = leader_epoch_of(theirs);
        }
        self.phase = Phase::Copying;
        Ok(())
    }

    /// Fails unless the offsets before the source's log start `to` may be missing.
    fn check_deleted(&self, context: &CopyContext<'_>, to: Offset) -> Result<(), MirrorEvent> {
        let recorded_to = recorded_gap_end(context, HaltKind::Trimmed, self.end);
        if self.has_begun && recorded_to < to {
            // The source may have deleted more while the accepted gap was being stored.
            let is_accepted = context.stored.accepted_at == Some(self.end) || recorded_to > self.end;
            return Err(match is_accepted || is_purged_by_its_reader(context) {
                true => MirrorEvent::Gap(Gap { kind: HaltKind::Trimmed, offsets: self.end..to }),
                false => halts::trimmed(context, self.end..to),
            });
        }
        Ok(())
    }

    /// Returns the offset from which the source's compaction has removed records, unless a stored gap covers them.
    fn first_removal<'a>(
        &self,
        context: &CopyContext<'_>,
        batches: impl Iterator<Item = &'a BatchHeader>,
        gap_end: Offset,
    ) -> Option<Offset> {
        let mut next = recorded_gap_end(context, HaltKind::Compacted, self.end).max(self.gap_end);
        let mut has_removal = gap_end > next;
        for header in batches {
            has_removal |= end_of(header) > next && (header.base_offset > next || !header.is_whole());
            if has_removal {
                break;
            }
            next = next.max(end_of(header));
        }
        has_removal.then_some(next)
    }

    /// Fails if the removed offsets from `next` on are old enough to have held a tombstone or a marker for copied records.
    fn check_removal(&self, context: &CopyContext<'_>, next: Offset) -> Result<(), MirrorEvent> {
        if halts::time_between(self.complete_at(context, next), context.wall)
            < context.config.delete_retention
        {
            return Ok(());
        }
        let offsets = self.end..self.source.unwrap_or_default().end.max(Offset(next.0 + 1));
        Err(match context.stored.accepted_at == Some(self.end) {
            // Without its marker, an aborted transaction would be committed with the producer's next one.
            true if context.last_stable < self.end => halts::compacted_in_transaction(context, self.end),
            true => MirrorEvent::Gap(Gap { kind: HaltKind::Compacted, offsets }),
            false => halts::compacted(context, self.end),
        })
    }

    /// The earliest time at which the source can have started `delete.retention.ms` for a needed tombstone from `offset` on.
    fn complete_at(&self, context: &CopyContext<'_>, offset: Offset) -> Timestamp {
        let age = self.ends.before(offset).age(context.now).min(self.first_fetch.age(context.now));
        Timestamp(context.wall.0.saturating_sub_unsigned(age.as_millis() as u64))
    }

    fn copied_to(&self, context: &CopyContext<'_>) -> Offset {
        if context.high_watermark >= self.end {
            context.high_watermark.max(self.gap_end)
        } else {
            context.high_watermark
        }
    }

    fn report(&mut self, context: &CopyContext<'_>, event: MirrorEvent) {
        if let MirrorEvent::Halted(halt) = &event {
            self.error = Some(halt.sentence(&context.mirror.source, context.topic));
        }
        self.phase = Phase::Reporting(event);
    }
}

/// Whether batches that continue a log at `next` lack any of their offsets.
fn has_removal<'a>(mut next: Offset, mut batches: impl Iterator<Item = &'a BatchHeader>) -> bool {
    batches
        .any(|header| header.base_offset > std::mem::replace(&mut next, end_of(header)) || !header.is_whole())
}

/// Dates the backlog that a new leader inherits, by the last report of its predecessors.
fn inherited_sample(context: &CopyContext<'_>) -> EndSample {
    let caught_up_at = context.stored.caught_up_at.unwrap_or(context.mirror.started_at);
    let delay = halts::time_between(caught_up_at, context.wall);
    EndSample { end: Offset::ZERO, answered_at: context.now, delay }
}

/// Returns the end of the stored gap that contains `at`, or else `at`.
fn recorded_gap_end(context: &CopyContext<'_>, kind: HaltKind, at: Offset) -> Offset {
    let gaps = context.stored.gaps.iter().filter(|gap| gap.kind == kind && gap.offsets.contains(&at));
    gaps.map(|gap| gap.offsets.end).fold(at, Offset::max)
}

fn has_compaction_ended(context: &CopyContext<'_>) -> bool {
    let tracking = context.mirror.tracking.as_ref();
    context.config.cleanup.compacts() && tracking.is_some_and(|it| !settings::compacts(&it.settings))
}

/// Kafka Streams deletes a repartition topic's records seconds after it has processed them, so any short outage would halt its copy.
fn is_purged_by_its_reader(context: &CopyContext<'_>) -> bool {
    let config = context.config;
    context.topic.ends_with("-repartition") && config.retention.is_none() && config.retention_bytes.is_none()
}
