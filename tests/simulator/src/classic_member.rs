//! The client-side state of a member whose process uses the classic protocol, in a group that also has native members.
//!
//! A classic member has no lease. This one starts processing at its first successful heartbeat, and stops one session after its
//! last, so that the simulator can check that no partition has two owners.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::Time;
use quire_engine::group::classic::request::{
    ClassicHeartbeat, ClassicRequest, ClassicResponse, JoinGroup, JoinResponse, LeaveGroup, LeavingMember,
    SyncGroup,
};
use quire_engine::group::classic::subscription::{
    CONSUMER_PROTOCOL_TYPE, decode_assignment, decode_subscription, encode_assignment,
};
use quire_engine::group::records::MemberProtocol;
use quire_engine::group::request::MemberRef;
use quire_engine::group::{CoordinatorError, Generation, Partitions, Topics};
use quire_protocol::{CollectBTree, TopicPartition};

/// The state of one classic consumer process.
#[derive(Debug, Default)]
pub struct ClassicState {
    /// Whether it keeps its partitions while it joins.
    pub is_cooperative: bool,
    /// The member id from the coordinator; empty before the first.
    pub id: Arc<str>,
    pub generation: Generation,
    pub stage: Stage,
    /// The last assignment that it received.
    pub assigned: Partitions,
    /// The partitions that it assigned as the group leader.
    assigned_of: Option<Partitions>,
}

/// A classic member's next request.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Stage {
    #[default]
    Joins,
    /// A sync, with all assignments if the member is the group leader.
    Syncs(Vec<(Arc<str>, Bytes)>),
    Beats,
}

/// The settings that a process sends with its requests.
pub struct ClassicConfig<'a> {
    pub group: &'a Arc<str>,
    pub topics: &'a [Arc<str>],
    pub instance: Option<Arc<str>>,
    pub session: Duration,
}

impl ClassicConfig<'_> {
    fn subscribed(&self, known: &Topics) -> Partitions {
        self.topics.iter().filter_map(|name| known.by_name(name)).flat_map(|it| it.partitions()).collect_set()
    }

    /// Encodes a subscription of version 1.
    fn subscription(&self, owned: &Partitions, known: &Topics) -> Bytes {
        let mut bytes = vec![0, 1];
        bytes.extend((self.topics.len() as u32).to_be_bytes());
        for name in self.topics {
            bytes.extend((name.len() as u16).to_be_bytes());
            bytes.extend(name.as_bytes());
        }
        bytes.extend([0xff; 4]);
        // An assignment has the same list, between its version and its user data.
        let owned = encode_assignment(1, owned, known);
        bytes.extend(&owned[2..owned.len() - 4]);
        bytes.into()
    }
}

impl ClassicState {
    pub fn new(is_cooperative: bool) -> ClassicState {
        ClassicState { is_cooperative, ..ClassicState::default() }
    }

    /// Starts a rejoin if this member is the group leader, and the partitions have changed since it assigned them.
    pub fn watch_topics(&mut self, config: &ClassicConfig<'_>, known: &Topics) {
        let has_changed = self.assigned_of.as_ref().is_some_and(|it| *it != config.subscribed(known));
        if self.stage == Stage::Beats && has_changed {
            self.stage = Stage::Joins;
        }
    }

    pub fn request(&self, config: &ClassicConfig<'_>, owned: &Partitions, known: &Topics) -> ClassicRequest {
        let (group, instance, member) = (config.group.clone(), config.instance.clone(), self.id.clone());
        let sender = || MemberRef { member: self.id.clone(), epoch: self.generation, ..MemberRef::default() };
        match &self.stage {
            Stage::Joins => ClassicRequest::Join(JoinGroup {
                group,
                member,
                instance,
                session: config.session,
                rebalance: config.session,
                protocol_type: CONSUMER_PROTOCOL_TYPE.into(),
                protocols: vec![MemberProtocol {
                    name: "range".into(),
                    metadata: config.subscription(owned, known),
                }],
                needs_id: true,
                can_skip_assignment: true,
                ..JoinGroup::default()
            }),
            Stage::Syncs(assignments) => ClassicRequest::Sync(SyncGroup {
                group,
                sender: sender(),
                protocol_type: None,
                protocol: None,
                assignments: assignments.clone(),
            }),
            Stage::Beats => ClassicRequest::Heartbeat(ClassicHeartbeat { group, sender: sender() }),
        }
    }

    pub fn leave_request(&self, group: &Arc<str>) -> ClassicRequest {
        let members = vec![LeavingMember { member: self.id.clone(), instance: None }];
        ClassicRequest::Leave(LeaveGroup { group: group.clone(), members })
    }

    /// Handles the response to a join or a sync. `owned` are the partitions that it still processes.
    pub fn on_response(
        &mut self,
        response: &ClassicResponse,
        config: &ClassicConfig<'_>,
        owned: &Partitions,
        known: &Topics,
    ) {
        match response {
            ClassicResponse::Joined(joined) => {
                (self.id, self.generation) = (joined.member.clone(), joined.generation);
                // A static leader that skips the assignment cannot know for which partitions it was made.
                let all = if joined.skip_assignment { Partitions::new() } else { config.subscribed(known) };
                self.stage = Stage::Syncs(assign(joined, &all, known));
                self.assigned_of = (joined.leader == joined.member).then_some(all);
            }
            ClassicResponse::Synced(synced) => {
                self.assigned = decode_assignment(&synced.assignment, known).expect("it is valid").partitions;
                self.stage = if owned.is_subset(&self.assigned) { Stage::Beats } else { Stage::Joins };
            }
            ClassicResponse::Alive | ClassicResponse::Left(_) => {}
        }
    }

    /// Handles an error. Returns whether the member has lost its partitions; `None` if no member should get this error.
    pub fn on_error(&mut self, error: &CoordinatorError) -> Option<bool> {
        match error {
            CoordinatorError::MemberIdRequired { member } => self.id = member.clone(),
            CoordinatorError::Rebalancing { .. } => self.stage = Stage::Joins,
            CoordinatorError::UnknownMember { .. } | CoordinatorError::InstanceInUse { .. } => {
                self.id = Arc::default();
                return Some(true);
            }
            CoordinatorError::StaleMemberEpoch { .. } => return Some(true),
            other if other.code().is_retriable() => {}
            _ => return None,
        }
        Some(false)
    }

    /// Returns when a request that was sent at `sent` times out. A join waits for the other members.
    pub fn deadline(&self, sent: Time, timeout: Duration) -> Time {
        sent + if self.stage == Stage::Joins { timeout * 4 } else { timeout }
    }
}

/// Assigns round-robin. A partition that another member still owns goes to no member in this generation.
fn assign(joined: &JoinResponse, all: &Partitions, known: &Topics) -> Vec<(Arc<str>, Bytes)> {
    let owned =
        joined.members.iter().map(|it| decode_subscription(&it.metadata, known).expect("it is valid").owned);
    let owned: Vec<Partitions> = owned.collect();
    let assignment = |at: usize| {
        let is_free =
            |id: &&TopicPartition| (0..owned.len()).all(|other| other == at || !owned[other].contains(id));
        let share = all.iter().skip(at).step_by(owned.len()).filter(is_free).copied().collect_set();
        encode_assignment(1, &share, known)
    };
    joined.members.iter().enumerate().map(|(at, it)| (it.member.clone(), assignment(at))).collect()
}
