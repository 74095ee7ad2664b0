//! The client side of KIP-848 membership, without I/O. The coordinator assigns partitions. A member releases
//! the revoked ones, acknowledges that, and takes the new ones. Other members continue meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::rpc::control::{GroupHeartbeatRequest, GroupHeartbeatResponse, TopicPartitions};
use quire_protocol::{CollectBTree, ErrorCode, PartitionIndex, TopicId, TopicPartition, group_name, limits};

use crate::error::Error;

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(50), longest: Duration::from_millis(1600) };

const LEAVE_EPOCH: i32 = -1;
const STATIC_LEAVE_EPOCH: i32 = -2;

/// A join whose instance id is in use is retried for one session timeout plus this margin.
const INSTANCE_WAIT_MARGIN: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    pub group: String,
    pub topics: Vec<String>,
    pub assignor: String,
    pub instance_id: String,
    pub rack: String,
    pub client_name: String,
    /// After this long with no heartbeat, the coordinator removes the member, which considers itself fenced.
    pub session_timeout: Duration,
    /// The maximum time for releasing partitions.
    pub rebalance_timeout: Duration,
    /// How many partitions of one broker the member can read at once.
    pub reads_max: usize,
}

impl Settings {
    /// Checks the free-form strings that the member sends. The error says which one is invalid.
    pub(crate) fn check_names(&self) -> Result<(), String> {
        group_name::check(&self.group).map_err(|error| error.to_string())?;
        for (what, text) in
            [("instance id", &self.instance_id), ("rack", &self.rack), ("client name", &self.client_name)]
        {
            if let Some(control) = group_name::control_character(text) {
                return Err(format!(
                    "the {what} has {control:?}; all characters are allowed but control characters"
                ));
            }
        }
        Ok(())
    }
}

/// Partitions, with the names of their topics.
pub(crate) type Partitions = BTreeMap<TopicPartition, Arc<str>>;

/// Counts how often the member has lost its session. Results of work from an earlier incarnation are ignored.
pub(crate) type Incarnation = u64;

#[derive(Debug)]
pub(crate) enum Input {
    Response(Result<GroupHeartbeatResponse, Error>),
    /// These partitions are no longer read, and their processed records are committed.
    Released(Incarnation, BTreeSet<TopicPartition>),
    /// These partitions are read from now on.
    Taken(Incarnation, BTreeSet<TopicPartition>),
    /// These partitions could not be taken. They are tried again.
    NotTaken(Incarnation, BTreeSet<TopicPartition>),
    /// The member's pattern has these topics now.
    Subscribed(Vec<String>),
    TimePassed,
    /// The application did not poll within the poll interval. The member has left.
    PollTimedOut,
    Polled,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Action {
    /// Send a heartbeat. At most one is in flight.
    Heartbeat(Box<GroupHeartbeatRequest>),
    /// Stop reading these partitions, and commit their processed records.
    Release(Incarnation, BTreeSet<TopicPartition>),
    /// Start reading these partitions at their committed offsets.
    Take(Incarnation, Partitions),
    /// Stop reading these partitions, and commit nothing: others may have them.
    Lose(BTreeSet<TopicPartition>),
    /// The consumer cannot be a member.
    Fail(Error),
}

/// The state machine of one group member.
///
/// ```text
///   Away ── polled ──► Joining ── response ──► Member
///     ▲                   ▲                      │
///     │                   └─ fenced, timed out ──┘
///  not polled, in either state; an error that no retry fixes leads to Failed
/// ```
#[derive(Debug)]
pub(crate) struct Membership {
    settings: Settings,
    member: String,
    incarnation: Incarnation,
    state: State,
    heartbeats: HeartbeatSchedule,
    /// Whether the coordinator may have it as a member. A join may have succeeded although no response arrived.
    may_be_member: bool,
    /// Whether the topics have changed since the last heartbeat.
    has_new_topics: bool,
    /// Counts the changes of the assignment.
    rebalances: u64,
}

#[derive(Debug)]
enum State {
    Joining,
    Member(Session),
    /// The member has left, and rejoins only after [`Input::Polled`].
    Away,
    /// It sends no more heartbeats. After a malformed assignment it keeps its session, so that it can still commit.
    Failed(Option<Session>),
}

/// The schedule of heartbeats, which is kept when the member rejoins.
#[derive(Debug)]
struct HeartbeatSchedule {
    interval: Duration,
    due: Instant,
    /// When the heartbeat in flight was sent, and in which incarnation.
    in_flight: Option<(Instant, Incarnation)>,
    /// Consecutive errors, for the backoff.
    failures: u32,
    /// Since when the coordinator has been reporting that another member has the instance id.
    instance_taken_since: Option<Instant>,
}

/// The state of a member that has joined.
#[derive(Debug)]
struct Session {
    epoch: i32,
    /// The revision of the assignment.
    revision: u32,
    /// Counted from when the last successful heartbeat was sent: the coordinator may have received no later one.
    expires_at: Instant,
    /// Whether the last heartbeat failed, so that the next one repeats the subscription and the owned partitions.
    must_resend: bool,
    /// Whether partitions were given up since the last heartbeat.
    has_changed: bool,
    assigned: Partitions,
    owned: BTreeMap<TopicPartition, PartitionOwnership>,
    /// When the member is fenced if it is still releasing partitions.
    release_by: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PartitionOwnership {
    /// The start offset is being looked up. The partition counts as owned, because reading may start at any time.
    Taking,
    Reading,
    Releasing,
}

impl State {
    fn session(&self) -> Option<&Session> {
        match self {
            State::Member(session) | State::Failed(Some(session)) => Some(session),
            State::Joining | State::Away | State::Failed(None) => None,
        }
    }

    fn session_mut(&mut self) -> Option<&mut Session> {
        match self {
            State::Member(session) | State::Failed(Some(session)) => Some(session),
            State::Joining | State::Away | State::Failed(None) => None,
        }
    }

    fn sends_heartbeats(&self) -> bool {
        matches!(self, State::Joining | State::Member(_))
    }
}

impl Session {
    /// Returns when the member must consider itself fenced.
    fn deadline(&self) -> Instant {
        self.release_by.map_or(self.expires_at, |at| at.min(self.expires_at))
    }

    fn is_releasing(&self) -> bool {
        self.owned.values().any(|ownership| *ownership == PartitionOwnership::Releasing)
    }

    /// Releases and takes partitions according to the assignment.
    fn reconcile(&mut self, incarnation: Incarnation, actions: &mut Vec<Action>) {
        let mut revoked = BTreeSet::new();
        for (id, ownership) in &mut self.owned {
            if *ownership == PartitionOwnership::Reading && !self.assigned.contains_key(id) {
                *ownership = PartitionOwnership::Releasing;
                revoked.insert(*id);
            }
        }
        if !revoked.is_empty() {
            actions.push(Action::Release(incarnation, revoked));
        }
        let mut missing = self.assigned.clone();
        missing.retain(|id, _| !self.owned.contains_key(id));
        if !missing.is_empty() {
            self.owned.extend(missing.keys().map(|id| (*id, PartitionOwnership::Taking)));
            actions.push(Action::Take(incarnation, missing));
        }
    }
}

impl Membership {
    /// Creates a member that is about to join. The member id must be unused.
    pub(crate) fn new(now: Instant, settings: Settings, member: String) -> Membership {
        let interval = Duration::from_secs(3);
        let heartbeats = HeartbeatSchedule {
            interval,
            due: now,
            in_flight: None,
            failures: 0,
            instance_taken_since: None,
        };
        Membership {
            settings,
            member,
            incarnation: 0,
            state: State::Joining,
            heartbeats,
            may_be_member: false,
            has_new_topics: false,
            rebalances: 0,
        }
    }

    pub(crate) fn member(&self) -> &str {
        &self.member
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the member epoch for commits; `None` while it is not a member.
    pub(crate) fn epoch(&self) -> Option<i32> {
        self.state.session().map(|session| session.epoch)
    }

    /// Returns when the member must consider itself fenced; `None` while it is not a member.
    pub(crate) fn session_deadline(&self) -> Option<Instant> {
        self.state.session().map(Session::deadline)
    }

    pub(crate) fn rebalances(&self) -> u64 {
        self.rebalances
    }

    /// A member whose pattern has no topic yet does not join, because the coordinator requires one.
    pub(crate) fn is_joining(&self) -> bool {
        matches!(self.state, State::Joining) && !self.settings.topics.is_empty()
    }

    /// Returns whether it is a member and reads exactly its assigned partitions.
    #[cfg(test)]
    pub(crate) fn is_settled(&self) -> bool {
        self.state.session().is_some_and(|Session { owned, assigned, .. }| {
            owned.keys().eq(assigned.keys()) && owned.values().all(|it| *it == PartitionOwnership::Reading)
        })
    }

    /// Returns whether the member may commit offsets of this partition.
    pub(crate) fn owns(&self, id: TopicPartition) -> bool {
        self.state.session().is_some_and(|session| session.owned.contains_key(&id))
    }

    /// Returns when to send [`Input::TimePassed`], unless another input comes first.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let due = self.heartbeats.in_flight.is_none().then_some(self.heartbeats.due);
        match &self.state {
            State::Joining if self.settings.topics.is_empty() => None,
            State::Joining => due,
            State::Member(session) => due.into_iter().chain([session.deadline()]).min(),
            State::Away | State::Failed(_) => None,
        }
    }

    pub(crate) fn handle(&mut self, now: Instant, input: Input) -> Vec<Action> {
        let mut actions = Vec::new();
        match (input, self.state.session_mut()) {
            (Input::Response(result), _) => {
                // Ignore a response for an old incarnation: the member lost its partitions and will rejoin.
                match (
                    self.heartbeats
                        .in_flight
                        .take()
                        .filter(|(_, incarnation)| *incarnation == self.incarnation),
                    result,
                ) {
                    (Some((sent_at, _)), Ok(response)) => {
                        self.on_response(now, sent_at, &response, &mut actions)
                    }
                    (Some(_), Err(error)) => self.on_error(now, error, &mut actions),
                    (None, _) => {}
                }
            }
            (Input::Released(incarnation, partitions), Some(session)) if incarnation == self.incarnation => {
                session.owned.retain(|id, it| *it == PartitionOwnership::Taking || !partitions.contains(id));
                session.has_changed = true;
            }
            (Input::Taken(incarnation, partitions), Some(session)) if incarnation == self.incarnation => {
                session.owned.extend(partitions.into_iter().map(|id| (id, PartitionOwnership::Reading)));
                session.reconcile(incarnation, &mut actions);
            }
            (Input::NotTaken(incarnation, partitions), Some(session)) if incarnation == self.incarnation => {
                session.owned.retain(|id, it| *it != PartitionOwnership::Taking || !partitions.contains(id));
                session.has_changed = true;
                session.reconcile(incarnation, &mut actions);
            }
            (Input::Released(..) | Input::Taken(..) | Input::NotTaken(..) | Input::TimePassed, _) => {}
            (Input::Subscribed(topics), _) => {
                self.has_new_topics |= topics != self.settings.topics;
                self.settings.topics = topics;
            }
            (Input::PollTimedOut, _) => {
                self.end_session(&mut actions);
                self.heartbeats.in_flight = None;
                self.may_be_member = false;
                if let State::Joining = self.state {
                    self.state = State::Away;
                }
            }
            (Input::Polled, _) => {
                self.heartbeats.due = now;
                if let State::Away = self.state {
                    self.state = State::Joining;
                }
            }
        }
        if let Some(session) = self.state.session_mut() {
            session.release_by = session.release_by.filter(|_| session.is_releasing());
            if session.deadline() <= now {
                self.end_session(&mut actions);
                self.heartbeats.due = now;
            }
        }
        self.heartbeat_if_due(now, &mut actions);
        actions
    }

    /// Returns the request to leave the group; `None` if the coordinator cannot have it as a member.
    pub(crate) fn leave_request(&self) -> Option<GroupHeartbeatRequest> {
        let epoch = if self.settings.instance_id.is_empty() { LEAVE_EPOCH } else { STATIC_LEAVE_EPOCH };
        self.may_be_member.then(|| GroupHeartbeatRequest { member_epoch: epoch, ..self.heartbeat_request() })
    }

    fn on_response(
        &mut self,
        now: Instant,
        sent_at: Instant,
        response: &GroupHeartbeatResponse,
        actions: &mut Vec<Action>,
    ) {
        let millis = |millis: u32| Duration::from_millis(millis.into());
        let nonzero = |ms: u32| (ms > 0).then(|| millis(ms));
        let interval = nonzero(response.heartbeat_interval_ms).unwrap_or(self.heartbeats.interval);
        self.heartbeats = HeartbeatSchedule {
            interval,
            due: now + interval,
            in_flight: None,
            failures: 0,
            instance_taken_since: None,
        };
        let (has_changed, assigned, owned, release_by) =
            match std::mem::replace(&mut self.state, State::Joining) {
                State::Member(before) => {
                    (before.has_changed, before.assigned, before.owned, before.release_by)
                }
                _ => Default::default(),
            };
        let epoch = response.member_epoch;
        let revision = response.revision;
        let expires_at =
            sent_at + nonzero(response.session_timeout_ms).unwrap_or(self.settings.session_timeout);
        let mut session = Session {
            epoch,
            revision,
            expires_at,
            must_resend: false,
            has_changed,
            assigned,
            owned,
            release_by,
        };
        if response.has_assignment {
            match decode_partitions(&response.assignment) {
                Ok(assigned) => {
                    self.rebalances += u64::from(!assigned.keys().eq(session.assigned.keys()));
                    session.assigned = assigned;
                }
                Err(error) => {
                    self.state = State::Failed(Some(session));
                    return actions.push(Action::Fail(error));
                }
            }
            session.reconcile(self.incarnation, actions);
        }
        session.release_by = response.revoke_within_ms.map(|ms| sent_at + millis(ms));
        self.state = State::Member(session);
    }

    fn on_error(&mut self, now: Instant, error: Error, actions: &mut Vec<Action>) {
        match error.code() {
            Some(ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMember) => {
                self.may_be_member = false;
                self.end_session(actions);
                self.heartbeats.due = now;
            }
            code if error.is_retriable() || self.should_retry_instance_id(now, code) => {
                if let Some(session) = self.state.session_mut() {
                    session.must_resend = true;
                }
                let HeartbeatSchedule { interval, due, failures, .. } = &mut self.heartbeats;
                *failures = failures.saturating_add(1);
                *due = now + BACKOFF.nth(*failures).min(*interval);
            }
            code => {
                // A member that has lost its permission can still leave the group.
                let is_member = self.epoch().is_some() && code == Some(ErrorCode::NotAuthorized);
                self.may_be_member &= code.is_none() || is_member;
                self.end_session(actions);
                self.state = State::Failed(None);
                actions.push(Action::Fail(error));
            }
        }
    }

    /// Returns whether to retry a join whose instance id is in use. The holder may be this consumer before a crash, which stays in
    /// the group for one session. A holder that stays longer is alive.
    fn should_retry_instance_id(&mut self, now: Instant, code: Option<ErrorCode>) -> bool {
        if code != Some(ErrorCode::InstanceInUse) {
            return false;
        }
        let since = *self.heartbeats.instance_taken_since.get_or_insert(now);
        let session =
            self.settings.session_timeout.clamp(limits::GROUP_SESSION_MIN, limits::GROUP_SESSION_MAX);
        now < since + session + INSTANCE_WAIT_MARGIN
    }

    /// Drops all partitions without committing, and starts the next incarnation.
    fn end_session(&mut self, actions: &mut Vec<Action>) {
        if let Some(session) = self.state.session().filter(|session| !session.owned.is_empty()) {
            actions.push(Action::Lose(session.owned.keys().copied().collect_set()));
        }
        self.incarnation += 1;
        self.state = match self.state {
            State::Joining | State::Member(_) => State::Joining,
            State::Away => State::Away,
            State::Failed(_) => State::Failed(None),
        };
    }

    fn heartbeat_if_due(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let session = self.state.session();
        let has_changed = session.is_some_and(|session| session.has_changed);
        let is_due = self.heartbeats.due <= now
            || (has_changed || self.has_new_topics) && self.heartbeats.failures == 0;
        let can_send = self.state.sends_heartbeats() && !self.settings.topics.is_empty();
        if !can_send || self.heartbeats.in_flight.is_some() || !is_due {
            return;
        }
        let mut request = self.heartbeat_request();
        let is_full =
            std::mem::take(&mut self.has_new_topics) || session.is_none_or(|session| session.must_resend);
        if is_full {
            request.has_subscription = true;
            request.topics = self.settings.topics.clone();
            request.assignor = self.settings.assignor.clone();
        }
        if is_full || has_changed || session.is_some_and(|it| !it.owned.keys().eq(it.assigned.keys())) {
            request.has_owned = true;
            request.owned =
                encode_partitions(session.into_iter().flat_map(|session| session.owned.keys().copied()));
        }
        if let Some(session) = self.state.session_mut() {
            session.has_changed = false;
        }
        self.may_be_member = true;
        self.heartbeats.in_flight = Some((now, self.incarnation));
        actions.push(Action::Heartbeat(Box::new(request)));
    }

    fn heartbeat_request(&self) -> GroupHeartbeatRequest {
        let settings = &self.settings;
        GroupHeartbeatRequest {
            group: settings.group.clone(),
            member: self.member.clone(),
            member_epoch: self.epoch().unwrap_or(0),
            instance_id: settings.instance_id.clone(),
            rack: settings.rack.clone(),
            client_name: settings.client_name.clone(),
            seen_revision: self.state.session().map(|session| session.revision),
            rebalance_timeout_ms: settings.rebalance_timeout.as_millis() as u32,
            session_timeout_ms: settings.session_timeout.as_millis() as u32,
            reads_max: (settings.reads_max != limits::GROUP_MEMBER_READS_DEFAULT)
                .then_some(settings.reads_max as u32),
            ..GroupHeartbeatRequest::default()
        }
    }
}

pub(crate) fn encode_partitions(ids: impl IntoIterator<Item = TopicPartition>) -> Vec<TopicPartitions> {
    let mut by_topic: BTreeMap<TopicId, Vec<u32>> = BTreeMap::new();
    for id in ids {
        by_topic.entry(id.topic).or_default().push(id.partition.0);
    }
    let entry = |(topic, partitions): (TopicId, Vec<u32>)| TopicPartitions {
        topic_id: topic.as_bytes().to_vec(),
        partitions,
        topic: String::new(),
    };
    by_topic.into_iter().map(entry).collect()
}

pub(crate) fn decode_partitions(sent: &[TopicPartitions]) -> Result<Partitions, Error> {
    let mut partitions = Partitions::new();
    for TopicPartitions { topic_id, partitions: indexes, topic } in sent {
        let Some(id) = TopicId::from_slice(topic_id) else {
            let why = "it assigned a topic whose id is not 16 bytes long".to_owned();
            return Err(Error::Protocol { address: "the coordinator".into(), why });
        };
        let name: Arc<str> = topic.as_str().into();
        for index in indexes {
            let id = TopicPartition { topic: id, partition: PartitionIndex(*index) };
            partitions.insert(id, Arc::clone(&name));
        }
    }
    Ok(partitions)
}

#[cfg(test)]
pub(super) mod tests;
