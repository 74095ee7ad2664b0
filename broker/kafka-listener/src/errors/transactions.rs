//! Kafka's codes for errors about transactions. They depend on the request and its version, because clients treat a code that they do not
//! expect as fatal.

use quire_protocol::ErrorCode;
use quire_protocol::transaction::TransactionErrorKind;
use quire_shard::error::RequestError;

use super::{
    COORDINATOR_LOAD_IN_PROGRESS, INVALID_REQUEST, INVALID_TXN_STATE, NOT_ENOUGH_REPLICAS, RequestKind,
    TOPIC_AUTHORIZATION_FAILED, UNKNOWN_SERVER_ERROR, UNSTABLE_OFFSET_COMMIT, error_code,
};

const INVALID_PRODUCER_EPOCH: i16 = 47;
const INVALID_PRODUCER_ID_MAPPING: i16 = 49;
const INVALID_TRANSACTION_TIMEOUT: i16 = 50;
const CONCURRENT_TRANSACTIONS: i16 = 51;
const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: i16 = 53;
const PRODUCER_FENCED: i16 = 90;
const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;
const TRANSACTION_ABORTABLE: i16 = 120;

/// A request that can fail for a reason that concerns a transaction. The number is its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionRequest {
    Produce(i16),
    TxnOffsetCommit(i16),
    FindCoordinator,
    InitProducerId(i16),
    AddPartitionsToTxn(i16),
    AddOffsetsToTxn(i16),
    EndTxn(i16),
    /// DescribeTransactions and ListTransactions.
    Describe,
}

impl TransactionRequest {
    /// Returns Kafka's code for any error of this request.
    pub(crate) fn error_code(self, error: &RequestError) -> i16 {
        match error.transaction {
            Some(kind) => self.transaction_error_code(kind),
            None => self.general_error_code(error.code),
        }
    }

    fn transaction_error_code(self, kind: TransactionErrorKind) -> i16 {
        use TransactionErrorKind as Kind;
        use TransactionRequest::*;
        match (kind, self) {
            (
                Kind::Fenced,
                InitProducerId(4..) | AddPartitionsToTxn(2..) | AddOffsetsToTxn(2..) | EndTxn(2..),
            ) => PRODUCER_FENCED,
            (Kind::Fenced, _) => INVALID_PRODUCER_EPOCH,
            (Kind::ProducerIdMismatch, _) => INVALID_PRODUCER_ID_MAPPING,
            (Kind::InvalidState, Produce(11..) | TxnOffsetCommit(4..)) => TRANSACTION_ABORTABLE,
            (Kind::InvalidState, _) => INVALID_TXN_STATE,
            (Kind::Concurrent, Produce(..12)) => NOT_ENOUGH_REPLICAS,
            (Kind::Concurrent, TxnOffsetCommit(_)) => COORDINATOR_LOAD_IN_PROGRESS,
            (Kind::Concurrent, _) => CONCURRENT_TRANSACTIONS,
            (Kind::InvalidTimeout, _) => INVALID_TRANSACTION_TIMEOUT,
            (Kind::UnknownId, Describe) => TRANSACTIONAL_ID_NOT_FOUND,
            (Kind::UnknownId, _) => INVALID_PRODUCER_ID_MAPPING,
            (Kind::UnstableOffsets, _) => UNSTABLE_OFFSET_COMMIT,
            (Kind::NotAuthorized, _) => TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            _ => self.general_error_code(kind.code()),
        }
    }

    fn general_error_code(self, code: ErrorCode) -> i16 {
        use TransactionRequest::*;
        match (code, self) {
            // The transaction coordinator did not confirm the partition, so the batch was not appended.
            (ErrorCode::NotCoordinator | ErrorCode::CoordinatorLoading, Produce(_)) => NOT_ENOUGH_REPLICAS,
            (_, Produce(_)) => error_code(code, RequestKind::Produce),
            (_, TxnOffsetCommit(_)) => error_code(code, RequestKind::Group),
            (ErrorCode::InvalidRequest, _) => INVALID_REQUEST,

            (_, FindCoordinator) => error_code(code, RequestKind::Coordinator),
            // The topic is a mirror.
            (ErrorCode::NotPossible, AddPartitionsToTxn(_)) => error_code(code, RequestKind::Produce),
            (ErrorCode::NotAuthorized, AddPartitionsToTxn(_)) => TOPIC_AUTHORIZATION_FAILED,
            (ErrorCode::LimitExceeded, _) => error_code(code, RequestKind::Topic),
            (ErrorCode::RecordTooLarge, _) => UNKNOWN_SERVER_ERROR,
            // This broker cannot assign producer ids until its registration has reached the controller.
            (ErrorCode::UnknownBroker, _) => COORDINATOR_LOAD_IN_PROGRESS,
            _ => error_code(code, RequestKind::Group),
        }
    }
}
