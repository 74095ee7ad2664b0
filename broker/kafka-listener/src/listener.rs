//! Accepts connections, up to the listener's limit.

use std::sync::Arc;

use quire_handlers::context::Context;
use quire_node::slots::Slots;
use quire_protocol::limits;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::client::ListenerState;
use super::handshake;

/// Serves clients until the broker stops. Dropping the future closes their connections.
pub(super) async fn serve(
    socket: TcpListener,
    slots: Arc<Slots>,
    listener: Arc<ListenerState>,
    context: Arc<Context>,
) {
    let mut connections = JoinSet::new();
    let mut stopping = context.stopping.clone();
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
                continue;
            }
            () = stopping.wait_for_stop() => break,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // No file descriptors are left, or the client disconnected before it was accepted.
                tracing::warn!(%error, "cannot accept a Kafka client");
                tokio::time::sleep(limits::KAFKA_ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(slot) = slots.admit(address.ip(), Instant::now()) else {
            context.metrics.connections_refused.increment(1);
            listener.log_rejection(address, handshake::LISTENER_FULL_REASON);
            continue;
        };
        let (listener, context) = (Arc::clone(&listener), Arc::clone(&context));
        let alive =
            (context.connections.enter(), context.client_connections.enter(), context.streams.enter());
        connections.spawn(async move {
            let _alive = alive;
            handshake::serve(stream, address, slot, listener, context).await;
        });
    }
    drop(socket);
    while connections.join_next().await.is_some() {}
}
