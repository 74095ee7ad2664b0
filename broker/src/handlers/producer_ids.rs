//! Assigns producer ids from blocks that the controller allocates, so that ids are unique in the cluster. The
//! rest of a block is lost when the broker stops; there are enough ids.

use std::ops::Range;

use quire_engine::controller::{Request, Response};
use quire_protocol::{ErrorCode, ProducerId};
use tokio::sync::Mutex;

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::context::Context;
use crate::error::RequestError;

/// The unused ids of the current block.
#[derive(Debug, Default)]
pub(crate) struct ProducerIds {
    /// Locked while a block is requested, so that a burst of producers requests only one.
    block: Mutex<Range<u64>>,
}

/// Returns a new producer id. Needs no permission.
pub(crate) async fn next_id(caller: &Caller) -> Result<ProducerId, RequestError> {
    caller.context.producer_ids.next(&caller.context).await
}

/// As [`next_id`], but only for a caller that may produce to some topic or has IdempotentWrite, as Kafka requires.
pub(crate) async fn next_id_if_producer(caller: &Caller) -> Result<ProducerId, RequestError> {
    match is_producer(caller)
        || access::authorize(caller, Operation::IdempotentWrite, Resource::Cluster).is_ok()
    {
        true => next_id(caller).await,
        false => Err(RequestError::new(ErrorCode::NotAuthorized, "no permission to produce")),
    }
}

/// Whether the caller may produce to at least one topic.
pub(crate) fn is_producer(caller: &Caller) -> bool {
    caller.image().acls().may_write_some_topic(caller.requester())
}

impl ProducerIds {
    /// Returns an unused id. Fails if the block is exhausted and the controller allocates no other.
    pub(crate) async fn next(&self, context: &Context) -> Result<ProducerId, RequestError> {
        let (metadata, broker) = (&context.metadata, context.identity.broker);
        let mut block = self.block.lock().await;
        if let Some(id) = block.next() {
            return Ok(ProducerId(id));
        }
        let epoch = metadata.image().broker(broker).map(|broker| broker.epoch);
        let Some(epoch) = epoch else {
            let message = "the broker is not registered yet, and gives no ids to producers";
            return Err(RequestError::new(ErrorCode::Unavailable, message));
        };
        match metadata.propose(Request::AllocateProducerIds { broker, epoch }).await? {
            Response::ProducerIds { first, count } => *block = first..first.saturating_add(count),
            other => {
                tracing::error!(?other, "a request for producer ids was answered with something else");
            }
        }
        block.next().map(ProducerId).ok_or_else(|| {
            RequestError::new(ErrorCode::Internal, "the controller handed out a block without producer ids")
        })
    }
}
