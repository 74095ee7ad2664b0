//! Maps the rejection of a batch to the error code that Kafka returns for the same cause.

use quire_handlers::produce::HeaderError;
use quire_protocol::batch::{BatchError, Compression, CompressionError, RecordsError, ValidationError};
use quire_protocol::transaction::TransactionErrorKind;
use quire_protocol::{ErrorCode, Offset};
use quire_shard::error::RequestError;

use super::request::CheckedBatch;
use crate::errors::{self, RequestKind, TransactionRequest};

const CORRUPT_MESSAGE: i16 = 2;
const INVALID_TIMESTAMP: i16 = 32;

/// The error response for one partition.
pub(super) struct Rejection {
    pub(super) error_code: i16,
    pub(super) message: Option<String>,
    /// The log start offset, which Kafka reports if the batch's content or sequence number is invalid.
    pub(super) log_start: Option<Offset>,
    /// The indexes of the invalid records, if the others are valid.
    pub(super) records: Vec<u32>,
}

impl Rejection {
    /// Converts an error that may concern a transaction, whose code depends on the request's version.
    pub(super) fn of_request(error: RequestError, version: i16) -> Rejection {
        let error_code = TransactionRequest::Produce(version).error_code(&error);
        Rejection { message: Some(error.message.into()), ..error_code.into() }
    }

    /// Converts a shard's error.
    pub(super) fn of_append(error: RequestError, version: i16, batch: CheckedBatch) -> Rejection {
        let log_start = Some(batch.log_start);
        if !batch.is_transactional && error.transaction == Some(TransactionErrorKind::InvalidState) {
            return Rejection { error_code: errors::INVALID_TXN_STATE, log_start, ..error.into() };
        }
        let has_log_start = match error.code {
            ErrorCode::OutOfOrderSequence | ErrorCode::DuplicateSequence | ErrorCode::UnknownProducerId => {
                true
            }
            ErrorCode::FencedProducerEpoch => error.transaction.is_none(),
            _ => false,
        };
        Rejection { log_start: log_start.filter(|_| has_log_start), ..Rejection::of_request(error, version) }
    }

    pub(super) fn of_header(error: HeaderError, log_start: Offset) -> Rejection {
        let (error_code, log_start) = match error {
            HeaderError::Batch(BatchError::Magic(3..)) => (Some(CORRUPT_MESSAGE), None),
            HeaderError::Batch(
                BatchError::Short { .. }
                | BatchError::Length(_)
                | BatchError::Magic(_)
                | BatchError::Crc { .. },
            ) => (None, None),
            HeaderError::Batch(BatchError::Attributes(bits))
                if Compression::from_number(bits as u8 & 7).is_none() =>
            {
                (Some(errors::UNKNOWN_SERVER_ERROR), Some(log_start))
            }
            _ => (None, Some(log_start)),
        };
        let rejection = Rejection::from(RequestError::from(error));
        Rejection { error_code: error_code.unwrap_or(rejection.error_code), log_start, ..rejection }
    }

    pub(super) fn of_records(error: ValidationError, log_start: Offset) -> Rejection {
        let (error_code, records) = match &error {
            // Kafka has no specific code for these. Clients retry neither.
            ValidationError::Records(RecordsError::Compression(CompressionError::Damaged(..)))
            | ValidationError::Offsets => (Some(errors::UNKNOWN_SERVER_ERROR), Vec::new()),
            ValidationError::Records(_) => (None, Vec::new()),
            ValidationError::Keyless(records) => (None, records.clone()),
            ValidationError::Timestamps { records, .. } => (Some(INVALID_TIMESTAMP), records.clone()),
        };
        let rejection = Rejection::from(RequestError::from(error));
        Rejection {
            error_code: error_code.unwrap_or(rejection.error_code),
            log_start: Some(log_start),
            records,
            ..rejection
        }
    }
}

impl From<i16> for Rejection {
    fn from(error_code: i16) -> Rejection {
        Rejection { error_code, message: None, log_start: None, records: Vec::new() }
    }
}

impl From<RequestError> for Rejection {
    fn from(error: RequestError) -> Rejection {
        Rejection {
            message: Some(error.message.into()),
            ..errors::error_code(error.code, RequestKind::Produce).into()
        }
    }
}
