//! One client, as its requests see it.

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

/// What the connections of one listener share.
pub(super) struct Listener {
    pub(super) listen: KafkaListen,
    pub(super) advertised: KafkaAddress,
    pub(super) tls: Option<TlsAcceptor>,
    /// Counts the passwords that are being checked on any listener, by the client's address.
    pub(super) plain_checks: Arc<Budget>,
    /// Memory for requests without records (bytes). Each listener has its own, so that its clients cannot delay those of another.
    pub(super) requests: Arc<Budget>,
    /// Memory for long answers that are being written (bytes).
    pub(super) answers: Arc<Budget>,
    /// Memory for long answers that wait for `answers` (bytes).
    pub(super) waiting_answers: Arc<Budget>,
    /// Keeps refused connections from flooding the log.
    pub(super) refusals: LogThrottle,
    /// By API key.
    pub(super) metrics: BTreeMap<i16, KafkaApiMetrics>,
    /// Holds the data directory.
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

/// One client's connection. Its requests start one after another, so none waits for a lock here.
pub(super) struct Client {
    pub(super) caller: Caller,
    pub(super) listener: Arc<Listener>,
    /// Its accounts in the listener's budgets of the same names.
    pub(super) requests: Account,
    pub(super) answers: Account,
    pub(super) waiting_answers: Account,
    /// Where it is.
    pub(super) address: SocketAddr,
    /// The name or address by which it reached this broker.
    pub(super) arrived_at: String,
    /// Whether another request waits for the current one to be answered.
    pub(super) hurry: Hurry,
    /// Notified when the client must ask another broker.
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

/// Tells a request that waits for records that another request waits for its answer.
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

    /// Returns once another request waits.
    pub(super) async fn wanted(&self) {
        let mut changed = std::pin::pin!(self.changed.notified());
        // Enabled before looking, so that a change in between is not missed.
        changed.as_mut().enable();
        if !self.is_on.load(Ordering::Acquire) {
            changed.await;
        }
    }
}
