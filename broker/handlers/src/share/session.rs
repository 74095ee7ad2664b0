//! A member's session at a leader: the partitions that it fetches, and its acknowledgements. Every request is authorized again.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use quire_base::budget::Reservation;
use quire_engine::group_config::OffsetReset;
use quire_engine::share::{AcknowledgeError, Acknowledgement, Claim, EarlierLock, ShareMember};
use quire_host::clock::Clock;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{ErrorCode, Timestamp, TopicId, TopicPartition, group_name, limits};
use quire_services::audit::Protocol;
use quire_services::share::{Attachment, GroupAccount, Holder, InitialOffset, is_temporary};
use quire_shard::error::{RequestError, Result};
use tokio::sync::oneshot;

use crate::access::{self, GroupAction, Operation};
use crate::authorized::{AuthorizedTopic, ReadablePartition, ToConsume, TopicDenial, TopicRef};
use crate::caller::Caller;
use crate::leadership;
use crate::offsets::find_by_timestamp;
use crate::reading::ReadAheadState;

/// The estimated memory of a session, and of each of its partitions (bytes).
const SESSION_BYTES: usize = 2048;
const PARTITION_BYTES: usize = 384;

/// Dropping it releases the member's records.
pub struct ShareSession {
    account: Arc<GroupAccount>,
    holder: ShareMember<Holder>,
    pub(super) partitions: BTreeMap<TopicPartition, SessionPartition>,
    /// The partition that began the last response with records. The next fetch starts after it.
    pub(super) last_served: Option<TopicPartition>,
    /// Set during a last delivery.
    pub(super) claim: Option<Claim>,
    _memory: Reservation,
}

pub(super) struct SessionPartition {
    /// A partition that is no longer fetched stays while the member may hold its records.
    pub(super) is_fetched: bool,
    pub(super) attachment: Option<Attachment>,
    pub(super) ahead: ReadAheadState,
    _memory: Reservation,
}

/// Why a fetch or an acknowledgement failed for one partition.
#[derive(Debug, Clone)]
pub enum ShareError {
    Topic(TopicDenial),
    /// This broker cannot serve the partition.
    Partition(RequestError),
    /// The session holds no record of the partition.
    NotHeld,
    Acknowledge(AcknowledgeError),
    /// The state could not be loaded or stored.
    State(RequestError),
}

/// Acknowledgements that are applied. Their commit proceeds whether or not it is awaited.
pub struct PendingCommit(oneshot::Receiver<Result<()>>);

/// Fails unless the caller may be a member of the group.
pub fn check_group(caller: &Caller, group: &str) -> Result<()> {
    access::check_group(caller, GroupAction::Join, group)
}

/// As in Kafka, a leader does not check that the member has joined.
pub fn open_session(caller: &Caller, group: &str, member: &str) -> Result<ShareSession> {
    check_group(caller, group)?;
    group_name::check_len(group).map_err(|error| RequestError::invalid(error.to_string()))?;
    let bytes_max = limits::GROUP_MEMBER_ID_BYTES_MAX;
    if !(1..=bytes_max).contains(&member.len()) || group_name::control_character(member).is_some() {
        return Err(RequestError::invalid(format!(
            "a member id has 1 to {bytes_max} bytes, and no control characters"
        )));
    }
    let account = caller.context.features.shares.open_account(&caller.principal, group);
    Ok(ShareSession {
        _memory: account.reserve(SESSION_BYTES)?,
        account,
        holder: ShareMember { id: Holder(member.into()), is_native: caller.protocol != Protocol::Kafka },
        partitions: BTreeMap::new(),
        last_served: None,
        claim: None,
    })
}

impl ShareSession {
    pub fn group(&self) -> &str {
        &self.account.group
    }

    /// Takes memory from the budget that the user's sessions of this group share.
    pub fn reserve(&self, bytes: usize) -> Result<Reservation> {
        self.account.reserve(bytes)
    }

    pub fn lock_duration(&self, caller: &Caller) -> Duration {
        caller.image().group_config(self.group()).share.lock_duration
    }

    /// Returns the partitions that it fetches, in order.
    pub fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.partitions.iter().filter(|(_, partition)| partition.is_fetched).map(|(id, _)| *id)
    }

    /// Returns the partitions that it fetches and that may have another leader, because this broker is cut off from the cluster.
    pub fn cut_off_partitions(&self, caller: &Caller) -> Vec<TopicPartition> {
        match caller.context.cluster.isolation() {
            Some(_) => self.partitions().filter(|id| leadership::is_cut_off(caller, *id)).collect(),
            None => Vec::new(),
        }
    }

    /// Adds a partition to later fetches. Fails only for lack of memory: each fetch reports the other errors.
    pub fn attach(&mut self, id: TopicPartition) -> Result<()> {
        let partition = self.add_partition(id)?;
        if !std::mem::replace(&mut partition.is_fetched, true)
            && let Some(attachment) = &partition.attachment
        {
            attachment.share.check_token();
        }
        Ok(())
    }

    /// Removes a partition from later fetches. The member keeps its records, and can acknowledge them.
    pub fn detach(&mut self, id: TopicPartition) {
        if let Some(partition) = self.partitions.get_mut(&id) {
            partition.is_fetched = false;
        }
    }

    pub fn detach_all(&mut self) {
        self.partitions.values_mut().for_each(|partition| partition.is_fetched = false);
    }

    /// Starts to load the partitions that the session fetches, so that they get their start offsets even if the member is too busy to
    /// fetch. A fetch reports the errors.
    pub fn open_partitions(&mut self, caller: &Caller) {
        for id in Vec::from_iter(self.partitions()) {
            if self.attachment(id).is_none()
                && let Ok(topic) = authorize_topic(caller, id.topic)
                && let Ok(log) = topic.led_partition(id.partition)
            {
                let _ = self.open_partition(&log);
            }
        }
    }

    /// Counts the unfinished records of the partitions that it fetches.
    pub fn lag(&self) -> u64 {
        self.partitions().filter_map(|id| self.attachment(id)).map(|attachment| attachment.share.lag()).sum()
    }

    /// Gives the member its locks back, as far as the records were not delivered again. Fails with a
    /// temporary error until the partition is loaded.
    pub fn reclaim(
        &mut self,
        caller: &Caller,
        id: TopicPartition,
        locks: &[EarlierLock],
    ) -> Result<(), ShareError> {
        let log = authorize_topic(caller, id.topic)?.led_partition(id.partition)?;
        self.add_partition(id)?;
        self.open_partition(&log)?.0.reclaim(locks).map_err(ShareError::State)
    }

    /// Applies all of a partition's acknowledgements, or none.
    pub fn acknowledge(
        &mut self,
        caller: &Caller,
        id: TopicPartition,
        acknowledgements: &[Acknowledgement],
    ) -> Result<PendingCommit, ShareError> {
        authorize_topic(caller, id.topic)?.led_partition(id.partition)?;
        let commit = self.attachment(id).ok_or(ShareError::NotHeld)?.acknowledge(acknowledgements);
        self.settle_claim(id);
        commit.map_err(ShareError::Acknowledge)?.map(PendingCommit).ok_or(ShareError::NotHeld)
    }

    fn add_partition(&mut self, id: TopicPartition) -> Result<&mut SessionPartition> {
        Ok(match self.partitions.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(SessionPartition {
                is_fetched: false,
                attachment: None,
                ahead: ReadAheadState::default(),
                _memory: self.account.reserve(PARTITION_BYTES)?,
            }),
        })
    }

    pub(super) fn attachment(&self, id: TopicPartition) -> Option<&Attachment> {
        self.partitions.get(&id)?.attachment.as_ref()
    }

    pub(super) fn remove_unused_partitions(&mut self) {
        self.partitions.retain(|_, it| {
            it.is_fetched || it.attachment.as_ref().is_some_and(|it| it.share.closed_by().is_none())
        });
    }

    /// Attaches to the share partition, also after it was closed. A cause of that which will last is returned once.
    pub(super) fn open_partition(
        &mut self,
        log: &ReadablePartition<'_>,
    ) -> Result<(&Attachment, &mut ReadAheadState), ShareError> {
        let partition = self.partitions.get_mut(&log.id()).expect("the session has it");
        if let Some(cause) = partition.attachment.as_ref().and_then(|it| it.share.closed_by()) {
            partition.attachment = None;
            if !is_temporary(&cause) {
                return Err(ShareError::State(cause));
            }
        }
        let attachment = match &mut partition.attachment {
            Some(attachment) => attachment,
            none => {
                log.check_end_known()?;
                let initial = initial_offset(log, &self.account.group);
                none.insert(log.caller.context.features.shares.attach(
                    &self.account,
                    &self.holder,
                    &log.handle,
                    initial,
                )?)
            }
        };
        Ok((attachment, &mut partition.ahead))
    }
}

impl PendingCommit {
    /// After an error, the acknowledgements may or may not be stored.
    pub async fn wait(self) -> Result<(), ShareError> {
        self.0.await.unwrap_or_else(|_| Err(RequestError::shutting_down())).map_err(ShareError::State)
    }
}

impl ShareError {
    /// Whether an acknowledgement can succeed later, at this broker or at the partition's next leader.
    pub fn can_repeat(&self) -> bool {
        match self {
            ShareError::Partition(error) | ShareError::State(error) => {
                is_temporary(error) || error.code == ErrorCode::FencedLeaderEpoch
            }
            ShareError::Topic(_) | ShareError::NotHeld | ShareError::Acknowledge(_) => false,
        }
    }

    /// Returns the error of this partition with a native error code.
    pub fn into_request_error(self, caller: &Caller, id: TopicPartition) -> RequestError {
        match self {
            // The check's message names the missing permission.
            ShareError::Topic(denial) => match (access::check_partition(caller, Operation::Read, id), denial)
            {
                (Err(error), _) => error,
                (Ok(()), TopicDenial::NotAuthorized | TopicDenial::Internal) => {
                    RequestError::new(ErrorCode::NotAuthorized, "a share group may not read this topic")
                }
                (Ok(()), TopicDenial::UnknownId | TopicDenial::UnknownName) => {
                    RequestError::new(ErrorCode::UnknownTopic, format!("no topic has the id {}", id.topic))
                }
            },
            ShareError::Partition(error) | ShareError::State(error) => error,
            ShareError::NotHeld => {
                RequestError::new(ErrorCode::NotPossible, "the member's locks in this partition have ended")
            }
            ShareError::Acknowledge(error) => RequestError::new(ErrorCode::NotPossible, error.to_string()),
        }
    }
}

impl From<RequestError> for ShareError {
    fn from(error: RequestError) -> ShareError {
        ShareError::Partition(error)
    }
}

/// The offsets topic is refused, because each acknowledgement would add a record to it.
pub(super) fn authorize_topic(
    caller: &Caller,
    id: TopicId,
) -> Result<AuthorizedTopic<'_, ToConsume>, ShareError> {
    let topic = AuthorizedTopic::authorize(caller, TopicRef::Id(id)).map_err(ShareError::Topic)?;
    if topic.is_offsets_topic { Err(ShareError::Topic(TopicDenial::NotAuthorized)) } else { Ok(topic) }
}

/// The future reads the setting, because a new group's settings can reach this broker after its member.
fn initial_offset(log: &ReadablePartition<'_>, group: &Arc<str>) -> InitialOffset {
    let isolation = IsolationLevel::ReadUncommitted;
    let (caller, handle, group) = (log.caller.for_background_work(), log.handle.clone(), group.clone());
    let end = log.readable_end(isolation);
    Box::pin(async move {
        let offset_reset = caller.image().share_config(&group, handle.id().topic).offset_reset;
        match offset_reset {
            OffsetReset::Earliest => Ok(handle.log_start()),
            OffsetReset::Latest => Ok(end),
            OffsetReset::ByDuration(age) => {
                let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                let time = Timestamp(caller.context.clock.now().timestamp.0.saturating_sub(age_ms).max(0));
                Ok(find_by_timestamp(&caller, &handle, time, isolation).await?.offset)
            }
        }
    })
}
