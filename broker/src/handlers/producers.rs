//! Ids for producers.

use quire_protocol::ProducerId;

use super::context::Context;
use crate::error::RequestError;

/// A new producer's id.
///
/// # Errors
/// If there is none to be had at the moment.
pub(crate) async fn next_id(context: &Context) -> Result<ProducerId, RequestError> {
    context.producer_ids.next(&*context.metadata, context.identity.broker).await
}
