//! Accepts clients over TLS and TCP.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_base::budget::{Budget, Reservation};
use quire_base::log_throttle::LogThrottle;
use quire_base::tasks::spawn;
use quire_handlers::context::Context;
use quire_node::descriptors;
use quire_node::slots::Slots;
use quire_node::tls::clients;
use quire_node::tls::refusals::RefusalSlot;
use quire_protocol::limits;
use quire_transport::tcp::{Endpoint, Settings};
use tokio::net::{TcpListener, TcpStream};

use super::connection;

/// The state that the listener's connections share.
#[derive(Clone)]
pub(super) struct Acceptor {
    pub(super) endpoint: Endpoint,
    pub(super) slots: Arc<Slots>,
    pub(super) context: Arc<Context>,
}

impl Acceptor {
    /// Accepts connections until the future is dropped or the broker stops.
    pub(super) async fn accept_all(self, listener: TcpListener) {
        let handshakes = Budget::new(limits::HANDSHAKES_MAX, 1);
        let sockets_max = descriptors::native_sockets_max();
        let warnings = LogThrottle::default();
        let mut stopping = self.context.stopping.clone();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = stopping.wait_for_stop() => return,
            };
            let (stream, address) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // No file descriptors are left, or the client disconnected before it was accepted.
                    if let Some(not_logged) = warnings.try_log() {
                        tracing::warn!(%error, not_logged, "cannot accept a client over TCP");
                    }
                    tokio::time::sleep(limits::KAFKA_ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let has_descriptor = self.endpoint.open_connections() + handshakes.used() < sockets_max;
            if !has_descriptor && let Some(not_logged) = warnings.try_log() {
                tracing::warn!(
                    sockets_max,
                    not_logged,
                    "further clients can connect only over QUIC: raise the limit of open files"
                );
            }
            let account = handshakes.open_account(&address.ip().to_string());
            match account.try_reserve(1).filter(|_| has_descriptor) {
                Some(handshake) => _ = spawn(self.clone().serve(stream, address, handshake)),
                // The client sees its socket closed, and tries QUIC.
                None => self.context.metrics.connections_refused.increment(1),
            }
        }
    }

    async fn serve(self, stream: TcpStream, address: SocketAddr, handshake: Reservation) {
        let budgets = self.context.memory.budgets;
        let settings = Settings {
            stream_window_bytes: budgets.stream_window_bytes,
            connection_window_bytes: budgets.connection_window_bytes,
            idle_timeout: limits::IDLE_TIME_MAX,
        };
        let mut stopping = self.context.stopping.clone();
        let refusal = RefusalSlot::default();
        let tls = clients::connection_configs(&self.context.features.certificates.tls, &refusal).tcp;
        // Boxed, so that an established connection does not keep the handshake's memory.
        let accepting = Box::pin(self.endpoint.accept(stream, tls, settings));
        let accepted = tokio::select! {
            accepted = connection::shake_hands(accepting, refusal, address, &self.context) => accepted,
            () = stopping.wait_for_stop() => None,
        };
        drop(handshake);
        if let Some(connection) = accepted {
            connection::serve(connection, address, self.context, &self.slots).await;
        }
    }
}
