//! Why a group coordinator refuses a request: a sentence for users and a code for programs.

use std::sync::Arc;

use quire_protocol::ErrorCode;
use quire_protocol::group_name::GroupNameError;

use super::records::{DecodeError, Generation};
use super::request::CommitOutcome;
use crate::coordination::Rejection;

/// Why a request is refused. Nothing changed, except perhaps after [`GroupRefusal::Unknown`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupRefusal {
    /// This node does not coordinate the group.
    #[error("this broker does not coordinate the group")]
    NotCoordinator,
    /// This node coordinates the group, and has not read the group's log yet.
    #[error("this broker has just become the group's coordinator, and is still reading the group's log")]
    Loading,
    /// Too many requests wait for the log.
    #[error("too many requests wait for the log of the group's coordinator")]
    Busy,
    /// The log accepts no records.
    #[error("the group's log accepts no records at the moment ({code}); nothing was changed")]
    NotAppended {
        /// Why.
        code: ErrorCode,
    },
    /// The change may have been made or not.
    #[error("it is not known whether the change was made")]
    Unknown,
    /// The log cannot be read.
    #[error("the group's log cannot be read: {0}")]
    Unreadable(#[from] DecodeError),
    /// No such group.
    #[error("no group \"{group}\"")]
    UnknownGroup {
        /// Its id.
        group: Arc<str>,
    },
    /// No such member.
    #[error("group \"{group}\" has no member \"{member}\"")]
    UnknownMember {
        /// The group.
        group: Arc<str>,
        /// The member's id.
        member: Arc<str>,
    },
    /// A request for a member comes from another principal than the one that it joined as.
    #[error("member \"{member}\" of group \"{group}\" belongs to another principal")]
    NotItsPrincipal {
        /// The group.
        group: Arc<str>,
        /// The member's id.
        member: Arc<str>,
    },
    /// A heartbeat of another epoch: the member has lost its partitions, and has to join again.
    #[error("member \"{member}\" is in epoch {have}, not in {given}")]
    FencedMemberEpoch {
        /// The member's id.
        member: Arc<str>,
        /// Its epoch.
        have: Generation,
        /// The epoch given.
        given: Generation,
    },
    /// A commit or a fetch of another epoch.
    #[error("member \"{member}\" is in epoch {have}, not in {given}")]
    StaleMemberEpoch {
        /// The member's id.
        member: Arc<str>,
        /// Its epoch.
        have: Generation,
        /// The epoch given.
        given: Generation,
    },
    /// A classic member has to join with this id.
    #[error("the member joins with a second request, as \"{member}\"")]
    MemberIdRequired {
        /// The id.
        member: Arc<str>,
    },
    /// The classic group rebalances: the member has to rejoin.
    #[error("group \"{group}\" is rebalancing; the member has to rejoin")]
    Rebalancing {
        /// The group.
        group: Arc<str>,
    },
    /// The members of the group have another protocol.
    #[error("group \"{group}\" has members of another protocol: {have}")]
    OtherProtocol {
        /// The group.
        group: Arc<str>,
        /// Theirs.
        have: Arc<str>,
    },
    /// A broker of the cluster cannot read the records of classic groups.
    #[error("Kafka's consumers can join groups once every broker of the cluster has the new version")]
    OlderBrokers,
    /// The request is only possible for a group without members.
    #[error("group \"{group}\" has {members} member{}", if *members == 1 { "" } else { "s" })]
    GroupNotEmpty {
        /// The group.
        group: Arc<str>,
        /// How many.
        members: usize,
    },
    /// Another member has the instance id.
    #[error("instance \"{instance}\" is member \"{member}\" of the group")]
    InstanceInUse {
        /// The instance id.
        instance: Arc<str>,
        /// The member that has it.
        member: Arc<str>,
    },
    /// The request is not valid.
    #[error("{0}")]
    Invalid(&'static str),
    /// A name that no group can have.
    #[error(transparent)]
    InvalidName(#[from] GroupNameError),
    /// A text with a control character, which could break lines where it is shown.
    #[error("the {what} has {control:?}; all characters are allowed but control characters")]
    ControlCharacter {
        /// Of what.
        what: &'static str,
        /// What is in it.
        control: char,
    },
    /// A text beyond the limit.
    #[error("the {what} has {given} bytes, at most {max} are allowed")]
    TooLong {
        /// Of what.
        what: &'static str,
        /// Its length.
        given: usize,
        /// The limit.
        max: usize,
    },
    /// More than the limit.
    #[error("{given} {what}, at most {max} are allowed")]
    TooMany {
        /// Of what.
        what: &'static str,
        /// How many there would be.
        given: usize,
        /// The limit.
        max: usize,
    },
}

impl GroupRefusal {
    /// The error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            GroupRefusal::NotCoordinator => ErrorCode::NotCoordinator,
            GroupRefusal::Loading | GroupRefusal::Busy => ErrorCode::CoordinatorLoading,
            GroupRefusal::NotAppended { code } => *code,
            GroupRefusal::Unknown => ErrorCode::TimedOut,
            GroupRefusal::Unreadable(_) => ErrorCode::CorruptLog,
            GroupRefusal::UnknownGroup { .. } => ErrorCode::UnknownGroup,
            GroupRefusal::UnknownMember { .. } => ErrorCode::UnknownMember,
            GroupRefusal::NotItsPrincipal { .. } => ErrorCode::NotAuthorized,
            GroupRefusal::FencedMemberEpoch { .. } => ErrorCode::FencedMemberEpoch,
            GroupRefusal::StaleMemberEpoch { .. } | GroupRefusal::Rebalancing { .. } => {
                ErrorCode::StaleMemberEpoch
            }
            GroupRefusal::MemberIdRequired { .. } => ErrorCode::UnknownMember,
            GroupRefusal::OtherProtocol { .. } => ErrorCode::NotPossible,
            GroupRefusal::OlderBrokers => ErrorCode::Unavailable,
            GroupRefusal::GroupNotEmpty { .. } => ErrorCode::GroupNotEmpty,
            GroupRefusal::InstanceInUse { .. } => ErrorCode::InstanceInUse,
            GroupRefusal::Invalid(_)
            | GroupRefusal::InvalidName(_)
            | GroupRefusal::ControlCharacter { .. }
            | GroupRefusal::TooLong { .. } => ErrorCode::InvalidRequest,
            GroupRefusal::TooMany { .. } => ErrorCode::LimitExceeded,
        }
    }
}

impl From<Rejection> for GroupRefusal {
    fn from(rejection: Rejection) -> GroupRefusal {
        match rejection {
            Rejection::NotCoordinator => GroupRefusal::NotCoordinator,
            Rejection::Loading => GroupRefusal::Loading,
            Rejection::Busy => GroupRefusal::Busy,
            Rejection::NotAppended { code } => GroupRefusal::NotAppended { code },
            Rejection::Unknown => GroupRefusal::Unknown,
        }
    }
}

impl CommitOutcome {
    /// The code of an offset that was not committed; `None` for one that was.
    pub fn code(self) -> Option<ErrorCode> {
        match self {
            CommitOutcome::Taken | CommitOutcome::Rewound { .. } => None,
            CommitOutcome::Behind { .. } => Some(ErrorCode::OffsetGoesBack),
            CommitOutcome::NotOwned => Some(ErrorCode::StaleMemberEpoch),
            CommitOutcome::UnknownPartition => Some(ErrorCode::UnknownPartition),
            CommitOutcome::BeyondAll | CommitOutcome::MetadataTooLong => Some(ErrorCode::InvalidRequest),
            CommitOutcome::TooMany => Some(ErrorCode::LimitExceeded),
        }
    }
}
