//! Finds the coordinator of a group or a transactional id, caches it, and retries requests to it.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quire_protocol::acl::Operation;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::sync::lock;
use quire_protocol::transaction::TransactionErrorKind;
use quire_protocol::{BrokerId, ErrorCode};
use tokio::time::sleep_until;

use crate::client::Client;
use crate::connection::Connection;
use crate::error::Error;
use crate::retry::deadline::Deadline;
use crate::retry::{Jitter, Retry};
use crate::telemetry::slow_warning;

/// The client's handle for sending requests to one coordinator.
#[derive(Debug)]
pub(crate) struct Coordinator {
    client: Client,
    kind: CoordinatorKind,
    /// The group's name, or the transactional id.
    key: String,
    known: Mutex<Option<BrokerId>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CoordinatorKind {
    Group,
    /// A producer's lookup may create the coordinators' topic.
    Transaction {
        may_enable: bool,
    },
}

impl Coordinator {
    pub(crate) fn new(client: Client, group: String) -> Coordinator {
        Coordinator { client, kind: CoordinatorKind::Group, key: group, known: Mutex::new(None) }
    }

    pub(crate) fn of_transactional_id(client: Client, id: String, may_enable: bool) -> Coordinator {
        Coordinator {
            client,
            kind: CoordinatorKind::Transaction { may_enable },
            key: id,
            known: Mutex::new(None),
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn group(&self) -> &str {
        &self.key
    }

    /// Sends a request once, and looks up the coordinator first if it is not cached.
    ///
    /// # Errors
    /// If there is no coordinator, it is unreachable, or it rejects the request. Clears the cache if the
    /// coordinator may have moved.
    pub(crate) async fn send(
        &self,
        what: &'static str,
        body: request::Body,
    ) -> Result<response::Body, Error> {
        self.send_once(what, body, self.kind != CoordinatorKind::Group, |_| {}).await
    }

    /// Like [`Coordinator::send`], but gives up once the broker is fenced: a killed broker sends no error, and an open transaction
    /// delays its readers.
    pub(crate) async fn send_unless_fenced(
        &self,
        what: &'static str,
        body: request::Body,
    ) -> Result<response::Body, Error> {
        self.send_once(what, body, true, |_| {}).await
    }

    /// Like [`Coordinator::send_unless_fenced`], and calls `on_connected` before the heartbeat is written.
    pub(crate) async fn send_heartbeat(
        &self,
        body: request::Body,
        on_connected: impl FnOnce(&Arc<Connection>),
    ) -> Result<response::Body, Error> {
        self.send_once("group heartbeat", body, true, on_connected).await
    }

    /// Like [`Coordinator::send`], but gives up at the deadline.
    pub(crate) async fn send_until(
        &self,
        deadline: Deadline,
        what: &'static str,
        body: request::Body,
    ) -> Result<response::Body, Error> {
        let response = deadline.run("the coordinator", what, Box::pin(self.send(what, body))).await;
        if matches!(response, Err(Error::TimedOut { .. })) {
            *lock(&self.known) = None;
        }
        response
    }

    async fn send_once(
        &self,
        what: &'static str,
        body: request::Body,
        ends_if_fenced: bool,
        on_connected: impl FnOnce(&Arc<Connection>),
    ) -> Result<response::Body, Error> {
        let known = *lock(&self.known);
        let broker = match known {
            Some(broker) => broker,
            None => self.find(&body).await?,
        };
        let metadata = self.client.metadata();
        let lost = |why: &str| Error::ConnectionLost { address: format!("broker {broker}"), why: why.into() };
        let sending = async {
            let connection = metadata.try_broker(broker).await?;
            let connection = connection.ok_or_else(|| lost("it was removed from the cluster"))?;
            on_connected(&connection);
            connection.rpc(what, body).await
        };
        let response = tokio::select! {
            biased;
            response = sending => response,
            () = metadata.wait_until_fenced(broker), if ends_if_fenced => Err(lost("it is fenced")),
        };
        // A broker that reports `CoordinatorLoading` may have lost the leadership without knowing it yet.
        let may_be_another = |error: &Error| {
            let code = error.code();
            code.is_none_or(|code| matches!(code, ErrorCode::NotCoordinator | ErrorCode::CoordinatorLoading))
        };
        if response.as_ref().is_err_and(may_be_another) {
            lock(&self.known).take_if(|known| *known == broker);
        }
        response
    }

    /// Like [`Coordinator::send`], but retries retriable errors for up to `time`, then returns the last one.
    pub(crate) async fn send_with_retries(
        &self,
        time: Duration,
        what: &'static str,
        body: request::Body,
    ) -> Result<response::Body, Error> {
        let started = Instant::now();
        let deadline = Deadline::after(time);
        let mut has_warned = false;
        let mut retry = Retry::new(self.client.brokers().config().backoff, Jitter::from_entropy());
        loop {
            let response = match self.kind {
                CoordinatorKind::Group => self.send(what, body.clone()).await,
                CoordinatorKind::Transaction { .. } => self.send_until(deadline, what, body.clone()).await,
            };
            let error = match response {
                Err(error) if error.is_retriable() => error,
                answered => return answered,
            };
            let due = retry.failed(Instant::now());
            if deadline.is_over_at(due) {
                return Err(error);
            }
            // An open transaction can hold a group's offsets until it times out.
            let may_last =
                error.is_unreachable() || error.code() == Some(TransactionErrorKind::UnstableOffsets.code());
            if may_last && !has_warned && started.elapsed() >= slow_warning::WARNING_INTERVAL {
                has_warned = true;
                tracing::warn!("waiting for the coordinator of {:?}: {error}. {}", self.key, error.advice());
            }
            tracing::debug!(key = self.key, %error, what, "asking the coordinator again");
            sleep_until(due.into()).await;
        }
    }

    /// Looks up the coordinator at any broker. The caller retries after an error.
    async fn find(&self, next: &request::Body) -> Result<BrokerId, Error> {
        let key = self.key.clone();
        let body = match self.kind {
            CoordinatorKind::Group => {
                let operation = match next {
                    request::Body::DescribeGroup(_) => Operation::Describe.code(),
                    request::Body::ResetOffsets(_)
                    | request::Body::HoldGroup(_)
                    | request::Body::DismissLosses(_) => Operation::Alter.code(),
                    request::Body::DeleteGroup(_) | request::Body::DeleteOffsets(_) => {
                        Operation::Delete.code()
                    }
                    _ => 0,
                };
                request::Body::FindCoordinator(control::FindCoordinatorRequest {
                    group: key,
                    operation: operation.into(),
                })
            }
            CoordinatorKind::Transaction { may_enable } => {
                request::Body::FindTransactionCoordinator(control::FindTransactionCoordinatorRequest {
                    transactional_id: key,
                    may_enable,
                })
            }
        };
        let (response, connection) = self.client.brokers().request_any("find coordinator", body).await?;
        let (response::Body::FindCoordinator(found) | response::Body::FindTransactionCoordinator(found)) =
            response
        else {
            return Err(connection.protocol_error("unexpected response to find coordinator"));
        };
        let broker = BrokerId(found.broker_id);
        *lock(&self.known) = Some(broker);
        Ok(broker)
    }
}

pub(crate) fn wrong_response_error(what: &str) -> Error {
    Error::Protocol { address: "the coordinator".into(), why: format!("unexpected response to {what}") }
}
