//! State of a Kafka listener and of each of its connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quire_engine::controller::image::KafkaAddress;
use quire_storage::disk::Disk;
use tokio::sync::{Mutex, Notify};
use tokio_rustls::TlsAcceptor;

use super::fetch::interest::Interest;
use super::produce::first_batches::FirstBatches;
use crate::budget::{Account, Budget};
use crate::config::KafkaListen;
use crate::handlers::caller::Caller;
use crate::handlers::context::Context;
use crate::log_throttle::LogThrottle;
use crate::metrics::KafkaApiMetrics;

/// State shared by the connections of one listener.
pub(super) struct Listener {
    pub(super) listen: KafkaListen,
    pub(super) advertised: KafkaAddress,
    pub(super) tls: Option<TlsAcceptor>,
    /// Limits concurrent PLAIN password checks across all listeners, by client address.
    pub(super) plain_checks: Arc<Budget>,
    /// Memory for requests without records (bytes). Each listener has its own, so that its clients cannot delay those of another.
    pub(super) requests: Arc<Budget>,
    /// Memory for long responses that are being written (bytes).
    pub(super) answers: Arc<Budget>,
    /// Memory for long responses that wait for `answers` (bytes).
    pub(super) waiting_answers: Arc<Budget>,
    /// Keeps rejected connections from flooding the log.
    pub(super) refusals: LogThrottle,
    /// By API key.
    pub(super) metrics: BTreeMap<i16, KafkaApiMetrics>,
    /// The file system of the data directory.
    pub(super) disk: Arc<dyn Disk>,
}

impl Listener {
    pub(super) fn log_refusal(&self, address: SocketAddr, why: &str) {
        let listener = &self.listen.name;
        match self.refusals.admit() {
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
    pub(super) listener: Arc<Listener>,
    /// The connection's accounts in the listener's budgets of the same names.
    pub(super) requests: Account,
    pub(super) answers: Account,
    pub(super) waiting_answers: Account,
    pub(super) address: SocketAddr,
    /// The host name or address that the client connected to.
    pub(super) arrived_at: String,
    /// Set while another request is queued behind the current one.
    pub(super) hurry: Hurry,
    /// Notified when the client must switch to another broker.
    pub(super) must_leave: Notify,
    pub(super) interest: Mutex<Interest>,
    pub(super) first_batches: Mutex<FirstBatches>,
}

impl Client {
    pub(super) fn new(
        context: Arc<Context>,
        listener: Arc<Listener>,
        principal: String,
        address: SocketAddr,
        arrived_at: String,
    ) -> Client {
        let caller = Caller::new(context, principal, address.ip());
        Client {
            requests: listener.requests.account(&caller.principal),
            answers: listener.answers.account(&caller.principal),
            waiting_answers: listener.waiting_answers.account(&caller.principal),
            caller,
            listener,
            address,
            arrived_at,
            hurry: Hurry::default(),
            must_leave: Notify::new(),
            interest: Mutex::default(),
            first_batches: Mutex::default(),
        }
    }
}

/// Ends a long-polling fetch early when another request is queued behind it.
#[derive(Debug, Default)]
pub(super) struct Hurry {
    is_on: AtomicBool,
    changed: Notify,
}

impl Hurry {
    pub(super) fn set(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Release);
        if is_on {
            self.changed.notify_waiters();
        }
    }

    /// Waits until another request is queued.
    pub(super) async fn wanted(&self) {
        let mut changed = std::pin::pin!(self.changed.notified());
        // Enable before checking the flag, so that a change in between is not missed.
        changed.as_mut().enable();
        if !self.is_on.load(Ordering::Acquire) {
            changed.await;
        }
    }
}
