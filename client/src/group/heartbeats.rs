//! Sends a member's heartbeats and pings, and watches the connection that the coordinator knows the member by.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use quire_protocol::rpc::control::{GroupHeartbeatRequest, GroupHeartbeatResponse, request, response};
use quire_protocol::sync::lock;

use crate::connection::Connection;
use crate::error::Error;

use super::coordinator::{Coordinator, wrong_response_error};
use super::membership::Input;

pub(crate) struct HeartbeatSender {
    coordinator: Arc<Coordinator>,
    /// Wraps a heartbeat for the member's kind of group.
    body: fn(GroupHeartbeatRequest) -> request::Body,
    heartbeats: FuturesUnordered<BoxFuture<'static, Result<GroupHeartbeatResponse, Error>>>,
    /// A ping that is answered yields the time when it was sent.
    pings: FuturesUnordered<BoxFuture<'static, Option<Instant>>>,
    /// The connection of the last successful heartbeat. It is cleared once a heartbeat uses another connection, because the coordinator
    /// may then watch that one.
    confirmed: Arc<Mutex<Option<Arc<Connection>>>>,
}

impl HeartbeatSender {
    pub(crate) fn new(
        coordinator: Arc<Coordinator>,
        body: fn(GroupHeartbeatRequest) -> request::Body,
    ) -> HeartbeatSender {
        let (heartbeats, pings, confirmed) = Default::default();
        HeartbeatSender { coordinator, body, heartbeats, pings, confirmed }
    }

    pub(crate) fn send(&mut self, request: GroupHeartbeatRequest) {
        let (coordinator, confirmed) = (Arc::clone(&self.coordinator), Arc::clone(&self.confirmed));
        let body = (self.body)(request);
        self.heartbeats.push(Box::pin(async move {
            let mut used = None;
            let on_connected = |connection: &Arc<Connection>| {
                lock(&confirmed).take_if(|confirmed| !Arc::ptr_eq(confirmed, connection));
                used = Some(Arc::clone(connection));
            };
            match coordinator.send_heartbeat(body, on_connected).await? {
                response::Body::GroupHeartbeat(response) | response::Body::ShareHeartbeat(response) => {
                    *lock(&confirmed) = used;
                    Ok(response)
                }
                _ => Err(wrong_response_error("group heartbeat")),
            }
        }));
    }

    pub(crate) fn ping(&mut self) {
        self.pings.clear();
        let Some(connection) = lock(&self.confirmed).clone() else { return };
        let sent_at = Instant::now();
        self.pings.push(Box::pin(async move { connection.ping().await.ok().map(|()| sent_at) }));
    }

    /// Closes the connection that [`HeartbeatSender::ping`] uses.
    pub(crate) fn close_connection(&self) {
        if let Some(connection) = &*lock(&self.confirmed) {
            connection.close();
        }
    }

    /// Waits for the membership's next input. Cancel-safe.
    pub(crate) async fn next_input(&mut self) -> Input {
        let confirmed = lock(&self.confirmed).clone();
        tokio::select! {
            biased;
            Some(response) = self.heartbeats.next() => Input::Response(response),
            Some(Some(sent_at)) = self.pings.next() => Input::Pong(sent_at),
            Some(()) = OptionFuture::from(confirmed.as_deref().map(Connection::closed)) => {
                *lock(&self.confirmed) = None;
                Input::Disconnected
            }
            else => std::future::pending().await,
        }
    }

    /// Waits for the response to the heartbeat in flight, if there is one. Cancel-safe.
    pub(crate) async fn next_response(&mut self) -> Option<Result<GroupHeartbeatResponse, Error>> {
        self.heartbeats.next().await
    }

    /// Forgets the heartbeat in flight.
    pub(crate) fn cancel(&mut self) {
        self.heartbeats.clear();
    }
}
