//! The state of every offset from the start offset on, as runs of equal states.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::Offset;

use super::details::round_up;
use super::{RecordState, RejectCause, Revision, RunDetails, ShareMember, ShareState, StateRun};
use crate::Time;
use crate::mutant::{self, Mutant};

/// The end of the last run. No record has this offset.
pub(super) const UNBOUNDED: Offset = Offset(u64::MAX);

/// The most bytes of error texts in a stored state. Letters are written within moments, so a new leader rarely needs any.
const STORED_ERROR_BYTES_MAX: usize = 32 * 1024;

/// Adjacent runs with different phases. The first is not finished. The last is never delivered, and unbounded.
#[derive(Debug)]
pub(super) struct Runs<M>(Vec<Run<M>>);

#[derive(Debug)]
pub(super) struct Run<M> {
    pub first: Offset,
    pub end: Offset,
    pub phase: Phase<M>,
}

/// A record's state in its leader's memory.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Phase<M> {
    Available(Deliveries),
    Postponed { deliveries: Deliveries, until: Time },
    Acquired { earlier: Deliveries, member: ShareMember<M>, since: Time, until: Time },
    Rejected { deliveries: u16, cause: RejectCause, error: Option<Arc<str>>, stored_by: Revision },
    Finished,
}

/// The deliveries of a record that have ended.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(super) struct Deliveries {
    pub total: u16,
    /// Those that ended because a native member crashed or lost the lock. Another record may have been the cause.
    pub lost: u16,
    /// Whether the record may have been under way when a member crashed or lost its lock. It is not stored, so it is true of every
    /// loaded record that was delivered.
    pub may_have_crashed: bool,
}

impl Deliveries {
    pub const NONE: Deliveries = Deliveries { total: 0, lost: 0, may_have_crashed: false };

    /// The deliveries that count as the record's own failed attempts.
    pub fn failed(self) -> u16 {
        self.total - self.lost
    }

    /// The number of the delivery that follows these.
    pub fn next_number(self) -> u16 {
        self.total.saturating_add(1)
    }
}

impl<M: Clone + PartialEq> Runs<M> {
    pub fn load(now: Time, state: &ShareState) -> Runs<M> {
        let mut runs = Runs(Vec::new());
        let mut next = state.start;
        let mut all_details = state.details.iter().peekable();
        for (index, &StateRun { first, end, state, deliveries: total }) in state.runs.iter().enumerate() {
            let skips_gap = mutant::is_on(Mutant::ShareGapsAvailable);
            runs.push(
                next..first,
                if skips_gap { Phase::Finished } else { Phase::Available(Deliveries::NONE) },
            );

            let RunDetails { lost, wait, error, .. } =
                all_details.next_if(|details| details.run == index).cloned().unwrap_or_default();
            let deliveries = Deliveries { total, lost, may_have_crashed: total > 0 };
            let phase = match state {
                RecordState::Available if wait.is_zero() => Phase::Available(deliveries),
                RecordState::Available => Phase::Postponed { deliveries, until: now + wait },
                RecordState::Finished => Phase::Finished,
                RecordState::Rejected(cause) => {
                    Phase::Rejected { deliveries: total, cause, error, stored_by: Revision::LOADED }
                }
            };
            runs.push(first..end, phase);
            next = end;
        }
        runs.push(next..UNBOUNDED, Phase::Available(Deliveries::NONE));
        runs
    }

    pub fn to_stored(&self, now: Time) -> ShareState {
        let mut stored = ShareState::at(self.start());
        let mut last_details = RunDetails::default();
        let mut error_bytes = 0;
        for &Run { first, end, ref phase } in &self.0 {
            let (state, deliveries, mut details) = phase.to_stored(now);
            if (state, deliveries) == (RecordState::Available, 0) && details.wait.is_zero() {
                continue;
            }
            error_bytes += details.error.as_ref().map_or(0, |error| error.len());
            if error_bytes > STORED_ERROR_BYTES_MAX {
                details.error = None;
            }

            match stored.runs.last_mut() {
                Some(last)
                    if (last.end, last.state, last.deliveries) == (first, state, deliveries)
                        && details == last_details =>
                {
                    last.end = end
                }
                _ => {
                    if details != RunDetails::default() {
                        stored.details.push(RunDetails { run: stored.runs.len(), ..details.clone() });
                    }
                    stored.runs.push(StateRun { first, end, state, deliveries });
                    last_details = details;
                }
            }
        }
        stored
    }

    /// Counts the offsets below [`in_flight_end`](Self::in_flight_end) whose phases are selected.
    pub fn count(&self, selects: impl Fn(&Phase<M>) -> bool) -> u64 {
        let in_flight = &self.0[..self.0.len() - 1];
        in_flight.iter().filter(|run| selects(&run.phase)).map(|run| run.end.since(run.first)).sum()
    }

    /// Counts the records to which the lock limit applies.
    pub fn unfinished(&self) -> u64 {
        self.count(|phase| !matches!(phase, Phase::Finished))
    }

    /// The first unfinished offset.
    pub fn start(&self) -> Offset {
        self.0[0].first
    }

    /// The offset from which no record was delivered or finished.
    pub fn in_flight_end(&self) -> Offset {
        self.0[self.0.len() - 1].first
    }

    pub fn all(&self) -> &[Run<M>] {
        &self.0
    }

    /// The parts of runs that lie within `offsets`.
    pub fn within(&self, offsets: Range<Offset>) -> impl Iterator<Item = (Range<Offset>, &Phase<M>)> {
        self.0[self.0.partition_point(|run| run.end <= offsets.start)..]
            .iter()
            .map(move |run| (run.first.max(offsets.start)..run.end.min(offsets.end), &run.phase))
            .take_while(|(part, _)| !part.is_empty())
    }

    /// Gives ranges new phases, in one pass. The ranges ascend, are disjoint, and do not begin below the start.
    pub fn set(&mut self, changes: Vec<(Range<Offset>, Phase<M>)>) {
        if changes.is_empty() {
            return;
        }
        let mut changed = Runs(Vec::with_capacity(self.0.len() + changes.len() + 1));
        let mut next = self.start();
        for (offsets, phase) in changes {
            self.within(next..offsets.start).for_each(|(part, kept)| changed.push(part, kept.clone()));
            next = offsets.end;
            changed.push(offsets, phase);
        }
        self.within(next..UNBOUNDED).for_each(|(part, kept)| changed.push(part, kept.clone()));
        *self = changed;
    }

    /// Makes every offset from `end` on available and never delivered, also below the start.
    pub fn truncate(&mut self, end: Offset) {
        self.0.retain(|run| run.first < end);
        if let Some(last) = self.0.last_mut() {
            last.end = end;
        }
        self.push(end..UNBOUNDED, Phase::Available(Deliveries::NONE));
    }

    fn push(&mut self, offsets: Range<Offset>, phase: Phase<M>) {
        match self.0.last_mut() {
            _ if offsets.is_empty() => {}
            None if phase == Phase::Finished => {}
            Some(last) if last.phase == phase => last.end = offsets.end,
            _ => self.0.push(Run { first: offsets.start, end: offsets.end, phase }),
        }
    }
}

impl<M> Phase<M> {
    /// Returns the stored state, the delivery count, and the details without the index of their run.
    fn to_stored(&self, now: Time) -> (RecordState, u16, RunDetails) {
        let available = |deliveries: &Deliveries, wait| {
            let details = RunDetails { lost: deliveries.lost, wait: round_up(wait), ..RunDetails::default() };
            (RecordState::Available, deliveries.total, details)
        };
        match self {
            Phase::Available(deliveries) => available(deliveries, Duration::ZERO),
            Phase::Postponed { deliveries, until } => available(deliveries, until.since(now)),
            Phase::Acquired { earlier, member, until, .. } if member.is_native => {
                available(earlier, until.since(now))
            }
            // Kafka's clients cannot reclaim a lock, so the next leader delivers their records at once.
            Phase::Acquired { earlier, .. } => available(earlier, Duration::ZERO),
            Phase::Rejected { deliveries, cause, error, .. }
                if !mutant::is_on(Mutant::LetterBeforeFinished) =>
            {
                (
                    RecordState::Rejected(*cause),
                    *deliveries,
                    RunDetails { error: error.clone(), ..RunDetails::default() },
                )
            }
            Phase::Rejected { .. } | Phase::Finished => (RecordState::Finished, 0, RunDetails::default()),
        }
    }
}
