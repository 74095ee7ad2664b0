//! The error codes of partitions in ShareFetch and ShareAcknowledge.

use quire_engine::share::AcknowledgeError;
use quire_handlers::share::ShareError;
use quire_protocol::ErrorCode;

use super::{
    COORDINATOR_NOT_AVAILABLE, Failure, INVALID_REQUEST, NOT_LEADER_OR_FOLLOWER, RequestKind,
    UNKNOWN_SERVER_ERROR, UNKNOWN_TOPIC_OR_PARTITION, denial_code, error_code,
};

const INVALID_RECORD_STATE: i16 = 121;
/// Java's share consumer throws IllegalStateException if a fetched partition has any other code.
const FETCH_CODES: [i16; 8] = [-1, 2, 3, 6, 29, 56, 74, 100];

impl Failure {
    pub(crate) fn of_acknowledgement(error: ShareError) -> Failure {
        match error {
            ShareError::Topic(denial) => Failure::new(denial_code(denial), ""),
            ShareError::Partition(error) => {
                Failure::new(error_code(error.code, RequestKind::Fetch), error.message)
            }
            ShareError::NotHeld => {
                Failure::new(INVALID_RECORD_STATE, "the member holds no records of this partition")
            }
            ShareError::Acknowledge(error) => {
                let code = match error {
                    AcknowledgeError::NotHeld(_) | AcknowledgeError::RenewalDisabled => INVALID_RECORD_STATE,
                    AcknowledgeError::BeyondInFlight(_) | AcknowledgeError::Unordered => INVALID_REQUEST,
                };
                Failure::new(code, error.to_string())
            }
            ShareError::State(error) => {
                let code = match error.code {
                    ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => UNKNOWN_TOPIC_OR_PARTITION,
                    ErrorCode::FencedLeaderEpoch => NOT_LEADER_OR_FOLLOWER,
                    ErrorCode::UnknownGroup
                    | ErrorCode::NotPossible
                    | ErrorCode::LimitExceeded
                    | ErrorCode::Internal => UNKNOWN_SERVER_ERROR,
                    _ => COORDINATOR_NOT_AVAILABLE,
                };
                Failure::new(code, error.message)
            }
        }
    }

    pub(crate) fn of_share_fetch(error: ShareError) -> Failure {
        let failure = Failure::of_acknowledgement(error);
        match failure.error_code {
            code if FETCH_CODES.contains(&code) => failure,
            COORDINATOR_NOT_AVAILABLE => Failure { error_code: NOT_LEADER_OR_FOLLOWER, ..failure },
            _ => Failure { error_code: UNKNOWN_SERVER_ERROR, ..failure },
        }
    }
}
