//! The heartbeats of share group members.

use quire_engine::group::Generation;
use quire_engine::group::records::MemberKind;
use quire_engine::group::request::{Heartbeat, HeartbeatResponse};
use quire_protocol::ErrorCode;
use quire_shard::error::{RequestError, Result};

use crate::handlers::access::{self, Operation, Resource};
use crate::handlers::caller::Caller;
use crate::handlers::consumer_group;

/// Returns a member's heartbeat with the group's timeouts, and without the fields that a request may add.
pub(crate) fn new_heartbeat(caller: &Caller, group: &str, member: &str, epoch: Generation) -> Heartbeat {
    let timing = caller.image().group_config(group).share_timing;
    Heartbeat {
        group: group.into(),
        member: member.into(),
        epoch,
        principal: caller.principal.as_str().into(),
        host: caller.host.to_string().into(),
        session: Some(timing.session),
        interval: Some(timing.heartbeat),
        kind: MemberKind::Share,
        ..Heartbeat::default()
    }
}

/// Handles the heartbeat of a native member. Returns `None` if the member left.
pub(crate) async fn heartbeat(caller: &Caller, heartbeat: Heartbeat) -> Result<Option<HeartbeatResponse>> {
    if heartbeat.member.is_empty() {
        return Err(RequestError::invalid("a member has no id: the client must choose one"));
    }
    // A member that may not read a topic would only keep its partitions from the other members.
    for topic in heartbeat.topics.iter().flatten() {
        access::authorize(caller, Operation::Read, Resource::Topic(topic))?;
    }

    consumer_group::heartbeat(caller, heartbeat).await.map_err(|error| match RequestError::from(error) {
        // The group was deleted after it had removed the member, so the member must join again.
        error if error.code == ErrorCode::UnknownGroup => {
            RequestError::new(ErrorCode::UnknownMember, error.message)
        }
        error => error,
    })
}
