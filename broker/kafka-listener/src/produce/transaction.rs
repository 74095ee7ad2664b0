//! Has the coordinator confirm the transaction of a Produce request before its batches go to their shards.
//!
//! The connection starts no further request meanwhile, which keeps the order of a producer's batches.

use std::sync::Arc;

use quire_engine::transaction::request::{Enlistment, TransactionalProducer};
use quire_handlers::produce;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::sentence;
use quire_protocol::transaction::TransactionErrorKind;
use quire_shard::ProduceReply;
use quire_shard::error::RequestError;

use super::checker::PassedBatch;
use super::rejection::Rejection;
use super::request::TopicWrites;
use crate::client::Client;

/// From this version on a request adds its partitions to the transaction.
pub(super) const ADDS_PARTITIONS_VERSION: i16 = 12;

/// The transactional batches of one request.
pub(super) struct RequestTransaction {
    transactional_id: Option<Arc<str>>,
    /// Why the client may not send them. As in Kafka, every partition that is not queued yet fails then.
    refusal: Option<Rejection>,
    /// The producer of the first of them.
    sender: Option<TransactionalProducer>,
    /// Why the coordinator could not respond.
    coordinator_error: Option<String>,
}

impl RequestTransaction {
    pub(super) fn new(transactional_id: Option<Arc<str>>) -> RequestTransaction {
        RequestTransaction { transactional_id, refusal: None, sender: None, coordinator_error: None }
    }

    /// Checks the permission for the transactional id, if a batch needs it.
    pub(super) fn authorize<'a>(
        &mut self,
        client: &Client,
        version: i16,
        mut batches: impl Iterator<Item = &'a [u8]>,
    ) {
        if self.refusal.is_some() || !batches.any(is_transactional) {
            return;
        }
        let id = self.transactional_id.as_ref().ok_or_else(missing_id_error);
        if let Err(error) = id.and_then(|id| produce::authorize_transaction(&client.caller, id)) {
            self.refusal = Some(Rejection::of_request(error, version));
        }
    }

    /// Only the first failure has the message, or a request of empty batches would cause a long response.
    pub(super) fn check_permission(&mut self) -> Result<(), Rejection> {
        let Some(refusal) = &mut self.refusal else { return Ok(()) };
        Err(Rejection { message: refusal.message.take(), ..refusal.error_code.into() })
    }

    /// Checks that all transactional batches have one producer.
    pub(super) fn check_batch(&mut self, producer: ProducerIdentity) -> Result<(), RequestError> {
        let transactional_id = self.transactional_id.clone().ok_or_else(missing_id_error)?;
        if self.sender.get_or_insert(TransactionalProducer { transactional_id, producer }).producer
            != producer
        {
            let message = "the transactional batches of a request must have one producer id and epoch";
            return Err(RequestError::of_transaction(TransactionErrorKind::ProducerIdMismatch, message));
        }
        Ok(())
    }

    /// Enlists the partitions in which the transaction is not open. If the coordinator refuses, rejects their batches in `topics`.
    pub(super) async fn enlist(
        &mut self,
        client: &Client,
        version: i16,
        passed: &mut [PassedBatch<'_>],
        topics: &mut [TopicWrites],
    ) {
        let Some(sender) = self.sender.clone() else { return };
        // The parts of a long request must not each wait for a coordinator that does not respond.
        if self.coordinator_error.is_some() {
            return;
        }

        let mut positions = Vec::new();
        let mut appenders = Vec::new();
        for (destination, one) in passed {
            if one.batch.header.is_transactional && destination.appender.needs_enlisting(sender.producer) {
                positions.push(destination.position);
                appenders.push(&mut destination.appender);
            }
        }
        if appenders.is_empty() {
            return;
        }

        let enlistment =
            if version >= ADDS_PARTITIONS_VERSION { Enlistment::Add } else { Enlistment::Verify };
        let Err(error) = produce::enlist(&client.caller, sender, appenders, enlistment).await else { return };
        if error.code.is_retriable() {
            // The shards reject the batches. They then also hold back the producer's later batches, which may be in flight.
            self.coordinator_error = Some(error.message.into());
            return;
        }
        for position in positions {
            position.find(topics).rejection = Some(Rejection::of_request(error.clone(), version));
            client.caller.context.metrics.produce_refused.increment(1);
        }
    }

    /// Adds the coordinator's error to the first rejection that it caused.
    pub(super) fn explain(self, replies: &mut [Option<ProduceReply>]) {
        let Some(cause) = self.coordinator_error else { return };
        let mut errors = replies.iter_mut().flatten().filter_map(|reply| reply.as_mut().err());
        if let Some(error) = errors.find(|error| error.transaction == Some(TransactionErrorKind::Concurrent))
        {
            error.message = sentence!("{} ({cause})", error.message);
        }
    }
}

/// Reads the flag of a batch that is not validated yet.
fn is_transactional(batch: &[u8]) -> bool {
    const MAGIC_AT: usize = 16;
    const FLAGS_AT: usize = 22;
    batch.get(MAGIC_AT) == Some(&2) && batch.get(FLAGS_AT).is_some_and(|flags| flags & 0x10 != 0)
}

fn missing_id_error() -> RequestError {
    let message = "the request has a transactional batch, but no transactional id";
    RequestError::of_transaction(TransactionErrorKind::NotAuthorized, message)
}
