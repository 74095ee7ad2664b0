//! The producer id that all partitions share, requested when the first stream is opened.

use quire_protocol::ProducerId;
use quire_protocol::rpc::control::{InitProducerRequest, request, response};

use crate::connection::Brokers;
use crate::error::Error;

use super::sequences::ProducerClaim;

#[derive(Debug, Default)]
pub(super) struct ProducerIds {
    current: tokio::sync::Mutex<Option<ProducerId>>,
}

impl ProducerIds {
    /// Returns the producer id for a new stream.
    ///
    /// # Errors
    /// If a new id is needed and no broker returns one.
    pub(super) async fn id(&self, brokers: &Brokers, claim: ProducerClaim) -> Result<ProducerId, Error> {
        if let Some(id) = claim.id {
            return Ok(id);
        }
        let mut current = self.current.lock().await;
        if let Some(id) = current.filter(|id| claim.used_up != Some(*id)) {
            return Ok(id);
        }
        let id = request_producer_id(brokers).await?;
        *current = Some(id);
        Ok(id)
    }
}

pub(super) async fn request_producer_id(brokers: &Brokers) -> Result<ProducerId, Error> {
    let body = request::Body::InitProducer(InitProducerRequest {});
    let (answer, connection) = brokers.request_any("init producer", body).await?;
    let response::Body::InitProducer(answer) = answer else {
        return Err(connection.protocol_error("unexpected response to init producer"));
    };
    let id = ProducerId(answer.producer_id);
    if id.0 > i64::MAX as u64 {
        return Err(connection.protocol_error("it returned a producer id that is out of range"));
    }
    tracing::debug!(producer = %id, "got a producer id");
    Ok(id)
}
