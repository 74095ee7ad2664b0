//! Has the coordinator confirm the transaction of a Produce request before its batches go to their shards.
//!
//! The connection starts no further request meanwhile, which keeps the order of a producer's batches.

use std::sync::Arc;

use quire_engine::transaction::request::{Enlistment, TransactionalProducer};
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::transaction::TransactionErrorKind;

use super::PartitionWrite;
use super::rejection::Rejection;
use super::request::ProduceTarget;
use crate::error::RequestError;
use crate::handlers::produce::{self, Appender, Batch};
use crate::listeners::kafka::client::Client;
use crate::shard::ProduceReply;

/// From this version on a request adds its partitions to the transaction.
pub(super) const ADDS_PARTITIONS_VERSION: i16 = 12;

/// The transactional batches of one request.
pub(super) struct RequestTransaction {
    transactional_id: Option<Arc<str>>,
    /// The producer of the first of them.
    sender: Option<Result<TransactionalProducer, RequestError>>,
    /// Why the coordinator could not respond.
    coordinator_error: Option<String>,
}

impl RequestTransaction {
    pub(super) fn new(transactional_id: Option<Arc<str>>) -> RequestTransaction {
        RequestTransaction { transactional_id, sender: None, coordinator_error: None }
    }

    /// Checks the permission for a transactional batch, and that all have one producer.
    pub(super) fn check_batch(
        &mut self,
        client: &Client,
        producer: ProducerIdentity,
    ) -> Result<(), RequestError> {
        let sender = self.sender.get_or_insert_with(|| {
            let transactional_id = self.transactional_id.take().ok_or_else(|| {
                let message = "the request has a transactional batch, but no transactional id";
                RequestError::of_transaction(TransactionErrorKind::NotAuthorized, message)
            })?;
            produce::authorize_transaction(&client.caller, &transactional_id)?;
            Ok(TransactionalProducer { transactional_id, producer })
        });
        if sender.as_ref().map_err(Clone::clone)?.producer != producer {
            let message = "the transactional batches of a request must have one producer id and epoch";
            return Err(RequestError::of_transaction(TransactionErrorKind::ProducerIdMismatch, message));
        }
        Ok(())
    }

    /// Enlists the partitions in which the transaction is not open. If the coordinator refuses, moves their batches from `passed` to
    /// rejections in `topics`.
    pub(super) async fn enlist(
        &mut self,
        client: &Client,
        version: i16,
        passed: &mut Vec<(Appender<'_>, Batch)>,
        topics: &mut [(ProduceTarget, Vec<PartitionWrite>)],
    ) {
        let Some(Ok(sender)) = self.sender.take() else { return };
        let is_first = |(appender, batch): &(Appender<'_>, Batch)| {
            batch.header.is_transactional && appender.needs_enlisting(sender.producer)
        };
        let firsts: Vec<bool> = passed.iter().map(is_first).collect();
        let mut appenders = Vec::new();
        for ((appender, _), is_first) in passed.iter_mut().zip(&firsts) {
            appenders.extend(is_first.then_some(appender));
        }
        if appenders.is_empty() {
            return;
        }
        let enlistment =
            if version >= ADDS_PARTITIONS_VERSION { Enlistment::Add } else { Enlistment::Verify };
        let Err(error) = produce::enlist(&client.caller, sender, appenders, enlistment).await else { return };
        if error.code.is_retriable() {
            // The shards reject the batches. They then also hold back the producer's later batches, which may be in flight.
            self.coordinator_error = Some(error.message);
            return;
        }
        let writes = topics.iter_mut().flat_map(|(_, writes)| writes);
        for (write, _) in
            writes.filter(|write| write.rejection.is_none()).zip(&firsts).filter(|(_, is_first)| **is_first)
        {
            write.rejection = Some(Rejection::of_request(error.clone(), version));
            client.caller.context.metrics.produce_refused.increment(1);
        }
        let mut firsts = firsts.into_iter();
        passed.retain(|_| firsts.next() != Some(true));
    }

    /// Adds the coordinator's error to the first rejection that it caused.
    pub(super) fn explain(self, replies: &mut [Option<ProduceReply>]) {
        let Some(cause) = self.coordinator_error else { return };
        let mut errors = replies.iter_mut().flatten().filter_map(|reply| reply.as_mut().err());
        if let Some(error) = errors.find(|error| error.transaction == Some(TransactionErrorKind::Concurrent))
        {
            error.message = format!("{} ({cause})", error.message);
        }
    }
}
