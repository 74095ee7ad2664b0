//! Pauses, resumes and resets groups while their members run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quire_protocol::rpc::control::hold_group_request::Action;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{CollectBTree, ErrorCode, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};

use super::{Admin, GroupReport};
use crate::error::Error;
use crate::group::coordinator::wrong_response_error;
use crate::group::{encode_offset, membership};
use crate::retry::Jitter;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The user and the time of a pause.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupPause {
    /// The user.
    pub by: String,
    /// The time.
    pub at: Timestamp,
}

/// A pause, a resumption or a live reset that the members have not finished.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingGroupChange {
    /// Whether the members are giving up partitions. Otherwise they are getting them back.
    pub is_revoking: bool,
    /// The ids of the members for which the change waits.
    pub awaited: Vec<String>,
    /// The id of a reset whose offsets are not written yet.
    reset: Option<u64>,
}

/// A group's last reset.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastReset {
    /// The user who made it.
    pub by: String,
    /// The time of the reset.
    pub at: Timestamp,
    /// The offsets before it. A reset to these undoes it.
    pub previous: Vec<PreviousOffset>,
    /// How many partitions `previous` leaves out, because their topics are deleted or this user may not describe them.
    /// [`Admin::undo_part_of_group_reset`] keeps them for a later undo.
    pub omitted_partitions: u32,
    id: u64,
}

/// An offset that a reset has replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PreviousOffset {
    /// The topic's name.
    pub topic: String,
    /// The topic's id and the partition.
    pub id: TopicPartition,
    /// `None` if the group had no offset.
    pub offset: Option<Offset>,
}

/// The new offsets of a running group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LiveReset {
    /// The offsets, or a share group's start offsets.
    pub offsets: BTreeMap<TopicPartition, Offset>,
    /// The partitions whose offsets are deleted.
    pub forget: BTreeSet<TopicPartition>,
    /// Whether an offset stays if the group commits a later one before its members have given up the partition.
    pub is_skip: bool,
    /// Whether the reset takes back a part of the last reset, as [`Admin::undo_part_of_group_reset`] does.
    pub is_partial_undo: bool,
}

/// A change that the coordinator has stored, and finishes even if this is dropped.
#[derive(Debug)]
#[must_use = "the members have followed the change only when `wait` returns"]
pub struct GroupChange {
    admin: Admin,
    group: String,
    goal: Goal,
    /// Whether a report has shown that the reset's offsets are written. A new coordinator reports only the group's last reset.
    is_written: AtomicBool,
}

#[derive(Debug, Clone, Copy)]
enum Goal {
    Paused,
    Running,
    Reset(u64),
}

impl Admin {
    /// Takes all partitions from a group's members, until [`Admin::resume_group`]. The members stay in the group.
    ///
    /// # Errors
    /// If there is no such group, it belongs to Kafka Streams or Connect, or the coordinator is unreachable.
    pub async fn pause_group(&self, name: &str) -> Result<GroupChange, Error> {
        self.hold_group(name, Action::Pause(true), Goal::Paused).await
    }

    /// Ends a group's pause. Without one, it cancels a live reset whose offsets are not written yet.
    ///
    /// # Errors
    /// If there is no such group, or its coordinator is unreachable.
    pub async fn resume_group(&self, name: &str) -> Result<GroupChange, Error> {
        // The request says which of the two it means, because a retry would otherwise do both.
        let report = self.group_report(name).await?;
        let pending =
            report.pending_change.and_then(|change| change.reset).filter(|_| report.pause.is_none());
        self.hold_group(name, pending.map_or(Action::Resume(true), Action::CancelReset), Goal::Running).await
    }

    /// Cancels a live reset whose offsets are not written yet. A pause stays. Returns `None` if the group has no such reset.
    ///
    /// # Errors
    /// As [`Admin::resume_group`].
    pub async fn cancel_group_reset(&self, name: &str) -> Result<Option<GroupChange>, Error> {
        let before = self.group_report(name).await?;
        let Some(id) = before.pending_change.and_then(|change| change.reset) else { return Ok(None) };
        let goal = if before.pause.is_some() { Goal::Paused } else { Goal::Running };
        let change = self.hold_group(name, Action::CancelReset(id), goal).await?;

        // The reset may have moved the group just before the request arrived.
        let after = self.group_report(name).await?;
        // A partial undo keeps the time of the last reset, but not its partitions.
        let [before, after] =
            [before.last_reset, after.last_reset].map(|last| last.map(|last| (last.at, last.previous.len())));
        let is_cancelled = before == after;
        Ok(is_cancelled.then_some(change))
    }

    /// Like [`Admin::reset_group`], for a consumer group or share group that may have members. They give up these partitions, and get them
    /// back at the new offsets.
    ///
    /// # Errors
    /// As [`Admin::pause_group`], or if a reset of other partitions has not finished.
    pub async fn reset_running_group(&self, name: &str, reset: &LiveReset) -> Result<GroupChange, Error> {
        let id = Jitter::from_entropy().next_u64().max(1);
        let reset = control::LiveReset {
            id,
            is_skip: reset.is_skip,
            is_partial_undo: reset.is_partial_undo,
            offsets: reset.offsets.iter().map(|(id, offset)| encode_offset(*id, (*offset).into())).collect(),
            forget: membership::encode_partitions(reset.forget.iter().copied()),
        };
        self.hold_group(name, Action::Reset(reset), Goal::Reset(id)).await
    }

    /// Lists the paused groups of the coordinators that respond.
    ///
    /// # Errors
    /// If no broker is reachable.
    pub async fn list_paused_groups(&self) -> Result<BTreeMap<String, GroupPause>, Error> {
        let groups = self.list_groups_by_coordinator(&mut Vec::new()).await?.into_values().flatten();
        Ok(groups.filter_map(|group| Some((group.group, decode_pause(group.pause?)))).collect_map())
    }

    async fn hold_group(&self, name: &str, action: Action, goal: Goal) -> Result<GroupChange, Error> {
        let request = control::HoldGroupRequest { group: name.to_owned(), action: Some(action) };
        let what = "change a running group";
        match self.call_coordinator(name, what, request::Body::HoldGroup(request)).await? {
            response::Body::HoldGroup(_) => {
                let is_written = AtomicBool::new(false);
                Ok(GroupChange { admin: self.clone(), group: name.to_owned(), goal, is_written })
            }
            _ => Err(wrong_response_error(what)),
        }
    }
}

impl LiveReset {
    /// Moves these partitions.
    pub fn to(offsets: BTreeMap<TopicPartition, Offset>) -> LiveReset {
        LiveReset { offsets, ..LiveReset::default() }
    }
}

impl PendingGroupChange {
    /// Whether it includes a reset whose offsets are not written yet.
    pub fn has_reset(&self) -> bool {
        self.reset.is_some()
    }
}

impl GroupChange {
    /// Waits until every member has followed the change. A member that does not is removed after its session or rebalance timeout.
    ///
    /// A reset also ends if a member has its partitions back, and fetches no offsets for 10 seconds. [`GroupReport::unfetched`] then lists
    /// these partitions.
    ///
    /// # Errors
    /// As [`GroupChange::unfinished`].
    pub async fn wait(&self) -> Result<(), Error> {
        while self.unfinished().await?.is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the group's report, with its [`GroupReport::pending_change`], or `None` once every member has followed the change.
    ///
    /// # Errors
    /// If another change has replaced this one, or the coordinator is unreachable. A reset whose offsets were written has taken place,
    /// so a later change does not make it fail.
    pub async fn unfinished(&self) -> Result<Option<GroupReport>, Error> {
        let report = self.admin.group_report(&self.group).await?;
        let replaced = match self.goal {
            Goal::Paused => report.pause.is_none().then_some("was resumed"),
            Goal::Running => report.pause.is_some().then_some("was paused again"),
            Goal::Reset(id) => {
                let is_pending =
                    report.pending_change.as_ref().is_some_and(|change| change.reset == Some(id));
                let is_last = report.last_reset.as_ref().is_some_and(|reset| reset.id == id);
                self.is_written.fetch_or(is_last || report.written_resets.contains(&id), Ordering::Relaxed);
                let is_written = self.is_written.load(Ordering::Relaxed);
                (!is_pending && !is_written).then_some("was resumed or reset again")
            }
        };
        match replaced {
            Some(how) => {
                Err(Error::broker(ErrorCode::NotPossible, format!("group {:?} {how} meanwhile", self.group)))
            }
            None => Ok(report.pending_change.is_some().then_some(report)),
        }
    }
}

pub(super) fn decode_pause(pause: control::GroupPause) -> GroupPause {
    GroupPause { by: pause.by, at: Timestamp(pause.at) }
}

pub(super) fn decode_pending_change(hold: control::GroupHold) -> Option<PendingGroupChange> {
    (hold.phase() != control::HoldPhase::Paused).then(|| PendingGroupChange {
        is_revoking: hold.phase() == control::HoldPhase::Revoking,
        reset: Some(hold.pending_reset).filter(|id| *id != 0),
        awaited: hold.awaited,
    })
}

pub(super) fn decode_last_reset(reset: control::LastReset) -> LastReset {
    let previous = reset.previous.into_iter().filter_map(|it| {
        let id = TopicPartition {
            topic: TopicId::from_slice(&it.topic_id)?,
            partition: PartitionIndex(it.partition),
        };
        Some(PreviousOffset { topic: it.topic, id, offset: it.offset.map(Offset) })
    });
    LastReset {
        by: reset.by,
        at: Timestamp(reset.at),
        previous: previous.collect(),
        omitted_partitions: reset.omitted_partitions,
        id: reset.id,
    }
}
