//! A test harness: a coordinator on a log that commits every append, and helpers that send requests to it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::controller::image::origin::Origin;
use quire_engine::coordination::{AppendSerial, Command, Driver, Event, Leadership, Now, RequestId};
use quire_engine::group::coordinator::{Coordinator, GroupMachine, Input, Notice};
use quire_engine::group::description::GroupDescription;
use quire_engine::group::records::{KeyValue, NO_OP_KEY};
use quire_engine::group::request::{
    Commit, CommitOutcome, FetchOffsets, HeartbeatResponse, MemberRef, OffsetChange, OffsetToCommit,
    ResetOffsets,
};
use quire_engine::group::topics::Topic;
use quire_engine::group::{
    CoordinatorError, Generation, GroupSettings, Groups, Heartbeat, Partitions, Record, Request, Response,
    Topics,
};
use quire_engine::machine::ReplicatedMachine;
use quire_engine::transaction::request::TransactionalProducer;
use quire_engine::{SplitMix64, Time};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};

pub const GROUP: &str = "billing";

pub fn test_topic_id(name: &str) -> TopicId {
    let mut id = [9; 16];
    id[..name.len()].copy_from_slice(name.as_bytes());
    TopicId(id)
}

pub fn partition(name: &str, index: u32) -> TopicPartition {
    TopicPartition { topic: test_topic_id(name), partition: PartitionIndex(index) }
}

pub fn partitions(name: &str, indexes: impl IntoIterator<Item = u32>) -> Partitions {
    indexes.into_iter().map(|index| partition(name, index)).collect()
}

pub fn topic(name: &str, partitions: u32) -> Topic {
    Topic {
        id: test_topic_id(name),
        name: name.into(),
        partitions,
        racks: Vec::new(),
        leaders: Vec::new(),
        is_copying: false,
        awaits_offsets: false,
        returned_at: None,
        origin: Origin::Successor,
        created_at: Timestamp(0),
        undeletion: None,
    }
}

/// Returns the code of a rejection.
#[track_caller]
pub fn error_code<T: Debug>(result: Result<T, CoordinatorError>) -> ErrorCode {
    result.expect_err("it is rejected").code()
}

/// Returns the outcomes of a commit, in the order of its offsets.
pub fn commit_outcomes(response: Response) -> Vec<CommitOutcome> {
    let Response::Commit(outcomes) = response else { panic!("{response:?}") };
    outcomes.into_iter().map(|(_, outcome)| outcome).collect()
}

/// Builds topics from names and partition counts. A count of 0 marks a deleted topic.
pub fn topics(counts: &[(&str, u32)]) -> Arc<Topics> {
    let (present, deleted): (Vec<(&str, u32)>, Vec<_>) = counts.iter().partition(|(_, count)| *count > 0);
    let present = present.iter().map(|&(name, partitions)| topic(name, partitions));
    Arc::new(Topics::new(present, deleted.iter().map(|(name, _)| test_topic_id(name))))
}

pub fn offset(partition: TopicPartition, offset: u64) -> OffsetToCommit {
    OffsetToCommit {
        partition,
        offset: Offset(offset),
        leader_epoch: None,
        metadata: "".into(),
        change: OffsetChange::Set,
    }
}

pub fn join_request(member: &str, topics: &[&str]) -> Heartbeat {
    Heartbeat {
        group: GROUP.into(),
        member: member.into(),
        topics: Some(topics.iter().map(|topic| (*topic).into()).collect()),
        ..Heartbeat::default()
    }
}

pub fn static_join_request(instance: &str, member: &str, topics: &[&str]) -> Heartbeat {
    Heartbeat { instance: Some(instance.into()), ..join_request(member, topics) }
}

pub fn heartbeat_request(member: &str, epoch: i32) -> Heartbeat {
    Heartbeat { group: GROUP.into(), member: member.into(), epoch: Generation(epoch), ..Heartbeat::default() }
}

/// A heartbeat that lists the owned partitions.
pub fn heartbeat_owning(member: &str, epoch: i32, owned: Partitions) -> Heartbeat {
    Heartbeat { owned: Some(owned), ..heartbeat_request(member, epoch) }
}

/// A native client's commit.
pub fn commit_request(group: &str, sender: Option<MemberRef>, offsets: Vec<OffsetToCommit>) -> Commit {
    Commit { group: group.into(), sender, offsets, may_rewind: false, principal: "".into() }
}

pub fn reset_request(group: &str, offsets: Vec<OffsetToCommit>) -> ResetOffsets {
    ResetOffsets {
        group: group.into(),
        offsets,
        forget: Vec::new(),
        is_partial_undo: false,
        principal: "".into(),
    }
}

pub fn commit(member: &str, epoch: i32, offsets: Vec<OffsetToCommit>) -> Request {
    let sender = Some(MemberRef { member: member.into(), epoch: Generation(epoch), ..MemberRef::default() });
    Request::Commit(Commit { group: GROUP.into(), sender, offsets, may_rewind: false, principal: "".into() })
}

pub type ResponseWithId = (u64, Result<Response, CoordinatorError>);

/// An active coordinator with its log and clocks.
pub struct Rig {
    driver: Driver<GroupMachine>,
    pub log: Vec<KeyValue>,
    pub now: Now,
    pub random: SplitMix64,
    last_id: u64,
    /// Uncommitted appends, while `holds_appends` is set.
    pub held: Vec<(AppendSerial, Vec<KeyValue>)>,
    pub holds_appends: bool,
    pub epoch: u32,
    pub removed: Vec<String>,
    /// The partition counts of `Unassigned` notices.
    pub unassigned: Vec<usize>,
    pub evicted: Vec<Arc<str>>,
    pub abandoned: Vec<TransactionalProducer>,
}

impl Rig {
    /// Creates an active coordinator with these topics and no groups.
    pub fn with_topics(topics: Arc<Topics>) -> Rig {
        Rig::with_settings(GroupSettings::default(), topics)
    }

    /// Creates a coordinator whose member "m1" owns both partitions of topic "a".
    pub fn with_one_member() -> Rig {
        let mut rig = Rig::with_topics(topics(&[("a", 2)]));
        rig.join("m1", &["a"]);
        rig
    }

    pub fn with_settings(settings: GroupSettings, topics: Arc<Topics>) -> Rig {
        let now = Now {
            time: Time::after_origin(Duration::from_secs(1000)),
            wall: Timestamp(1_700_000_000_000),
            is_trusted: true,
        };
        let mut rig = Rig {
            driver: Driver::new(GroupMachine::new(settings)),
            log: Vec::new(),
            now,
            random: SplitMix64::new(1),
            last_id: 0,
            held: Vec::new(),
            holds_appends: false,
            epoch: 0,
            removed: Vec::new(),
            unassigned: Vec::new(),
            evicted: Vec::new(),
            abandoned: Vec::new(),
        };
        rig.handle(Input::Topics(topics));
        rig.become_leader();
        rig
    }

    /// Leads in a new leader epoch, and loads.
    pub fn become_leader(&mut self) {
        self.epoch += 1;
        self.handle_event(leadership_event(self.epoch, true));
        assert_eq!(self.coordinator().active_epoch(), Some(LeaderEpoch(self.epoch)));
    }

    /// Handles an input, executes the commands, and returns the responses.
    pub fn handle(&mut self, input: Input) -> Vec<ResponseWithId> {
        self.handle_event(Event::Input(input))
    }

    pub fn handle_event(&mut self, event: Event<GroupMachine>) -> Vec<ResponseWithId> {
        let mut responses = Vec::new();
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for command in self.driver.handle(self.now, event, &mut self.random) {
                match command {
                    Command::Drain(load) => {
                        self.held.clear();
                        events.push_back(Event::Drained(load, Offset(self.log.len() as u64)));
                    }
                    Command::Read(load, _) => {
                        let read = [Input::Loaded { load, records: self.log.clone() }, Input::LoadEnd(load)];
                        events.extend(read.map(Event::Input));
                    }
                    Command::Append { leader_epoch, serial, records } => {
                        assert_eq!(leader_epoch, LeaderEpoch(self.epoch));
                        if self.holds_appends {
                            self.held.push((serial, without_no_ops(records)));
                        } else {
                            self.log.extend(without_no_ops(records));
                            events.push_back(Event::Appended(serial, Ok(())));
                        }
                    }
                    Command::Respond(id, result) => responses.push((id.0, result)),
                    Command::Notice(Notice::Unassigned { partitions, .. }) => {
                        self.unassigned.push(partitions)
                    }
                    Command::Notice(Notice::Abandoned(transaction)) => self.abandoned.push(transaction),
                    Command::Notice(Notice::Lost { .. }) => {}
                    Command::Notice(Notice::Evicted(evicted)) => self.evicted.push(evicted.group),
                    Command::Notice(Notice::Removed { member, why, .. }) => {
                        self.removed.push(format!("{member} {why:?}"))
                    }
                }
            }
        }
        responses
    }

    pub fn coordinator(&self) -> &Coordinator {
        self.driver.coordinator()
    }

    /// Commits the oldest held append.
    pub fn commit_next_append(&mut self) -> Vec<ResponseWithId> {
        let (serial, records) = self.held.remove(0);
        self.log.extend(records);
        self.handle_event(Event::Appended(serial, Ok(())))
    }

    /// Sends a request, and returns its id and the immediate responses.
    pub fn send(&mut self, request: Request) -> (u64, Vec<ResponseWithId>) {
        self.last_id += 1;
        (self.last_id, self.handle(Input::Request { id: RequestId(self.last_id), request }))
    }

    /// Sends a request that gets a response at once.
    pub fn request(&mut self, request: Request) -> Result<Response, CoordinatorError> {
        let (id, mut responses) = self.send(request);
        assert_eq!(responses.len(), 1, "{responses:?}");
        let (responded, result) = responses.remove(0);
        assert_eq!(responded, id);
        result
    }

    pub fn heartbeat(&mut self, heartbeat: Heartbeat) -> Result<HeartbeatResponse, CoordinatorError> {
        match self.request(Request::Heartbeat(heartbeat))? {
            Response::Heartbeat(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    /// Sends a heartbeat of an existing member, which must be accepted.
    #[track_caller]
    pub fn expect_heartbeat(&mut self, heartbeat: Heartbeat) -> HeartbeatResponse {
        self.heartbeat(heartbeat).expect("the member exists")
    }

    /// Sends a heartbeat that must be rejected, and returns the error code.
    #[track_caller]
    pub fn rejection(&mut self, heartbeat: Heartbeat) -> ErrorCode {
        error_code(self.heartbeat(heartbeat))
    }

    /// Sends a heartbeat; `None` if the member left or was rejected.
    pub fn try_heartbeat(&mut self, heartbeat: Heartbeat) -> Option<HeartbeatResponse> {
        match self.request(Request::Heartbeat(heartbeat)) {
            Ok(Response::Heartbeat(response)) => Some(response),
            _ => None,
        }
    }

    pub fn leave_group(&mut self, member: &str, epoch: Generation) -> Result<Response, CoordinatorError> {
        self.request(Request::Heartbeat(heartbeat_request(member, epoch.0)))
    }

    /// Joins as a dynamic member with the default settings.
    pub fn join(&mut self, member: &str, topics: &[&str]) -> (i32, Partitions) {
        self.join_group(join_request(member, topics))
    }

    /// Joins, and returns epoch and assignment.
    pub fn join_group(&mut self, heartbeat: Heartbeat) -> (i32, Partitions) {
        let response = self.heartbeat(heartbeat).expect("it joins");
        (response.epoch.0, response.assignment.expect("a join returns the assignment"))
    }

    pub fn commit(
        &mut self,
        member: &str,
        epoch: i32,
        offsets: Vec<OffsetToCommit>,
    ) -> Result<Vec<CommitOutcome>, CoordinatorError> {
        self.request(commit(member, epoch, offsets)).map(commit_outcomes)
    }

    pub fn describe(&mut self) -> GroupDescription {
        match self.request(Request::Describe { group: GROUP.into() }) {
            Ok(Response::Description(description)) => *description,
            other => panic!("{other:?}"),
        }
    }

    pub fn offsets(&mut self) -> BTreeMap<TopicPartition, u64> {
        let request = FetchOffsets { group: GROUP.into(), partitions: None, fetcher: None };
        match self.request(Request::FetchOffsets(request)) {
            Ok(Response::Offsets(offsets)) => {
                offsets.into_iter().map(|(id, committed)| (id, committed.offset.0)).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Advances both clocks, and fires the timers.
    pub fn wait(&mut self, duration: Duration) {
        self.now.time = self.now.time + duration;
        self.now.wall.0 += duration.as_millis() as i64;
        self.handle(Input::TimePassed);
    }

    /// Returns the state that a new coordinator would load from the log.
    pub fn replay_log(&self, topics: Arc<Topics>) -> Groups {
        replay_groups(&self.log, topics)
    }
}

/// The event that the node leads a fully committed log.
pub fn leadership_event(epoch: u32, has_enough_replicas: bool) -> Event<GroupMachine> {
    Event::Partition(Some(Leadership {
        leader_epoch: LeaderEpoch(epoch),
        has_enough_replicas,
        committed: Some(Offset::MAX),
    }))
}

/// Removes the no-op records.
pub fn without_no_ops(mut records: Vec<KeyValue>) -> Vec<KeyValue> {
    records.retain(|(key, _)| key != NO_OP_KEY);
    records
}

pub fn replay_groups(log: &[KeyValue], topics: Arc<Topics>) -> Groups {
    let mut groups = Groups::new(GroupSettings::default(), topics);
    apply_records(&mut groups, log);
    groups
}

pub fn apply_records(groups: &mut Groups, log: &[KeyValue]) {
    for (key, value) in log {
        let record = Record::decode(key, value.as_deref()).expect("written records decode");
        let Ok(()) = groups.apply(&record);
    }
}

/// Compacts a log: keeps each key's latest record, unless it is a tombstone.
pub fn compact_log(log: &[KeyValue]) -> Vec<KeyValue> {
    let mut latest: BTreeMap<Bytes, usize> = BTreeMap::new();
    for (at, (key, _)) in log.iter().enumerate() {
        latest.insert(key.clone(), at);
    }
    let is_kept = |(at, (key, value)): &(usize, &KeyValue)| latest[key] == *at && value.is_some();
    log.iter().enumerate().filter(is_kept).map(|(_, record)| record.clone()).collect()
}
