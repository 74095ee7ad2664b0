//! Why a record was not delivered.

use std::time::Duration;

use quire_protocol::batch::EncodeError;
use quire_protocol::{ErrorCode, PartitionIndex, limits};

use crate::error::Error;

/// Why a record was not delivered. Several records of one batch share one error.
///
/// The record was not stored, unless [`SendError::is_outcome_unknown`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The record is larger than its topic accepts, and was not sent.
    #[error("the record takes {bytes} bytes, the topic's limit is {limit}")]
    RecordTooLarge {
        /// The record's size, including the batch header.
        bytes: usize,
        /// The topic's `max.message.bytes`, or this producer's memory if that is less.
        limit: usize,
    },
    /// More headers than a record may have. It was not sent.
    #[error("the record has {headers} headers, at most {limit} are allowed")]
    TooManyHeaders {
        /// The number of headers in the record.
        headers: usize,
        /// The most headers that a record may have.
        limit: usize,
    },
    /// The topic has no such partition. It was not sent.
    #[error("\"{topic}\" has partitions 0 to {}, not {partition}", .partitions.saturating_sub(1))]
    UnknownPartition {
        /// The topic.
        topic: String,
        /// The requested partition.
        partition: PartitionIndex,
        /// How many partitions the topic has.
        partitions: u32,
    },
    /// The producer's memory stayed full for the whole delivery timeout, or was full for
    /// [`Producer::try_enqueue`](crate::Producer::try_enqueue). The record was not sent.
    #[error("the producer's {memory_bytes} bytes of memory {}; the record was not sent", describe_full(*after))]
    BufferFull {
        /// The size of the producer's memory for unacknowledged records (bytes).
        memory_bytes: usize,
        /// How long the producer waited for memory.
        after: Duration,
    },
    /// No acknowledgement in time.
    #[error("{}; {}", describe_timeout(*after, cause.as_deref()), describe_outcome(*is_outcome_unknown))]
    DeliveryTimeout {
        /// The delivery timeout, or the timeout of the call.
        after: Duration,
        /// The last error before the timeout, if any.
        cause: Option<Box<Error>>,
        /// Whether a broker may have the record, or may still receive it.
        is_outcome_unknown: bool,
    },
    /// An attempt got no definite response, and then an error other than a timeout ended the retries. The record may be stored.
    #[error("{}; {}", cause.describe_cause(), describe_outcome(true))]
    #[non_exhaustive]
    OutcomeUnknown {
        /// The error that ended the retries.
        cause: Box<SendError>,
    },
    /// The producer was closed or dropped before a broker had the record.
    #[error("the producer was closed before the record was stored")]
    Closed,
    /// The compressor failed. The record was not sent.
    #[error("the batch could not be compressed: {0}")]
    Compression(String),
    /// A broker rejected the record, or the topic lookup failed. It may still have been appended if
    /// [`ErrorCode::is_outcome_unknown`].
    #[error(transparent)]
    Broker(#[from] Error),
}

impl SendError {
    /// Whether the record may be stored despite this error. Sending it again can then store it twice, except with
    /// [`Producer::send_once`](crate::Producer::send_once).
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            SendError::DeliveryTimeout { is_outcome_unknown, .. } => *is_outcome_unknown,
            SendError::OutcomeUnknown { .. } => true,
            SendError::Broker(error) => error.code().is_some_and(ErrorCode::is_outcome_unknown),
            _ => false,
        }
    }

    /// Returns the error code, if there is one. An error with an unknown outcome never has the code of a rejection.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            SendError::RecordTooLarge { .. } => Some(ErrorCode::RecordTooLarge),
            SendError::UnknownPartition { .. } => Some(ErrorCode::UnknownPartition),
            SendError::DeliveryTimeout { is_outcome_unknown: true, .. } => Some(ErrorCode::TimedOut),
            SendError::DeliveryTimeout { cause: Some(cause), .. } => cause.code(),
            SendError::Broker(error) => error.code(),
            _ => None,
        }
    }

    /// Whether sending the same record later may succeed. The producer itself has retried until the delivery timeout.
    pub fn is_retriable(&self) -> bool {
        match self {
            SendError::BufferFull { .. } | SendError::DeliveryTimeout { .. } => true,
            SendError::OutcomeUnknown { cause } => cause.is_retriable(),
            SendError::Broker(error) => error.is_retriable(),
            _ => false,
        }
    }

    /// Returns advice on what to do.
    pub fn advice(&self) -> String {
        match self {
            SendError::RecordTooLarge { .. } => ErrorCode::RecordTooLarge.advice().into(),
            SendError::TooManyHeaders { .. } => "Send fewer headers.".into(),
            SendError::UnknownPartition { .. } => ErrorCode::UnknownPartition.advice().into(),
            SendError::BufferFull { .. } => "Send more slowly, or give the producer more memory.".into(),
            SendError::DeliveryTimeout { cause: Some(cause), .. } => cause.advice(),
            SendError::DeliveryTimeout { cause: None, .. } => "Check the broker and the network.".into(),
            SendError::OutcomeUnknown { cause } => cause.advice(),
            SendError::Closed => "Await flush or close before the producer is dropped.".into(),
            SendError::Compression(_) => "Send with another compression.".into(),
            SendError::Broker(error) => error.advice(),
        }
    }

    /// Returns the timeout of a record that no broker has.
    pub(super) fn timed_out(after: Duration, cause: Option<Error>) -> SendError {
        SendError::DeliveryTimeout { after, cause: cause.map(Box::new), is_outcome_unknown: false }
    }

    /// Returns this error for a record that a broker may have.
    pub(super) fn with_unknown_outcome(self) -> SendError {
        match self {
            SendError::DeliveryTimeout { after, cause, .. } => {
                SendError::DeliveryTimeout { after, cause, is_outcome_unknown: true }
            }
            error if error.is_outcome_unknown() => error,
            error => SendError::OutcomeUnknown { cause: Box::new(error) },
        }
    }

    /// Whether a flush reports this error in place of an earlier one, so that a rejection does not hide an unknown outcome.
    pub(super) fn outranks(&self, earlier: &SendError) -> bool {
        self.is_outcome_unknown() && !earlier.is_outcome_unknown()
    }

    /// Returns the text without its statement about the outcome.
    pub(super) fn describe_cause(&self) -> String {
        match self {
            SendError::DeliveryTimeout { after, cause, .. } => describe_timeout(*after, cause.as_deref()),
            SendError::OutcomeUnknown { cause } => cause.describe_cause(),
            SendError::Closed => "the producer was closed".into(),
            other => other.to_string(),
        }
    }
}

/// Whether this response to a batch proves that the attempt was not appended.
///
/// A leader that stops, or whose log fails or is removed, also sends its error for batches that are appended and not yet committed.
pub(super) fn proves_not_appended(code: ErrorCode) -> bool {
    use ErrorCode::{CorruptLog, DiskFull, Internal, ShuttingDown, UnknownPartition, UnknownTopic};
    !code.is_outcome_unknown()
        && !matches!(code, ShuttingDown | DiskFull | CorruptLog | Internal | UnknownTopic | UnknownPartition)
}

fn describe_timeout(after: Duration, cause: Option<&Error>) -> String {
    match cause {
        Some(cause) => format!("not acknowledged within {after:?}: {cause}"),
        None => format!("not acknowledged within {after:?}"),
    }
}

fn describe_outcome(is_unknown: bool) -> &'static str {
    if is_unknown { "the outcome is unknown: the record may be stored" } else { "the record was not stored" }
}

fn describe_full(after: Duration) -> String {
    if after.is_zero() { "are full".into() } else { format!("stayed full for {after:?}") }
}

impl From<EncodeError> for SendError {
    fn from(error: EncodeError) -> SendError {
        match error {
            EncodeError::TooLarge { bytes, limit } => SendError::RecordTooLarge { bytes, limit },
            EncodeError::BatchTooLarge(bytes) => {
                SendError::RecordTooLarge { bytes, limit: limits::BATCH_BYTES_MAX }
            }
            EncodeError::TooManyHeaders(headers) => {
                SendError::TooManyHeaders { headers, limit: limits::RECORD_HEADERS_MAX }
            }
            EncodeError::Compression(error) => SendError::Compression(error.to_string()),
        }
    }
}

impl From<SendError> for Error {
    /// For callers with a single error type. Broker and connection errors are passed through, unless that would hide an unknown outcome.
    fn from(error: SendError) -> Error {
        match error {
            SendError::Broker(error) => error,
            unknown if unknown.is_outcome_unknown() => {
                Error::broker(ErrorCode::TimedOut, unknown.to_string())
            }
            SendError::DeliveryTimeout { cause: Some(cause), .. } => *cause,
            other => Error::InvalidRequest(other.to_string()),
        }
    }
}
