//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup: the members of classic groups, whose leader assigns the partitions.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use quire_engine::group::CoordinatorError;
use quire_engine::group::classic::request::{
    ClassicHeartbeat, ClassicRequest, ClassicResponse, JoinGroup, JoinResponse, LeaveGroup, LeavingMember,
    SyncGroup, SyncResponse,
};
use quire_engine::group::records::{Generation, MemberProtocol};
use quire_engine::group::request::{MemberRef, Request, Response};
use quire_handlers::consumer_group;
use quire_handlers::groups::{AuthorizedGroup, GroupAction};
use quire_protocol::group_name::GroupNameError;
use quire_protocol::limits;

use super::client::Client;
use super::errors;
use super::metadata::str_bytes;

/// The first JoinGroup version that has each of the features named below.
const REBALANCE_TIMEOUT_VERSION: i16 = 1;
const MEMBER_ID_REQUIRED_VERSION: i16 = 4;
const PROTOCOL_TYPE_VERSION: i16 = 7;
const SKIP_ASSIGNMENT_VERSION: i16 = 9;
/// From this version on, one request can remove several members.
const BATCH_LEAVE_VERSION: i16 = 3;
const INCONSISTENT_GROUP_PROTOCOL: i16 = 23;
const INVALID_SESSION_TIMEOUT: i16 = 26;

/// Waits for the group's next generation.
pub(super) async fn join(
    client: &Client,
    client_id: &str,
    mut message: JoinGroupRequest,
    version: i16,
) -> JoinGroupResponse {
    let member = str_bytes(&message.member_id);
    let session = duration_from_ms(message.session_timeout_ms);
    let protocols = std::mem::take(&mut message.protocols).into_iter();
    let mut request = JoinGroup {
        group: to_arc_str(&message.group_id),
        member: to_arc_str(&message.member_id),
        instance: message.group_instance_id.as_ref().map(to_arc_str),
        principal: client.caller.principal.as_str().into(),
        client: client_id.into(),
        host: client.address.ip().to_string().into(),
        session,
        rebalance: match version >= REBALANCE_TIMEOUT_VERSION {
            true => duration_from_ms(message.rebalance_timeout_ms),
            false => session,
        },
        protocol_type: to_arc_str(&message.protocol_type),
        protocols: protocols
            .map(|protocol| MemberProtocol { name: to_arc_str(&protocol.name), metadata: protocol.metadata })
            .collect(),
        denied_topics: Default::default(),
        needs_id: version >= MEMBER_ID_REQUIRED_VERSION,
        can_skip_assignment: version >= SKIP_ASSIGNMENT_VERSION,
        connected_for: client.connected_at.elapsed(),
    };
    // The protocol name is nullable only in versions that also have the protocol type.
    let no_protocol = (version < PROTOCOL_TYPE_VERSION).then(StrBytes::default);
    let failed = |error_code, member| {
        JoinGroupResponse::default()
            .with_error_code(error_code)
            .with_generation_id(-1)
            .with_protocol_name(no_protocol.clone())
            .with_member_id(member)
    };
    if AuthorizedGroup::authorize(&client.caller, GroupAction::Join, &request.group).is_err() {
        return failed(errors::GROUP_AUTHORIZATION_FAILED, StrBytes::default());
    }
    // Kafka reports an empty group id before any other invalid field.
    if request.group.is_empty() {
        return failed(errors::INVALID_GROUP_ID, member);
    }
    // The response has no field for an adjusted session timeout.
    if !(limits::GROUP_SESSION_MIN..=limits::GROUP_SESSION_MAX).contains(&session) {
        return failed(INVALID_SESSION_TIMEOUT, member);
    }
    if request.protocol_type.is_empty() || request.protocols.is_empty() {
        return failed(INCONSISTENT_GROUP_PROTOCOL, member);
    }
    request.denied_topics = consumer_group::denied_topics(&client.caller, &request);
    // Any field would keep the whole request buffer alive while the join waits.
    drop(message);
    match send_classic_request(client, &Arc::clone(&request.group), ClassicRequest::Join(request)).await {
        Ok(ClassicResponse::Joined(joined)) => joined_response(joined, version),
        Ok(_) => failed(errors::UNKNOWN_SERVER_ERROR, member),
        Err(GroupError::Rejected(CoordinatorError::MemberIdRequired { member })) => {
            failed(errors::MEMBER_ID_REQUIRED, str_bytes(&member))
        }
        Err(rejected) => failed(rejected.error_code(), member),
    }
}

fn joined_response(joined: JoinResponse, version: i16) -> JoinGroupResponse {
    let members = joined.members.iter().map(|member| {
        JoinGroupResponseMember::default()
            .with_member_id(str_bytes(&member.member))
            .with_group_instance_id(member.instance.as_deref().map(str_bytes).filter(|_| version >= 5))
            .with_metadata(member.metadata.clone())
    });
    JoinGroupResponse::default()
        .with_generation_id(joined.generation.0)
        .with_protocol_type((version >= PROTOCOL_TYPE_VERSION).then(|| str_bytes(&joined.protocol_type)))
        .with_protocol_name(Some(str_bytes(&joined.protocol)))
        .with_leader(str_bytes(&joined.leader))
        .with_skip_assignment(joined.skip_assignment)
        .with_member_id(str_bytes(&joined.member))
        .with_members(members.collect())
}

/// Waits for the group leader's assignment.
pub(super) async fn sync_group(
    client: &Client,
    message: SyncGroupRequest,
    version: i16,
) -> SyncGroupResponse {
    let (assignments, instance) = (message.assignments.iter(), message.group_instance_id.as_ref());
    let request = SyncGroup {
        group: to_arc_str(&message.group_id),
        sender: member_identity(client, &message.member_id, message.generation_id, instance),
        protocol_type: message.protocol_type.as_ref().map(to_arc_str),
        protocol: message.protocol_name.as_ref().map(to_arc_str),
        assignments: assignments.map(|one| (to_arc_str(&one.member_id), one.assignment.clone())).collect(),
    };
    let failed = |error_code| SyncGroupResponse::default().with_error_code(error_code);
    drop(message);
    match send_classic_request(client, &Arc::clone(&request.group), ClassicRequest::Sync(request)).await {
        Ok(ClassicResponse::Synced(SyncResponse { protocol_type, protocol, assignment })) => {
            let names_protocol = version >= 5;
            SyncGroupResponse::default()
                .with_protocol_type(names_protocol.then(|| str_bytes(&protocol_type)))
                .with_protocol_name(names_protocol.then(|| str_bytes(&protocol)))
                .with_assignment(assignment)
        }
        Ok(_) => failed(errors::UNKNOWN_SERVER_ERROR),
        Err(rejected) => failed(rejected.error_code_for_member()),
    }
}

pub(super) async fn heartbeat(client: &Client, request: HeartbeatRequest) -> HeartbeatResponse {
    let instance = request.group_instance_id.as_ref();
    let sender = member_identity(client, &request.member_id, request.generation_id, instance);
    let heartbeat = ClassicHeartbeat { group: to_arc_str(&request.group_id), sender };
    let response =
        send_classic_request(client, &request.group_id, ClassicRequest::Heartbeat(heartbeat)).await;
    HeartbeatResponse::default()
        .with_error_code(response.map_or_else(GroupError::error_code_for_member, |_| errors::NONE))
}

/// Handles LeaveGroup, with one result for each member.
pub(super) async fn leave(client: &Client, message: LeaveGroupRequest, version: i16) -> LeaveGroupResponse {
    let leaver = |member: &StrBytes, instance: Option<&StrBytes>| LeavingMember {
        member: to_arc_str(member),
        instance: instance.map(to_arc_str),
    };
    let members: Vec<LeavingMember> = match version >= BATCH_LEAVE_VERSION {
        true => {
            let members = message.members.iter();
            members.map(|member| leaver(&member.member_id, member.group_instance_id.as_ref())).collect()
        }
        false => vec![leaver(&message.member_id, None)],
    };
    let request = LeaveGroup { group: to_arc_str(&message.group_id), members };
    let failed = |error_code| LeaveGroupResponse::default().with_error_code(error_code);
    let outcomes = match send_classic_request(client, &message.group_id, ClassicRequest::Leave(request)).await
    {
        Ok(ClassicResponse::Left(outcomes)) => outcomes,
        // A share group has no classic members.
        Err(GroupError::Rejected(unknown @ CoordinatorError::UnknownMember { .. })) => {
            vec![Err(unknown); message.members.len().max(1)]
        }
        Ok(_) => return failed(errors::UNKNOWN_SERVER_ERROR),
        Err(rejected) => return failed(rejected.error_code()),
    };
    let mut numbers =
        outcomes.iter().map(|outcome| outcome.as_ref().err().map_or(errors::NONE, errors::group_error_code));
    if version < BATCH_LEAVE_VERSION {
        return failed(numbers.next().unwrap_or(errors::NONE));
    }
    let members = message.members.into_iter().zip(numbers).map(|(member, error_code)| {
        MemberResponse::default()
            .with_member_id(member.member_id)
            .with_group_instance_id(member.group_instance_id)
            .with_error_code(error_code)
    });
    LeaveGroupResponse::default().with_members(members.collect())
}

/// Why a group request failed.
pub(super) enum GroupError {
    /// The client has no permission on the group.
    NotAuthorized,
    Rejected(CoordinatorError),
}

impl GroupError {
    /// Returns the error code for Heartbeat and SyncGroup. Clients do not expect a loading coordinator there:
    /// Java's and aiokafka throw an exception. sarama 1.43 does not expect an unavailable one either.
    fn error_code_for_member(self) -> i16 {
        match self.error_code() {
            errors::COORDINATOR_LOAD_IN_PROGRESS => errors::NOT_COORDINATOR,
            error_code => error_code,
        }
    }

    pub(super) fn error_code(self) -> i16 {
        match self {
            GroupError::NotAuthorized => errors::GROUP_AUTHORIZATION_FAILED,
            GroupError::Rejected(rejection) => errors::group_error_code(&rejection),
        }
    }
}

async fn send_classic_request(
    client: &Client,
    group: &str,
    request: ClassicRequest,
) -> Result<ClassicResponse, GroupError> {
    match send_to_group(client, group, Request::Classic(request)).await? {
        Response::Classic(response) => Ok(response),
        _ => Err(GroupError::Rejected(CoordinatorError::Unknown)),
    }
}

/// Sends a request to the group's coordinator, if the client has the permission that the request needs.
pub(super) async fn send_to_group(
    client: &Client,
    group: &str,
    request: Request,
) -> Result<Response, GroupError> {
    let authorized = AuthorizedGroup::authorize(&client.caller, GroupAction::of(&request), group)
        .map_err(|_| GroupError::NotAuthorized)?;
    // As in Kafka, the group without a name can only store offsets.
    if group.is_empty() && matches!(request, Request::Classic(_) | Request::DeleteOffsets(_)) {
        return Err(GroupError::Rejected(CoordinatorError::InvalidName(GroupNameError::Empty)));
    }
    client
        .check_coordinator_known(group)
        .map_err(|_| GroupError::Rejected(CoordinatorError::NotCoordinator))?;
    authorized.send_raw(request).await.map_err(GroupError::Rejected)
}

pub(super) fn member_identity(
    client: &Client,
    member: &StrBytes,
    generation: i32,
    instance: Option<&StrBytes>,
) -> MemberRef {
    MemberRef {
        member: to_arc_str(member),
        epoch: Generation(generation),
        principal: client.caller.principal.as_str().into(),
        instance: instance.map(to_arc_str),
    }
}

fn to_arc_str(text: &StrBytes) -> Arc<str> {
    text.as_str().into()
}

fn duration_from_ms(ms: i32) -> Duration {
    Duration::from_millis(ms.max(0) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loading_coordinator_maps_to_not_coordinator_for_members() {
        for rejection in [CoordinatorError::Loading, CoordinatorError::Busy] {
            assert_eq!(GroupError::Rejected(rejection).error_code_for_member(), errors::NOT_COORDINATOR);
        }
    }
}
