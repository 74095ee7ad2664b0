//! The requests of classic members, and their responses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_protocol::limits;

use crate::group::CoordinatorError;
use crate::group::member_ref::MemberRef;
use crate::group::records::{Generation, MemberProtocol};

/// A request of a classic member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicRequest {
    /// Joins the group or its next generation. The response is sent when the generation starts.
    Join(JoinGroup),
    /// Fetches the member's assignment, once the leader has sent all assignments in its own request.
    Sync(SyncGroup),
    /// Keeps the member's session alive.
    Heartbeat(ClassicHeartbeat),
    /// Removes members.
    Leave(LeaveGroup),
}

/// A classic member's heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicHeartbeat {
    pub group: Arc<str>,
    /// The member and its generation.
    pub sender: MemberRef,
}

/// A `JoinGroup` request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JoinGroup {
    /// The group. It is created if it does not exist.
    pub group: Arc<str>,
    /// The member's id; empty if it has none yet.
    pub member: Arc<str>,
    /// A static member's instance id. A request without a member id replaces the member that has it.
    pub instance: Option<Arc<str>>,
    /// The principal that sends the request.
    pub principal: Arc<str>,
    /// The client id. New member ids start with it.
    pub client: Arc<str>,
    /// The member's address, as the broker sees it.
    pub host: Arc<str>,
    /// The session timeout.
    pub session: Duration,
    /// The rebalance timeout.
    pub rebalance: Duration,
    /// The protocol type, for example `consumer` or `connect`. All members have the same.
    pub protocol_type: Arc<str>,
    /// The protocols that the member supports, the preferred one first.
    pub protocols: Vec<MemberProtocol>,
    /// The subscribed topics that the principal may not consume. The coordinator assigns none of their partitions to the member.
    pub denied_topics: BTreeSet<Arc<str>>,
    /// Whether a new dynamic member must repeat its request with the id from
    /// [`CoordinatorError::MemberIdRequired`]. True from request version 4 on.
    pub needs_id: bool,
    /// Whether the member understands [`JoinResponse::skip_assignment`]. True from request version 9 on.
    pub can_skip_assignment: bool,
    /// The age of the member's connection. librdkafka connects when it subscribes, but joins only when one of its topics exists.
    pub connected_for: Duration,
}

/// A `SyncGroup` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncGroup {
    pub group: Arc<str>,
    /// The member, in the generation that it joined.
    pub sender: MemberRef,
    /// The protocol type, if the request contains it. It must match the group's.
    pub protocol_type: Option<Arc<str>>,
    /// The protocol name, if the request contains it. It must match the group's.
    pub protocol: Option<Arc<str>>,
    /// The assignment of each member, by its id. Only the leader's counts.
    pub assignments: Vec<(Arc<str>, Bytes)>,
}

/// A `LeaveGroup` request, from members or from an operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaveGroup {
    pub group: Arc<str>,
    pub members: Vec<LeavingMember>,
}

/// One member that leaves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeavingMember {
    /// Its id; empty if only the instance id is known.
    pub member: Arc<str>,
    /// The member's instance id, if it has one.
    pub instance: Option<Arc<str>>,
}

/// The response to a classic member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicResponse {
    /// The member is part of a generation.
    Joined(JoinResponse),
    /// The member's assignment.
    Synced(SyncResponse),
    /// The heartbeat was accepted.
    Alive,
    /// The result for each leaving member, in the order of the request.
    Left(Vec<Result<(), CoordinatorError>>),
}

/// A `JoinGroup` response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinResponse {
    /// The member's id.
    pub member: Arc<str>,
    pub generation: Generation,
    /// The group's protocol type.
    pub protocol_type: Arc<str>,
    /// The protocol of this generation: all members support it.
    pub protocol: Arc<str>,
    /// The member id of the group leader.
    pub leader: Arc<str>,
    /// Whether the leader must skip computing an assignment, because the current one stays.
    pub skip_assignment: bool,
    /// Every member, for the leader; empty for others.
    pub members: Vec<JoinedMember>,
}

/// A member, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedMember {
    /// The member's id.
    pub member: Arc<str>,
    /// The member's instance id, if it has one.
    pub instance: Option<Arc<str>>,
    /// The member's metadata for the selected protocol.
    pub metadata: Bytes,
}

/// A `SyncGroup` response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncResponse {
    /// The group's protocol type.
    pub protocol_type: Arc<str>,
    /// The protocol of this generation.
    pub protocol: Arc<str>,
    /// The member's assignment; empty if the leader sent none.
    pub assignment: Bytes,
}

impl ClassicRequest {
    /// Returns the group id.
    pub fn group(&self) -> &Arc<str> {
        match self {
            ClassicRequest::Join(request) => &request.group,
            ClassicRequest::Sync(request) => &request.group,
            ClassicRequest::Heartbeat(request) => &request.group,
            ClassicRequest::Leave(request) => &request.group,
        }
    }

    /// Returns how long to wait for the response. A join waits for the other members. A sync waits for the
    /// leader, at most for the longest rebalance timeout of any member.
    pub fn timeout(&self) -> Duration {
        match self {
            ClassicRequest::Join(request) => {
                request.rebalance.min(limits::GROUP_REBALANCE_MAX) + limits::GROUP_RESPONSE_TIME_MAX
            }
            ClassicRequest::Sync(_) => limits::GROUP_REBALANCE_MAX + limits::GROUP_RESPONSE_TIME_MAX,
            ClassicRequest::Heartbeat(_) | ClassicRequest::Leave(_) => limits::GROUP_RESPONSE_TIME_MAX,
        }
    }
}
