//! Kafka's protocol, over the same topics and groups as the native one.
//!
//! | file | |
//! |---|---|
//! | `listener.rs` | accepts connections |
//! | `handshake.rs`, `sasl.rs`, `scram.rs`, `oauthbearer.rs` | TLS and logins |
//! | `connection.rs` | pipelines requests and writes responses in order |
//! | `in_flight.rs` | the requests of a connection that await their responses |
//! | `idle.rs` | decides how long a connection may be idle |
//! | `frames.rs` | reads requests, within limits and memory budgets |
//! | `throttle.rs` | holds back clients that exceed a quota |
//! | `api.rs` | the table of supported APIs, and the dispatch |
//! | `schemas/` | the fields of each request, for the check in `quire_kafka::schema` |
//! | `errors/` | maps our errors to Kafka's codes |
//! | `addresses.rs` | broker addresses for clients |
//! | `partitions.rs` | gets authorized topics and partitions from the handlers |
//! | `isolation.rs` | redirects clients away from an isolated broker |
//! | `concurrently.rs` | processes the topics or groups of one request concurrently |
//! | `transactions/` | requests to a transaction coordinator |
//! | `share/` | requests about share groups |
//! | `writer.rs` | writes responses that carry batches |
//! | all others | one kind of request each |
#![forbid(unsafe_code)]

mod acls;
mod addresses;
mod api;
mod classic_group;
mod client;
mod client_quotas;
mod concurrently;
mod configs;
mod connection;
mod consumer_group;
mod consumer_protocol;
mod delete_records;
mod deleted_assignment;
mod elections;
mod epochs;
mod errors;
mod fetch;
mod frames;
mod group_admin;
mod groups;
mod handshake;
mod idle;
mod in_flight;
mod isolation;
mod listener;
mod markers;
mod metadata;
mod oauthbearer;
mod offset_commit;
mod offsets;
mod operations;
pub mod outcomes;
mod partitions;
mod produce;
mod producers;
mod quorum;
mod reassignments;
mod replicas;
mod sasl;
mod schemas;
mod scram;
mod share;
mod standby;
mod throttle;
mod topic_partitions;
mod topics;
mod transactions;
mod txn_offset_commit;
mod users;
mod versions;
mod writer;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quire_base::budget::Budget;
use quire_base::log_throttle::LogThrottle;
use quire_base::threads;
use quire_engine::controller::image::KafkaAddress;
use quire_handlers::context::Context;
use quire_node::config::{Config, KafkaListen};
use quire_node::descriptors;
use quire_node::oauth::Issuer;
use quire_node::slots::Slots;
use quire_protocol::{CollectBTree, limits};
use quire_storage::disk::Disk;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;

/// Lets tests bound what is allocated.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: cap::Cap<std::alloc::System> = cap::Cap::new(std::alloc::System, usize::MAX);

/// The accept backlog. It is large because all clients reconnect at once after a restart.
const ACCEPT_BACKLOG: u32 = 4096;

/// A bound socket that is not served yet.
#[derive(Debug)]
pub struct KafkaListener {
    listener: TcpListener,
    listen: KafkaListen,
    /// The address that other brokers give to clients.
    pub advertised: KafkaAddress,
}

/// The running listener. Dropping it closes its connections.
#[derive(Debug)]
pub struct KafkaServer(JoinHandle<()>);

impl KafkaListener {
    /// Fails if the address cannot be bound, or no address can be advertised for it.
    pub fn bind(listen: KafkaListen, settings: &Config) -> io::Result<KafkaListener> {
        let socket = if listen.address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(listen.address)?;
        let advertised = addresses::advertised_address(&listen, socket.local_addr()?, settings)
            .map_err(io::Error::other)?;
        Ok(KafkaListener { listener: socket.listen(ACCEPT_BACKLOG)?, listen, advertised })
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Serves the clients of all listeners.
pub fn serve(
    listeners: Vec<KafkaListener>,
    context: &Arc<Context>,
    disk: &Arc<dyn Disk>,
) -> Vec<KafkaServer> {
    let issuer = context.settings.oauth.clone().map(Issuer::new);
    if issuer.is_some() && !listeners.iter().any(|listener| may_carry_tokens(&listener.listen)) {
        tracing::warn!("oauth.issuer is set, but no client can send a token: set kafka.security to sasl_tls");
    }
    if listeners.is_empty() {
        return Vec::new();
    }
    let mut tasks =
        Vec::from_iter(issuer.clone().map(|issuer| threads::spawn_task("oauth-keys", issuer.refresh_keys())));
    let connections_max =
        descriptors::connections_max(context.settings.kafka.connections_max, listeners.len());
    let memory = || Budget::new(context.memory.budgets.rpc_bytes, limits::RPC_BYTES_MAX);
    for KafkaListener { listener: socket, listen, advertised } in listeners {
        let metrics =
            api::served_apis().map(|api| (api.key, context.metrics.kafka_api(api.name))).collect_map();
        let listener = Arc::new(client::ListenerState {
            issuer: issuer.clone().filter(|_| may_carry_tokens(&listen)),
            listen,
            advertised,
            requests: memory(),
            responses: memory(),
            waiting_responses: memory(),
            produce_results: memory(),
            fetch_sessions: memory(),
            fetch_reads: memory(),
            share_sessions: Arc::default(),
            transaction_ends: Default::default(),
            rejections: LogThrottle::default(),
            metrics,
            disk: Arc::clone(disk),
        });
        let slots = Slots::new(connections_max, limits::CONNECTIONS_SPARE);
        tasks.push(threads::spawn_task(
            "kafka",
            listener::serve(socket, slots, listener, Arc::clone(context)),
        ));
    }
    tasks.into_iter().map(KafkaServer).collect()
}

/// A copied token logs in like the original, so it must not cross a network without TLS.
fn may_carry_tokens(listen: &KafkaListen) -> bool {
    listen.security.has_sasl() && (listen.security.has_tls() || listen.address.ip().is_loopback())
}

impl KafkaServer {
    /// Closes the remaining connections and waits for the listener's task to end.
    pub async fn close(mut self) {
        self.0.abort();
        // The task was aborted, so its error is expected.
        let _ = (&mut self.0).await;
    }
}

impl Drop for KafkaServer {
    fn drop(&mut self) {
        self.0.abort();
    }
}
