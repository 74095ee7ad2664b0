//! The values that brokers, logs and clients share about transactions.

use std::fmt;

use crate::ErrorCode;
use crate::ids::{Offset, ProducerId, Sequence};

/// Counts the transactions of a transactional id, and wraps like a [`Sequence`]. Markers store it as Kafka's coordinator epoch, so a
/// late or repeated marker is recognized as a duplicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct TransactionNumber(pub u32);

impl TransactionNumber {
    /// Returns the number of the next transaction.
    #[must_use]
    pub fn next(self) -> TransactionNumber {
        TransactionNumber(Sequence(self.0).plus(1).0)
    }

    /// Whether this transaction began after `other`, with wraparound.
    pub fn is_after(self, other: TransactionNumber) -> bool {
        Sequence(self.0).after(Sequence(other.0)).is_some_and(|distance| distance > 0)
    }
}

impl fmt::Display for TransactionNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// How a transaction ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TransactionOutcome {
    /// Its records and offsets are discarded.
    Abort,
    /// Its records and offsets become visible.
    Commit,
}

/// Which records of transactions a consumer receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum IsolationLevel {
    /// All records below the high watermark, also those of open and aborted transactions.
    ReadUncommitted,
    /// The records below the last stable offset, without those of aborted transactions.
    ReadCommitted,
}

/// The offsets within which a producer's batches belong to an aborted transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The producer.
    pub producer: ProducerId,
    /// The offset of the transaction's first record in this partition.
    pub first_offset: Offset,
    /// The offset of its abort marker.
    pub marker_offset: Offset,
}

/// A transaction that has records in a partition, and no marker yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The producer and its epoch.
    pub producer: crate::batch::ProducerIdentity,
    /// The offset of the transaction's first record in this partition.
    pub first_offset: Offset,
    /// When that record was appended.
    pub started_at: crate::Timestamp,
}

/// Why a request about a transaction failed. It refines the request's [`ErrorCode`], whose list is fixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactionErrorKind {
    /// The transactional id has a later epoch: another producer took it over, or the transaction timed out.
    Fenced = 1,
    /// The producer id does not belong to the transactional id, which may have expired.
    ProducerIdMismatch = 2,
    /// The request does not fit the state of the transaction.
    InvalidState = 3,
    /// The previous transaction is still being ended. The request can be repeated.
    Concurrent = 4,
    /// The transaction timeout is out of range.
    InvalidTimeout = 5,
    /// The transactional id is unknown.
    UnknownId = 6,
    /// An open transaction has offsets for the partition. The request can be repeated.
    UnstableOffsets = 7,
    /// The principal may not use the transactional id.
    NotAuthorized = 8,
}

impl TransactionErrorKind {
    /// Returns the code that accompanies this kind.
    pub fn code(self) -> ErrorCode {
        match self {
            TransactionErrorKind::Fenced => ErrorCode::FencedProducerEpoch,
            TransactionErrorKind::ProducerIdMismatch => ErrorCode::UnknownProducerId,
            TransactionErrorKind::InvalidState | TransactionErrorKind::UnknownId => ErrorCode::NotPossible,
            TransactionErrorKind::Concurrent | TransactionErrorKind::UnstableOffsets => {
                ErrorCode::Unavailable
            }
            TransactionErrorKind::InvalidTimeout => ErrorCode::InvalidConfig,
            TransactionErrorKind::NotAuthorized => ErrorCode::NotAuthorized,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_numbers_wrap_around() {
        let last = TransactionNumber(Sequence::MAX.0);
        assert_eq!(last.next(), TransactionNumber(0));
        assert!(last.next().is_after(last));
        assert!(!last.is_after(last.next()));
        assert!(!last.is_after(last));
    }
}
