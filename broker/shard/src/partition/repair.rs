//! Fills the holes of a replica's log with frames from the other replicas, in any role.
//!
//! The log finds and proves (`quire_storage`), the engine's [`HoleRepair`] chooses whom to ask, and `replication/repair.rs` carries the
//! requests. This module connects the three.

use std::ops::Range;

use quire_base::RESOLVED_TARGET;
use quire_engine::Time;
use quire_engine::replication::{
    HoleRepair, RemainingDamage, RepairAction, RoundEnd, SourceResponse, Substitution,
};
use quire_host::clock::Now;
use quire_protocol::{BrokerId, Offset};
use quire_storage::{RepairEvent, SourceState};

use crate::assignment::Assignment;
use crate::handle::repair::{Holes, RepairFrames};
use crate::replica::PartitionCore;
use crate::replica::outbound::Outbound;

/// The repair of one replica.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    machine: HoleRepair,
    /// Whether a segment was replaced since the log was opened.
    has_repaired: bool,
    /// Whether holes were found since the shard last checked.
    pub(crate) has_new_holes: bool,
    /// Whether the log had damage when it was last looked at.
    is_active: bool,
    /// Whether the log had nothing to do but wait for the next round, when it was last looked at.
    is_between_rounds: bool,
}

/// The next step of the partition after [`Repair::advance`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RepairProgress {
    /// Nothing, until the next event.
    Waiting,
    /// Collect the log's jobs, and advance again.
    Continues,
    /// Treat the whole log as damaged, for this reason.
    Failed(String),
}

impl Repair {
    /// Sends the next request, or starts or ends a round. Call it after the log's jobs were collected.
    pub(crate) fn advance(
        &mut self,
        core: &mut PartitionCore,
        now: Now,
        assignment: &Assignment,
    ) -> RepairProgress {
        let is_damaged = core.log.has_damaged_segments() || core.log.awaits_repair();
        if !std::mem::replace(&mut self.is_active, is_damaged) && !is_damaged {
            return RepairProgress::Waiting;
        }
        core.log.take_repair_events().into_iter().for_each(|event| self.on_event(core, event));
        let progress = match core.log.wanted_frames() {
            Some(wanted) => self.request_frames(core, wanted, assignment),
            None if !is_damaged => {
                self.machine = HoleRepair::default();
                RepairProgress::Waiting
            }
            None if core.log.is_repair_round_over() || !assignment.repairs_holes => {
                self.end_round(core, now, assignment)
            }
            None => RepairProgress::Waiting,
        };
        self.is_between_rounds = core.log.is_repair_round_over() && !self.needs_reopen(core);
        core.shared.publish_holes(Holes {
            offsets: core.log.holes(),
            is_delayed: self.machine.is_delayed(),
            is_exhausted: self.machine.is_exhausted(),
            has_other_copy: self.machine.has_other_copy(),
        });
        progress
    }

    /// Handles the response of `source`; `None` if there was none.
    pub(crate) fn on_response(
        &mut self,
        core: &mut PartitionCore,
        assignment: &Assignment,
        (source, from): (BrokerId, Offset),
        response: Option<RepairFrames>,
    ) {
        let kind = match &response {
            None => SourceResponse::Silent,
            Some(sent) if sent.frames.is_empty() => {
                sent.intact_from.map_or(SourceResponse::Lacking, SourceResponse::LackingTo)
            }
            Some(sent) => SourceResponse::Frames {
                is_complete: !sent.has_damage && assignment.membership.in_sync.contains(&source),
            },
        };
        if self.machine.on_response(source, from, kind)
            && let Some(sent) = response.filter(|sent| !sent.frames.is_empty())
            && core.log.wanted_frames().is_some_and(|wanted| wanted.start == from)
        {
            let own = core.log.bounds_after_repair();
            let substitution = |source: &SourceState| Substitution {
                from,
                removed_to: own.removed_to,
                compacted_to: own.compacted_to,
                source_removed_to: source.compaction.removed_to,
                source_compacted_to: source.compaction.compacted_to,
            };
            core.log.fill_hole(sent.frames, sent.source.filter(|source| substitution(source).is_safe()));
        }
    }

    pub(crate) fn on_replicas_changed(&mut self, now: Now) {
        self.machine.on_replicas_changed(now.time);
    }

    /// When the next round starts. While the log checks newly reported damage, the end of that job wakes the shard instead.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.machine.deadline().filter(|_| self.is_between_rounds)
    }

    /// Whether the log was blocked by holes, and must now be opened again to derive its state from the repaired frames.
    pub(crate) fn needs_reopen(&self, core: &PartitionCore) -> bool {
        self.has_repaired && core.log.awaits_repair() && core.log.is_repair_round_over()
    }

    fn request_frames(
        &mut self,
        core: &mut PartitionCore,
        wanted: Range<Offset>,
        assignment: &Assignment,
    ) -> RepairProgress {
        match self.machine.on_wanted(wanted.clone(), core.broker, &assignment.membership) {
            RepairAction::Ask(source) => {
                core.outbound.push(Outbound::FetchFrames { source, offsets: wanted })
            }
            RepairAction::Wait => {}
            RepairAction::SkipTo(offset) => {
                core.log.skip_hole_to(offset);
                return RepairProgress::Continues;
            }
            RepairAction::Skip => {
                core.log.skip_hole();
                return RepairProgress::Continues;
            }
        }
        RepairProgress::Waiting
    }

    fn end_round(&mut self, core: &mut PartitionCore, now: Now, assignment: &Assignment) -> RepairProgress {
        if self.needs_reopen(core) {
            return RepairProgress::Waiting;
        }
        if self.machine.start_round_if_due(now.time) {
            core.log.retry_repairs();
            return RepairProgress::Continues;
        }
        if self.machine.deadline().is_some() {
            return RepairProgress::Waiting;
        }
        let holes = core.log.holes();
        let high_watermark = core.log.high_watermark();
        let damage = RemainingDamage {
            is_committed: holes.iter().any(|hole| hole.end <= high_watermark),
            is_uncommitted: holes.iter().any(|hole| hole.end > high_watermark),
            blocks_role: core.log.awaits_repair(),
        };
        if self.machine.end_round(now.time, damage) == RoundEnd::Retry && assignment.repairs_holes {
            return RepairProgress::Waiting;
        }
        RepairProgress::Failed(match (core.log.corruption(), holes.first()) {
            (Some(corruption), _) => corruption.to_string(),
            (None, Some(hole)) => {
                format!(
                    "no other replica has the same frames for offsets {} to {} (exclusive)",
                    hole.start, hole.end
                )
            }
            (None, None) => "no other replica can repair it".to_owned(),
        })
    }

    fn on_event(&mut self, core: &PartitionCore, event: RepairEvent) {
        match event {
            RepairEvent::Found { segment, offsets } => {
                self.has_new_holes = true;
                core.shared.last_survey.on_fault();
                tracing::warn!(
                    partition = %core.shared, segment, from = %offsets.start, to = %offsets.end,
                    "records are damaged: fetching them from another replica"
                );
            }
            RepairEvent::Mismatch => self.machine.on_mismatch(),
            RepairEvent::Repaired { segment, fetched_bytes } => {
                self.has_repaired |= core.log.awaits_repair();
                core.metrics.repairs.increment(1);
                core.metrics.repaired_bytes.increment(fetched_bytes);
                tracing::info!(target: RESOLVED_TARGET, partition = %core.shared, segment, fetched_bytes, "a damaged segment was repaired");
            }
        }
    }
}
