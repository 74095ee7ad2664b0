//! InitProducerId: ids for idempotent producers.

use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use quire_engine::controller::image::{Acl, Operation};

use super::client::Client;
use super::errors::{self, About};
use crate::handlers::producers;

/// Always a new id in its first epoch, whatever the producer had before.
pub(super) async fn init(client: &Client, asked: &InitProducerIdRequest) -> InitProducerIdResponse {
    let failed = |number| {
        InitProducerIdResponse::default()
            .with_error_code(number)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1)
    };
    if asked.transactional_id.as_ref().is_some_and(|id| !id.is_empty()) {
        tracing::info!(address = %client.address, "refused a transactional producer: transactions are not supported");
        return failed(errors::INVALID_REQUEST);
    }
    if !may_produce(client) {
        return failed(errors::CLUSTER_AUTHORIZATION_FAILED);
    }
    match producers::next_id(&client.caller.context).await {
        Ok(id) => InitProducerIdResponse::default().with_producer_id(ProducerId(id.0 as i64)),
        Err(error) => failed(errors::number(error.code, About::ProducerId)),
    }
}

/// Whether the client may produce to any topic.
pub(super) fn may_produce(client: &Client) -> bool {
    let (image, principal) = (client.caller.context.metadata.image(), client.caller.principal.as_str());
    let is_given = |acl: &Acl| {
        acl.operation == Operation::Produce && [principal, Acl::EVERYBODY].contains(&acl.principal.as_str())
    };
    image.is_allowed(principal, Operation::Produce, "") || image.acls().any(is_given)
}
