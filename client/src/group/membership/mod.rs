//! The client side of KIP-848 membership, without I/O. The coordinator assigns partitions. A member releases
//! the revoked ones, acknowledges that, and takes the new ones. Other members continue meanwhile.
//!
//! A member delivers records only while it has a *lease*, within which the coordinator cannot have removed it:
//!
//! ```text
//!  heartbeat sent     grace ends                 session ends                  patience ends
//!  ──────┬────────────────┬───────────────────────────┬──────────────────────────────┬──────►
//!        └─── delivers ───┴── delivers if its pings ──┴───────────── waits ──────────┴── loses its partitions
//!                             are answered
//! ```
//! The coordinator removes a member one grace after its connection has closed. The member may not notice that, so it needs a response
//! on that connection within each grace. A member that waits keeps its positions, and continues if the coordinator still knows it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::rpc::control::{GroupHeartbeatRequest, GroupHeartbeatResponse, TopicPartitions};
use quire_protocol::{CollectBTree, ErrorCode, PartitionIndex, TopicId, TopicPartition, group_name, limits};

use crate::error::Error;

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(50), longest: Duration::from_millis(1600) };

/// The longest pause after a failed heartbeat while the coordinator may be counting down to the member's removal.
const URGENT_PAUSE_MAX: Duration = Duration::from_millis(200);

/// It is short, so that others replace a machine that has vanished. Heartbeats have their own thread.
pub(crate) const SESSION_DEFAULT: Duration = Duration::from_secs(8);
/// A static member's session must outlast its restart.
const STATIC_SESSION_DEFAULT: Duration = Duration::from_secs(45);
/// How long a member with the default session keeps its partitions without a coordinator, so that an outage repeats no record.
const PATIENCE: Duration = Duration::from_secs(45);
/// The grace is a quarter of the session, but it must outlast a network fault of a second.
const GRACE_MIN: Duration = Duration::from_secs(2);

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
    /// After this long with no heartbeat, the coordinator removes the member. `None` for the default.
    pub session_timeout: Option<Duration>,
    /// The maximum time for releasing partitions.
    pub rebalance_timeout: Duration,
    /// How many partitions of one broker the member can read at once.
    pub reads_max: usize,
    /// Whether the program stores its offsets, so that a reset does not move the member.
    pub has_own_offsets: bool,
    /// Whether the member also reads its group's retry topic.
    pub reads_retries: bool,
}

impl Settings {
    fn session(&self) -> Duration {
        let default = if self.instance_id.is_empty() { SESSION_DEFAULT } else { STATIC_SESSION_DEFAULT };
        self.session_timeout.unwrap_or(default).clamp(limits::GROUP_SESSION_MIN, limits::GROUP_SESSION_MAX)
    }

    /// Returns the time that the member has to reconnect. A static member has its whole session.
    fn grace(&self) -> Option<Duration> {
        self.instance_id.is_empty().then(|| GRACE_MIN.max(self.session() / 4))
    }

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
    /// The broker has answered the ping that was sent at this time.
    Pong(Instant),
    /// The connection of the last successful heartbeat has closed.
    Disconnected,
    /// The application cannot wait after [`Action::Lapse`]. The member loses its partitions, unless it has a session again.
    GiveUp,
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
    /// Ping the broker over the connection of the last successful heartbeat, unless a later heartbeat has used another connection.
    Ping,
    /// Close the connection of the unanswered [`Action::Ping`]. The heartbeat in flight then fails, and the next uses a new connection.
    Reconnect,
    /// The session has ended unconfirmed, so others may have the partitions. The member waits for the coordinator.
    Lapse,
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
    /// As in the last response. The coordinator adds it to each subscription that the member sends.
    retry_topic: String,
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
    ends_at: Instant,
    /// Whether [`Action::Lapse`] has reported that end.
    has_lapsed: bool,
    /// When the member stops waiting for the coordinator.
    expires_at: Instant,
    /// The earliest end of a grace; `None` for a static member.
    grace_ends_at: Option<Instant>,
    /// When to ping, unless a heartbeat succeeds first.
    ping_at: Option<Instant>,
    /// When to replace the connection, unless its ping is answered or a heartbeat succeeds first.
    reconnect_at: Option<Instant>,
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

    /// Returns from when on the coordinator may have removed the member.
    fn lease_end(&self) -> Instant {
        [self.grace_ends_at, self.release_by].into_iter().flatten().fold(self.ends_at, Instant::min)
    }

    /// Notes that the connection was open at the broker after `sent_at`.
    fn confirm_connection(&mut self, sent_at: Instant, grace: Option<Duration>) {
        let Some(grace) = grace else { return };
        let ends_at = (sent_at + grace).max(self.grace_ends_at.unwrap_or(sent_at));
        // The next heartbeat is due after half of the grace. A ping follows only if its response is slow, as with a slow disk.
        (self.grace_ends_at, self.ping_at) = (Some(ends_at), Some(ends_at - grace * 3 / 8));
        self.reconnect_at = None;
    }

    /// Plans to replace the connection if the ping that is sent now gets no response, as when a NAT has dropped the connection.
    ///
    /// Closing a connection starts the coordinator's grace. The member therefore waits until only one grace of its session is left: the
    /// close then cannot bring its removal forward, even if the broker is only slow.
    fn plan_reconnect(&mut self, now: Instant, grace: Option<Duration>) {
        self.reconnect_at =
            grace.map(|grace| now + grace.max(self.ends_at.saturating_duration_since(now + grace)));
    }

    fn is_releasing(&self) -> bool {
        self.owned.values().any(|ownership| *ownership == PartitionOwnership::Releasing)
    }

    /// Releases and takes those of `ids` whose ownership differs from the assignment. Each topic's lookup ends by itself, so a pass over
    /// all partitions after each would take quadratic time.
    fn reconcile(
        &mut self,
        ids: BTreeSet<TopicPartition>,
        incarnation: Incarnation,
        actions: &mut Vec<Action>,
    ) {
        let mut revoked = BTreeSet::new();
        let mut missing = Partitions::new();
        for id in ids {
            match (self.owned.get_mut(&id), self.assigned.get(&id)) {
                (Some(ownership @ PartitionOwnership::Reading), None) => {
                    *ownership = PartitionOwnership::Releasing;
                    revoked.insert(id);
                }
                (None, Some(topic)) => _ = missing.insert(id, Arc::clone(topic)),
                _ => {}
            }
        }
        if !revoked.is_empty() {
            actions.push(Action::Release(incarnation, revoked));
        }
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
            retry_topic: String::new(),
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

    /// Returns when the member must stop delivering records, unless its lease is extended; `None` while it is not a member.
    pub(crate) fn session_deadline(&self) -> Option<Instant> {
        self.state.session().map(Session::lease_end)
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
            State::Member(session) => {
                let lapse = (!session.has_lapsed).then_some(session.ends_at);
                [due, session.ping_at, session.reconnect_at, lapse, Some(session.deadline())]
                    .into_iter()
                    .flatten()
                    .min()
            }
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
                session.owned.extend(partitions.iter().map(|id| (*id, PartitionOwnership::Reading)));
                session.reconcile(partitions, incarnation, &mut actions);
            }
            (Input::NotTaken(incarnation, partitions), Some(session)) if incarnation == self.incarnation => {
                for id in &partitions {
                    if session.owned.get(id) == Some(&PartitionOwnership::Taking) {
                        session.owned.remove(id);
                    }
                }
                session.has_changed = true;
                session.reconcile(partitions, incarnation, &mut actions);
            }
            (Input::Pong(sent_at), Some(session)) => {
                session.confirm_connection(sent_at, self.settings.grace())
            }
            (Input::GiveUp, Some(session)) if session.has_lapsed => session.expires_at = now,
            (Input::Disconnected, _) => self.heartbeats.due = now,
            (Input::Released(..) | Input::Taken(..) | Input::NotTaken(..), _) => {}
            (Input::Pong(_) | Input::GiveUp | Input::TimePassed, _) => {}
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
            } else if session.ends_at <= now && !session.has_lapsed {
                session.has_lapsed = true;
                actions.push(Action::Lapse);
            } else if session.ping_at.take_if(|at| *at <= now).is_some() {
                session.plan_reconnect(now, self.settings.grace());
                actions.push(Action::Ping);
            } else if session.reconnect_at.take_if(|at| *at <= now).is_some() {
                actions.push(Action::Reconnect);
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
        if self.retry_topic != response.retry_topic {
            self.retry_topic.clone_from(&response.retry_topic);
            self.has_new_topics = true;
        }

        let millis = |millis: u32| Duration::from_millis(millis.into());
        let nonzero = |ms: u32| (ms > 0).then(|| millis(ms));
        let interval = nonzero(response.heartbeat_interval_ms).unwrap_or(self.heartbeats.interval);
        let grace = self.settings.grace();
        self.heartbeats = HeartbeatSchedule {
            interval,
            due: grace.map_or(now + interval, |grace| (now + interval).min(sent_at + grace / 2)),
            in_flight: None,
            failures: 0,
            instance_taken_since: None,
        };
        let (has_changed, assigned, owned, release_by, grace_ends_at) =
            match std::mem::replace(&mut self.state, State::Joining) {
                State::Member(before) => (
                    before.has_changed,
                    before.assigned,
                    before.owned,
                    before.release_by,
                    before.grace_ends_at,
                ),
                _ => Default::default(),
            };
        let epoch = response.member_epoch;
        let revision = response.revision;
        let ends_at = sent_at + nonzero(response.session_timeout_ms).unwrap_or(self.settings.session());
        let expires_at = match self.settings.session_timeout {
            Some(_) => ends_at,
            None => ends_at.max(sent_at + PATIENCE),
        };
        let mut session = Session {
            epoch,
            revision,
            ends_at,
            has_lapsed: false,
            expires_at,
            grace_ends_at,
            ping_at: None,
            reconnect_at: None,
            must_resend: false,
            has_changed,
            assigned,
            owned,
            release_by,
        };
        session.confirm_connection(sent_at, grace);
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
            let ids = session.owned.keys().chain(session.assigned.keys()).copied().collect_set();
            session.reconcile(ids, self.incarnation, actions);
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
                let HeartbeatSchedule { interval, due, failures, .. } = &mut self.heartbeats;
                *failures = failures.saturating_add(1);
                let mut pause = BACKOFF.nth(*failures).min(*interval);
                if let Some(session) = self.state.session_mut() {
                    session.must_resend = true;
                    if session.grace_ends_at.is_some() && !session.has_lapsed {
                        pause = pause.min(URGENT_PAUSE_MAX);
                    }
                }
                *due = now + pause;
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
        now < since + self.settings.session() + INSTANCE_WAIT_MARGIN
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
            session_timeout_ms: settings.session().as_millis() as u32,
            grace_ms: settings.grace().map_or(0, |grace| grace.as_micros().div_ceil(1000) as u32),
            reads_max: (settings.reads_max != limits::GROUP_MEMBER_READS_DEFAULT)
                .then_some(settings.reads_max as u32),
            has_own_offsets: settings.has_own_offsets,
            reads_retries: settings.reads_retries,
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
mod lease_tests;
#[cfg(test)]
pub(super) mod tests;
