//! Messages about groups.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::Image;
use quire_engine::group::description::{
    GroupDescription, GroupState, GroupSummary, MemberDescription, MemberState,
};
use quire_engine::group::records::Start;
use quire_engine::group::records::{CommittedOffset, Hold, HoldPhase, LastReset, MemberKind, Protocol};
use quire_engine::group::request::{
    Commit, CommitOutcome, FetchOffsets, Grace, Heartbeat, HeartbeatResponse, HoldAction, MemberRef,
    OffsetChange, OffsetToCommit, ResetOffsets,
};
use quire_engine::group::{Assignor, Generation, Partitions, RemovalReason};
use quire_engine::group_config::OffsetReset;
use quire_engine::share::RecordState;
use quire_handlers::caller::Caller;
use quire_handlers::context::Context;
use quire_handlers::{consumer_group, dead_letters, groups, share};
use quire_host::clock::Clock;
use quire_peers::coordinator::{CoordinatorLocation, MemberTimeout, OffsetRewind};
use quire_protocol::acl::{self, Operation};
use quire_protocol::rpc::control;
use quire_protocol::rpc::control::hold_group_request::Action;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{
    ErrorCode, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, limits,
};
use quire_shard::error::{RequestError, Result};

use super::group_losses;
use super::values::decode_topic_id;
use crate::session::Session;

pub(super) async fn find_coordinator(
    caller: &Caller,
    request: control::FindCoordinatorRequest,
) -> Result<control::FindCoordinatorResponse> {
    if let Ok(operation) = acl::decode(request.operation, Operation::from_code) {
        groups::check_intent(caller, operation, &request.group)?;
    }
    Ok(encode_coordinator(&groups::coordinator_of(caller, &request.group).await?))
}

pub(super) fn encode_coordinator(place: &CoordinatorLocation) -> control::FindCoordinatorResponse {
    control::FindCoordinatorResponse {
        broker_id: place.leader.0,
        partition: place.partition.partition.0,
        leader_epoch: place.leader_epoch.0,
    }
}

pub(super) async fn heartbeat(
    session: &Session,
    mut request: control::GroupHeartbeatRequest,
) -> Result<control::GroupHeartbeatResponse> {
    let retry_topic = add_retry_topic(&session.caller, &mut request);
    let (caller, member_epoch, grace) =
        (&session.caller, request.member_epoch, decode_grace(session, &request));
    let image = caller.image();
    let reply = groups::heartbeat(caller, Heartbeat { grace, ..decode_heartbeat(caller, request)? }).await;
    report_if_closed(session).await;
    Ok(control::GroupHeartbeatResponse {
        retry_topic,
        ..encode_heartbeat_response(&image, member_epoch, reply?)
    })
}

pub(super) async fn share_heartbeat(
    session: &Session,
    mut request: control::GroupHeartbeatRequest,
) -> Result<control::GroupHeartbeatResponse> {
    let caller = &session.caller;
    let retry_topic = add_retry_topic(caller, &mut request);
    let mut heartbeat = Heartbeat {
        client: request.client_name.as_str().into(),
        topics: decode_subscription(&request),
        grace: decode_grace(session, &request),
        ..share::new_heartbeat(caller, &request.group, &request.member, Generation(request.member_epoch))
    };
    if heartbeat.grace.is_some() && request.session_timeout_ms > 0 {
        let wanted = Duration::from_millis(request.session_timeout_ms.into());
        heartbeat.session = Some(share::session_timeout(caller, &request.group, wanted));
    }

    let settings =
        share::MemberSettings { stated: request.share_settings, reads_retries: request.reads_retries };
    let reply = share::native_heartbeat(caller, heartbeat, settings).await;
    report_if_closed(session).await;
    let response = encode_heartbeat_response(&caller.image(), request.member_epoch, reply?);
    Ok(control::GroupHeartbeatResponse { retry_topic, ..response })
}

/// Adds the group's retry topic to the subscription of a member that reads retries. Returns the topic's name for the response.
fn add_retry_topic(caller: &Caller, request: &mut control::GroupHeartbeatRequest) -> String {
    if !request.reads_retries {
        return String::new();
    }
    let Some(topic) = dead_letters::readable_retry_topic(caller, &request.group) else {
        return String::new();
    };

    let topic = topic.to_string();
    if request.has_subscription && !request.topics.contains(&topic) {
        request.topics.push(topic.clone());
    }
    topic
}

fn decode_grace(session: &Session, request: &control::GroupHeartbeatRequest) -> Option<Grace> {
    (request.grace_ms > 0).then(|| session.members.grace(Duration::from_millis(request.grace_ms.into())))
}

/// The connection's own report may have reached the coordinator before this heartbeat, which has then ended the grace.
async fn report_if_closed(session: &Session) {
    if session.connection.close_reason().is_some() {
        Box::pin(session.members.report_closed(&session.caller)).await;
    }
}

pub(super) async fn match_topics(
    caller: &Caller,
    request: control::MatchTopicsRequest,
) -> Result<control::MatchTopicsResponse> {
    let matches = consumer_group::match_pattern(caller, &request.pattern.into()).await?;
    Ok(control::MatchTopicsResponse { topics: matches.topics.iter().map(ToString::to_string).collect() })
}

fn decode_subscription(request: &control::GroupHeartbeatRequest) -> Option<Vec<Arc<str>>> {
    request.has_subscription.then(|| request.topics.iter().map(|topic| topic.as_str().into()).collect())
}

/// `reply` is `None` if the member has left.
fn encode_heartbeat_response(
    image: &Image,
    member_epoch: i32,
    reply: Option<HeartbeatResponse>,
) -> control::GroupHeartbeatResponse {
    let Some(reply) = reply else {
        return control::GroupHeartbeatResponse { member_epoch, ..Default::default() };
    };
    control::GroupHeartbeatResponse {
        member_epoch: reply.epoch.0,
        heartbeat_interval_ms: to_millis(reply.interval),
        has_assignment: reply.assignment.is_some(),
        assignment: reply.assignment.iter().flat_map(|it| encode_partitions(image, it)).collect(),
        revision: reply.revision,
        revoke_within_ms: reply.revoke_within.map(to_millis),
        session_timeout_ms: to_millis(reply.session),
        retry_topic: String::new(),
    }
}

pub(super) async fn commit(
    caller: &Caller,
    request: control::CommitOffsetsRequest,
) -> Result<control::CommitOffsetsResponse> {
    let outcomes = groups::commit(caller, decode_commit(caller, &request)?).await?;
    Ok(encode_commit_outcomes(&caller.image(), outcomes))
}

pub(super) fn decode_commit(caller: &Caller, request: &control::CommitOffsetsRequest) -> Result<Commit> {
    let offsets = decode_offsets(&request.offsets)?;
    let sender = (!request.member.is_empty()).then(|| MemberRef {
        member: request.member.as_str().into(),
        epoch: Generation(request.member_epoch),
        principal: caller.principal.as_str().into(),
        instance: None,
    });
    let principal = caller.principal.as_str().into();
    Ok(Commit { group: request.group.as_str().into(), sender, offsets, may_rewind: false, principal })
}

pub(super) fn encode_commit_outcomes(
    image: &Image,
    outcomes: Vec<(TopicPartition, CommitOutcome)>,
) -> control::CommitOffsetsResponse {
    control::CommitOffsetsResponse {
        errors: outcomes
            .into_iter()
            .map(|(partition, outcome)| match outcome.code() {
                Some(code) => {
                    control::Error::new(code, format!("{}: {outcome}", image.partition_name(partition)))
                }
                None => control::Error::default(),
            })
            .collect(),
    }
}

pub(super) async fn fetch_offsets(
    caller: &Caller,
    request: control::FetchOffsetsRequest,
) -> Result<control::FetchOffsetsResponse> {
    let wanted = decode_partitions(&request.partitions)?;
    let partitions = (!wanted.is_empty()).then(|| wanted.into_iter().collect());
    let fetch = FetchOffsets { group: request.group.into(), partitions, fetcher: None };
    let offsets = groups::fetch(caller, fetch).await?;
    let image = caller.image();
    let usable = offsets.iter().filter(|(_, it)| it.position().is_some() || it.is_log_start());
    Ok(control::FetchOffsetsResponse {
        offsets: usable.map(|(id, committed)| encode_offset(&image, *id, committed)).collect(),
    })
}

pub(super) async fn list(caller: &Caller) -> control::ListGroupsResponse {
    let (groups, loading) = groups::list(caller).await;
    control::ListGroupsResponse {
        groups: groups.iter().map(encode_summary).collect(),
        loading: loading.into_iter().map(|partition| partition.0).collect(),
    }
}

pub(super) async fn describe(
    caller: &Caller,
    request: control::DescribeGroupRequest,
) -> Result<control::DescribeGroupResponse> {
    let (group, description) = groups::describe(caller, &request.group).await?;
    let mut response =
        encode_description(&caller.context, &caller.image(), &description, group.recent_events());
    if description.summary.protocol == Protocol::Share {
        response.share = Some(report_share_group(caller, &description).await);
    }
    Ok(response)
}

async fn report_share_group(caller: &Caller, group: &GroupDescription) -> control::ShareGroupReport {
    let (mut locks, retained) = tokio::join!(
        share::offsets::fetch_locks(caller, group),
        share::offsets::count_retained_finished(caller, group)
    );
    let image = caller.image();
    let now = caller.context.clock.now().timestamp;
    let partitions = group.shares.iter().map(|(id, stored)| {
        let status = locks.remove(id).unwrap_or_default();
        let rejected = stored.state.runs.iter().filter(|run| matches!(run.state, RecordState::Rejected(_)));
        let topic = image.topic(id.topic);
        let barring_user =
            topic.and_then(|topic| image.user_barring_copies(&group.summary.group, &topic.name));
        control::ShareProgress {
            given_up: stored.given_up.map_or(0, |it| it.records),
            given_up_ago_ms: stored.given_up.map(|it| now.0.saturating_sub(it.at.0).max(0) as u64),
            initial_offset: stored.initial.map(|offset| offset.0),
            copies_refused_for: barring_user.map(str::to_owned),
            topic_id: id.topic.as_bytes().to_vec(),
            partition: id.partition.0,
            finished: stored.state.finished_count(),
            finished_retained: retained.get(id).copied(),
            rejected: rejected.map(|run| run.end.since(run.first)).sum(),
            acquired: status.is_loaded.then_some(status.acquired),
            postponed: status.postponed,
            is_at_lock_limit: status.is_at_lock_limit,
            oldest: status.holder.map(|member| control::HeldRecord {
                offset: status.start,
                member,
                held_for_ms: status.held_ms,
                deliveries: status.deliveries,
            }),
            dead_letter_error: status.dead_letter_error,
        }
    });
    let config = image.group_config(&group.summary.group).share;
    control::ShareGroupReport {
        partitions: partitions.collect(),
        lock_duration_ms: config.lock_duration.as_millis() as u64,
        delivery_limit: config.delivery_limit.into(),
        locks_max: config.locks_max,
        dead_letter_topic: config.dead_letter_topic.as_deref().map(str::to_owned),
        starts_at_end: config.offset_reset == OffsetReset::Latest,
        start_age_ms: match config.offset_reset {
            OffsetReset::ByDuration(age) => Some(age.as_millis() as u64),
            OffsetReset::Earliest | OffsetReset::Latest => None,
        },
        is_read_committed: config.isolation == IsolationLevel::ReadCommitted,
    }
}

pub(super) async fn reset_offsets(
    caller: &Caller,
    request: control::ResetOffsetsRequest,
) -> Result<control::ResetOffsetsResponse> {
    let offsets = decode_offsets(&request.offsets)?;
    let forget = decode_partitions(&request.forget)?.into_iter().collect();
    let principal = caller.principal.as_str().into();
    groups::reset(
        caller,
        ResetOffsets {
            group: request.group.into(),
            offsets,
            forget,
            is_partial_undo: request.is_partial_undo,
            principal,
        },
        request.is_share_group,
    )
    .await?;
    Ok(control::ResetOffsetsResponse {})
}

pub(super) async fn hold(
    caller: &Caller,
    request: control::HoldGroupRequest,
) -> Result<control::HoldGroupResponse> {
    let action = match request.action {
        Some(Action::Pause(_)) => HoldAction::Pause,
        Some(Action::Resume(_)) => HoldAction::Resume,
        Some(Action::CancelReset(id)) => HoldAction::CancelReset { id },
        Some(Action::Reset(reset)) if reset.id != 0 => HoldAction::Reset {
            id: reset.id,
            is_skip: reset.is_skip,
            is_partial_undo: reset.is_partial_undo,
            offsets: decode_offsets(&reset.offsets)?,
            forget: decode_partitions(&reset.forget)?.into_iter().collect(),
        },
        _ => return Err(RequestError::invalid("the request has no action, or a reset without an id")),
    };
    groups::hold(caller, &request.group, action).await.map(|()| control::HoldGroupResponse {})
}

pub(super) async fn delete(
    caller: &Caller,
    request: control::DeleteGroupRequest,
) -> Result<control::DeleteGroupResponse> {
    groups::delete(caller, &request.group).await.map(|()| control::DeleteGroupResponse {})
}

pub(super) async fn delete_offsets(
    caller: &Caller,
    request: control::DeleteOffsetsRequest,
) -> Result<control::DeleteOffsetsResponse> {
    groups::delete_offsets(caller, &request.group, decode_topic_id(&request.topic_id)?).await?;
    Ok(control::DeleteOffsetsResponse {})
}

fn decode_heartbeat(caller: &Caller, request: control::GroupHeartbeatRequest) -> Result<Heartbeat> {
    let text = |text: String| Some(text).filter(|text| !text.is_empty()).map(Arc::from);
    let time = |ms: u32| (ms > 0).then(|| Duration::from_millis(ms.into()));
    let assignor = match request.assignor.as_str() {
        "" => None,
        name => Some(Assignor::from_name(name).ok_or_else(|| {
            let known = Assignor::ALL.map(Assignor::name).join(", ");
            RequestError::invalid(format!("no assignor is called \"{name}\"; there are {known}"))
        })?),
    };
    let topics = decode_subscription(&request);
    Ok(Heartbeat {
        group: request.group.as_str().into(),
        member: request.member.into(),
        epoch: Generation(request.member_epoch),
        principal: caller.principal.as_str().into(),
        instance: text(request.instance_id),
        rack: text(request.rack),
        client: request.client_name.into(),
        host: caller.host.to_string().into(),
        session: time(request.session_timeout_ms),
        rebalance: time(request.rebalance_timeout_ms),
        topics,
        assignor,
        owned: request.has_owned.then(|| decode_partitions(&request.owned)).transpose()?,
        seen: request.seen_revision,
        reads_max: request.reads_max,
        has_own_offsets: request.has_own_offsets,
        kind: MemberKind::Native,
        interval: None,
        pattern: None,
        grace: None,
    })
}

pub(crate) fn decode_partitions(entry: &[control::TopicPartitions]) -> Result<Partitions> {
    let count = entry.iter().map(|entry| entry.partitions.len()).sum::<usize>();
    let max = limits::GROUP_PARTITIONS_MAX;
    if count > max {
        let message = format!("{count} partitions at once, at most {max} are allowed");
        return Err(RequestError::new(ErrorCode::LimitExceeded, message));
    }
    let mut partitions = Partitions::new();
    for entry in entry {
        let topic = decode_topic_id(&entry.topic_id)?;
        let id = |index: &u32| TopicPartition { topic, partition: PartitionIndex(*index) };
        partitions.extend(entry.partitions.iter().map(id));
    }
    Ok(partitions)
}

fn decode_offsets(entry: &[control::CommittedOffset]) -> Result<Vec<OffsetToCommit>> {
    let read = |entry: &control::CommittedOffset| {
        if Offset(entry.offset) > Offset::MAX {
            return Err(RequestError::invalid(format!(
                "offset {} is above {}, the largest there is",
                entry.offset,
                Offset::MAX
            )));
        }
        Ok(OffsetToCommit {
            partition: TopicPartition {
                topic: decode_topic_id(&entry.topic_id)?,
                partition: PartitionIndex(entry.partition),
            },
            offset: Offset(entry.offset),
            leader_epoch: entry.leader_epoch.map(LeaderEpoch),
            metadata: entry.metadata.as_str().into(),
            change: entry.replaces.map_or(OffsetChange::Set, |offset| OffsetChange::Replace {
                offset: Offset(offset),
                committed_at: Timestamp(entry.committed_at),
            }),
        })
    };
    entry.iter().map(read).collect()
}

pub(super) fn topic_name(image: &Image, topic: TopicId) -> String {
    image.topic(topic).map(|topic| topic.name.to_string()).unwrap_or_default()
}

/// Encodes partitions, grouped by topic.
pub(super) fn encode_partitions(image: &Image, partitions: &Partitions) -> Vec<control::TopicPartitions> {
    let mut topics: Vec<control::TopicPartitions> = Vec::new();
    for id in partitions {
        match topics.last_mut() {
            Some(last) if last.topic_id == id.topic.as_bytes() => last.partitions.push(id.partition.0),
            _ => topics.push(control::TopicPartitions {
                topic_id: id.topic.as_bytes().to_vec(),
                partitions: vec![id.partition.0],
                topic: topic_name(image, id.topic),
            }),
        }
    }
    topics
}

fn encode_offset(image: &Image, id: TopicPartition, committed: &CommittedOffset) -> control::CommittedOffset {
    control::CommittedOffset {
        topic_id: id.topic.as_bytes().to_vec(),
        partition: id.partition.0,
        offset: committed.offset.0,
        leader_epoch: committed.position().and(committed.leader_epoch).map(|epoch| epoch.0),
        metadata: committed.metadata.to_string(),
        committed_at: committed.committed_at.0,
        topic: topic_name(image, id.topic),
        replaces: None,
        is_by_kafka_client: committed.is_by_kafka_client,
        is_log_start: committed.is_log_start(),
    }
}

fn encode_summary(group: &GroupSummary) -> control::GroupSummary {
    let state = match group.state {
        GroupState::Empty => control::GroupState::Empty,
        GroupState::Rebalancing => control::GroupState::Reconciling,
        GroupState::Stable => control::GroupState::Stable,
    };
    control::GroupSummary {
        group: group.group.to_string(),
        state: state.into(),
        generation: group.generation.0.max(0) as u32,
        members: group.members as u32,
        is_share_group: group.protocol == Protocol::Share,
        pause: group.pause.as_ref().map(|it| control::GroupPause { by: it.by.to_string(), at: it.at.0 }),
        has_losses: group.has_losses,
        topics: group.topics.iter().map(ToString::to_string).collect(),
    }
}

fn encode_description(
    context: &Context,
    image: &Image,
    group: &GroupDescription,
    (departures, rewinds): (Vec<MemberTimeout>, Vec<OffsetRewind>),
) -> control::DescribeGroupResponse {
    let now = context.clock.now().timestamp;
    let empty_for = group.empty_since.map(|since| now.0.saturating_sub(since.0).max(0) as u64);
    let rebalancing_for = group.rebalancing_for.map(|time| time.as_millis() as u64);
    let positions = group.offsets.iter().filter(|(_, committed)| committed.position().is_some());
    // A stopped group continues at these starts, so it needs their records as it needs those after a commit.
    let starts = group.starts.iter().filter_map(|(id, start)| match start {
        Start::First { offset, reader: None, .. } => {
            Some(encode_offset(image, *id, &CommittedOffset::at(*offset, group.empty_since?)))
        }
        _ => None,
    });
    control::DescribeGroupResponse {
        group: Some(encode_summary(&group.summary)),
        broker_id: context.identity.broker.0,
        assignor: match &group.summary.protocol {
            Protocol::Native => group.assignor.name().to_owned(),
            Protocol::Share => String::new(),
            Protocol::Classic(classic) => classic.protocol.to_string(),
        },
        protocol: group.protocol_name().to_owned(),
        members: group.members.iter().map(|member| encode_member(image, member)).collect(),
        offsets: positions
            .map(|(id, committed)| encode_offset(image, *id, committed))
            .chain(starts)
            .collect(),
        pending: group
            .pending
            .iter()
            .map(|(id, producer, pending)| control::PendingOffset {
                topic_id: id.topic.as_bytes().to_vec(),
                topic: topic_name(image, id.topic),
                partition: id.partition.0,
                producer_id: producer.0,
                producer_epoch: pending.epoch.0.into(),
                offset: pending.offset.as_ref().and_then(CommittedOffset::position).map(|offset| offset.0),
            })
            .collect(),
        since_ms: rebalancing_for.or(empty_for),
        share: None,
        losses: group_losses::encode_losses(image, group),
        unknown_starts: group_losses::encode_unknown_starts(group),
        hold: group.hold.as_deref().map(|hold| encode_hold(hold, &group.awaited)),
        last_reset: group
            .last_reset
            .as_deref()
            .map(|reset| encode_last_reset(image, reset, group.omitted_reset_partitions)),
        unassigned: encode_partitions(image, &group.unassigned),
        unfetched: encode_partitions(image, &group.unfetched),
        written_resets: group.written_resets.clone(),
        removed: departures.iter().map(encode_removed_member).collect(),
        rewound: rewinds
            .iter()
            .filter(|rewind| group.offsets.binary_search_by_key(&rewind.partition, |(id, _)| *id).is_ok())
            .map(|rewind| encode_rewind(image, rewind))
            .collect(),
        offsets_retention_ms: Some(group.offsets_retention.map_or(0, |time| time.as_millis() as u64)),
    }
}

fn encode_hold(hold: &Hold, awaited: &[Arc<str>]) -> control::GroupHold {
    let phase = match hold.phase {
        HoldPhase::Revoking => control::HoldPhase::Revoking,
        HoldPhase::Paused => control::HoldPhase::Paused,
        HoldPhase::Assigning => control::HoldPhase::Assigning,
    };
    control::GroupHold {
        phase: phase.into(),
        pending_reset: hold.pending_reset().map_or(0, |reset| reset.id),
        awaited: awaited.iter().map(ToString::to_string).collect(),
    }
}

fn encode_last_reset(image: &Image, reset: &LastReset, omitted: usize) -> control::LastReset {
    let previous = reset.previous.iter().map(|(id, offset)| control::PreviousOffset {
        topic_id: id.topic.as_bytes().to_vec(),
        topic: topic_name(image, id.topic),
        partition: id.partition.0,
        offset: offset.map(|offset| offset.0),
    });
    control::LastReset {
        id: reset.id,
        omitted_partitions: omitted as u32,
        by: reset.by.to_string(),
        at: reset.at.0,
        previous: previous.collect(),
    }
}

fn encode_rewind(image: &Image, rewind: &OffsetRewind) -> control::RewoundOffset {
    control::RewoundOffset {
        topic: topic_name(image, rewind.partition.topic),
        partition: rewind.partition.partition.0,
        from: rewind.from.0,
        to: rewind.to.0,
        ago_ms: rewind.at.elapsed().as_millis() as u64,
    }
}

fn encode_removed_member(departure: &MemberTimeout) -> control::RemovedMember {
    control::RemovedMember {
        member: departure.member.to_string(),
        ago_ms: departure.at.elapsed().as_millis() as u64,
        kept_partitions: matches!(departure.why, RemovalReason::Revoking | RemovalReason::Late),
    }
}

fn encode_member(image: &Image, member: &MemberDescription) -> control::GroupMember {
    let about = &member.record;
    let text = |text: &Option<Arc<str>>| text.as_deref().unwrap_or_default().to_owned();
    let (revoking, revoking_for) = match &member.state {
        MemberState::Revoking { partitions, revoking_for } => {
            (encode_partitions(image, partitions), *revoking_for)
        }
        _ => (Vec::new(), None),
    };
    let awaited = match &member.state {
        MemberState::Waiting { partitions } => partitions.as_slice(),
        _ => &[],
    };
    let awaited = awaited.iter().map(|(id, owner)| control::AwaitedPartition {
        topic_id: id.topic.as_bytes().to_vec(),
        partition: id.partition.0,
        topic: topic_name(image, id.topic),
        owner: owner.to_string(),
    });
    control::GroupMember {
        member: member.member.to_string(),
        instance_id: text(&about.instance),
        rack: text(&about.rack),
        client_name: about.client.to_string(),
        host: about.host.to_string(),
        member_epoch: member.epoch.0,
        topics: about.topics.iter().map(ToString::to_string).collect(),
        assigned: encode_partitions(image, &member.assigned),
        target: encode_partitions(image, &member.target),
        revoking,
        revoking_for_ms: revoking_for.map(|time| time.as_millis() as u64),
        silent_for_ms: member.silent_for.map(|time| time.as_millis() as u64),
        session_timeout_ms: to_millis(about.session),
        rebalance_timeout_ms: to_millis(about.rebalance),
        awaited: awaited.collect(),
        is_away: member.state == MemberState::Away,
        protocol: member.protocol_name().to_owned(),
        has_own_offsets: member.has_own_offsets,
        pattern: about.pattern.as_ref().map(|pattern| pattern.source.to_string()).unwrap_or_default(),
    }
}

pub(super) fn to_millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
