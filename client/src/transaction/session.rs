//! A transactional producer's requests to its coordinator, and the results that their responses imply.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_protocol::batch::ProducerIdentity;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{ErrorCode, ProducerEpoch, ProducerId};

use crate::client::Client;
use crate::error::Error;
use crate::group::coordinator::{Coordinator, wrong_response_error};
use crate::producer::{Producer, ProducerBuilder, TransactionalIdentity};
use crate::retry::deadline::Deadline;
use crate::retry::{Jitter, Retry};
use crate::telemetry::slow_warning::Outage;

/// A producer that holds its transactional id. A background abort shares it.
#[derive(Debug)]
pub(super) struct Session {
    pub client: Client,
    pub producer: Producer,
    pub identity: Arc<TransactionalIdentity>,
    coordinator: Coordinator,
    /// How long a request is repeated.
    retry_timeout: Duration,
}

/// Why a commit was not confirmed.
#[derive(Debug)]
pub(super) struct CommitFailure {
    pub error: Error,
    /// Whether an earlier request may have committed the transaction.
    pub was_repeated: bool,
}

impl Session {
    /// Creates a session that can send no record before [`Session::start`].
    pub(super) fn new(builder: ProducerBuilder, id: String) -> Session {
        let (client, retry_timeout) = (builder.client().clone(), builder.configured_delivery_timeout());
        let coordinator = Coordinator::of_transactional_id(client.clone(), id.clone(), true);
        let unassigned = ProducerIdentity { id: ProducerId(0), epoch: ProducerEpoch(0) };
        let identity = Arc::new(TransactionalIdentity::new(id, unassigned));
        let producer = builder.build_transactional(Arc::clone(&identity));
        Session { client, producer, identity, coordinator, retry_timeout }
    }

    /// Takes over the transactional id, which aborts its open transaction and fences its earlier producer.
    pub(super) async fn start(self: Arc<Self>, timeout: Duration) -> Result<(), Error> {
        let body = request::Body::InitTransactions(control::InitTransactionsRequest {
            transactional_id: self.identity.id().to_owned(),
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
        });
        let response =
            self.coordinator.send_with_retries(self.retry_timeout, "init transactions", body).await?;
        self.identity.advance(decode_next_producer(response)?);
        Ok(())
    }

    /// Commits the transaction, whose records must all be acknowledged.
    pub(super) async fn commit(&self) -> Result<(), CommitFailure> {
        let deadline = Deadline::after(self.retry_timeout);
        let mut was_repeated = false;
        let mut outage = Outage::default();
        let mut retry = Retry::new(self.client.brokers().config().backoff, Jitter::from_entropy());
        loop {
            let response =
                self.coordinator.send_until(deadline, "commit transaction", self.end_request(true)).await;
            let error = match response.and_then(decode_next_producer) {
                Ok(next) => {
                    self.identity.advance(next);
                    return Ok(());
                }
                Err(error) => error,
            };
            let due = retry.failed(Instant::now());
            if !error.is_retriable() || deadline.is_over_at(due) {
                return Err(CommitFailure { error, was_repeated });
            }
            if outage.on_failure(Instant::now()) {
                tracing::warn!(transactional_id = self.identity.id(), %error, "the transaction cannot be committed; retrying");
            }
            was_repeated = true;
            tokio::time::sleep_until(due.into()).await;
        }
    }

    /// Discards the pending records and aborts the transaction. The new epoch fences batches that are still in transit.
    pub(super) async fn abort(self: Arc<Self>) -> Result<(), Error> {
        self.producer.discard().await;
        let request = self.end_request(false);
        let response =
            self.coordinator.send_with_retries(self.retry_timeout, "abort transaction", request).await?;
        self.identity.advance(decode_next_producer(response)?);
        Ok(())
    }

    pub(super) fn encoded_producer(&self) -> control::TransactionProducer {
        let producer = self.identity.producer();
        control::TransactionProducer { id: producer.id.0, epoch: producer.epoch.0.into() }
    }

    fn end_request(&self, is_commit: bool) -> request::Body {
        request::Body::EndTransaction(control::EndTransactionRequest {
            transactional_id: self.identity.id().to_owned(),
            producer: Some(self.encoded_producer()),
            is_commit,
        })
    }
}

impl CommitFailure {
    /// Whether this request has certainly not committed the transaction.
    pub(super) fn is_rejection(&self) -> bool {
        self.error.code().is_some_and(|code| !code.is_retriable() && code != ErrorCode::Internal)
    }
}

/// Whether the coordinator reports that the producer's identity is not the transactional id's current one.
pub(super) fn is_fencing(error: &Error) -> bool {
    matches!(error.code(), Some(ErrorCode::FencedProducerEpoch | ErrorCode::UnknownProducerId))
}

fn decode_next_producer(response: response::Body) -> Result<ProducerIdentity, Error> {
    let producer = match response {
        response::Body::InitTransactions(producer) | response::Body::EndTransaction(producer) => {
            let epoch = u16::try_from(producer.epoch).ok().map(ProducerEpoch);
            let epoch =
                epoch.filter(|epoch| *epoch <= ProducerEpoch::MAX && i64::try_from(producer.id).is_ok());
            epoch.map(|epoch| ProducerIdentity { id: ProducerId(producer.id), epoch })
        }
        _ => None,
    };
    producer.ok_or_else(|| wrong_response_error("a transaction request"))
}
