//! The heartbeats of share group members.

use std::time::Duration;

use quire_engine::group::records::MemberKind;
use quire_engine::group::request::{Heartbeat, HeartbeatResponse};
use quire_engine::group::{CoordinatorError, Generation, Request, Response};
use quire_engine::group_config::{OffsetReset, Overrides, keys};
use quire_protocol::{CollectBTree, ErrorCode, limits};
use quire_shard::error::{RequestError, Result};

use super::{creation, starts};
use crate::access::{self, Operation, Resource};
use crate::caller::Caller;
use crate::consumer_group::{self, HeartbeatError};
use crate::groups::{AuthorizedGroup, GroupAction};

/// The parts of a native heartbeat that concern the group's settings.
#[derive(Debug, Default)]
pub struct MemberSettings {
    /// The settings that the group must have.
    pub stated: Overrides,
    pub reads_retries: bool,
}

/// Returns a member's heartbeat with the group's timeouts, and without the fields that a request may add.
pub fn new_heartbeat(caller: &Caller, group: &str, member: &str, epoch: Generation) -> Heartbeat {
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

/// Returns the session timeout of a native member that asks for `wanted`. A value that was set for the group takes precedence.
pub fn session_timeout(caller: &Caller, group: &str, wanted: Duration) -> Duration {
    let image = caller.image();
    match image.group_overrides(group).contains_key(keys::SHARE_SESSION) {
        true => image.group_config(group).share_timing.session,
        false => wanted.clamp(limits::GROUP_SESSION_MIN, limits::GROUP_SESSION_MAX),
    }
}

/// Handles a heartbeat. Returns `None` if the member left.
pub async fn heartbeat(
    caller: &Caller,
    heartbeat: Heartbeat,
    settings: MemberSettings,
) -> Result<Option<HeartbeatResponse>, HeartbeatError> {
    if heartbeat.topics.is_none() || heartbeat.epoch < Generation::JOIN_EPOCH {
        return consumer_group::heartbeat(caller, heartbeat).await;
    }
    // Boxed, to keep the future of every other heartbeat small.
    Box::pin(subscribe(caller, heartbeat, settings)).await
}

/// Handles a heartbeat that names the member's topics, and may create the group.
async fn subscribe(
    caller: &Caller,
    heartbeat: Heartbeat,
    settings: MemberSettings,
) -> Result<Option<HeartbeatResponse>, HeartbeatError> {
    let name = heartbeat.group.clone();
    let topics = heartbeat.topics.iter().flatten().cloned().collect_set();
    let group =
        AuthorizedGroup::authorize(caller, GroupAction::Join, &name).map_err(HeartbeatError::GroupDenied)?;
    for topic in &topics {
        access::authorize(caller, Operation::Describe, Resource::Topic(topic))
            .map_err(HeartbeatError::TopicDenied)?;
    }
    let stated = creation::read_stated(settings.stated).map_err(HeartbeatError::Settings)?;

    let mut started = Default::default();
    match group.send_raw(Request::Describe { group: name.clone() }).await {
        Ok(Response::Description(known)) => started = known.shares.iter().map(|(id, _)| *id).collect_set(),
        Err(CoordinatorError::UnknownGroup { .. }) if heartbeat.epoch == Generation::JOIN_EPOCH => {
            heartbeat.validate_join()?;
            creation::set_up(caller, &name, &stated).await.map_err(HeartbeatError::Settings)?;
        }
        Ok(_) | Err(CoordinatorError::UnknownGroup { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    creation::check_stated(&caller.image(), &name, &stated).map_err(HeartbeatError::Settings)?;

    let response = consumer_group::heartbeat(caller, heartbeat).await?;
    creation::store_retry_reading(caller, &name, settings.reads_retries).await;
    if caller.image().group_config(&name).share.offset_reset == OffsetReset::Latest {
        starts::start_at_ends(caller, &group, &topics, &started).await?;
    }
    Ok(response)
}

/// As [`heartbeat`], for a native member.
pub async fn native_heartbeat(
    caller: &Caller,
    heartbeat: Heartbeat,
    settings: MemberSettings,
) -> Result<Option<HeartbeatResponse>> {
    if heartbeat.member.is_empty() {
        return Err(RequestError::invalid("a member has no id: the client must choose one"));
    }
    // A member that may not read a topic would only keep its partitions from the other members.
    for topic in heartbeat.topics.iter().flatten() {
        access::authorize(caller, Operation::Read, Resource::Topic(topic))?;
    }

    self::heartbeat(caller, heartbeat, settings).await.map_err(|error| match RequestError::from(error) {
        // The group was deleted after it had removed the member, so the member must join again.
        error if error.code == ErrorCode::UnknownGroup => {
            RequestError::new(ErrorCode::UnknownMember, error.message)
        }
        error => error,
    })
}
