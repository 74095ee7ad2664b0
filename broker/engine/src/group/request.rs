//! The requests to a group coordinator, and their answers.

use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{LeaderEpoch, Offset, Timestamp, TopicPartition, limits};

pub use super::asker::Asker;
use super::assignment::Assignor;
use super::classic::request::{ClassicRequest, ClassicResponse};
use super::description::{GroupDescription, GroupSummary};
use super::records::{Committed, Generation};
use super::topics::Partitions;

/// A request to a group coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// A heartbeat of a member. It also joins and leaves with one.
    Heartbeat(Heartbeat),
    /// A request of a classic member.
    Classic(ClassicRequest),
    /// Commits offsets.
    Commit(Commit),
    /// Returns committed offsets.
    FetchOffsets(FetchOffsets),
    /// Describes a group.
    Describe {
        /// Its id.
        group: Arc<str>,
    },
    /// Lists all groups.
    List,
    /// Replaces the offsets of a group without members.
    ResetOffsets(ResetOffsets),
    /// Removes committed offsets.
    DeleteOffsets(DeleteOffsets),
    /// Deletes a group without members, with its offsets.
    DeleteGroup {
        /// The group.
        group: Arc<str>,
    },
}

/// A heartbeat of a member, with its subscription and its partitions.
///
/// A member sends one heartbeat at a time. If an answer is missing or late, the next heartbeat contains everything: subscription,
/// assignor, `owned`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Heartbeat {
    /// The group.
    pub group: Arc<str>,
    /// The member's id. The member draws a new one for each process and after each leave. If it is empty, the coordinator draws
    /// one.
    pub member: Arc<str>,
    /// The epoch that was last reported to the member. [`Generation::JOINS`] joins, and gives up all partitions.
    /// [`Generation::LEAVES`] leaves. [`Generation::PAUSES`] leaves with an instance id: the member can come back within its
    /// session and gets its partitions back.
    pub epoch: Generation,
    /// The principal that sends the request. After a join, only that one can send requests for the member.
    pub principal: Arc<str>,
    /// Identifies the member across restarts.
    pub instance: Option<Arc<str>>,
    /// The member's rack, named like the racks of brokers. Only joins set it.
    pub rack: Option<Arc<str>>,
    /// A name for descriptions of the group. Only joins set it.
    pub client: Arc<str>,
    /// The member's address, as the broker sees it. Only joins set it.
    pub host: Arc<str>,
    /// How long the session lasts without a heartbeat; `None`: the default. Only joins set it.
    pub session: Option<Duration>,
    /// Most time to give up partitions, at least the session; `None`: the default. Only joins set it.
    pub rebalance: Option<Duration>,
    /// The names of the topics that it subscribes to, existing or not; `None`: as before. A join needs at least one.
    pub topics: Option<Vec<Arc<str>>>,
    /// Most partitions of one broker that the member can read at once. `None`:
    /// [`GROUP_MEMBER_READS_DEFAULT`](quire_protocol::limits::GROUP_MEMBER_READS_DEFAULT).
    pub reads_max: Option<u32>,
    /// The preferred assignor, if the member has one. The choice of most members counts. Only used together with `topics`.
    pub assignor: Option<Assignor>,
    /// All partitions that it owns at the moment; `None`: those that were last reported to it.
    pub owned: Option<Partitions>,
    /// The revision of the last answer that it applied. `owned` gives up only partitions that were requested up to that revision.
    /// Without it, heartbeats must arrive in order.
    pub seen: Option<u32>,
}

/// Offsets to be committed. Each one is accepted or refused separately.
///
/// An offset lower than the committed one is refused with [`CommitOutcome::Behind`], because its commit may be a late one. It is
/// accepted where it cannot be late:
///
/// - It has a later leader epoch.
/// - It names the offset that it replaces ([`OffsetChange::Replace`]).
/// - A member replaces the offset of a Kafka client. That one was committed before the member joined.
///
/// Kafka's clients can always go back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The group. It is created if it does not exist and no member sends the request.
    pub group: Arc<str>,
    /// The member, in its current epoch; `None`: a consumer that is not a member, while the group has no members.
    pub asker: Option<Asker>,
    /// The offsets. A member can commit partitions that it owns or is giving up; a classic member can commit any.
    pub offsets: Vec<OffsetToCommit>,
    /// Whether a Kafka client sends it. Then lower offsets replace the committed ones.
    pub may_go_back: bool,
    /// The principal that sends the request.
    pub principal: Arc<str>,
}

/// An offset to be committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetToCommit {
    /// The partition.
    pub partition: TopicPartition,
    /// The next record to be processed.
    pub offset: Offset,
    /// The leader epoch of the last processed record, if it is known.
    pub leader_epoch: Option<LeaderEpoch>,
    /// A text that is stored with it.
    pub metadata: Arc<str>,
    /// The change to the committed offset. Resets ignore it.
    pub change: OffsetChange,
}

/// The change that a commit makes to a partition's committed offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetChange {
    /// Sets it.
    Set,
    /// Sets it, also back if exactly this one is still committed. A member sends it when the log lacks the committed position.
    Replace {
        /// The committed offset.
        offset: Offset,
        /// When it was committed.
        committed_at: Timestamp,
    },
    /// Removes it: a Kafka client committed a negative offset.
    Remove,
}

/// Which committed offsets to return.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchOffsets {
    /// The group. Without such a group, the answer is empty.
    pub group: Arc<str>,
    /// Only these partitions; `None`: all.
    pub partitions: Option<Vec<TopicPartition>>,
}

/// New offsets of a group without members. The group is created if it does not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResetOffsets {
    /// The group.
    pub group: Arc<str>,
    /// Replace the committed offsets, also by lower ones.
    pub offsets: Vec<OffsetToCommit>,
    /// The committed offsets of these partitions are removed.
    pub forget: Vec<TopicPartition>,
    /// The principal that sends the request.
    pub principal: Arc<str>,
}

/// Committed offsets to be removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteOffsets {
    /// The group.
    pub group: Arc<str>,
    /// The partitions. Those of topics that members subscribe to keep their offsets.
    pub partitions: Vec<TopicPartition>,
}

/// The answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// To a heartbeat of a member.
    Heartbeat(HeartbeatAnswer),
    /// The member has left.
    Left,
    /// To a classic member.
    Classic(ClassicResponse),
    /// The outcome of each offset, in the order of the request.
    Commit(Vec<(TopicPartition, CommitOutcome)>),
    /// The committed offsets of the requested partitions.
    Offsets(Vec<(TopicPartition, Committed)>),
    /// The outcome for each partition whose offset was to be removed, in the order of the request.
    OffsetsDeleted(Vec<(TopicPartition, DeleteOutcome)>),
    /// The description of a group.
    Description(Box<GroupDescription>),
    /// All groups, sorted by id.
    Groups(Vec<GroupSummary>),
    /// The request was carried out.
    Done,
}

/// The answer to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatAnswer {
    /// Its id.
    pub member: Arc<str>,
    /// Its epoch from now on.
    pub epoch: Generation,
    /// Counts the changes of its assignment. The member returns it as [`Heartbeat::seen`].
    pub revision: u32,
    /// All partitions that it owns from now on; `None`: no change. If it owns others, it stops processing and commits them, and
    /// gives them up with its next heartbeat.
    pub assignment: Option<Partitions>,
    /// The coordinator removes the member unless it has given up these partitions within this time after sending the heartbeat.
    /// By then it has to stop processing all partitions.
    pub revoke_within: Option<Duration>,
    /// The length of its session. The member loses all partitions unless a later heartbeat is sent and answered within this time
    /// after sending this one.
    pub session: Duration,
    /// When to send the next heartbeat, if nothing changes before.
    pub interval: Duration,
}

/// The outcome of an offset in a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommitOutcome {
    /// It is committed.
    #[error("it is committed")]
    Taken,
    /// It is committed in place of a later offset, which a native member found not to be in the log.
    #[error("it is committed in place of offset {from}")]
    Rewound {
        /// The offset that was committed before.
        from: Offset,
    },
    /// A later offset is committed, and stays.
    #[error("offset {committed} is committed, which is later; a commit sets no offset back")]
    Behind {
        /// The committed offset.
        committed: Offset,
    },
    /// The member does not own the partition.
    #[error("the member does not own the partition")]
    NotOwned,
    /// The partition does not exist.
    #[error("there is no such partition")]
    UnknownPartition,
    /// It is above [`Offset::MAX`].
    #[error("an offset is at most 9223372036854775807")]
    BeyondAll,
    /// The text beside it is too long.
    #[error("the text beside it is longer than 4096 bytes")]
    MetadataTooLong,
    /// The group has offsets of too many partitions, or the groups of its owner take too much memory.
    #[error(
        "no more offsets can be committed: the group, or all groups of its user, have reached their limit"
    )]
    TooMany,
}

/// The outcome for a partition whose committed offset was to be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeleteOutcome {
    /// There is no committed offset any more.
    Deleted,
    /// A member subscribes to the topic: the offset stays.
    Subscribed,
}

impl Request {
    /// The principal of a request that can create a group or make it larger.
    pub(super) fn principal(&self) -> Option<&Arc<str>> {
        match self {
            Request::Heartbeat(Heartbeat { principal, .. })
            | Request::Commit(Commit { principal, .. })
            | Request::ResetOffsets(ResetOffsets { principal, .. }) => Some(principal),
            Request::Classic(ClassicRequest::Join(join)) => Some(&join.principal),
            Request::Classic(ClassicRequest::Sync(sync)) => Some(&sync.asker.principal),
            _ => None,
        }
    }

    /// How long the answer can take.
    pub fn patience(&self) -> Duration {
        match self {
            Request::Classic(request) => request.patience(),
            _ => limits::GROUP_ANSWER_TIME_MAX,
        }
    }
}
