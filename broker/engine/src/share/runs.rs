//! The state of every offset from the start offset on, as runs of equal states.

use std::ops::Range;

use quire_protocol::Offset;

use super::{RecordState, RejectCause, Revision, ShareState, StateRun};
use crate::Time;
use crate::mutant::{self, Mutant};

/// The end of the last run. No record has this offset.
pub(super) const UNBOUNDED: Offset = Offset(u64::MAX);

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
    Available { deliveries: u16 },
    Acquired { deliveries: u16, member: M, since: Time, until: Time },
    Rejected { deliveries: u16, cause: RejectCause, stored_by: Revision },
    Finished,
}

impl<M: Clone + PartialEq> Runs<M> {
    pub fn load(state: &ShareState) -> Runs<M> {
        let mut runs = Runs(Vec::new());
        let mut next = state.start;
        for &StateRun { first, end, state, deliveries } in &state.runs {
            let skips_gap = mutant::is_on(Mutant::ShareGapsAvailable);
            runs.push(
                next..first,
                if skips_gap { Phase::Finished } else { Phase::Available { deliveries: 0 } },
            );
            let phase = match state {
                RecordState::Available => Phase::Available { deliveries },
                RecordState::Finished => Phase::Finished,
                RecordState::Rejected(cause) => {
                    Phase::Rejected { deliveries, cause, stored_by: Revision::LOADED }
                }
            };
            runs.push(first..end, phase);
            next = end;
        }
        runs.push(next..UNBOUNDED, Phase::Available { deliveries: 0 });
        runs
    }

    pub fn to_stored(&self) -> ShareState {
        let mut stored = ShareState::at(self.start());
        for &Run { first, end, ref phase } in &self.0 {
            let (state, deliveries) = match *phase {
                Phase::Available { deliveries: 0 } | Phase::Acquired { deliveries: 1, .. } => continue,
                Phase::Available { deliveries } => (RecordState::Available, deliveries),
                Phase::Acquired { deliveries, .. } => (RecordState::Available, deliveries - 1),
                Phase::Rejected { .. } if mutant::is_on(Mutant::LetterBeforeFinished) => {
                    (RecordState::Finished, 0)
                }
                Phase::Rejected { deliveries, cause, .. } => (RecordState::Rejected(cause), deliveries),
                Phase::Finished => (RecordState::Finished, 0),
            };
            match stored.runs.last_mut() {
                Some(last) if (last.end, last.state, last.deliveries) == (first, state, deliveries) => {
                    last.end = end
                }
                _ => stored.runs.push(StateRun { first, end, state, deliveries }),
            }
        }
        stored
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
        self.push(end..UNBOUNDED, Phase::Available { deliveries: 0 });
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
