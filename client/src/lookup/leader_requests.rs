//! Requests to one partition's leader, for reads of a key and for conditional appends.

use std::sync::Arc;

use quire_protocol::{ErrorCode, PartitionIndex, limits};

use crate::client::Client;
use crate::error::Error;
use crate::lookup::leadership;
use crate::metadata::TopicMetadata;

/// Rejects a key that is too long for a lookup.
pub(crate) fn check_key_len(key: &[u8]) -> Result<(), Error> {
    let (length, limit) = (key.len(), limits::LOOKUP_KEY_BYTES_MAX);
    if length > limit {
        let message = format!("the key has {length} bytes, and only keys of up to {limit} can be looked up");
        return Err(Error::InvalidRequest(message));
    }
    Ok(())
}

/// Refreshes metadata without a key index, which may have been turned on since. The leader checks the partition count.
pub(crate) async fn refresh_unless_indexed(
    client: &Client,
    known: Arc<TopicMetadata>,
) -> Result<Arc<TopicMetadata>, Error> {
    if known.has_key_index { Ok(known) } else { client.metadata().refresh(&known).await }
}

/// Runs a request, and gives it up once the partition has another leader, because a killed leader sends no error.
pub(crate) async fn unless_leader_changes<T>(
    client: &Client,
    known: &Arc<TopicMetadata>,
    partition: PartitionIndex,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let changed = leadership::watch_leader_change(client.clone(), Arc::clone(known), partition);
    tokio::select! {
        biased;
        result = request => result,
        () = changed => Err(Error::broker(ErrorCode::LeadershipLost, "the partition has another leader now")),
    }
}

/// Makes an error retriable if it can come from a leader whose metadata is behind `known`. The refresh before the next attempt decides.
pub(crate) fn retry_if_leader_is_behind(error: Error, known: &TopicMetadata) -> Error {
    match error {
        Error::Broker { code: ErrorCode::UnknownTopic | ErrorCode::UnknownPartition, message, .. } => {
            Error::broker(ErrorCode::NotLeader, message)
        }
        Error::Broker { code: ErrorCode::NotPossible, message, .. } if known.has_key_index => {
            Error::broker(ErrorCode::Unavailable, message)
        }
        other => other,
    }
}
