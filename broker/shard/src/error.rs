//! Maps internal errors to the protocol's error codes. No other module does.

use std::fmt::Display;

use quire_archive::ArchiveError;
use quire_engine::controller::{Refusal, Response};
use quire_engine::group::CoordinatorError;
use quire_engine::producer::SequenceError;
use quire_engine::transaction::TransactionError;
use quire_host::metadata_log::ProposeError;
use quire_protocol::advice::Sentence;
use quire_protocol::batch::ValidationError;
use quire_protocol::condition::Conflict;
use quire_protocol::rpc::control;
use quire_protocol::stream::Failure;
use quire_protocol::topic_config::KEY_INDEX;
use quire_protocol::transaction::TransactionErrorKind;
use quire_protocol::{ErrorCode, Offset, command, limits, sentence};
use quire_storage::{AppendErrorKind, KeyLookupError, ReadError};

/// The result of a request.
pub type Result<T, E = RequestError> = std::result::Result<T, E>;

/// A failed request, as the client will see it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct RequestError {
    pub code: ErrorCode,
    /// The error message.
    pub message: Sentence,
    /// The partition's log start offset, for errors about a range of offsets.
    pub log_start: Offset,
    /// The partition's high watermark, for errors about a range of offsets.
    pub high_watermark: Offset,
    /// The conflict, if the condition of an append does not hold.
    pub conflict: Option<Conflict>,
    /// The conflict of each record, if the condition was that their ids are new.
    pub id_conflicts: Option<Box<[Conflict]>>,
    /// The exact cause, if it concerns a transaction.
    pub transaction: Option<TransactionErrorKind>,
}

impl RequestError {
    /// Returns the error for a malformed request.
    pub fn invalid(message: impl Display) -> RequestError {
        RequestError::new(ErrorCode::InvalidRequest, message)
    }

    /// Returns the error for something that is not ready yet.
    pub fn unavailable(message: &str) -> RequestError {
        RequestError::new(ErrorCode::Unavailable, message)
    }

    /// Creates an error without an offset range. The message is cut to [`limits::ERROR_TEXT_BYTES_MAX`].
    pub fn new(code: ErrorCode, message: impl Display) -> RequestError {
        let message = Sentence::new(message).truncated(limits::ERROR_TEXT_BYTES_MAX);
        RequestError {
            code,
            message,
            log_start: Offset::ZERO,
            high_watermark: Offset::ZERO,
            conflict: None,
            id_conflicts: None,
            transaction: None,
        }
    }

    /// Creates an error about a transaction.
    pub fn of_transaction(kind: TransactionErrorKind, message: impl Display) -> RequestError {
        RequestError { transaction: Some(kind), ..RequestError::new(kind.code(), message) }
    }

    /// Adds the range of readable offsets.
    pub fn with_range(self, log_start: Offset, high_watermark: Offset) -> RequestError {
        RequestError { log_start, high_watermark, ..self }
    }

    /// Returns the error for an offset outside the readable range.
    pub fn out_of_range(offset: Offset, log_start: Offset, high_watermark: Offset) -> RequestError {
        let message = format!(
            "offset {offset} is out of range: offsets {log_start} to {high_watermark} can be asked for"
        );
        RequestError::new(ErrorCode::OffsetOutOfRange, message).with_range(log_start, high_watermark)
    }

    /// Returns the error for a broker that is shutting down.
    pub fn shutting_down() -> RequestError {
        RequestError::new(ErrorCode::ShuttingDown, "the broker is shutting down")
    }

    /// Returns the error for a failed log. Appends in flight may or may not have been stored.
    pub fn storage_failed(what: &(impl Display + ?Sized)) -> RequestError {
        RequestError::new(ErrorCode::StorageFailed, sentence!("the partition's log failed: {what}"))
    }

    /// Returns the error for a damaged log.
    pub fn corrupt_log(what: &str) -> RequestError {
        RequestError::new(
            ErrorCode::CorruptLog,
            sentence!(
                "the partition's log is damaged: {what}. If no other replica can lead, restore it from a backup, or give up the \
                 damaged records: {}",
                command!("topic elect TOPIC --unclean PARTITION")
            ),
        )
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Failure {
        Failure {
            code: error.code,
            log_start: error.log_start,
            high_watermark: error.high_watermark,
            message: error.message.into(),
        }
    }
}

impl From<RequestError> for control::Error {
    fn from(error: RequestError) -> control::Error {
        let transaction_error = error.transaction.map_or(0, |kind| kind as u32);
        control::Error { transaction_error, ..control::Error::new(error.code, error.message) }
    }
}

impl From<ValidationError> for RequestError {
    fn from(error: ValidationError) -> RequestError {
        let code = match error {
            ValidationError::Timestamps { .. } => ErrorCode::InvalidRequest,
            _ if error.is_too_large() => ErrorCode::RecordTooLarge,
            _ => ErrorCode::InvalidBatch,
        };
        RequestError::new(code, error)
    }
}

impl From<Conflict> for RequestError {
    fn from(conflict: Conflict) -> RequestError {
        let error = RequestError::new(ErrorCode::NotPossible, conflict);
        RequestError { conflict: Some(conflict), ..error }
    }
}

impl From<Refusal> for RequestError {
    fn from(refusal: Refusal) -> RequestError {
        let code = refusal.code();
        RequestError::new(code, refusal)
    }
}

impl From<CoordinatorError> for RequestError {
    fn from(refusal: CoordinatorError) -> RequestError {
        RequestError {
            transaction: refusal.transaction_kind(),
            ..RequestError::new(refusal.code(), &refusal)
        }
    }
}

impl From<TransactionError> for RequestError {
    fn from(error: TransactionError) -> RequestError {
        RequestError { transaction: error.kind(), ..RequestError::new(error.code(), &error) }
    }
}

impl From<ProposeError> for RequestError {
    fn from(error: ProposeError) -> RequestError {
        let code = match error {
            ProposeError::Refused(refusal) => return refusal.into(),
            ProposeError::DiskFull => ErrorCode::DiskFull,
            ProposeError::Unavailable { .. } => ErrorCode::Unavailable,
            ProposeError::Failed { .. } => ErrorCode::StorageFailed,
            ProposeError::Unknown { .. } => ErrorCode::TimedOut,
            ProposeError::Stopped => return RequestError::shutting_down(),
        };
        RequestError::new(code, error)
    }
}

impl From<ReadError> for RequestError {
    fn from(error: ReadError) -> RequestError {
        let code = match error {
            ReadError::OutOfRange { log_start, end } => {
                let error = RequestError::new(ErrorCode::OffsetOutOfRange, &error);
                return error.with_range(log_start, end);
            }
            // Callers normally repeat the read on a blocking thread. If this reaches a client, a retry helps.
            ReadError::NotResident => ErrorCode::Unavailable,
            ReadError::Corrupt { .. } => ErrorCode::CorruptLog,
            ReadError::Io { .. } => ErrorCode::StorageFailed,
        };
        RequestError::new(code, error)
    }
}

impl From<ArchiveError> for RequestError {
    fn from(error: ArchiveError) -> RequestError {
        match error {
            // The cause names the bucket's address, which only administrators may see.
            ArchiveError::Bucket(_) => RequestError::unavailable(
                "the archive is unavailable: the broker cannot read its bucket, and logs the cause",
            ),
            ArchiveError::Damaged { .. } => RequestError::new(
                ErrorCode::CorruptLog,
                format!("{error}; put the object back, or trim the partition past it"),
            ),
        }
    }
}

impl From<KeyLookupError> for RequestError {
    fn from(error: KeyLookupError) -> RequestError {
        match error {
            KeyLookupError::Disabled => {
                RequestError::invalid(format!("the topic has no key index: set {KEY_INDEX}=true"))
            }
            KeyLookupError::Building { .. } | KeyLookupError::Unstable { .. } => {
                RequestError::new(ErrorCode::Unavailable, error)
            }
            KeyLookupError::TooManyAborted { .. } => RequestError::new(ErrorCode::NotPossible, error),
            KeyLookupError::Read(error) => error.into(),
        }
    }
}

impl From<&AppendErrorKind> for RequestError {
    fn from(kind: &AppendErrorKind) -> RequestError {
        let code = match kind {
            AppendErrorKind::NoSpaceYet | AppendErrorKind::Exhausted(_) => ErrorCode::Unavailable,
            AppendErrorKind::DiskFull | AppendErrorKind::TooManySegments => ErrorCode::DiskFull,
            AppendErrorKind::Poisoned(_) => ErrorCode::StorageFailed,
            AppendErrorKind::Corrupt => ErrorCode::CorruptLog,
            AppendErrorKind::OffsetsExhausted => ErrorCode::LimitExceeded,
        };
        RequestError::new(code, kind)
    }
}

impl From<SequenceError> for RequestError {
    fn from(refusal: SequenceError) -> RequestError {
        let of_transaction = |kind| RequestError::of_transaction(kind, &refusal);
        let code = match refusal {
            SequenceError::NotEnlisted { .. } | SequenceError::TooManyTransactions { .. } => {
                return of_transaction(TransactionErrorKind::Concurrent);
            }
            SequenceError::TransactionEnded { .. }
            | SequenceError::MarkerLost { .. }
            | SequenceError::TransactionOpen { .. } => {
                return of_transaction(TransactionErrorKind::InvalidState);
            }
            SequenceError::Fenced { .. } => ErrorCode::FencedProducerEpoch,
            SequenceError::UnknownProducer { .. } | SequenceError::AttemptForgotten { .. } => {
                ErrorCode::UnknownProducerId
            }
            SequenceError::Postponed { why, .. } => why,
            SequenceError::OutOfOrder { .. } => ErrorCode::OutOfOrderSequence,
            SequenceError::Forgotten { .. } => ErrorCode::DuplicateSequence,
        };
        RequestError::new(code, refusal)
    }
}

/// Returns the error for a response of the controller that does not match its request.
pub fn unexpected_response(response: &Response) -> RequestError {
    RequestError::new(ErrorCode::Internal, format!("the controller answered something else: {response:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_truncated_at_a_char_boundary() {
        let error = RequestError::new(ErrorCode::Internal, "é".repeat(limits::ERROR_TEXT_BYTES_MAX));
        assert_eq!(error.message.len(), limits::ERROR_TEXT_BYTES_MAX);
        assert!(error.message.ends_with('é'));
    }

    #[test]
    fn full_disk_is_retriable_and_corruption_is_not() {
        let retriable = |kind: &AppendErrorKind| RequestError::from(kind).code.is_retriable();
        assert!(retriable(&AppendErrorKind::DiskFull) && retriable(&AppendErrorKind::NoSpaceYet));
        assert!(!retriable(&AppendErrorKind::Corrupt));
    }
}
