//! The requests of classic members, and their answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_protocol::limits;

use crate::group::GroupRefusal;
use crate::group::asker::Asker;
use crate::group::records::{Generation, MemberProtocol};

/// A request of a classic member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicRequest {
    /// Joins the group, or takes part in its next generation. The answer comes when the generation starts.
    Join(JoinGroup),
    /// Fetches the member's assignment; the leader also sends everybody's. The answer comes after the leader's request.
    Sync(SyncGroup),
    /// Shows that the member is alive.
    Beat(ClassicBeat),
    /// Removes members.
    Leave(LeaveGroup),
}

/// A member shows that it is alive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicBeat {
    /// The group.
    pub group: Arc<str>,
    /// The member, in the generation that was last reported to it.
    pub asker: Asker,
}

/// A member joins, or rejoins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JoinGroup {
    /// The group. It is created if it does not exist.
    pub group: Arc<str>,
    /// The member's id; empty if it has none yet.
    pub member: Arc<str>,
    /// Identifies the member across restarts. A member without an id takes the place of the member that has the instance id.
    pub instance: Option<Arc<str>>,
    /// The principal that sends the request.
    pub principal: Arc<str>,
    /// A name for descriptions of the group. New member ids start with it.
    pub client: Arc<str>,
    /// The member's address, as the broker sees it.
    pub host: Arc<str>,
    /// How long the session lasts without a request.
    pub session: Duration,
    /// Most time to rejoin when the group rebalances.
    pub rebalance: Duration,
    /// What the group is for, for example `consumer` or `connect`. All members have the same.
    pub protocol_type: Arc<str>,
    /// The protocols that the member supports, the preferred one first.
    pub protocols: Vec<MemberProtocol>,
    /// Whether a member without id and instance id joins only with its second request, which has the id that
    /// [`GroupRefusal::MemberIdRequired`] contains. So for versions 4 and later.
    pub needs_id: bool,
    /// Whether the member understands [`Joined::skip_assignment`]. So for versions 9 and later.
    pub can_skip_assignment: bool,
}

/// A member fetches its assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncGroup {
    /// The group.
    pub group: Arc<str>,
    /// The member, in the generation that it joined.
    pub asker: Asker,
    /// The protocol type, if the request contains it. Another one than the group's is refused.
    pub protocol_type: Option<Arc<str>>,
    /// The name of the protocol, if the request contains it. Another one than the group's is refused.
    pub protocol: Option<Arc<str>>,
    /// The assignment of each member, by its id. Only the leader's counts.
    pub assignments: Vec<(Arc<str>, Bytes)>,
}

/// Members leave, or an operator removes them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaveGroup {
    /// The group.
    pub group: Arc<str>,
    /// The members.
    pub members: Vec<Leaver>,
}

/// One member that leaves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leaver {
    /// Its id; empty if only the instance id is known.
    pub member: Arc<str>,
    /// Its instance id, if it has one.
    pub instance: Option<Arc<str>>,
}

/// The answer to a classic member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicResponse {
    /// The member is part of a generation.
    Joined(Joined),
    /// The member's assignment.
    Synced(Synced),
    /// The heartbeat arrived.
    Alive,
    /// The outcome for each member that was to leave, in the order of the request.
    Left(Vec<Result<(), GroupRefusal>>),
}

/// The generation that a member is part of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    /// The member's id.
    pub member: Arc<str>,
    /// The generation.
    pub generation: Generation,
    /// The group's protocol type.
    pub protocol_type: Arc<str>,
    /// The protocol of this generation: all members support it.
    pub protocol: Arc<str>,
    /// The id of the member that assigns.
    pub leader: Arc<str>,
    /// Whether the assignment stays as it is, although this member is the leader.
    pub skip_assignment: bool,
    /// Every member, for the leader; empty for others.
    pub members: Vec<JoinedMember>,
}

/// A member, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedMember {
    /// Its id.
    pub member: Arc<str>,
    /// Its instance id, if it has one.
    pub instance: Option<Arc<str>>,
    /// What it sent for the protocol of this generation.
    pub metadata: Bytes,
}

/// An assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Synced {
    /// The group's protocol type.
    pub protocol_type: Arc<str>,
    /// The protocol of this generation.
    pub protocol: Arc<str>,
    /// What the leader sent for the member; empty if that was nothing.
    pub assignment: Bytes,
}

impl ClassicRequest {
    /// The group.
    pub fn group(&self) -> &Arc<str> {
        match self {
            ClassicRequest::Join(request) => &request.group,
            ClassicRequest::Sync(request) => &request.group,
            ClassicRequest::Beat(request) => &request.group,
            ClassicRequest::Leave(request) => &request.group,
        }
    }

    /// How long the answer can take. A join waits for the other members, and an assignment for the leader's request, which takes at
    /// most the longest rebalance timeout of any member.
    pub fn patience(&self) -> Duration {
        match self {
            ClassicRequest::Join(request) => {
                request.rebalance.min(limits::GROUP_REBALANCE_MAX) + limits::GROUP_ANSWER_TIME_MAX
            }
            ClassicRequest::Sync(_) => limits::GROUP_REBALANCE_MAX + limits::GROUP_ANSWER_TIME_MAX,
            ClassicRequest::Beat(_) | ClassicRequest::Leave(_) => limits::GROUP_ANSWER_TIME_MAX,
        }
    }
}
