//! Group requests from members and operators: authorized here, decided by the group's coordinator.
//!
//! Each [`GroupAction`] needs a permission on the group, and one on the topics involved. Leaving is the exception:
//! it needs no permission. Only the principal that a member joined as may act for that member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use quire_engine::controller::Image;
use quire_engine::group::description::{GroupDescription, GroupSummary};
use quire_engine::group::records::{CommittedOffset, Protocol};
use quire_engine::group::request::{
    Commit, CommitOutcome, DeleteOffsets, DeleteOutcome, FetchOffsets, Heartbeat, HeartbeatResponse,
    HoldAction, HoldRequest, OffsetChange, Request, ResetOffsets, Response,
};
use quire_engine::group::{CoordinatorError, Generation, ShareRequest, ShareResponse};
use quire_protocol::transaction::TransactionErrorKind;
use quire_protocol::{
    ErrorCode, OFFSETS_TOPIC, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, group_name,
};

pub use super::access::GroupAction;
use quire_shard::error::{RequestError, Result};

use quire_peers::coordinator::{CoordinatorLocation, MemberTimeout, OffsetRewind, topic};

use super::access::{self, Operation, Resource, group_topics};
use super::audit::{self, PendingChange};
use super::caller::Caller;
use super::group_lag::find_starts;
use super::{group_gaps, kept_positions, share};

/// A group that the caller may use for one action.
pub struct AuthorizedGroup<'a> {
    caller: &'a Caller,
    name: &'a str,
}

impl<'a> AuthorizedGroup<'a> {
    pub fn authorize(caller: &'a Caller, action: GroupAction, name: &'a str) -> Result<Self> {
        access::check_group(caller, action, name).map(|()| AuthorizedGroup { caller, name })
    }

    /// Validates the group's name, and returns the group if the caller may use it.
    fn open(caller: &'a Caller, action: GroupAction, name: &'a str) -> Result<Self> {
        check_group_name(name)?;
        AuthorizedGroup::authorize(caller, action, name)
    }

    pub(super) fn name(&self) -> &str {
        self.name
    }

    async fn send(&self, request: Request) -> Result<Response> {
        let change = PendingChange::of_group(self.caller, &request);
        let result =
            self.caller.context.features.coordinators.send(&self.caller.principal, self.name, request).await;
        // The coordinator uses this code only for another principal's member.
        if result.as_ref().is_err_and(|error| error.code == ErrorCode::NotAuthorized) {
            audit::record_foreign_member(self.caller, self.name);
        }
        change.finish_in_group(result)
    }

    /// Sends a request to the coordinator and keeps its rejection untranslated. Partitions in the request must come from an
    /// [`AuthorizedTopic`](super::authorized::AuthorizedTopic). A fetch of all offsets returns only those of
    /// topics that the caller may describe.
    pub async fn send_raw(&self, request: Request) -> Result<Response, CoordinatorError> {
        let context = &self.caller.context;
        group_gaps::prepare_kafka_request(context, &request).await;
        let reset = offsets_reset_by(&request);
        let fetches_all = matches!(
            request,
            Request::FetchOffsets(FetchOffsets { partitions: None, .. })
                | Request::FetchStableOffsets(FetchOffsets { partitions: None, .. })
        );
        let change = PendingChange::of_group(self.caller, &request);
        let result = kept_positions::send_checked(self.caller, self.name, request).await;
        if matches!(result, Err(CoordinatorError::WrongPrincipal { .. })) {
            audit::record_foreign_member(self.caller, self.name);
        }
        let mut response = change.finish_in_group(result)?;
        if !reset.is_empty() {
            Box::pin(group_gaps::report_chosen(context, &self.name.into(), reset)).await;
        }
        if fetches_all
            && let Response::Offsets(offsets) | Response::StableOffsets { offsets, .. } = &mut response
        {
            let image = context.image();
            let may_describe = |id: &TopicPartition| {
                image
                    .topic(id.topic)
                    .is_some_and(|topic| access::may_describe(&image, self.caller.requester(), &topic.name))
            };
            offsets.retain(|(id, _)| may_describe(id));
            if let Response::StableOffsets { unstable, .. } = &mut response {
                unstable.retain(may_describe);
            }
        }
        if let Response::Share(ShareResponse::Offsets(states)) = &mut response {
            let image = context.image();
            states.retain(|(id, _)| may_describe_id(self.caller, &image, id.topic));
        }
        Ok(response)
    }

    /// Returns the members that the coordinator removed recently, and the recent commits that moved an offset back.
    pub fn recent_events(&self) -> (Vec<MemberTimeout>, Vec<OffsetRewind>) {
        let coordinators = &self.caller.context.features.coordinators;
        (coordinators.recent_departures(self.name), coordinators.recent_rewinds(self.name))
    }

    async fn is_share_group(&self) -> Result<bool> {
        match self.description().await {
            Err(error) if error.code == ErrorCode::UnknownGroup => Ok(false),
            described => Ok(described?.summary.protocol == Protocol::Share),
        }
    }

    async fn description(&self) -> Result<Box<GroupDescription>> {
        match self.send(Request::Describe { group: self.name.into() }).await? {
            Response::Description(mut description) => {
                let image = self.caller.image();
                description.offsets.retain(|(id, _)| !image.is_soft_deleted(id.topic));
                description.starts.retain(|(id, _)| image.topic(id.topic).is_some());
                description.losses.retain(|(id, _)| image.topic(id.topic).is_some());
                description.shares.retain(|(id, _)| !image.is_soft_deleted(id.topic));
                Ok(description)
            }
            _ => Err(unexpected_response()),
        }
    }
}

/// Returns the partition of the internal topic that holds a group, if it has a leader.
pub fn partition_of(caller: &Caller, group: &str) -> Result<TopicPartition> {
    caller.context.features.coordinators.locate(group).map(|place| place.partition)
}

/// Authorizes the operation for which a client looks for the coordinator, so that a refusal advises no wider permission.
pub fn check_intent(caller: &Caller, operation: Operation, group: &str) -> Result<()> {
    let action = match operation {
        Operation::Describe => GroupAction::Describe,
        Operation::Alter => GroupAction::Reset,
        Operation::Delete => GroupAction::Delete,
        _ => return Ok(()),
    };
    AuthorizedGroup::open(caller, action, group).map(drop)
}

/// Finds a group's coordinator. The first call creates the internal offsets topic.
pub async fn coordinator_of(caller: &Caller, group: &str) -> Result<CoordinatorLocation> {
    AuthorizedGroup::open(caller, GroupAction::Locate, group)?;
    topic::ensure_offsets_topic(&*caller.context.metadata).await?;
    caller.context.features.coordinators.locate(group)
}

/// Handles a member's heartbeat. Returns `None` if the member left. Leaving needs no permission, so that its
/// partitions are released at once.
pub async fn heartbeat(caller: &Caller, heartbeat: Heartbeat) -> Result<Option<HeartbeatResponse>> {
    let group = Arc::clone(&heartbeat.group);
    check_group_name(&group)?;
    if heartbeat.epoch >= Generation::JOIN_EPOCH {
        access::check_group(caller, GroupAction::Join, &group)?;
        for topic in heartbeat.topics.iter().flatten() {
            access::authorize(caller, Operation::Read, Resource::Topic(topic))?;
        }
    }
    if heartbeat.member.is_empty() {
        // With ids chosen by the broker, a retried request would join twice.
        return Err(RequestError::invalid("a member has no id: the client must choose one"));
    }
    match (AuthorizedGroup { caller, name: &group }).send(Request::Heartbeat(heartbeat)).await? {
        Response::Heartbeat(reply) => Ok(Some(reply)),
        Response::Left => Ok(None),
        _ => Err(unexpected_response()),
    }
}

/// Commits offsets, one outcome for each. Fails if the member is unknown or belongs to another principal.
pub async fn commit(caller: &Caller, commit: Commit) -> Result<Vec<(TopicPartition, CommitOutcome)>> {
    let group = Arc::clone(&commit.group);
    let action = if commit.sender.is_some() { GroupAction::Commit } else { GroupAction::CommitFromOutside };
    let authorized = AuthorizedGroup::open(caller, action, &group)?;
    check_partitions(caller, Operation::Read, commit.offsets.iter().map(|offset| offset.partition))?;
    let offsets: Vec<_> = commit.offsets.iter().map(|offset| offset.offset).collect();
    let coordinators = &caller.context.features.coordinators;
    let Response::Commit(outcomes) = authorized.send(Request::Commit(commit)).await? else {
        return Err(unexpected_response());
    };
    for (&(partition, outcome), to) in outcomes.iter().zip(offsets) {
        if let CommitOutcome::Rewound { from } = outcome {
            let name = caller.image().partition_name(partition);
            tracing::info!(group = %group.escape_debug(), partition = name, %from, %to, "a member moved a committed offset back");
            coordinators
                .add_rewind(Arc::clone(&group), OffsetRewind { partition, from, to, at: Instant::now() });
        }
    }
    Ok(outcomes)
}

/// Returns the offsets that a member starts from. Fails with a retriable error while an open transaction can replace one of them.
pub async fn fetch(caller: &Caller, fetch: FetchOffsets) -> Result<Vec<(TopicPartition, CommittedOffset)>> {
    let group = Arc::clone(&fetch.group);
    let group = AuthorizedGroup::open(caller, GroupAction::Describe, &group)?;
    check_partitions(caller, Operation::Describe, fetch.partitions.iter().flatten().copied())?;
    Box::pin(group_gaps::prepare_native_fetch(&caller.context, &fetch)).await;
    match group.send(Request::FetchStableOffsets(fetch)).await? {
        Response::StableOffsets { mut offsets, unstable } => {
            let image = caller.image();
            if let Some(id) = unstable.into_iter().find(|id| may_describe_id(caller, &image, id.topic)) {
                let message = format!(
                    "an open transaction has an offset of group {:?} for {}; try again when it has ended",
                    group.name,
                    image.partition_name(id)
                );
                return Err(RequestError::of_transaction(TransactionErrorKind::UnstableOffsets, message));
            }
            offsets.retain(|(id, _)| may_describe_id(caller, &image, id.topic));
            Ok(offsets)
        }
        _ => Err(unexpected_response()),
    }
}

/// Lists the groups that this broker coordinates and the caller may describe, omitting topics that it may not
/// describe. Also returns the partitions of the offsets topic that are still loading.
pub async fn list(caller: &Caller) -> (Vec<GroupSummary>, Vec<PartitionIndex>) {
    let (responses, loading) =
        caller.context.features.coordinators.send_to_all(&caller.principal, &Request::List).await;
    let image = caller.image();
    let groups = responses.into_iter().flat_map(|response| match response {
        Response::Groups(groups) => groups,
        _ => Vec::new(),
    });
    let may_describe =
        |resource: Resource| access::is_allowed(&image, caller.requester(), Operation::Describe, resource);
    // As in Kafka, Describe on the cluster lists all groups.
    let lists_all = may_describe(Resource::Cluster);
    let visible = groups.filter(|group| lists_all || may_describe(Resource::Group(&group.group)));
    let shown = |mut group: GroupSummary| {
        group.topics.retain(|topic| access::may_describe(&image, caller.requester(), topic));
        group
    };
    (visible.map(shown).collect(), loading)
}

/// Describes a group's members, assignments and offsets, without the topics that the caller may not describe.
pub async fn describe<'a>(
    caller: &'a Caller,
    group: &'a str,
) -> Result<(AuthorizedGroup<'a>, Box<GroupDescription>)> {
    let group = AuthorizedGroup::open(caller, GroupAction::Describe, group)?;
    let mut description = group.description().await?;
    let image = caller.image();
    group_topics::check_visible(caller, &image, &description)?;
    let reset_partitions = description.last_reset.iter().flat_map(|reset| reset.previous.keys());
    let undoable = reset_partitions
        .filter(|id| image.topic(id.topic).is_some() || image.is_soft_deleted(id.topic))
        .count();
    description.remove_topics(
        |name| !access::may_describe(&image, caller.requester(), name),
        |id| {
            image
                .topic(id)
                .is_some_and(|topic| !access::may_describe(&image, caller.requester(), &topic.name))
        },
    );
    description.pending.retain(|(id, ..)| !image.is_soft_deleted(id.topic));
    if let Some(reset) = &mut description.last_reset {
        reset.previous.retain(|id, _| image.topic(id.topic).is_some());
        description.omitted_reset_partitions = undoable - reset.previous.len();
    }
    Ok((group, description))
}

/// Describes a group without its offsets. Like Kafka's DescribeGroups this needs no permission on topics, except with the role `join`.
pub async fn describe_members(caller: &Caller, group: &str) -> Result<Box<GroupDescription>> {
    let mut description = AuthorizedGroup::open(caller, GroupAction::Describe, group)?.description().await?;
    if access::is_granted_by_join(caller, Operation::Describe, group) {
        group_topics::check_visible(caller, &caller.image(), &description)?;
    }
    description.offsets.clear();
    description.pending.clear();
    description.starts.clear();
    description.losses.clear();
    Ok(description)
}

/// Resets the offsets of a group that has no members. A reset that deletes offsets also needs Delete on the group.
/// Without `as_share_group`, a new group becomes a consumer group.
pub async fn reset(caller: &Caller, reset: ResetOffsets, as_share_group: bool) -> Result<()> {
    let group = Arc::clone(&reset.group);
    let authorized = AuthorizedGroup::open(caller, GroupAction::Reset, &group)?;
    if !reset.forget.is_empty() {
        access::check_group(caller, GroupAction::Delete, &group)?;
    }
    let moved = reset.offsets.iter().map(|offset| offset.partition);
    check_partitions(caller, Operation::Read, moved.chain(reset.forget.iter().copied()))?;
    topic::ensure_offsets_topic(&*caller.context.metadata).await?;
    tracing::info!(%group, principal = caller.principal, "resetting a group's offsets");
    if as_share_group {
        set_up_share_group(caller, &group).await?;
    }
    let chosen = Vec::from_iter(reset.offsets.iter().map(|offset| (offset.partition, offset.offset)));
    let request = if as_share_group || authorized.is_share_group().await? {
        let ResetOffsets { group, offsets, forget, is_partial_undo, principal } = reset;
        let starts = Vec::from_iter(offsets.iter().map(|it| (it.partition, it.offset)));
        let epochs = share::offsets::current_epochs(caller, &starts);
        Request::Share(ShareRequest::Reset { group, starts, epochs, forget, is_partial_undo, principal })
    } else {
        Request::ResetOffsets(reset)
    };
    match authorized.send(request).await? {
        Response::Done | Response::Share(ShareResponse::Done) => {
            Box::pin(group_gaps::report_chosen(&caller.context, &group, chosen)).await;
            Ok(())
        }
        _ => Err(unexpected_response()),
    }
}

/// Gives a group the settings of a new share group, if a reset is about to create it. It ignores errors that the reset will report.
pub async fn set_up_share_group(caller: &Caller, name: &str) -> Result<()> {
    if group_name::check(name).is_err()
        || !access::is_allowed(&caller.image(), caller.requester(), Operation::Alter, Resource::Group(name))
    {
        return Ok(());
    }
    match (AuthorizedGroup { caller, name }).description().await {
        Err(error) if error.code == ErrorCode::UnknownGroup => {
            share::creation::set_up(caller, name, &Default::default()).await
        }
        _ => Ok(()),
    }
}

/// Pauses, resumes or resets a group that may have members. It needs the permissions of a reset of the same partitions.
pub async fn hold(caller: &Caller, group: &str, action: HoldAction) -> Result<()> {
    let authorized = AuthorizedGroup::open(caller, GroupAction::Reset, group)?;
    let description = authorized.description().await?;
    if let HoldAction::Reset { offsets, forget, .. } = &action {
        if !forget.is_empty() {
            access::check_group(caller, GroupAction::Delete, group)?;
        }
        check_partitions(
            caller,
            Operation::Read,
            offsets.iter().map(|it| it.partition).chain(forget.iter().copied()),
        )?;
    } else {
        group_topics::check_all(caller, &caller.image(), Operation::Read, &description)?;
    }

    // The members may read from the new offsets before the coordinator has responded.
    if let HoldAction::Reset { offsets, .. } = &action {
        let chosen = offsets.iter().map(|offset| (offset.partition, offset.offset)).collect();
        Box::pin(group_gaps::report_chosen(&caller.context, &group.into(), chosen)).await;
    }

    let mut starts = Box::pin(find_starts(&caller.context, &description, &action)).await;
    // A reset's permission was checked only for the topics that it names.
    starts.retain(|(id, _)| {
        let image = caller.image();
        image.topic(id.topic).is_some_and(|topic| {
            access::is_allowed(&image, caller.requester(), Operation::Read, Resource::Topic(&topic.name))
        })
    });
    let request =
        HoldRequest { group: group.into(), principal: caller.principal.as_str().into(), action, starts };
    match authorized.send(Request::Hold(request)).await? {
        Response::Done => Ok(()),
        _ => Err(unexpected_response()),
    }
}

/// Dismisses a group's losses in these partitions, except those that were stored after `until`.
pub async fn dismiss_losses(
    caller: &Caller,
    group: &str,
    partitions: Vec<TopicPartition>,
    until: Timestamp,
) -> Result<()> {
    let authorized = AuthorizedGroup::open(caller, GroupAction::Reset, group)?;
    check_partitions(caller, Operation::Describe, partitions.iter().copied())?;
    authorized.send(Request::DismissLosses { group: group.into(), partitions, until }).await.map(drop)
}

/// Deletes a group without members. The caller must also be allowed to consume the topics that it reads for others.
///
/// Kafka asks only for Delete. Under that rule, removing Read from the role `join` would let its holder delete more groups.
pub async fn delete(caller: &Caller, group: &str) -> Result<()> {
    let authorized = AuthorizedGroup::open(caller, GroupAction::Delete, group)?;
    let description = authorized.description().await?;
    group_topics::check_all(caller, &caller.image(), Operation::Read, &description)?;
    match authorized.send(Request::DeleteGroup { group: group.into() }).await? {
        Response::Done => {
            tracing::info!(group, principal = caller.principal, "group deleted");
            if let Err(error) = share::creation::tear_down(caller, group).await {
                tracing::warn!(group, %error, "the deleted share group keeps the settings that it got at its creation");
            }
            Ok(())
        }
        _ => Err(unexpected_response()),
    }
}

/// Deletes a group's offsets in one topic, unless a member subscribes to that topic.
pub async fn delete_offsets(caller: &Caller, group: &str, topic: TopicId) -> Result<()> {
    let authorized = AuthorizedGroup::open(caller, GroupAction::Delete, group)?;
    access::check_partition(caller, Operation::Read, TopicPartition { topic, partition: PartitionIndex(0) })?;
    let description = authorized.description().await?;

    let request = if description.summary.protocol == Protocol::Share {
        Request::Share(ShareRequest::DeleteOffsets {
            group: group.into(),
            topics: vec![topic],
            allows_members: true,
        })
    } else {
        let started = description.starts.iter().map(|(id, _)| *id);
        let partitions = description.offsets.iter().map(|(id, _)| *id).chain(started);
        let partitions = partitions.filter(|id| id.topic == topic).collect();
        Request::DeleteOffsets(DeleteOffsets { group: group.into(), partitions })
    };
    match authorized.send(request).await? {
        Response::OffsetsDeleted(outcomes)
            if outcomes.iter().any(|(_, it)| *it == DeleteOutcome::Subscribed) =>
        {
            let message =
                format!("a member of group {group:?} subscribes to the topic; stop that member first");
            Err(RequestError::new(ErrorCode::GroupNotEmpty, message))
        }
        Response::OffsetsDeleted(_) | Response::Share(ShareResponse::Deleted(_)) => Ok(()),
        _ => Err(unexpected_response()),
    }
}

/// Returns the offsets that one of Kafka's tools sets with this request.
fn offsets_reset_by(request: &Request) -> Vec<(TopicPartition, Offset)> {
    let Request::Commit(commit) = request else { return Vec::new() };
    let reset = commit.offsets.iter().filter(|offset| offset.change == OffsetChange::Reset);
    reset.map(|offset| (offset.partition, offset.offset)).collect()
}

/// Checks only the length. The coordinator applies the rules for new names, because a Kafka client may have
/// created a group that breaks them.
fn check_group_name(group: &str) -> Result<()> {
    group_name::check_len(group).map_err(|error| RequestError::invalid(error.to_string()))
}

pub(super) fn check_partitions(
    caller: &Caller,
    operation: Operation,
    partitions: impl IntoIterator<Item = TopicPartition>,
) -> Result<()> {
    let mut seen = BTreeSet::new();
    let image = caller.image();
    for id in partitions {
        // The coordinator treats a soft-deleted topic as unknown, without failing the request's other topics.
        if seen.insert(id.topic) && !image.is_soft_deleted(id.topic) {
            access::check_partition(caller, operation, id)?;
        }
    }
    Ok(())
}

fn may_describe_id(caller: &Caller, image: &Image, topic: TopicId) -> bool {
    !image.is_soft_deleted(topic)
        && image.topic(topic).is_none_or(|topic| access::may_describe(image, caller.requester(), &topic.name))
}

pub(super) fn unexpected_response() -> RequestError {
    let message = format!("the coordinator on \"{OFFSETS_TOPIC}\" answered something else");
    RequestError::new(ErrorCode::Internal, message)
}
