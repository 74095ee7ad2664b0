//! The errors of group requests, each with a message and an error code.

use std::sync::Arc;

use quire_protocol::advice::Sentence;
use quire_protocol::group_name::GroupNameError;
use quire_protocol::transaction::TransactionErrorKind;
use quire_protocol::{ErrorCode, ProducerEpoch, ProducerId};

use super::records::{DecodeError, Generation};
use super::request::CommitOutcome;
use crate::coordination::Rejection;

pub(super) type Result<T, E = CoordinatorError> = std::result::Result<T, E>;

/// Why a group request failed. Nothing has changed, except possibly after [`CoordinatorError::Unknown`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CoordinatorError {
    /// This broker does not coordinate the group.
    #[error("this broker does not coordinate the group")]
    NotCoordinator,
    /// The coordinator is still loading the log.
    #[error("this broker has just become the group's coordinator, and is still reading the group's log")]
    Loading,
    /// Too many requests wait for a commit.
    #[error("too many requests wait for the log of the group's coordinator")]
    Busy,
    /// The partition of the internal topic rejects appends.
    #[error("the group's coordinator refuses requests while its log accepts no records ({code})")]
    NotAppended {
        /// The partition's error.
        code: ErrorCode,
    },
    /// The change may or may not be committed.
    #[error("it is not known whether the change was made")]
    Unknown,
    /// A read has timed out.
    #[error(
        "the group cannot be read at the moment: its coordinator does not reach the other replicas of its log"
    )]
    Unconfirmed,
    /// The log cannot be read.
    #[error("the group's log cannot be read: {0}")]
    Unreadable(#[from] DecodeError),
    /// No such group.
    #[error("no group \"{group}\"")]
    UnknownGroup {
        /// The group id.
        group: Arc<str>,
    },
    /// No such member.
    #[error("group \"{group}\" has no member \"{member}\"")]
    UnknownMember {
        group: Arc<str>,
        /// The member's id.
        member: Arc<str>,
    },
    /// A request for a member comes from another principal than the one that it joined as.
    #[error("member \"{member}\" of group \"{group}\" belongs to another principal")]
    WrongPrincipal {
        group: Arc<str>,
        /// The member's id.
        member: Arc<str>,
    },
    /// A heartbeat has the wrong member epoch: the member has lost its partitions, and must rejoin.
    #[error("member \"{member}\" is in epoch {have}, not in {given}")]
    FencedMemberEpoch {
        /// The member's id.
        member: Arc<str>,
        /// The member's current epoch.
        have: Generation,
        /// The epoch in the request.
        given: Generation,
    },
    /// A commit, or a classic member's request, has the wrong epoch or generation.
    #[error("member \"{member}\" is in epoch {have}, not in {given}")]
    StaleMemberEpoch {
        /// The member's id.
        member: Arc<str>,
        /// The current epoch or generation.
        have: Generation,
        /// The member epoch or generation in the request.
        given: Generation,
    },
    /// A member of Kafka's consumer protocol commits or fetches offsets in the wrong epoch. It may retry after
    /// its next heartbeat.
    #[error("member \"{member}\" is in epoch {have}, not in {given}")]
    StaleConsumerEpoch {
        /// The member's id.
        member: Arc<str>,
        /// The member's current epoch.
        have: Generation,
        /// The epoch in the request.
        given: Generation,
    },
    /// A classic member must repeat its join with this id.
    #[error("the member joins with a second request, as \"{member}\"")]
    MemberIdRequired {
        /// The assigned member id.
        member: Arc<str>,
    },
    /// The classic group is rebalancing: the member must rejoin.
    #[error("group \"{group}\" is rebalancing; the member has to rejoin")]
    Rebalancing { group: Arc<str> },
    /// The group's members use an incompatible protocol.
    #[error("group \"{group}\" has members of another protocol: {have}")]
    OtherProtocol {
        group: Arc<str>,
        /// The members' protocol.
        have: Arc<str>,
    },
    /// A request for consumer groups names a share group, or the reverse.
    #[error("group \"{group}\" is {}a share group; use another group id, or delete the group", if *is_share { "" } else { "not " })]
    WrongType {
        group: Arc<str>,
        /// Whether the existing group is a share group.
        is_share: bool,
    },
    /// A share partition has no state, and is not assigned to any member.
    #[error("the partition is not assigned to any member of share group \"{group}\"")]
    NotSubscribed { group: Arc<str> },
    /// The coordinator cannot take over the assignment of a classic group.
    #[error(
        "group \"{group}\" has members of the classic protocol that cannot share it with others: {why}; \
         stop them first, or use another group"
    )]
    NotConvertible {
        group: Arc<str>,
        /// The reason, as a clause.
        why: String,
    },
    /// The group's members cannot follow a pause or a live reset.
    #[error("group \"{group}\" cannot be paused or moved while it runs: {why}")]
    CannotHold {
        group: Arc<str>,
        /// The reason, as a clause.
        why: Sentence,
    },
    /// The request is only possible for a group without members.
    #[error("group \"{group}\" has {members} member{}", if *members == 1 { "" } else { "s" })]
    GroupNotEmpty {
        group: Arc<str>,
        /// The number of members.
        members: usize,
    },
    /// A group cannot be deleted while a transaction has offsets for it.
    #[error("an open transaction has offsets for group \"{group}\"; try again when it has ended")]
    PendingOffsets { group: Arc<str> },
    /// The transaction of a commit has already ended.
    #[error(
        "the transaction of producer {producer} ended before its offsets arrived; commit them in a new one"
    )]
    TransactionEnded { producer: ProducerId },
    /// The producer of a transactional commit has a later epoch.
    #[error(
        "producer {producer} is in epoch {have}, not in {given}: its transaction has ended, or another producer has taken over"
    )]
    FencedProducer {
        producer: ProducerId,
        /// The latest epoch that the group has seen.
        have: ProducerEpoch,
        /// The epoch in the request.
        given: ProducerEpoch,
    },
    /// Another member has the instance id.
    #[error("instance \"{instance}\" is member \"{member}\" of the group")]
    InstanceInUse {
        /// The instance id.
        instance: Arc<str>,
        /// The member that already uses the instance id.
        member: Arc<str>,
    },
    /// The request is not valid.
    #[error("{0}")]
    Invalid(&'static str),
    /// The group id is not valid.
    #[error(transparent)]
    InvalidName(#[from] GroupNameError),
    /// A string has a control character, which could corrupt the output that displays it.
    #[error("the {what} has {control:?}; all characters are allowed but control characters")]
    ControlCharacter {
        /// The name of the field.
        what: &'static str,
        /// The control character that the field contains.
        control: char,
    },
    /// A field is too long.
    #[error("the {what} has {given} bytes, at most {max} are allowed")]
    TooLong {
        /// The name of the field.
        what: &'static str,
        /// The field's length in bytes.
        given: usize,
        /// The maximum length of the field in bytes.
        max: usize,
    },
    /// A count exceeds its limit.
    #[error("{given} {what}, at most {max} are allowed")]
    TooMany {
        /// The things that are counted.
        what: &'static str,
        /// The count that the request would lead to.
        given: usize,
        /// The highest count that is allowed.
        max: usize,
    },
}

impl CoordinatorError {
    /// Returns the error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            CoordinatorError::NotCoordinator => ErrorCode::NotCoordinator,
            CoordinatorError::Loading | CoordinatorError::Busy => ErrorCode::CoordinatorLoading,
            CoordinatorError::NotAppended { code } => *code,
            CoordinatorError::Unknown => ErrorCode::TimedOut,
            CoordinatorError::Unconfirmed => ErrorCode::Unavailable,
            CoordinatorError::Unreadable(_) => ErrorCode::CorruptLog,
            CoordinatorError::UnknownGroup { .. } => ErrorCode::UnknownGroup,
            CoordinatorError::UnknownMember { .. } => ErrorCode::UnknownMember,
            CoordinatorError::WrongPrincipal { .. } => ErrorCode::NotAuthorized,
            CoordinatorError::FencedMemberEpoch { .. } => ErrorCode::FencedMemberEpoch,
            CoordinatorError::StaleMemberEpoch { .. }
            | CoordinatorError::StaleConsumerEpoch { .. }
            | CoordinatorError::Rebalancing { .. } => ErrorCode::StaleMemberEpoch,
            CoordinatorError::MemberIdRequired { .. } => ErrorCode::UnknownMember,
            CoordinatorError::NotSubscribed { .. } => ErrorCode::UnknownPartition,
            CoordinatorError::WrongType { .. }
            | CoordinatorError::OtherProtocol { .. }
            | CoordinatorError::CannotHold { .. }
            | CoordinatorError::NotConvertible { .. } => ErrorCode::NotPossible,
            CoordinatorError::GroupNotEmpty { .. } | CoordinatorError::PendingOffsets { .. } => {
                ErrorCode::GroupNotEmpty
            }
            CoordinatorError::TransactionEnded { .. } => TransactionErrorKind::InvalidState.code(),
            CoordinatorError::FencedProducer { .. } => TransactionErrorKind::Fenced.code(),
            CoordinatorError::InstanceInUse { .. } => ErrorCode::InstanceInUse,
            CoordinatorError::Invalid(_)
            | CoordinatorError::InvalidName(_)
            | CoordinatorError::ControlCharacter { .. }
            | CoordinatorError::TooLong { .. } => ErrorCode::InvalidRequest,
            CoordinatorError::TooMany { .. } => ErrorCode::LimitExceeded,
        }
    }

    /// Returns the exact cause, if it concerns a transaction.
    pub fn transaction_kind(&self) -> Option<TransactionErrorKind> {
        match self {
            CoordinatorError::TransactionEnded { .. } => Some(TransactionErrorKind::InvalidState),
            CoordinatorError::FencedProducer { .. } => Some(TransactionErrorKind::Fenced),
            _ => None,
        }
    }
}

impl From<Rejection> for CoordinatorError {
    fn from(rejection: Rejection) -> CoordinatorError {
        match rejection {
            Rejection::NotCoordinator => CoordinatorError::NotCoordinator,
            Rejection::Loading => CoordinatorError::Loading,
            Rejection::Busy => CoordinatorError::Busy,
            Rejection::NotAppended { code } => CoordinatorError::NotAppended { code },
            Rejection::Unknown => CoordinatorError::Unknown,
            Rejection::Unconfirmed => CoordinatorError::Unconfirmed,
        }
    }
}

impl CommitOutcome {
    /// Returns the error code; `None` if the offset was committed.
    pub fn code(self) -> Option<ErrorCode> {
        match self {
            CommitOutcome::Accepted | CommitOutcome::Rewound { .. } => None,
            CommitOutcome::Behind { .. } => Some(ErrorCode::OffsetGoesBack),
            CommitOutcome::NotOwned => Some(ErrorCode::StaleMemberEpoch),
            CommitOutcome::UnknownPartition => Some(ErrorCode::UnknownPartition),
            CommitOutcome::OffsetTooLarge | CommitOutcome::MetadataTooLong => Some(ErrorCode::InvalidRequest),
            CommitOutcome::TooMany => Some(ErrorCode::LimitExceeded),
        }
    }
}
