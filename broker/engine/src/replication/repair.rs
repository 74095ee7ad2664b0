//! Chooses the replicas from which a log fetches the frames of its holes, and decides what happens when none supplies them.
//!
//! Any replica may be asked, because the log proves the frames itself. In-sync replicas come first: they have every committed record, and
//! no other history. A *round* tries each hole once, and the next round follows after a growing pause.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::{BrokerId, Offset, limits};

use super::Membership;
use crate::Time;
use crate::mutant::{self, Mutant};

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: limits::REPAIR_PAUSE_MIN, longest: limits::REPAIR_PAUSE_MAX };

/// The search for the frames of one replica's holes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HoleRepair {
    search: Option<Search>,
    /// The replica that was asked and has not responded, and the offset that it was asked for.
    asked: Option<(BrokerId, Offset)>,
    round: Round,
    /// The rounds in a row that have left a hole.
    failed_rounds: u32,
    retry_at: Option<Time>,
    /// Whether every replica that was asked in the last round responded, and a hole was left.
    is_exhausted: bool,
    /// Whether a replica sent other frames for a hole that the last round has left.
    has_other_copy: bool,
}

/// The search for one hole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Search {
    wanted: Range<Offset>,
    /// Replicas that lack the first wanted frame.
    lacking: BTreeSet<BrokerId>,
    /// The first wanted offset that one of them has.
    intact_from: Option<Offset>,
    /// Replicas whose frames were not the lost ones.
    rejected: BTreeSet<BrokerId>,
    /// The sender of the latest frames.
    sender: Option<BrokerId>,
    /// The senders of all frames so far.
    senders: BTreeSet<BrokerId>,
    /// Replicas that got a second attempt, because their frames did not fit after those of another replica.
    retried: BTreeSet<BrokerId>,
    /// Whether one of the frames so far came from a replica that is not in sync, or has holes of its own.
    is_doubtful: bool,
    /// An intact in-sync replica has other frames, which cannot substitute the lost ones.
    has_other_frames: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Round {
    silent: BTreeSet<BrokerId>,
    has_skipped: bool,
    has_other_copy: bool,
    needs_refetch: bool,
}

/// The next action for the frames that the log needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairAction {
    /// Ask this replica.
    Ask(BrokerId),
    /// A request is in flight.
    Wait,
    /// No replica supplies them in this round: leave the rest of the hole.
    Skip,
    /// Leave the offsets before this one, from which a replica has frames again.
    SkipTo(Offset),
}

/// A replica's response to a request for frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceResponse {
    /// It sent frames.
    Frames {
        /// Whether it is in sync and knows of no damage in its own log.
        is_complete: bool,
    },
    /// It does not have the first frame intact.
    Lacking,
    /// It has no intact frame before this offset.
    LackingTo(Offset),
    /// It did not respond, or its log is not open yet.
    Silent,
}

/// The damage that a round has left.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemainingDamage {
    /// Whether a hole lies below the high watermark.
    pub is_committed: bool,
    /// Whether a hole reaches beyond the high watermark.
    pub is_uncommitted: bool,
    /// Whether the replica can neither lead nor follow until the holes are filled.
    pub blocks_role: bool,
}

/// The outcome of a round that has left damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoundEnd {
    /// Keep the role, and try again at [`HoleRepair::deadline`].
    Retry,
    /// Report the replica as suspect, and fetch its whole log from a leader.
    Refetch,
}

impl HoleRepair {
    /// Decides about the frames that the log of `broker` wants.
    pub fn on_wanted(
        &mut self,
        wanted: Range<Offset>,
        broker: BrokerId,
        membership: &Membership,
    ) -> RepairAction {
        if self.asked.is_some() {
            return RepairAction::Wait;
        }
        self.retry_at = None;
        let same_hole = self.search.take().filter(|search| search.wanted.end == wanted.end);
        let mut search = same_hole.unwrap_or_default();
        if search.wanted != wanted {
            (search.wanted, search.lacking, search.intact_from) = (wanted, BTreeSet::new(), None);
        }
        let mut sources = Vec::from_iter(membership.replicas.keys().copied().filter(|id| *id != broker));
        sources.truncate(if mutant::is_on(Mutant::RepairFromAnyReplica) { 1 } else { usize::MAX });
        // Each round starts with another replica, so that one with another history cannot spoil every attempt.
        let first = self.failed_rounds as usize % sources.len().max(1);
        sources.rotate_left(first);
        sources.retain(|id| {
            [&search.lacking, &search.rejected, &self.round.silent].iter().all(|set| !set.contains(id))
        });
        let rank = |id: &BrokerId| {
            let is_sender = search.sender == Some(*id);
            (!(is_sender && search.retried.contains(id)), !membership.in_sync.contains(id), !is_sender)
        };
        let Some(source) = sources.into_iter().min_by_key(rank) else {
            self.round.has_skipped = true;
            self.round.has_other_copy |= !search.rejected.is_empty();
            self.round.needs_refetch |= search.has_other_frames;
            return search.intact_from.map_or(RepairAction::Skip, RepairAction::SkipTo);
        };
        self.asked = Some((source, search.wanted.start));
        self.search = Some(search);
        RepairAction::Ask(source)
    }

    /// Handles the response to a request for the frames from `from` on. Returns whether it answers the request in flight.
    pub fn on_response(&mut self, source: BrokerId, from: Offset, response: SourceResponse) -> bool {
        let Some(search) = self.asked.take_if(|asked| *asked == (source, from)).and(self.search.as_mut())
        else {
            return false;
        };
        match response {
            SourceResponse::Frames { is_complete } => {
                search.sender = Some(source);
                search.senders.insert(source);
                search.is_doubtful |= !is_complete;
            }
            SourceResponse::Lacking => drop(search.lacking.insert(source)),
            SourceResponse::LackingTo(offset) => {
                search.lacking.insert(source);
                if from < offset && offset < search.intact_from.unwrap_or(search.wanted.end) {
                    search.intact_from = Some(offset);
                }
            }
            SourceResponse::Silent => drop(self.round.silent.insert(source)),
        }
        true
    }

    /// Handles the log's verdict that the latest frames are not the lost ones. The hole starts again without their sender.
    ///
    /// If another replica sent earlier frames, those may be the wrong ones: a tail that it has not truncated yet. The latest sender then
    /// gets one attempt from the start of the hole.
    pub fn on_mismatch(&mut self) {
        let Some(search) = &mut self.search else { return };
        let is_doubtful = std::mem::take(&mut search.is_doubtful);
        let senders = std::mem::take(&mut search.senders);
        if senders.len() > 1
            && let Some(sender) = search.sender
            && search.retried.insert(sender)
        {
            return;
        }

        search.rejected.extend(search.sender.take());
        search.has_other_frames |= !is_doubtful;
    }

    /// Ends a round that has left damage.
    pub fn end_round(&mut self, now: Time, damage: RemainingDamage) -> RoundEnd {
        let Round { silent, has_skipped, has_other_copy, needs_refetch } = std::mem::take(&mut self.round);
        self.search = None;
        self.is_exhausted = has_skipped && silent.is_empty();
        self.has_other_copy = has_other_copy;
        let needs_refetch = needs_refetch
            || match damage.blocks_role {
                // Refetching lets another replica lead. It is put off while a silent replica may still supply committed frames.
                true => silent.is_empty() || !damage.is_committed,
                // Uncommitted frames may exist on no other replica, and this one's followers would wait for them forever.
                false => damage.is_uncommitted,
            };
        self.retry_at = Some(now + BACKOFF.nth(self.failed_rounds));
        self.failed_rounds += 1;
        if needs_refetch { RoundEnd::Refetch } else { RoundEnd::Retry }
    }

    /// Returns when the next round starts, between two rounds.
    pub fn deadline(&self) -> Option<Time> {
        self.retry_at
    }

    /// Returns whether the next round starts now.
    pub fn start_round_if_due(&mut self, now: Time) -> bool {
        self.retry_at.take_if(|at| *at <= now).is_some()
    }

    /// Handles a change of the partition's metadata. A replica may have returned, so the next round starts soon.
    pub fn on_replicas_changed(&mut self, now: Time) {
        self.retry_at = self.retry_at.map(|at| at.min(now + limits::REPAIR_PAUSE_MIN));
    }

    /// Whether a round has left a hole.
    pub fn is_delayed(&self) -> bool {
        self.failed_rounds > 0
    }

    /// Whether no replica had the frames of a hole in the last round, although all responded.
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    /// Whether a replica has the offsets of a remaining hole in frames that cannot fill it.
    pub fn has_other_copy(&self) -> bool {
        self.has_other_copy
    }
}

/// Distinguishes a failing disk from a single accident, which may damage many segments at once.
#[derive(Debug, Clone, Default)]
pub struct DamageRate {
    /// The latest times at which new holes were found, each at least a minute after the one before.
    found_at: Vec<Time>,
}

impl DamageRate {
    /// Records that new holes were found.
    pub fn on_holes_found(&mut self, now: Time) {
        if self.found_at.last().is_none_or(|last| now.since(*last) >= Duration::from_secs(60)) {
            self.found_at.retain(|at| now.since(*at) < limits::DAMAGE_WINDOW);
            self.found_at.push(now);
        }
    }

    /// Whether the disk keeps producing holes.
    pub fn is_failing(&self, now: Time) -> bool {
        self.found_at.iter().filter(|at| now.since(**at) < limits::DAMAGE_WINDOW).count()
            >= limits::DAMAGE_MINUTES_MAX
    }
}
