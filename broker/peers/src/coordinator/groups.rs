//! Hosts the group state machine on `__consumer_offsets`.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use quire_engine::coordination::Now;
use quire_engine::group::classic::request::ClassicRequest;
use quire_engine::group::coordinator::{GroupMachine, Notice};
use quire_engine::group::request::{
    Commit, CopyOffsets, HoldAction, HoldRequest, ResetOffsets, TransactionalCommit,
};
use quire_engine::group::{EvictedGroup, GroupSettings, Request, ShareRequest};
use quire_engine::transaction::request::TransactionalProducer;
use quire_host::clock::SystemClock;
use quire_protocol::{OFFSETS_TOPIC, limits};
use tokio::sync::mpsc;

use super::hosted::HostedCoordinator;
use super::recent::{MemberTimeout, RecentEvents};

/// Bytes of a commit per extra queue slot, so that all slots together match the size of the append queue.
const QUEUE_SLOT_BYTES: usize =
    limits::GROUP_QUEUED_APPENDS_MAX * limits::GROUP_APPEND_BYTES / limits::GROUP_REQUESTS_MAX;
/// The estimated size of an offset record without its strings.
const OFFSET_RECORD_BYTES: usize = 48;
/// The estimated size of one run in a share partition's record.
const SHARE_RUN_BYTES: usize = 4;

/// Shared by the group coordinators of this broker.
#[derive(Clone, Default)]
pub struct GroupContext {
    pub settings: GroupSettings,
    pub clock: SystemClock,
    pub(super) departures: Arc<Mutex<RecentEvents<MemberTimeout>>>,
    /// Unbounded, because a removed member has one transaction, and the receiver never waits. Set when transactions start.
    pub abandoned: Arc<OnceLock<mpsc::UnboundedSender<TransactionalProducer>>>,
}

impl HostedCoordinator for GroupMachine {
    type Context = GroupContext;

    const TOPIC: &'static str = OFFSETS_TOPIC;
    const ENTITY_NAME: &'static str = "group";

    fn create(context: &GroupContext) -> GroupMachine {
        GroupMachine::new(context.settings.clone())
    }

    fn timeout(request: &Request) -> Duration {
        request.timeout()
    }

    fn is_read(request: &Request) -> bool {
        matches!(
            request,
            Request::Describe { .. }
                | Request::List
                | Request::FetchOffsets(_)
                | Request::FetchStableOffsets(_)
                | Request::CheckMember { .. }
                | Request::Share(ShareRequest::Offsets { .. } | ShareRequest::Check { .. })
        )
    }

    /// Joins and syncs take no slot: they are parked outside the queue, and the group quota limits them.
    fn queue_slots(request: &Request) -> Option<usize> {
        match request {
            Request::Classic(ClassicRequest::Join(_) | ClassicRequest::Sync(_)) => None,
            Request::Commit(Commit { group, offsets, .. })
            | Request::CommitInTransaction(TransactionalCommit {
                commit: Commit { group, offsets, .. },
                ..
            })
            | Request::Hold(HoldRequest { group, action: HoldAction::Reset { offsets, .. }, .. })
            | Request::ResetOffsets(ResetOffsets { group, offsets, .. }) => {
                let bytes =
                    offsets.iter().map(|offset| OFFSET_RECORD_BYTES + group.len() + offset.metadata.len());
                Some(1 + bytes.sum::<usize>() / QUEUE_SLOT_BYTES)
            }
            Request::CopyOffsets(CopyOffsets { group, offsets, .. }) => {
                let metadata = offsets.iter().flat_map(|(_, offset)| offset).map(|it| it.metadata.len());
                Some(
                    1 + (offsets.len() * (OFFSET_RECORD_BYTES + group.len()) + metadata.sum::<usize>())
                        / QUEUE_SLOT_BYTES,
                )
            }
            Request::Share(ShareRequest::Write { state, .. }) => {
                Some(1 + state.runs.len() * SHARE_RUN_BYTES / QUEUE_SLOT_BYTES)
            }
            Request::Share(
                ShareRequest::Reset { group, starts, .. } | ShareRequest::Start { group, starts, .. },
            ) => Some(1 + starts.len() * (OFFSET_RECORD_BYTES + group.len()) / QUEUE_SLOT_BYTES),
            _ => Some(1),
        }
    }

    fn backlog_key(request: &Request) -> Option<&Arc<str>> {
        request.group()
    }

    fn on_notice(context: &GroupContext, now: Now, notice: Notice) {
        match notice {
            Notice::Removed { group, member, why } => {
                tracing::info!(group = %group.escape_debug(), %member, ?why, "a member was removed from its group");
                let departure = MemberTimeout { member, why, at: Instant::now() };
                context.departures.lock().expect("the lock is not poisoned").add(group, departure);
            }
            Notice::Abandoned(transaction) => {
                if let Some(abandoned) = context.abandoned.get() {
                    // The receiver is gone only during a shutdown.
                    let _ = abandoned.send(transaction);
                }
            }
            Notice::Unassigned { group, partitions } => {
                tracing::warn!(
                    group = %group.escape_debug(), partitions,
                    "partitions of a group are unassigned: its members can read no more partitions of one broker; start \
                     more members"
                );
            }
            Notice::Lost { group, partition, loss } => {
                tracing::error!(
                    group = %group.escape_debug(), topic_id = %partition.topic, partition = partition.partition.0,
                    cause = ?loss.cause, from = loss.offsets.start.0, to = loss.offsets.end.0,
                    "a group has lost records"
                );
            }
            Notice::Evicted(EvictedGroup { group, owner, unused_since, offsets }) => {
                let days = now.wall.0.saturating_sub(unused_since.0).max(0) / (24 * 60 * 60 * 1000);
                tracing::warn!(
                    group = %group.escape_debug(), %owner, offsets, unused_for_days = days,
                    "a group was removed with its committed offsets: one partition of \"{}\" keeps no more groups of \
                     this user, and this one was unused for longest",
                    OFFSETS_TOPIC
                );
            }
        }
    }
}
