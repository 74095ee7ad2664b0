//! Finds a group's coordinator, caches it, and retries requests to it.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, ErrorCode};
use tokio::time::sleep_until;

use crate::client::Client;
use crate::connection::lock;
use crate::error::Error;
use crate::retry::{Jitter, Retry};

/// The client's handle for sending requests to one group's coordinator.
#[derive(Debug)]
pub(crate) struct Coordinator {
    client: Client,
    group: String,
    known: Mutex<Option<BrokerId>>,
}

impl Coordinator {
    pub(crate) fn new(client: Client, group: String) -> Coordinator {
        Coordinator { client, group, known: Mutex::new(None) }
    }

    pub(crate) fn group(&self) -> &str {
        &self.group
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
        let known = *lock(&self.known);
        let broker = match known {
            Some(broker) => broker,
            None => self.find().await?,
        };
        let response = async { self.client.metadata().broker(broker).await?.rpc(what, body).await }.await;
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
        let mut retry = Retry::new(self.client.brokers().config().backoff, Jitter::from_entropy());
        loop {
            let error = match self.send(what, body.clone()).await {
                Err(error) if error.is_retriable() => error,
                answered => return answered,
            };
            let due = retry.failed(Instant::now());
            if due.duration_since(started) > time {
                return Err(error);
            }
            tracing::debug!(group = self.group, %error, what, "asking the coordinator again");
            sleep_until(due.into()).await;
        }
    }

    /// Looks up the coordinator at any broker. The caller retries after an error.
    async fn find(&self) -> Result<BrokerId, Error> {
        let body =
            request::Body::FindCoordinator(control::FindCoordinatorRequest { group: self.group.clone() });
        let (response, connection) = self.client.brokers().request_any("find coordinator", body).await?;
        let response::Body::FindCoordinator(found) = response else {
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
