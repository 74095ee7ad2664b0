//! A consumer of the topic `a`, in each protocol. It has one request in flight, apart from its commits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::group::classic::request::{
    ClassicHeartbeat, ClassicRequest, ClassicResponse, JoinGroup, JoinResponse, SyncGroup,
};
use quire_engine::group::classic::subscription::{decode_assignment, decode_subscription, encode_assignment};
use quire_engine::group::records::MemberKind;
use quire_engine::group::request::{Commit, FetchOffsets, Fetcher, MemberRef};
use quire_engine::group::{CoordinatorError, Generation, Heartbeat, Partitions, Request, Response, Topics};
use quire_protocol::TopicPartition;

use crate::groups::classic::rig::{consumer_join, protocols, subscription_owning};
use crate::groups::rig::{GROUP, commit_request, join_request, offset};

const SESSION: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Native,
    Consumer,
    Eager,
    /// An eager client that keeps its position in a partition that the next generation gives back.
    EagerKeeping,
    /// Like `EagerKeeping`, but it discards every second assignment and joins again. kafka-python 3 does so if one arrives between polls.
    EagerDiscarding,
    Cooperative,
}

impl Protocol {
    pub const ALL: [Protocol; 6] = [
        Protocol::Native,
        Protocol::Consumer,
        Protocol::Eager,
        Protocol::EagerKeeping,
        Protocol::EagerDiscarding,
        Protocol::Cooperative,
    ];
}

#[derive(Debug)]
pub struct Member {
    protocol: Protocol,
    id: Arc<str>,
    instance: Option<Arc<str>>,
    epoch: Generation,
    revision: Option<u32>,
    classic: ClassicStep,
    /// `None` until the committed offset is fetched.
    positions: BTreeMap<TopicPartition, Option<u64>>,
    /// The last positions of revoked partitions, which an application commits after the revocation.
    revoked: BTreeMap<TopicPartition, Option<u64>>,
    default_start: u64,
    pub waits_for: Option<u64>,
    fetching: Partitions,
    is_heartbeat_due: bool,
    has_discarded: bool,
}

#[derive(Debug)]
enum ClassicStep {
    Join,
    Sync(JoinResponse),
    Stable,
}

impl Member {
    pub fn new(number: u32, protocol: Protocol, is_static: bool, default_start: u64) -> Member {
        let name = Arc::<str>::from(format!("m{number}"));
        let mut member = Member {
            protocol,
            id: name.clone(),
            instance: is_static.then_some(name),
            epoch: Generation::JOIN_EPOCH,
            revision: None,
            classic: ClassicStep::Join,
            positions: BTreeMap::new(),
            revoked: BTreeMap::new(),
            default_start,
            waits_for: None,
            fetching: Partitions::new(),
            is_heartbeat_due: true,
            has_discarded: false,
        };
        member.lose_membership();
        member
    }

    fn is_classic(&self) -> bool {
        !matches!(self.protocol, Protocol::Native | Protocol::Consumer)
    }

    pub fn reading(&self) -> Partitions {
        let is_eager =
            matches!(self.protocol, Protocol::Eager | Protocol::EagerKeeping | Protocol::EagerDiscarding);
        let is_reading = !is_eager || matches!(self.classic, ClassicStep::Stable);
        self.positions
            .iter()
            .filter(|(_, position)| is_reading && position.is_some())
            .map(|(id, _)| *id)
            .collect()
    }

    /// Processes one record of each partition, and returns their offsets.
    pub fn process(&mut self) -> Vec<(TopicPartition, u64)> {
        let reading = self.reading();
        let positions = self.positions.iter_mut().filter(|(id, _)| reading.contains(id));
        positions.filter_map(|(id, position)| Some((*id, position.replace((*position)? + 1)?))).collect()
    }

    pub fn commit(&mut self) -> Option<Commit> {
        let read = self.reading().into_iter().filter_map(|id| Some((id, self.positions[&id]?)));
        let mut offsets = BTreeMap::from_iter(read);
        offsets.extend(
            std::mem::take(&mut self.revoked).into_iter().filter_map(|(id, position)| Some((id, position?))),
        );
        let offsets = Vec::from_iter(offsets.into_iter().map(|(id, position)| offset(id, position)));
        let commit = commit_request(GROUP, Some(self.sender()), offsets);
        Some(Commit { may_rewind: self.protocol != Protocol::Native, ..commit })
            .filter(|it| !it.offsets.is_empty())
    }

    pub fn next_request(&mut self, topics: &Topics) -> Option<Request> {
        if self.waits_for.is_some() {
            return None;
        }
        // An application has finished with its revoked partitions before the next poll.
        self.revoked.clear();
        self.is_heartbeat_due = !self.is_heartbeat_due;
        let may_fetch =
            !self.is_heartbeat_due && (!self.is_classic() || matches!(self.classic, ClassicStep::Stable));
        self.fetching =
            self.positions.iter().filter(|(_, it)| may_fetch && it.is_none()).map(|(id, _)| *id).collect();
        if !self.fetching.is_empty() {
            let partitions = Some(self.fetching.iter().copied().collect());
            let member = (self.protocol == Protocol::Consumer).then(|| self.id.clone());
            let fetcher = (self.protocol != Protocol::Native).then(|| Fetcher {
                member,
                client: "client".into(),
                ..Fetcher::default()
            });
            return Some(Request::FetchStableOffsets(FetchOffsets {
                group: GROUP.into(),
                partitions,
                fetcher,
            }));
        }
        if self.is_classic() {
            return Some(Request::Classic(self.classic_request(topics)));
        }
        Some(Request::Heartbeat(Heartbeat {
            epoch: self.epoch,
            instance: self.instance.clone(),
            owned: Some(self.positions.keys().copied().collect()),
            seen: self.revision.filter(|_| self.protocol == Protocol::Native),
            session: Some(SESSION),
            kind: if self.protocol == Protocol::Native { MemberKind::Native } else { MemberKind::Consumer },
            ..join_request(&self.id, &["a"])
        }))
    }

    fn classic_request(&mut self, topics: &Topics) -> ClassicRequest {
        let (group, sender) = (GROUP.into(), self.sender());
        match &self.classic {
            ClassicStep::Stable => ClassicRequest::Heartbeat(ClassicHeartbeat { group, sender }),
            ClassicStep::Sync(joined) => {
                let assignments = assign(joined, topics);
                ClassicRequest::Sync(SyncGroup {
                    group,
                    sender,
                    protocol_type: None,
                    protocol: None,
                    assignments,
                })
            }
            ClassicStep::Join => {
                if self.protocol == Protocol::Eager {
                    self.positions.clear();
                }
                let owned = self.positions.keys().filter(|_| self.protocol == Protocol::Cooperative);
                let metadata =
                    subscription_owning(&["a"], &[("a", &Vec::from_iter(owned.map(|id| id.partition.0)))]);
                ClassicRequest::Join(JoinGroup {
                    member: self.id.clone(),
                    instance: self.instance.clone(),
                    session: SESSION,
                    rebalance: SESSION,
                    protocols: protocols(&["range"], &metadata),
                    needs_id: true,
                    ..consumer_join("client")
                })
            }
        }
    }

    /// Fails at an error that a client treats as fatal.
    pub fn on_response(
        &mut self,
        response: Result<Response, CoordinatorError>,
        topics: &Topics,
    ) -> Result<(), String> {
        self.waits_for = None;
        match response {
            Ok(Response::StableOffsets { offsets, unstable }) => {
                let committed = BTreeMap::from_iter(offsets);
                for id in self.fetching.difference(&unstable) {
                    self.positions
                        .insert(*id, Some(committed.get(id).map_or(self.default_start, |it| it.offset.0)));
                }
            }
            Ok(Response::Heartbeat(response)) => {
                (self.epoch, self.revision) = (response.epoch, Some(response.revision));
                response.assignment.iter().for_each(|assigned| self.take_assignment(assigned));
            }
            Ok(Response::Classic(ClassicResponse::Joined(joined))) => {
                (self.id, self.epoch) = (joined.member.clone(), joined.generation);
                self.classic = ClassicStep::Sync(joined);
            }
            Ok(Response::Classic(ClassicResponse::Synced(_)))
                if self.protocol == Protocol::EagerDiscarding && !self.has_discarded =>
            {
                self.has_discarded = true;
                self.classic = ClassicStep::Join;
            }
            Ok(Response::Classic(ClassicResponse::Synced(synced))) => {
                self.has_discarded = false;
                self.take_assignment(
                    &decode_assignment(&synced.assignment, topics).expect("it decodes").partitions,
                );
                let must_rejoin = self.protocol == Protocol::Cooperative && !self.revoked.is_empty();
                self.classic = if must_rejoin { ClassicStep::Join } else { ClassicStep::Stable };
            }
            Ok(_) => {}
            Err(CoordinatorError::MemberIdRequired { member }) => self.id = member,
            Err(CoordinatorError::Rebalancing { .. }) => self.classic = ClassicStep::Join,
            Err(CoordinatorError::StaleMemberEpoch { .. }) => {
                self.positions.clear();
                self.classic = ClassicStep::Join;
            }
            Err(CoordinatorError::UnknownMember { .. } | CoordinatorError::FencedMemberEpoch { .. }) => {
                self.lose_membership()
            }
            Err(
                CoordinatorError::NotCoordinator
                | CoordinatorError::Loading
                | CoordinatorError::Unknown
                | CoordinatorError::Busy,
            ) => {}
            Err(error) => return Err(format!("{self:?} gets {error:?}")),
        }
        Ok(())
    }

    fn take_assignment(&mut self, assigned: &Partitions) {
        let lost = self.positions.extract_if(.., |id, _| !assigned.contains(id));
        self.revoked.extend(lost);
        assigned.iter().for_each(|id| _ = self.positions.entry(*id).or_default());
    }

    fn lose_membership(&mut self) {
        self.positions.clear();
        (self.epoch, self.revision, self.classic) = (Generation::JOIN_EPOCH, None, ClassicStep::Join);
        if self.is_classic() {
            self.id = Arc::default();
        }
    }

    fn sender(&self) -> MemberRef {
        let instance = self.instance.clone().filter(|_| self.is_classic());
        MemberRef { member: self.id.clone(), epoch: self.epoch, instance, ..MemberRef::default() }
    }
}

/// A leader's assignment. A partition that another member still owns waits for the next generation.
fn assign(joined: &JoinResponse, topics: &Topics) -> Vec<(Arc<str>, bytes::Bytes)> {
    let owned =
        joined.members.iter().map(|it| decode_subscription(&it.metadata, topics).expect("it decodes").owned);
    let owned = Vec::from_iter(owned);
    let assignments = joined.members.iter().enumerate().map(|(index, member)| {
        let is_free =
            |id: &TopicPartition| owned[index].contains(id) || !owned.iter().any(|other| other.contains(id));
        let all = topics.by_name("a").expect("it exists").partitions();
        let assigned = all.skip(index).step_by(owned.len()).filter(is_free).collect();
        (member.member.clone(), encode_assignment(1, &assigned, topics))
    });
    assignments.collect()
}
