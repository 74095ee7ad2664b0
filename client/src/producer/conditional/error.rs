//! Why a conditional append did not succeed.

use quire_protocol::Offset;

use crate::error::Error;
use crate::producer::error::SendError;

/// Why [`Producer::send_if`](crate::Producer::send_if) did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendIfError {
    /// The condition does not hold. No record was appended.
    #[error(
        "the condition does not hold: {}",
        current.map_or("the key has no record".into(), |offset| format!("the current offset is {offset}"))
    )]
    #[non_exhaustive]
    Conflict {
        /// The partition's end offset, or the offset of the key's last record; `None` if the key has no record.
        current: Option<Offset>,
    },
    /// An attempt got no definite response, so the records were appended together or not at all. A repeated call can conflict
    /// with them: look for them in the key's history first.
    #[error("whether the records were appended is unknown: {}", cause.describe_cause())]
    #[non_exhaustive]
    OutcomeUnknown {
        /// The error that ended the retries.
        cause: SendError,
    },
    /// The records could not be delivered. No record was appended.
    #[error(transparent)]
    Send(#[from] SendError),
}

impl SendIfError {
    /// Whether the condition does not hold.
    pub fn is_conflict(&self) -> bool {
        matches!(self, SendIfError::Conflict { .. })
    }

    /// Whether the records may have been appended despite this error. Read the key or the partition to find out.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, SendIfError::OutcomeUnknown { .. })
    }

    /// Returns advice on what to do.
    pub fn advice(&self) -> String {
        match self {
            SendIfError::Conflict { .. } => "Read the new records, and decide again.".into(),
            SendIfError::OutcomeUnknown { .. } => {
                "Look for the records in the topic before you send them again.".into()
            }
            SendIfError::Send(error) => error.advice(),
        }
    }
}

impl From<Error> for SendIfError {
    fn from(error: Error) -> SendIfError {
        SendIfError::Send(error.into())
    }
}
