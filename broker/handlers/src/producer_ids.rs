//! Gives producer ids to clients.

use quire_protocol::{ErrorCode, ProducerId};
use quire_shard::error::RequestError;

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::recent_grants::Grant;

/// Returns a new producer id. Needs no permission.
pub async fn next_id(caller: &Caller) -> Result<ProducerId, RequestError> {
    caller.context.features.producer_ids.allocate().await
}

/// As [`next_id`], but only for a caller that may produce to some topic or has IdempotentWrite, as Kafka requires.
pub async fn next_id_if_producer(caller: &Caller) -> Result<ProducerId, RequestError> {
    match is_producer(caller)
        || access::authorize(caller, Operation::IdempotentWrite, Resource::Cluster).is_ok()
    {
        true => next_id(caller).await,
        false => Err(RequestError::new(ErrorCode::NotAuthorized, "no permission to produce")),
    }
}

/// Whether the caller may produce to at least one topic.
pub fn is_producer(caller: &Caller) -> bool {
    let image = caller.image();
    caller
        .grants
        .check(&image, Grant::WriteSomeTopic, || image.acls().may_write_some_topic(caller.requester()))
}
