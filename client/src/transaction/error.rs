//! Why a transaction did not commit, or could not begin.

use quire_protocol::ErrorCode;

use crate::error::Error;
use crate::producer::SendError;

/// Why a transaction did not commit, or could not begin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// None of the transaction's records and offsets take effect. The producer can begin the next one.
    #[error("the transaction was aborted: {0}")]
    Aborted(SendError),
    /// The transaction may commit or abort. Only [`retry_commit`](super::TransactionalProducer::retry_commit) is possible.
    #[error("whether the transaction was committed is unknown: {0}")]
    OutcomeUnknown(Error),
    /// Another producer has taken over the transactional id, an operator has aborted its transaction, or the id has expired. Every
    /// further call returns this error.
    #[error(
        "the producer of transactional id \"{transactional_id}\" is fenced, and {}: {cause}",
        if *is_outcome_unknown { "whether its last transaction was committed is unknown" } else { "its last transaction was aborted" }
    )]
    #[non_exhaustive]
    Fenced {
        /// The transactional id.
        transactional_id: String,
        /// Whether an earlier commit request, whose response was lost, may have committed the transaction.
        is_outcome_unknown: bool,
        /// The coordinator's error.
        cause: Error,
    },
    /// A request that commits nothing has failed: an abort, which the next transaction repeats first, or a lookup of committed offsets.
    #[error(transparent)]
    Coordinator(Error),
}

impl TransactionError {
    /// Returns the broker's error code, where a broker responded with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            TransactionError::Aborted(cause) => cause.code(),
            TransactionError::OutcomeUnknown(cause)
            | TransactionError::Fenced { cause, .. }
            | TransactionError::Coordinator(cause) => cause.code(),
        }
    }

    /// Whether the same work may succeed in a new transaction of this producer. An unknown outcome is not retriable in this sense.
    pub fn is_retriable(&self) -> bool {
        match self {
            TransactionError::Aborted(cause) => is_transient(cause),
            TransactionError::Coordinator(cause) => cause.is_retriable(),
            TransactionError::OutcomeUnknown(_) | TransactionError::Fenced { .. } => false,
        }
    }

    /// Returns advice on what to do.
    pub fn advice(&self) -> String {
        match self {
            TransactionError::Aborted(cause) if is_transient(cause) => {
                "Repeat the work in a new transaction; a consumer must first go back to its committed offsets.".into()
            }
            TransactionError::Aborted(cause) => cause.advice(),
            TransactionError::OutcomeUnknown(_) => "Call retry_commit until it reports the outcome.".into(),
            TransactionError::Fenced { .. } => {
                "Stop this producer. Give each running instance its own transactional id.".into()
            }
            TransactionError::Coordinator(cause) => cause.advice(),
        }
    }
}

/// Whether the cause of an abort lies in one transaction's circumstances, such as a timeout or a rebalance, and not in its records.
pub(super) fn is_transient(cause: &SendError) -> bool {
    use ErrorCode::{
        DuplicateSequence, FencedMemberEpoch, FencedProducerEpoch, OffsetGoesBack, OutOfOrderSequence,
        UnknownMember, UnknownProducerId,
    };
    let of_producer = [FencedProducerEpoch, UnknownProducerId, OutOfOrderSequence, DuplicateSequence];
    let of_group = [UnknownMember, FencedMemberEpoch, OffsetGoesBack];
    cause.is_retriable()
        || cause.code().is_some_and(|code| of_producer.contains(&code) || of_group.contains(&code))
}
