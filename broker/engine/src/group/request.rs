//! The requests to a group coordinator, and their responses.

use std::sync::Arc;
use std::time::Duration;

use quire_protocol::batch::{Marker, ProducerIdentity};
use quire_protocol::cut::GroupCut;
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{LeaderEpoch, Offset, Timestamp, TopicPartition, limits};

use super::assignment::Assignor;
use super::classic::request::{ClassicRequest, ClassicResponse};
use super::description::{GroupDescription, GroupSummary};
use super::log_report::LogReport;
pub use super::member_ref::MemberRef;
use super::records::{CommittedOffset, Generation, MemberKind, MemberRecord};
use super::share::request::{ShareRequest, ShareResponse};
use super::topics::{Partitions, TopicNames};
use crate::Time;

/// A request to a group coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// The heartbeat of a native member, or of one of Kafka's consumer or share protocol. It also joins and leaves with one.
    Heartbeat(Heartbeat),
    /// Reports a closed connection, which starts the [`Grace`] of its members in all groups. Only the broker sends it.
    Disconnected(ConnectionId),
    /// Replaces the matches of a member's pattern.
    Rematch(Rematch),
    /// Checks the id and epoch of a member of Kafka's consumer protocol, before it fetches offsets.
    CheckMember {
        /// The group id.
        group: Arc<str>,
        sender: MemberRef,
    },
    /// A request of a classic member.
    Classic(ClassicRequest),
    /// A request for a share group's stored state.
    Share(ShareRequest),
    /// Commits offsets.
    Commit(Commit),
    /// Stores offsets that take effect if their transaction commits. The response is [`Response::Commit`].
    CommitInTransaction(TransactionalCommit),
    /// Commits or discards the pending offsets of a transaction. A late or repeated marker succeeds and changes nothing.
    WriteMarker {
        /// The group, which need not exist.
        group: Arc<str>,
        marker: Marker,
    },
    /// Returns committed offsets.
    FetchOffsets(FetchOffsets),
    /// Returns the committed offsets that no open transaction can replace. The response is [`Response::StableOffsets`].
    FetchStableOffsets(FetchOffsets),
    /// Describes a group.
    Describe {
        /// The group id.
        group: Arc<str>,
    },
    /// Lists all groups.
    List,
    /// Replaces the offsets of a group without members.
    ResetOffsets(ResetOffsets),
    /// Pauses, resumes or resets a group that may have members. The response does not wait for them.
    Hold(HoldRequest),
    /// Stores offsets of a mirror's source. Only the broker sends it. The response is [`Response::OffsetsCopied`].
    CopyOffsets(CopyOffsets),
    /// Stores offsets from the archive. Only the broker sends it. The response is [`Response::OffsetsCopied`].
    RestoreOffsets {
        /// The group, which need not exist.
        group: Arc<str>,
        /// Its offsets for topics that are about to be created.
        cut: GroupCut,
    },
    /// Removes committed offsets.
    DeleteOffsets(DeleteOffsets),
    /// Reports a fact about the logs that a group reads. Only the broker sends it.
    Report {
        /// The group, which must exist.
        group: Arc<str>,
        /// The fact.
        report: LogReport,
    },
    /// Removes stored losses.
    DismissLosses {
        group: Arc<str>,
        partitions: Vec<TopicPartition>,
        /// Losses with a later time stay.
        until: Timestamp,
    },
    /// Deletes a group without members, with its offsets.
    DeleteGroup { group: Arc<str> },
}

/// A member's heartbeat, with its subscription and its partitions.
///
/// A member sends one heartbeat at a time. After a missing or late response, the next one repeats
/// subscription, assignor and `owned`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Heartbeat {
    pub group: Arc<str>,
    /// The member picks a new id per process and after each leave. If it is empty, the coordinator picks one.
    pub member: Arc<str>,
    /// The member epoch from the last response. [`Generation::JOIN_EPOCH`] joins, and gives up all partitions.
    /// [`Generation::LEAVE_EPOCH`] leaves. With [`Generation::STATIC_LEAVE_EPOCH`] a static member leaves, and gets its
    /// partitions back if it returns within its session.
    pub epoch: Generation,
    /// The principal that sends the request. After a join, only that one can send requests for the member.
    pub principal: Arc<str>,
    /// The instance id of a static member, which identifies it across restarts.
    pub instance: Option<Arc<str>>,
    /// The member's rack, named like the racks of brokers. Only joins set it.
    pub rack: Option<Arc<str>>,
    /// The client's name, for descriptions of the group. Only joins set it.
    pub client: Arc<str>,
    /// The member's address, as the broker sees it. Only joins set it.
    pub host: Arc<str>,
    /// The session timeout; `None`: the default, or as before. A native member sets it only when it joins.
    pub session: Option<Duration>,
    /// The time between heartbeats while the group is stable; `None`: the default.
    pub interval: Option<Duration>,
    /// The rebalance timeout, at least the session timeout; `None`: the default. Only joins set it.
    pub rebalance: Option<Duration>,
    /// The names of the topics that it subscribes to, existing or not; `None`: as before. A native join needs at least one.
    pub topics: Option<Vec<Arc<str>>>,
    /// The read limit: how many partitions of one broker the member can read at once. `None`:
    /// [`GROUP_MEMBER_READS_DEFAULT`](quire_protocol::limits::GROUP_MEMBER_READS_DEFAULT).
    pub reads_max: Option<u32>,
    /// Whether the member starts at offsets that its program stores, so that a reset does not move it.
    pub has_own_offsets: bool,
    /// The preferred assignor. The majority of members decides. A native member sets it only together with `topics`.
    /// For other members `None` means as before.
    pub assignor: Option<Assignor>,
    /// All partitions that the member owns; `None`: those of the last response.
    pub owned: Option<Partitions>,
    /// The revision of the last response that the member applied. `owned` acknowledges only revocations up to
    /// that revision. Without it, heartbeats must arrive in order.
    pub seen: Option<u32>,
    /// The member's protocol.
    pub kind: MemberKind,
    /// The pattern that it subscribes to; `None`: as before. An empty one removes it. Native members have none.
    pub pattern: Option<PatternMatches>,
    /// Set if the member may be removed soon after its connection has closed. It counts until the next heartbeat.
    pub grace: Option<Grace>,
}

/// Identifies a client's connection among all that this broker's process has had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The time that a member has to reconnect. The member promises to stop processing within that time after it has lost the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grace {
    /// The connection that has carried the heartbeat.
    pub connection: ConnectionId,
    /// The member's choice. The coordinator waits at least a quarter of the session, and at most a whole one.
    pub duration: Duration,
}

/// A pattern, and the topics that it matches. The broker matches outside the coordinator, where it knows the
/// member's permissions and an expensive pattern delays no other member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PatternMatches {
    /// The regular expression.
    pub source: Arc<str>,
    /// The names of the matching topics that the member may consume.
    pub topics: TopicNames,
}

/// New matches of a member's pattern, after topics or permissions have changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rematch {
    pub group: Arc<str>,
    /// The member id.
    pub member: Arc<str>,
    /// The principal that sends the request.
    pub principal: Arc<str>,
    /// The pattern and its matches. They are ignored if the member has another pattern by now.
    pub pattern: PatternMatches,
    /// Whether the principal has permissions for single hosts, so that its other members may have other matches.
    pub depends_on_host: bool,
}

/// An offset commit. Each offset is accepted or rejected separately.
///
/// An offset below the committed one is rejected with [`CommitOutcome::Behind`], because the request may have
/// been delayed. It is accepted where that is impossible:
///
/// - It has a later leader epoch.
/// - It names the offset that it replaces ([`OffsetChange::Replace`]).
/// - A member replaces the offset of a Kafka client or a mirror, which was committed before the member joined.
///
/// Kafka's clients can always commit lower offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The group. It is created if it does not exist and no member sends the request.
    pub group: Arc<str>,
    /// The member, with its epoch; `None`: a consumer that is not a member, while the group has no members.
    pub sender: Option<MemberRef>,
    /// The offsets. A native member can commit partitions that it owns or is revoking; Kafka's members, any.
    pub offsets: Vec<OffsetToCommit>,
    /// Whether lower offsets replace the committed ones. True for Kafka's clients.
    pub may_rewind: bool,
    /// The principal that sends the request.
    pub principal: Arc<str>,
}

/// An offset commit within a transaction.
///
/// The rules of [`Commit`] apply, with Kafka's two exceptions: a classic member may commit while its group waits for the assignment,
/// and a Kafka client may commit without a member although the group has some, because TxnOffsetCommit before version 3 names none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionalCommit {
    /// The offsets and their sender.
    pub commit: Commit,
    /// The producer's transactional id.
    pub transactional_id: Arc<str>,
    /// The transaction's producer.
    pub producer: ProducerIdentity,
    /// The open transaction that the transaction coordinator has confirmed for this group.
    pub number: TransactionNumber,
    /// A time before the transaction coordinator was asked, on the group coordinator's clock. If the group coordinator may have
    /// missed a marker since then, it responds with [`Loading`](super::CoordinatorError::Loading), and the sender must ask again.
    pub enlisted_after: Time,
}

/// An offset to be committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetToCommit {
    pub partition: TopicPartition,
    /// The next record to be processed.
    pub offset: Offset,
    /// The leader epoch of the last processed record, if it is known.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The client's metadata string, stored with the offset.
    pub metadata: Arc<str>,
    /// The change to the committed offset. Resets ignore it.
    pub change: OffsetChange,
}

/// The change that a commit makes to a partition's committed offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetChange {
    /// Sets the committed offset.
    Set,
    /// Sets it for an administrator's tool, so that it can be undone.
    Reset,
    /// Sets it, even to a lower offset, if exactly this one is still committed. A member sends it when the
    /// committed position is no longer in the log.
    Replace {
        /// The committed offset.
        offset: Offset,
        /// When the offset was committed.
        committed_at: Timestamp,
    },
    /// Stores this negative number of a Kafka client in place of an offset.
    SetNegative(i64),
    /// Removes the committed offset.
    Remove,
}

/// A request for committed offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchOffsets {
    /// The group. The response is empty if it does not exist.
    pub group: Arc<str>,
    /// Only these partitions; `None`: all.
    pub partitions: Option<Vec<TopicPartition>>,
    /// The sender, if it is a Kafka client. Only their commits can undo a live reset.
    pub fetcher: Option<Fetcher>,
}

/// A Kafka client that fetches offsets. Most fetches name no member, so the coordinator compares the other fields with the members' joins.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fetcher {
    /// The member id, which only members of Kafka's consumer protocol send.
    pub member: Option<Arc<str>>,
    /// The principal that sends the request.
    pub principal: Arc<str>,
    /// The client id.
    pub client: Arc<str>,
    /// The client's address.
    pub host: Arc<str>,
}

/// New offsets of a group without members. The group is created if it does not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResetOffsets {
    pub group: Arc<str>,
    /// The new offsets, which may be lower than the committed ones.
    pub offsets: Vec<OffsetToCommit>,
    /// The committed offsets of these partitions are removed.
    pub forget: Vec<TopicPartition>,
    /// Whether the reset removes these partitions from the last reset, instead of replacing it.
    pub is_partial_undo: bool,
    /// The principal that sends the request.
    pub principal: Arc<str>,
}

/// An operator's request for a running group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldRequest {
    /// The group, which must exist.
    pub group: Arc<str>,
    /// The principal that sends the request.
    pub principal: Arc<str>,
    /// The change.
    pub action: HoldAction,
    /// The offsets of partitions' first records. Each is committed unless the group has an offset of its own there.
    pub starts: Vec<(TopicPartition, Offset)>,
}

/// A change of a running group. Each can be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldAction {
    /// Takes all partitions from the members.
    Pause,
    /// Ends the pause.
    Resume,
    /// Cancels a reset, unless its offsets have been written.
    CancelReset {
        /// The reset's id.
        id: u64,
    },
    /// Sets offsets, or a share group's start offsets. It replaces an unfinished reset if it has all of that reset's partitions.
    Reset {
        /// A random number other than 0.
        id: u64,
        /// Whether an offset stays if the group commits a later one meanwhile.
        is_skip: bool,
        /// Whether the reset removes these partitions from the last reset, instead of replacing it.
        is_partial_undo: bool,
        /// The new offsets.
        offsets: Vec<OffsetToCommit>,
        /// The offsets of these partitions are removed.
        forget: Vec<TopicPartition>,
    },
}

/// A group's offsets at a mirror's source. The group is created if it does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CopyOffsets {
    pub group: Arc<str>,
    /// Whether it is a share group, whose offsets are start offsets.
    pub is_share: bool,
    /// Whether these are the offsets that a promotion sets. They count only during it, and all others only before it, so that no late
    /// request undoes them.
    pub is_for_promotion: bool,
    /// The offset for each local partition; `None` if the source no longer has one.
    pub offsets: Vec<(TopicPartition, Option<SourceOffset>)>,
}

/// An offset that was committed at a mirror's source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceOffset {
    /// The next record to be processed.
    pub offset: Offset,
    /// The client's metadata string. Kafka Streams keeps its stream time there.
    pub metadata: Arc<str>,
}

/// Why a group did not get its source's offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotCopied {
    /// The topic was promoted or deleted.
    #[error("the topic is no longer being copied")]
    NotCopying,
    /// The group has an offset that was not copied.
    #[error("it has committed other offsets here, and keeps those")]
    CommittedHere,
    /// A member subscribes to the topic.
    #[error("its members already consume the topic here")]
    ConsumedHere,
    /// The offset's metadata string is too long.
    #[error("their metadata is longer than {} bytes", limits::COMMIT_METADATA_BYTES_MAX)]
    MetadataTooLong,
    /// The group has too many offsets, or its quota is exhausted.
    #[error("the limit on groups or their offsets is reached")]
    TooMany,
}

/// Committed offsets to be removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteOffsets {
    pub group: Arc<str>,
    /// The partitions. Those of topics that members subscribe to keep their offsets.
    pub partitions: Vec<TopicPartition>,
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The response to a native heartbeat.
    Heartbeat(HeartbeatResponse),
    /// The member has left.
    Left,
    /// The response to a classic member.
    Classic(ClassicResponse),
    /// The response to [`Request::Share`].
    Share(ShareResponse),
    /// The outcome of each offset, in the order of the request.
    Commit(Vec<(TopicPartition, CommitOutcome)>),
    /// The committed offsets of the requested partitions.
    Offsets(Vec<(TopicPartition, CommittedOffset)>),
    /// The offsets of the requested partitions that no open transaction can replace.
    StableOffsets {
        /// The committed offsets of the partitions without pending ones.
        offsets: Vec<(TopicPartition, CommittedOffset)>,
        /// The partitions with pending offsets.
        unstable: Partitions,
    },
    /// The outcome for each partition whose offset was to be removed, in the order of the request.
    OffsetsDeleted(Vec<(TopicPartition, DeleteOutcome)>),
    /// The outcome of copying a source's offsets.
    OffsetsCopied {
        /// The partitions whose offsets were not copied.
        refused: Vec<(TopicPartition, NotCopied)>,
    },
    /// The description of a group.
    Description(Box<GroupDescription>),
    /// All groups, sorted by id.
    Groups(Vec<GroupSummary>),
    /// The request was carried out.
    Done,
}

/// The response to a native heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// The member id.
    pub member: Arc<str>,
    /// The new member epoch.
    pub epoch: Generation,
    /// Counts the changes of its assignment. The member returns it as [`Heartbeat::seen`].
    pub revision: u32,
    /// The member's whole assignment; `None`: unchanged. The member stops and commits any other partition
    /// that it owns, and acknowledges that in its next heartbeat.
    pub assignment: Option<Partitions>,
    /// The time to acknowledge a pending revocation, counted from when the heartbeat was sent. After it the
    /// coordinator removes the member, which must have stopped processing all partitions.
    pub revoke_within: Option<Duration>,
    /// The session timeout, counted from when the heartbeat was sent. The member loses all partitions unless
    /// it gets the response to a later heartbeat before then.
    pub session: Duration,
    /// When to send the next heartbeat, if nothing changes before.
    pub interval: Duration,
    /// The member's record if it subscribes to a pattern, so that the broker can match it again.
    pub with_pattern: Option<Box<MemberRecord>>,
}

/// The outcome of an offset in a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommitOutcome {
    /// The offset is committed.
    #[error("it is committed")]
    Accepted,
    /// It replaced a higher offset, which a native member found not to be in the log.
    #[error("it is committed in place of offset {from}")]
    Rewound {
        /// The offset that was committed before.
        from: Offset,
    },
    /// A later offset is committed, and stays.
    #[error("offset {committed} is committed, which is later; a commit sets no offset back")]
    Behind { committed: Offset },
    /// The member does not own the partition.
    #[error("the member does not own the partition")]
    NotOwned,
    /// The partition does not exist.
    #[error("there is no such partition")]
    UnknownPartition,
    /// The offset is above [`Offset::MAX`].
    #[error("an offset is at most 9223372036854775807")]
    OffsetTooLarge,
    /// The offset's metadata string is too long.
    #[error("the text beside it is longer than 4096 bytes")]
    MetadataTooLong,
    /// The group has too many offsets, or its owner's quota is exhausted.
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
    /// Returns the group; `None` if the request concerns all groups.
    pub fn group(&self) -> Option<&Arc<str>> {
        match self {
            Request::Heartbeat(Heartbeat { group, .. })
            | Request::Rematch(Rematch { group, .. })
            | Request::CheckMember { group, .. }
            | Request::Commit(Commit { group, .. })
            | Request::WriteMarker { group, .. }
            | Request::FetchOffsets(FetchOffsets { group, .. })
            | Request::FetchStableOffsets(FetchOffsets { group, .. })
            | Request::Describe { group }
            | Request::ResetOffsets(ResetOffsets { group, .. })
            | Request::Hold(HoldRequest { group, .. })
            | Request::CopyOffsets(CopyOffsets { group, .. })
            | Request::RestoreOffsets { group, .. }
            | Request::DeleteOffsets(DeleteOffsets { group, .. })
            | Request::Report { group, .. }
            | Request::DismissLosses { group, .. }
            | Request::DeleteGroup { group } => Some(group),
            Request::CommitInTransaction(request) => Some(&request.commit.group),
            Request::Classic(request) => Some(request.group()),
            Request::Share(request) => Some(request.group()),
            Request::List | Request::Disconnected(_) => None,
        }
    }

    /// Returns the principal if the request can create a group or make it larger.
    pub(super) fn principal(&self) -> Option<&Arc<str>> {
        match self {
            Request::Heartbeat(Heartbeat { principal, .. })
            | Request::Rematch(Rematch { principal, .. })
            | Request::Commit(Commit { principal, .. })
            | Request::Share(ShareRequest::Reset { principal, .. })
            | Request::ResetOffsets(ResetOffsets { principal, .. }) => Some(principal),
            Request::CommitInTransaction(request) => Some(&request.commit.principal),
            Request::Classic(ClassicRequest::Join(join)) => Some(&join.principal),
            Request::Classic(ClassicRequest::Sync(sync)) => Some(&sync.sender.principal),
            _ => None,
        }
    }

    /// Returns how long to wait for the response.
    pub fn timeout(&self) -> Duration {
        match self {
            Request::Classic(request) => request.timeout(),
            _ => limits::GROUP_RESPONSE_TIME_MAX,
        }
    }
}
