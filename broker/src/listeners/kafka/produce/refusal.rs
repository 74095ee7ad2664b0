//! Maps the rejection of a batch to the error code that Kafka returns for the same cause.

use quire_protocol::Offset;
use quire_protocol::batch::{BatchError, Compression, CompressionError, RecordsError, ValidationError};

use crate::error::RequestError;
use crate::handlers::produce::HeaderError;
use crate::listeners::kafka::errors::{self, About};

const CORRUPT_MESSAGE: i16 = 2;

/// The error response for one partition.
pub(super) struct Refusal {
    pub(super) number: i16,
    pub(super) message: Option<String>,
    /// Kafka reports it if the batch's content is invalid.
    pub(super) log_start: Option<Offset>,
    /// The indexes of the invalid records, if the others are valid.
    pub(super) records: Vec<u32>,
}

impl Refusal {
    pub(super) fn of_header(error: HeaderError, log_start: Offset) -> Refusal {
        let (number, log_start) = match error {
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
        let refusal = Refusal::from(RequestError::from(error));
        Refusal { number: number.unwrap_or(refusal.number), log_start, ..refusal }
    }

    pub(super) fn of_records(error: ValidationError, log_start: Offset) -> Refusal {
        let (number, records) = match &error {
            // Kafka has no specific code for these. Clients retry neither.
            ValidationError::Records(RecordsError::Compression(CompressionError::Damaged(..)))
            | ValidationError::Offsets => (Some(errors::UNKNOWN_SERVER_ERROR), Vec::new()),
            ValidationError::Records(_) => (None, Vec::new()),
            ValidationError::Keyless(records) => (None, records.clone()),
        };
        let refusal = Refusal::from(RequestError::from(error));
        Refusal { number: number.unwrap_or(refusal.number), log_start: Some(log_start), records, ..refusal }
    }
}

impl From<i16> for Refusal {
    fn from(number: i16) -> Refusal {
        Refusal { number, message: None, log_start: None, records: Vec::new() }
    }
}

impl From<RequestError> for Refusal {
    fn from(error: RequestError) -> Refusal {
        Refusal { message: Some(error.message), ..errors::number(error.code, About::Produce).into() }
    }
}
