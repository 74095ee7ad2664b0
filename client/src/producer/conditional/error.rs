//! Why a conditional append did not succeed.

use quire_protocol::Offset;

use crate::error::Error;
use crate::producer::error::SendError;

/// Why [`Producer::send_if`](crate::Producer::send_if) did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendIfError {
    /// The condition does not hold. No record was appended.
    #[error("the condition does not hold: {}", current.map_or("the key has no record".into(), |offset| format!("the current offset is {offset}")))]
    #[non_exhaustive]
    Conflict {
        /// The partition's end offset, or the offset of the key's last record; `None` if the key has no record.
        current: Option<Offset>,
    },
    /// The records could not be delivered. They were appended together or not at all.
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
        match self {
            SendIfError::Send(SendError::DeliveryTimeout { .. } | SendError::Closed) => true,
            SendIfError::Send(error) => error.code().is_some_and(|code| code.is_outcome_unknown()),
            SendIfError::Conflict { .. } => false,
        }
    }

    /// Returns advice on what to do.
    pub fn advice(&self) -> String {
        match self {
            SendIfError::Conflict { .. } => "Read the new records, and decide again.".into(),
            SendIfError::Send(error) => error.advice(),
        }
    }
}

impl From<Error> for SendIfError {
    fn from(error: Error) -> SendIfError {
        SendIfError::Send(error.into())
    }
}
