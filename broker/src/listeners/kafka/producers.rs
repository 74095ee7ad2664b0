//! InitProducerId: ids for idempotent producers.

use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};

use super::client::Client;
use super::errors::{self, RequestKind};
use crate::handlers::producer_ids;

/// Always returns a new id with epoch 0, whatever id the producer had before.
pub(super) async fn init_producer_id(
    client: &Client,
    request: &InitProducerIdRequest,
) -> InitProducerIdResponse {
    let failed = |error_code| {
        InitProducerIdResponse::default()
            .with_error_code(error_code)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1)
    };
    if request.transactional_id.as_ref().is_some_and(|id| !id.is_empty()) {
        tracing::info!(address = %client.address, "refused a transactional producer: transactions are not supported");
        return failed(errors::INVALID_REQUEST);
    }
    match producer_ids::next_id_if_producer(&client.caller).await {
        Ok(id) => InitProducerIdResponse::default().with_producer_id(ProducerId(id.0 as i64)),
        Err(error) => failed(errors::error_code(error.code, RequestKind::ProducerId)),
    }
}
