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
use quire_engine::group::GroupRefusal;
use quire_engine::group::classic::request::{
    ClassicBeat, ClassicRequest, ClassicResponse, JoinGroup, Joined, LeaveGroup, Leaver, SyncGroup, Synced,
};
use quire_engine::group::records::{Generation, MemberProtocol};
use quire_engine::group::request::{Asker, Request, Response};
use quire_protocol::group_name::GroupNameError;
use quire_protocol::limits;

use super::client::Client;
use super::errors;
use super::metadata::text;
use crate::handlers::groups::Group;

/// The first JoinGroup versions with these features.
const HAS_REBALANCE_TIMEOUT: i16 = 1;
const GIVES_IDS_FIRST: i16 = 4;
const NAMES_PROTOCOL_TYPE: i16 = 7;
const SKIPS_ASSIGNMENT: i16 = 9;
/// From this version on, one request can remove several members.
const LEAVES_MANY: i16 = 3;
const INCONSISTENT_GROUP_PROTOCOL: i16 = 23;
const INVALID_SESSION_TIMEOUT: i16 = 26;

/// Waits for the group's next generation.
pub(super) async fn join(
    client: &Client,
    client_id: &str,
    mut asked: JoinGroupRequest,
    version: i16,
) -> JoinGroupResponse {
    let member = text(&asked.member_id);
    let session = millis(asked.session_timeout_ms);
    let protocols = std::mem::take(&mut asked.protocols).into_iter();
    let request = JoinGroup {
        group: shared(&asked.group_id),
        member: shared(&asked.member_id),
        instance: asked.group_instance_id.as_ref().map(shared),
        principal: client.caller.principal.as_str().into(),
        client: client_id.into(),
        host: client.address.ip().to_string().into(),
        session,
        rebalance: match version >= HAS_REBALANCE_TIMEOUT {
            true => millis(asked.rebalance_timeout_ms),
            false => session,
        },
        protocol_type: shared(&asked.protocol_type),
        protocols: protocols
            .map(|protocol| MemberProtocol { name: shared(&protocol.name), metadata: protocol.metadata })
            .collect(),
        needs_id: version >= GIVES_IDS_FIRST,
        can_skip_assignment: version >= SKIPS_ASSIGNMENT,
    };
    // The protocol name is nullable only in versions that also have the protocol type.
    let no_protocol = (version < NAMES_PROTOCOL_TYPE).then(StrBytes::default);
    let failed = |number, member| {
        JoinGroupResponse::default()
            .with_error_code(number)
            .with_generation_id(-1)
            .with_protocol_name(no_protocol.clone())
            .with_member_id(member)
    };
    // The response has no field for an adjusted session timeout.
    if !(limits::GROUP_SESSION_MIN..=limits::GROUP_SESSION_MAX).contains(&session) {
        return failed(INVALID_SESSION_TIMEOUT, member);
    }
    if request.protocol_type.is_empty() || request.protocols.is_empty() {
        return failed(INCONSISTENT_GROUP_PROTOCOL, member);
    }
    // Any field would keep the whole request buffer alive while the join waits.
    drop(asked);
    match ask(client, &Arc::clone(&request.group), ClassicRequest::Join(request)).await {
        Ok(ClassicResponse::Joined(joined)) => joined_response(joined, version),
        Ok(_) => failed(errors::UNKNOWN_SERVER_ERROR, member),
        Err(Refused::Refusal(GroupRefusal::MemberIdRequired { member })) => {
            failed(errors::MEMBER_ID_REQUIRED, text(&member))
        }
        // The instance id belongs to another principal, so rejoining would not help.
        Err(Refused::Refusal(GroupRefusal::NotItsPrincipal { .. })) if member.is_empty() => {
            failed(errors::GROUP_AUTHORIZATION_FAILED, member)
        }
        Err(refused) => failed(refused.number(), member),
    }
}

fn joined_response(joined: Joined, version: i16) -> JoinGroupResponse {
    let members = joined.members.iter().map(|member| {
        JoinGroupResponseMember::default()
            .with_member_id(text(&member.member))
            .with_group_instance_id(member.instance.as_deref().map(text).filter(|_| version >= 5))
            .with_metadata(member.metadata.clone())
    });
    JoinGroupResponse::default()
        .with_generation_id(joined.generation.0)
        .with_protocol_type((version >= NAMES_PROTOCOL_TYPE).then(|| text(&joined.protocol_type)))
        .with_protocol_name(Some(text(&joined.protocol)))
        .with_leader(text(&joined.leader))
        .with_skip_assignment(joined.skip_assignment)
        .with_member_id(text(&joined.member))
        .with_members(members.collect())
}

/// Waits for the group leader's assignment.
pub(super) async fn sync(client: &Client, asked: SyncGroupRequest, version: i16) -> SyncGroupResponse {
    let assignments = asked.assignments.iter();
    let request = SyncGroup {
        group: shared(&asked.group_id),
        asker: asker(client, &asked.member_id, asked.generation_id, asked.group_instance_id.as_ref()),
        protocol_type: asked.protocol_type.as_ref().map(shared),
        protocol: asked.protocol_name.as_ref().map(shared),
        assignments: assignments.map(|one| (shared(&one.member_id), one.assignment.clone())).collect(),
    };
    let failed = |number| SyncGroupResponse::default().with_error_code(number);
    drop(asked);
    match ask(client, &Arc::clone(&request.group), ClassicRequest::Sync(request)).await {
        Ok(ClassicResponse::Synced(Synced { protocol_type, protocol, assignment })) => {
            let names_protocol = version >= 5;
            SyncGroupResponse::default()
                .with_protocol_type(names_protocol.then(|| text(&protocol_type)))
                .with_protocol_name(names_protocol.then(|| text(&protocol)))
                .with_assignment(assignment)
        }
        Ok(_) => failed(errors::UNKNOWN_SERVER_ERROR),
        Err(refused) => failed(refused.number_for_member()),
    }
}

pub(super) async fn beat(client: &Client, asked: HeartbeatRequest) -> HeartbeatResponse {
    let asker = asker(client, &asked.member_id, asked.generation_id, asked.group_instance_id.as_ref());
    let beat = ClassicBeat { group: shared(&asked.group_id), asker };
    let answered = ask(client, &asked.group_id, ClassicRequest::Beat(beat)).await;
    HeartbeatResponse::default()
        .with_error_code(answered.map_or_else(Refused::number_for_member, |_| errors::NONE))
}

/// Returns one result for each member.
pub(super) async fn leave(client: &Client, asked: LeaveGroupRequest, version: i16) -> LeaveGroupResponse {
    let leaver = |member: &StrBytes, instance: Option<&StrBytes>| Leaver {
        member: shared(member),
        instance: instance.map(shared),
    };
    let members: Vec<Leaver> = match version >= LEAVES_MANY {
        true => {
            let members = asked.members.iter();
            members.map(|member| leaver(&member.member_id, member.group_instance_id.as_ref())).collect()
        }
        false => vec![leaver(&asked.member_id, None)],
    };
    let request = LeaveGroup { group: shared(&asked.group_id), members };
    let failed = |number| LeaveGroupResponse::default().with_error_code(number);
    let outcomes = match ask(client, &asked.group_id, ClassicRequest::Leave(request)).await {
        Ok(ClassicResponse::Left(outcomes)) => outcomes,
        Ok(_) => return failed(errors::UNKNOWN_SERVER_ERROR),
        Err(refused) => return failed(refused.number()),
    };
    let mut numbers =
        outcomes.iter().map(|outcome| outcome.as_ref().err().map_or(errors::NONE, errors::of_group));
    if version < LEAVES_MANY {
        return failed(numbers.next().unwrap_or(errors::NONE));
    }
    let members = asked.members.into_iter().zip(numbers).map(|(member, number)| {
        MemberResponse::default()
            .with_member_id(member.member_id)
            .with_group_instance_id(member.group_instance_id)
            .with_error_code(number)
    });
    LeaveGroupResponse::default().with_members(members.collect())
}

/// Why a group request failed.
pub(super) enum Refused {
    /// The client may not join the group.
    NotAuthorized,
    Refusal(GroupRefusal),
}

impl Refused {
    /// Returns the error code for Heartbeat and SyncGroup. Clients do not expect a loading coordinator there:
    /// Java's and aiokafka throw an exception. sarama 1.43 does not expect an unavailable one either.
    fn number_for_member(self) -> i16 {
        match self.number() {
            errors::COORDINATOR_LOAD_IN_PROGRESS => errors::NOT_COORDINATOR,
            number => number,
        }
    }

    pub(super) fn number(self) -> i16 {
        match self {
            Refused::NotAuthorized => errors::GROUP_AUTHORIZATION_FAILED,
            Refused::Refusal(refusal) => errors::of_group(&refusal),
        }
    }
}

async fn ask(client: &Client, group: &str, request: ClassicRequest) -> Result<ClassicResponse, Refused> {
    // Clients would rejoin after UNKNOWN_MEMBER_ID, which cannot help here.
    if group.is_empty() {
        return Err(Refused::Refusal(GroupRefusal::InvalidName(GroupNameError::Empty)));
    }
    match ask_group(client, group, Request::Classic(request)).await? {
        Response::Classic(response) => Ok(response),
        _ => Err(Refused::Refusal(GroupRefusal::Unknown)),
    }
}

/// Sends a request to the group's coordinator, if the client may join the group.
pub(super) async fn ask_group(client: &Client, group: &str, request: Request) -> Result<Response, Refused> {
    let authorized = Group::authorize(&client.caller, "join", group).map_err(|_| Refused::NotAuthorized)?;
    client.check_coordinator_known(group).map_err(|_| Refused::Refusal(GroupRefusal::NotCoordinator))?;
    authorized.forward(request).await.map_err(Refused::Refusal)
}

pub(super) fn asker(
    client: &Client,
    member: &StrBytes,
    generation: i32,
    instance: Option<&StrBytes>,
) -> Asker {
    Asker {
        member: shared(member),
        epoch: Generation(generation),
        principal: client.caller.principal.as_str().into(),
        instance: instance.map(shared),
    }
}

fn shared(text: &StrBytes) -> Arc<str> {
    text.as_str().into()
}

fn millis(ms: i32) -> Duration {
    Duration::from_millis(ms.max(0) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_look_for_a_loading_coordinator_again() {
        for refusal in [GroupRefusal::Loading, GroupRefusal::Busy] {
            assert_eq!(Refused::Refusal(refusal).number_for_member(), errors::NOT_COORDINATOR);
        }
    }
}
