//! Accepts clients over QUIC, and brokers that want to join.

use std::sync::Arc;

use quinn::{Endpoint, Incoming, ServerConfig};
use quire_base::budget::{Budget, Reservation};
use quire_base::tasks::spawn;
use quire_handlers::context::Context;
use quire_node::net::endpoint;
use quire_node::slots::Slots;
use quire_node::tls::clients;
use quire_node::tls::refusals::RefusalSlot;
use quire_protocol::limits;
use quire_transport::Connection;

use super::connection;

/// Accepts connections until the endpoint is closed.
pub(super) async fn accept_all(
    endpoint: Endpoint,
    server: ServerConfig,
    slots: Arc<Slots>,
    context: Arc<Context>,
) {
    let server = Arc::new(server);
    let handshakes = Budget::new(limits::HANDSHAKES_MAX, 1);
    while let Some(incoming) = endpoint.accept().await {
        // Under load, validate addresses with a QUIC Retry, so that a forged address costs only one packet.
        if handshakes.used() >= limits::HANDSHAKES_MAX / 2 && incoming.may_retry() {
            let _ = incoming.retry();
            continue;
        }
        match handshakes.open_account(&incoming.remote_address().ip().to_string()).try_reserve(1) {
            Some(handshake) if !context.stopping.is_requested() => {
                let server = Arc::clone(&server);
                let context = Arc::clone(&context);
                let slots = Arc::clone(&slots);
                spawn(serve(incoming, server, context, slots, handshake));
            }
            Some(_) => {
                context.metrics.connections_refused.increment(1);
                incoming.refuse();
            }
            // The client will retransmit its first packet.
            None => {
                context.metrics.connections_refused.increment(1);
                incoming.ignore();
            }
        }
    }
}

async fn serve(
    incoming: Incoming,
    server: Arc<ServerConfig>,
    context: Arc<Context>,
    slots: Arc<Slots>,
    handshake: Reservation,
) {
    let address = incoming.remote_address();
    let mut transport = endpoint::transport_config(address);
    let budgets = context.memory.budgets;
    transport
        .receive_window(budgets.connection_window_bytes.into())
        .stream_receive_window(budgets.stream_window_bytes.into());
    let refusal = RefusalSlot::default();
    let connecting = {
        let mut server = ServerConfig::clone(&server);
        server.crypto = clients::connection_configs(&context.features.certificates.tls, &refusal).quic;
        endpoint::accept(incoming, &server, transport)
    };
    let Some(connecting) = connecting else { return };
    let Some(connection) = connection::shake_hands(connecting, refusal, address, &context).await else {
        return;
    };
    drop(handshake);
    connection::serve(Connection::Quic(connection), address, context, &slots).await;
}
