//! The errors of requests to a transaction coordinator, each with a message and an error code.

use quire_protocol::transaction::TransactionErrorKind;
use quire_protocol::{ErrorCode, limits};

use super::record::DecodeError;
use crate::coordination::Rejection;

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError {
    /// The coordinator cannot serve at the moment. The request may have taken effect, and can be repeated.
    #[error("{}", describe_rejection(*.0))]
    Rejected(Rejection),
    /// The log cannot be read.
    #[error("the log of the transaction coordinator cannot be read: {0}")]
    Unreadable(#[from] DecodeError),
    /// The producer's epoch has ended.
    #[error(
        "the producer is fenced: its transaction timed out or was aborted by an operator, or another producer uses its transactional id"
    )]
    Fenced,
    /// The transactional id has another producer id, or none.
    #[error(
        "the producer id does not belong to the transactional id, which may have expired; initialize the producer again"
    )]
    ProducerIdMismatch,
    /// The request does not fit the state; holds the reason.
    #[error("{0}")]
    InvalidState(&'static str),
    /// Markers are still being written.
    #[error("the previous transaction of this transactional id is still being ended; retry")]
    Concurrent,
    /// The timeout is out of range.
    #[error("a transaction timeout must be between 1 ms and {} ms", limits::TRANSACTION_TIMEOUT_MAX.as_millis())]
    InvalidTimeout,
    /// No such transactional id.
    #[error("the transactional id is unknown")]
    UnknownId,
    /// The transactional id is empty or too long.
    #[error("a transactional id has 1 to {} bytes", limits::TRANSACTIONAL_ID_BYTES_MAX)]
    InvalidId,
    /// A group id is too long.
    #[error("a group id has at most {} bytes", limits::GROUP_ID_BYTES_MAX)]
    InvalidGroup,
    /// The transaction would have too many participants.
    #[error(
        "a transaction has at most {} partitions and groups; use smaller transactions",
        limits::TRANSACTION_PARTICIPANTS_MAX
    )]
    TooManyParticipants,
    /// The principal has no memory left, and no idle id that could be evicted.
    #[error(
        "the transaction coordinator has no memory left for this user; end open transactions, or use fewer transactional ids"
    )]
    Full,
}

impl TransactionError {
    /// Returns the cause, if clients distinguish it from others with the same code.
    pub fn kind(&self) -> Option<TransactionErrorKind> {
        match self {
            TransactionError::Fenced => Some(TransactionErrorKind::Fenced),
            TransactionError::ProducerIdMismatch => Some(TransactionErrorKind::ProducerIdMismatch),
            TransactionError::InvalidState(_) => Some(TransactionErrorKind::InvalidState),
            TransactionError::Concurrent => Some(TransactionErrorKind::Concurrent),
            TransactionError::InvalidTimeout => Some(TransactionErrorKind::InvalidTimeout),
            TransactionError::UnknownId => Some(TransactionErrorKind::UnknownId),
            _ => None,
        }
    }

    /// Returns the error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            TransactionError::Rejected(Rejection::NotCoordinator) => ErrorCode::NotCoordinator,
            TransactionError::Rejected(Rejection::Loading | Rejection::Busy) => ErrorCode::CoordinatorLoading,
            TransactionError::Rejected(Rejection::NotAppended { code }) => *code,
            TransactionError::Rejected(Rejection::Unknown) => ErrorCode::TimedOut,
            TransactionError::Rejected(Rejection::Unconfirmed) => ErrorCode::Unavailable,
            TransactionError::Unreadable(_) => ErrorCode::CorruptLog,
            TransactionError::TooManyParticipants | TransactionError::Full => ErrorCode::LimitExceeded,
            _ => self.kind().map_or(ErrorCode::InvalidRequest, TransactionErrorKind::code),
        }
    }
}

impl From<Rejection> for TransactionError {
    fn from(rejection: Rejection) -> TransactionError {
        TransactionError::Rejected(rejection)
    }
}

fn describe_rejection(rejection: Rejection) -> &'static str {
    match rejection {
        Rejection::NotCoordinator => "this broker does not coordinate the transactional id",
        Rejection::Loading => "the transaction coordinator is still reading its log",
        Rejection::Busy => "too many requests wait for the log of the transaction coordinator",
        Rejection::NotAppended { .. } => {
            "the log of the transaction coordinator accepts no records at the moment"
        }
        Rejection::Unknown => "it is not known whether the request took effect; repeat it",
        Rejection::Unconfirmed => {
            "transactions cannot be read at the moment: their coordinator does not reach the other replicas of its log"
        }
    }
}
