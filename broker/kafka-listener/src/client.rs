//! State of a Kafka listener and of each of its connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quire_base::budget::{Account, Budget};
use quire_base::log_throttle::LogThrottle;
use quire_engine::controller::image::KafkaAddress;
use quire_handlers::caller::Caller;
use quire_handlers::context::Context;
use quire_node::config::KafkaListen;
use quire_node::oauth::Issuer;
use quire_services::audit::Protocol;
use quire_services::metrics::KafkaApiMetrics;
use quire_storage::disk::Disk;
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

use super::fetch::session::SessionSlot;
use super::fetch::state::FetchState;
use super::produce::rejected_batches::RejectedBatches;
use super::share::session::{ConnectionSessions, ShareSessions};
use super::transactions::late_ends::TransactionEnds;

/// State shared by the connections of one listener.
pub(super) struct ListenerState {
    pub(super) listen: KafkaListen,
    pub(super) advertised: KafkaAddress,
    /// Verifies tokens, if the listener offers OAUTHBEARER.
    pub(super) issuer: Option<Arc<Issuer>>,
    /// Memory for requests without records (bytes). Each listener has its own, so that its clients cannot delay those of another.
    pub(super) requests: Arc<Budget>,
    /// Memory for long responses that are being written (bytes).
    pub(super) responses: Arc<Budget>,
    /// Memory for long responses that wait for `responses` (bytes).
    pub(super) waiting_responses: Arc<Budget>,
    /// Memory for the results of long Produce requests with many partitions, while they arrive (bytes).
    pub(super) produce_results: Arc<Budget>,
    /// Memory for fetch sessions (bytes).
    pub(super) fetch_sessions: Arc<Budget>,
    /// Memory for the partitions of running fetches (bytes).
    pub(super) fetch_reads: Arc<Budget>,
    pub(super) share_sessions: Arc<ShareSessions>,
    pub(super) transaction_ends: TransactionEnds,
    /// Keeps rejected connections from flooding the log.
    pub(super) rejections: LogThrottle,
    /// The request metrics of each Kafka API, by API key.
    pub(super) metrics: BTreeMap<i16, KafkaApiMetrics>,
    /// The file system of the data directory.
    pub(super) disk: Arc<dyn Disk>,
}

impl ListenerState {
    pub(super) fn log_rejection(&self, address: SocketAddr, why: &str) {
        let listener = &self.listen.name;
        match self.rejections.try_log() {
            Some(not_logged) => {
                tracing::warn!(%address, listener, why, not_logged, "closed a Kafka connection")
            }
            None => tracing::debug!(%address, listener, why, "closed a Kafka connection"),
        }
    }
}

/// One client connection. Its requests start one after another, so the locks here are never contended.
pub(super) struct Client {
    pub(super) caller: Caller,
    pub(super) listener: Arc<ListenerState>,
    /// The connection's accounts in the listener's budgets of the same names.
    pub(super) requests: Account,
    pub(super) responses: Account,
    pub(super) waiting_responses: Account,
    pub(super) fetch_reads: Account,
    pub(super) address: SocketAddr,
    /// When the client logged in.
    pub(super) connected_at: Instant,
    /// The host name or address that the client connected to.
    pub(super) arrived_at: String,
    /// Set while another request is queued behind the current one.
    pub(super) fetch_interrupt: FetchInterrupt,
    /// Notified when the client must switch to another broker.
    pub(super) close_soon: Notify,
    pub(super) fetch_state: Mutex<FetchState>,
    pub(super) fetch_session: Mutex<SessionSlot>,
    pub(super) share_sessions: ConnectionSessions,
    /// The lock must not be async: a pending response can yield while it has tokio's, and is not polled while the next request starts.
    pub(super) rejected_batches: std::sync::Mutex<RejectedBatches>,
}

impl Client {
    pub(super) fn new(
        context: Arc<Context>,
        listener: Arc<ListenerState>,
        principal: String,
        address: SocketAddr,
        arrived_at: String,
    ) -> Client {
        let caller = Caller::new(context, principal, address.ip(), Protocol::Kafka);
        Client {
            requests: listener.requests.open_account(&caller.principal),
            responses: listener.responses.open_account(&caller.principal),
            waiting_responses: listener.waiting_responses.open_account(&caller.principal),
            fetch_reads: listener.fetch_reads.open_account(&caller.principal),
            fetch_session: Mutex::new(SessionSlot::new(
                listener.fetch_sessions.open_account(&caller.principal),
            )),
            share_sessions: ConnectionSessions::new(&listener.share_sessions),
            caller,
            listener,
            address,
            connected_at: Instant::now(),
            arrived_at,
            fetch_interrupt: FetchInterrupt::default(),
            close_soon: Notify::new(),
            fetch_state: Mutex::default(),
            rejected_batches: Default::default(),
        }
    }
}

/// Ends a long-polling fetch early when another request is queued behind it.
#[derive(Debug, Default)]
pub(super) struct FetchInterrupt {
    is_on: AtomicBool,
    changed: Notify,
}

impl FetchInterrupt {
    pub(super) fn set(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Release);
        if is_on {
            self.changed.notify_waiters();
        }
    }

    /// Waits until another request is queued.
    pub(super) async fn wait_until_set(&self) {
        let mut changed = std::pin::pin!(self.changed.notified());
        // Enable before checking the flag, so that a change in between is not missed.
        changed.as_mut().enable();
        if !self.is_on.load(Ordering::Acquire) {
            changed.await;
        }
    }
}
