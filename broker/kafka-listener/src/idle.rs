//! Decides how long a connection may be idle.
//!
//! librdkafka 2.16 keeps a group's coordinator in a cache after that broker has left the metadata. After
//! AddOffsetsToTxn it then waits for a connection that it never opens, without a timeout (`rdkafka_coord.c`).
//! It repeats the lookup only when another of its connections opens or closes. So the transaction coordinator
//! closes its connection if EndTxn does not follow soon. The transaction stays open, and a producer that was
//! only slow reconnects.

use std::time::Duration;

use quire_protocol::limits;

use super::api;

/// librdkafka sends only this version of AddOffsetsToTxn. Clients with a later one keep their connections.
const LIBRDKAFKA_ADD_OFFSETS_VERSION: i16 = 0;

#[derive(Clone, Copy)]
pub(super) enum IdlePolicy {
    Normal,
    /// The client may be stuck between AddOffsetsToTxn and TxnOffsetCommit.
    OffsetsAdded,
    /// The connection has carried a request that librdkafka never sends on its coordinator connection.
    Exempt,
}

impl IdlePolicy {
    pub(super) fn after_request(self, api_key: i16, version: i16) -> IdlePolicy {
        match (self, api_key) {
            (IdlePolicy::Exempt, _) | (_, api::PRODUCE | api::TXN_OFFSET_COMMIT) => IdlePolicy::Exempt,
            (_, api::ADD_OFFSETS_TO_TXN) if version == LIBRDKAFKA_ADD_OFFSETS_VERSION => {
                IdlePolicy::OffsetsAdded
            }
            (_, api::END_TXN | api::INIT_PRODUCER_ID) => IdlePolicy::Normal,
            _ => self,
        }
    }

    pub(super) fn idle_time_max(self) -> Duration {
        match self {
            IdlePolicy::OffsetsAdded => limits::KAFKA_IDLE_TIME_AFTER_ADD_OFFSETS_MAX,
            IdlePolicy::Normal | IdlePolicy::Exempt => limits::KAFKA_IDLE_TIME_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{IdlePolicy, api, limits};

    fn closes_early(requests: &[(i16, i16)]) -> bool {
        let policy = requests
            .iter()
            .fold(IdlePolicy::Normal, |policy, &(key, version)| policy.after_request(key, version));
        policy.idle_time_max() < limits::KAFKA_IDLE_TIME_MAX
    }

    #[test]
    fn only_a_connection_that_may_be_stuck_closes_early() {
        let (add, end) = ((api::ADD_OFFSETS_TO_TXN, 0), (api::END_TXN, 1));
        assert!(closes_early(&[add, end, add, (api::METADATA, 12)]));
        assert!(!closes_early(&[add, end]));
        assert!(!closes_early(&[add, (api::INIT_PRODUCER_ID, 4)]));
        assert!(!closes_early(&[add, (api::TXN_OFFSET_COMMIT, 0)]));
        assert!(!closes_early(&[(api::PRODUCE, 7), end, add]));
        assert!(!closes_early(&[(api::ADD_OFFSETS_TO_TXN, 3)]));
    }
}
