//! The producer's part in transactions: the identity that numbers its batches, and the discarding of an aborted transaction's batches.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_protocol::batch::ProducerIdentity;
use quire_protocol::stream::Acks;
use quire_protocol::sync::lock;

use super::{Producer, ProducerBuilder, ProducerOptions, SendError};
use crate::client::Client;
use crate::error::Error;

/// A transactional id, and the producer id and epoch of its current transaction.
#[derive(Debug)]
pub(crate) struct TransactionalIdentity {
    id: String,
    producer: Mutex<ProducerIdentity>,
}

impl TransactionalIdentity {
    pub(crate) fn new(id: String, producer: ProducerIdentity) -> TransactionalIdentity {
        TransactionalIdentity { id, producer: Mutex::new(producer) }
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    pub(crate) fn producer(&self) -> ProducerIdentity {
        *lock(&self.producer)
    }

    /// Moves on to the next transaction. No batch may be pending, because a batch gets its identity when it is sent.
    pub(crate) fn advance(&self, producer: ProducerIdentity) {
        *lock(&self.producer) = producer;
    }
}

impl ProducerBuilder {
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn configured_delivery_timeout(&self) -> Duration {
        self.options.delivery_timeout
    }

    /// Fails for a setting that transactions cannot honour.
    pub(crate) fn check_transactional(&self) -> Result<(), Error> {
        // This pattern has no `..`, so that a new setting cannot be forgotten here.
        let ProducerOptions {
            acks,
            is_idempotent,
            linger: _,
            batch_bytes: _,
            compression: _,
            memory_bytes: _,
            delivery_timeout: _,
            partitioner: _,
            injector: _,
            transactional: _,
        } = self.options;
        let why = match (acks, is_idempotent) {
            (Acks::All, true) => return Ok(()),
            (Acks::All, false) => "a transactional producer is always idempotent; remove idempotent(false)",
            _ => "a transactional producer always uses Acks::All; remove acks",
        };
        Err(Error::InvalidRequest(why.into()))
    }

    /// Builds a producer whose batches all belong to transactions.
    pub(crate) fn build_transactional(mut self, identity: Arc<TransactionalIdentity>) -> Producer {
        self.options.transactional = Some(identity);
        self.build()
    }
}

impl Producer {
    /// Waits for the transaction's records. A failure stays until [`Producer::discard`].
    pub(crate) async fn flush_transaction(&self) -> Result<(), SendError> {
        self.shared.wait_for_all_records().await;
        self.first_failure().map_or(Ok(()), Err)
    }

    /// Returns the transaction's first failure.
    pub(crate) fn first_failure(&self) -> Option<SendError> {
        self.shared.delivered.failures.first_unreported()
    }

    /// Fails every pending record, waits until no worker has a batch, and forgets all failures.
    pub(crate) async fn discard(&self) {
        let topics = self.shared.topics.load_full();
        let requests = topics.iter().flat_map(|topic| &topic.queues).filter_map(|queue| {
            let discarded = lock(&queue.accumulator).request_discard();
            queue.changed.notify_one();
            discarded
        });
        for discarded in requests.collect::<Vec<_>>() {
            // A worker that ends has failed its batches too.
            let _ = discarded.await;
        }
        self.shared.delivered.failures.clear();
    }
}
