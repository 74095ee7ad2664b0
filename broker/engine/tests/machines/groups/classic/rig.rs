//! Helpers that send classic requests to a coordinator, and keep its responses until a test takes them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::group::classic::request::{
    ClassicHeartbeat, ClassicRequest, ClassicResponse, JoinGroup, JoinResponse, LeaveGroup, LeavingMember,
    SyncGroup,
};
use quire_engine::group::coordinator::Input;
use quire_engine::group::records::MemberProtocol;
use quire_engine::group::request::{Commit, MemberRef, OffsetToCommit};
use quire_engine::group::{CoordinatorError, Generation, GroupSettings, Request, Response, Topics};

use crate::groups::rig::{GROUP, ResponseWithId, Rig, commit_request, topics};

pub type ClassicResult = Result<ClassicResponse, CoordinatorError>;

pub const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
pub const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);

pub fn subscription(topics: &[&str]) -> Bytes {
    subscription_owning(topics, &[])
}

pub fn subscription_owning(topics: &[&str], owned: &[(&str, &[u32])]) -> Bytes {
    let mut bytes = vec![0, 1];
    bytes.extend((topics.len() as u32).to_be_bytes());
    topics.iter().for_each(|topic| put_string(&mut bytes, topic));
    // No user data.
    bytes.extend([0xff; 4]);
    put_partitions(&mut bytes, owned);
    bytes.into()
}

pub fn assignment(partitions: &[(&str, &[u32])]) -> Bytes {
    let mut bytes = vec![0, 1];
    put_partitions(&mut bytes, partitions);
    bytes.extend([0xff; 4]);
    bytes.into()
}

fn put_partitions(bytes: &mut Vec<u8>, partitions: &[(&str, &[u32])]) {
    bytes.extend((partitions.len() as u32).to_be_bytes());
    for (topic, indexes) in partitions {
        put_string(bytes, topic);
        bytes.extend((indexes.len() as u32).to_be_bytes());
        indexes.iter().for_each(|index| bytes.extend(index.to_be_bytes()));
    }
}

fn put_string(bytes: &mut Vec<u8>, text: &str) {
    bytes.extend((text.len() as u16).to_be_bytes());
    bytes.extend(text.as_bytes());
}

pub fn protocols(names: &[&str], metadata: &Bytes) -> Vec<MemberProtocol> {
    let protocol = |name: &&str| MemberProtocol { name: (*name).into(), metadata: metadata.clone() };
    names.iter().map(protocol).collect()
}

/// The join of a new consumer of topic `a`. The response has its member id.
pub fn consumer_join(client: &str) -> JoinGroup {
    JoinGroup {
        group: GROUP.into(),
        client: client.into(),
        session: SESSION_TIMEOUT,
        rebalance: REBALANCE_TIMEOUT,
        protocol_type: "consumer".into(),
        protocols: protocols(&["range"], &subscription(&["a"])),
        ..JoinGroup::default()
    }
}

/// The rejoin of an existing member.
pub fn rejoin(member: &str) -> JoinGroup {
    JoinGroup { member: member.into(), ..consumer_join(member.split('-').next().unwrap_or_default()) }
}

pub fn static_join(instance: &str) -> JoinGroup {
    JoinGroup { instance: Some(instance.into()), can_skip_assignment: true, ..consumer_join("static") }
}

pub fn member_ref(member: &str, generation: i32) -> MemberRef {
    MemberRef { member: member.into(), epoch: Generation(generation), ..MemberRef::default() }
}

pub fn sync_group(member: &str, generation: i32, assignments: Vec<(Arc<str>, Bytes)>) -> SyncGroup {
    let sender = member_ref(member, generation);
    SyncGroup { group: GROUP.into(), sender, protocol_type: None, protocol: None, assignments }
}

pub fn leaving_member(member: &str) -> LeavingMember {
    LeavingMember { member: member.into(), instance: None }
}

/// An active coordinator, and the responses that it has sent so far.
pub struct ClassicRig {
    pub rig: Rig,
    pub responses: BTreeMap<u64, ClassicResult>,
}

impl ClassicRig {
    /// Creates a test coordinator with these topics and no delay for the first rebalance.
    pub fn with_topics(topics: Arc<Topics>) -> ClassicRig {
        let settings = GroupSettings { first_rebalance_delay: Duration::ZERO, ..GroupSettings::default() };
        ClassicRig::with_settings(settings, topics)
    }

    pub fn with_settings(settings: GroupSettings, topics: Arc<Topics>) -> ClassicRig {
        ClassicRig { rig: Rig::with_settings(settings, topics), responses: BTreeMap::new() }
    }

    pub fn store_responses(&mut self, responses: Vec<ResponseWithId>) {
        for (id, result) in responses {
            let result = result.map(|response| match response {
                Response::Classic(response) => response,
                other => panic!("{other:?}"),
            });
            assert!(self.responses.insert(id, result).is_none(), "each request gets one response");
        }
    }

    /// Sends a request whose response may come later, and returns its id.
    pub fn send(&mut self, request: ClassicRequest) -> u64 {
        let (id, responses) = self.rig.send(Request::Classic(request));
        self.store_responses(responses);
        id
    }

    pub fn handle(&mut self, input: Input) {
        let responses = self.rig.handle(input);
        self.store_responses(responses);
    }

    pub fn wait(&mut self, duration: Duration) {
        self.rig.now.time = self.rig.now.time + duration;
        self.rig.now.wall.0 += duration.as_millis() as i64;
        self.handle(Input::TimePassed);
    }

    /// Takes the response to a request, if there is one yet.
    pub fn take_response(&mut self, id: u64) -> Option<ClassicResult> {
        self.responses.remove(&id)
    }

    /// Sends a request that gets a response at once.
    pub fn request(&mut self, request: ClassicRequest) -> ClassicResult {
        let id = self.send(request);
        self.take_response(id).expect("the response is immediate")
    }

    pub fn join(&mut self, request: JoinGroup) -> u64 {
        self.send(ClassicRequest::Join(request))
    }

    /// Takes the successful response to a join.
    pub fn take_join_response(&mut self, id: u64) -> JoinResponse {
        match self.take_response(id) {
            Some(Ok(ClassicResponse::Joined(joined))) => joined,
            other => panic!("{other:?}"),
        }
    }

    /// Sends a join that succeeds at once.
    pub fn join_now(&mut self, request: JoinGroup) -> JoinResponse {
        let id = self.join(request);
        self.take_join_response(id)
    }

    pub fn sync_request(member: &str, generation: i32, assignments: &[(&str, &str)]) -> ClassicRequest {
        let own =
            |(member, bytes): &(&str, &str)| ((*member).into(), Bytes::copy_from_slice(bytes.as_bytes()));
        ClassicRequest::Sync(sync_group(member, generation, assignments.iter().map(own).collect()))
    }

    pub fn sync(&mut self, member: &str, generation: i32, assignments: &[(&str, &str)]) -> u64 {
        self.send(ClassicRig::sync_request(member, generation, assignments))
    }

    /// Takes the assignment from the response to a sync.
    pub fn take_assignment(&mut self, id: u64) -> String {
        match self.take_response(id) {
            Some(Ok(ClassicResponse::Synced(synced))) => {
                String::from_utf8(synced.assignment.to_vec()).expect("tests assign texts")
            }
            other => panic!("{other:?}"),
        }
    }

    /// Sends a sync that succeeds at once, and returns the assignment.
    pub fn sync_now(&mut self, member: &str, generation: i32, assignments: &[(&str, &str)]) -> String {
        let id = self.sync(member, generation, assignments);
        self.take_assignment(id)
    }

    pub fn heartbeat(&mut self, member: &str, generation: i32) -> ClassicResult {
        let sender = member_ref(member, generation);
        self.request(ClassicRequest::Heartbeat(ClassicHeartbeat { group: GROUP.into(), sender }))
    }

    pub fn leave(&mut self, members: Vec<LeavingMember>) -> Vec<Result<(), CoordinatorError>> {
        match self.request(ClassicRequest::Leave(LeaveGroup { group: GROUP.into(), members })) {
            Ok(ClassicResponse::Left(outcomes)) => outcomes,
            other => panic!("{other:?}"),
        }
    }

    pub fn commit(
        &mut self,
        sender: Option<MemberRef>,
        offsets: Vec<OffsetToCommit>,
    ) -> Result<Response, CoordinatorError> {
        self.rig
            .request(Request::Commit(Commit { may_rewind: true, ..commit_request(GROUP, sender, offsets) }))
    }

    /// Creates a stable group of `count` members. Returns their ids, the leader's first, and the generation.
    /// Each member's assignment is its own id.
    pub fn form_stable_group(&mut self, count: usize) -> (Vec<Arc<str>>, i32) {
        let mut members = vec![self.join_now(consumer_join("c0")).member];
        for number in 1..count {
            let mut joins = vec![self.join(consumer_join(&format!("c{number}")))];
            joins.extend(members.iter().map(|member| self.join(rejoin(member))));
            let joined: Vec<JoinResponse> = joins.into_iter().map(|id| self.take_join_response(id)).collect();
            members.push(joined[0].member.clone());
        }
        let generation = self.rig.describe().summary.generation.0;
        let own: Vec<(&str, &str)> = members.iter().map(|member| (&**member, &**member)).collect();
        for member in &members {
            assert_eq!(self.sync_now(member, generation, &own), **member);
        }
        (members, generation)
    }
}

/// Returns a coordinator with topic `a` and a group as [`ClassicRig::form_stable_group`] creates it.
pub fn stable_group(count: usize) -> (ClassicRig, Vec<Arc<str>>, i32) {
    let mut classic = ClassicRig::with_topics(topics(&[("a", 2)]));
    let (members, generation) = classic.form_stable_group(count);
    (classic, members, generation)
}

pub fn rebalancing_error() -> ClassicResult {
    Err(CoordinatorError::Rebalancing { group: GROUP.into() })
}
