//! Runs the transaction state machine on `__transaction_state`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quire_base::log_throttle::LogThrottle;
use quire_engine::coordination::Now;
use quire_engine::transaction::record::EndCause;
use quire_engine::transaction::request::{Markers, Request};
use quire_engine::transaction::{Notice, TransactionMachine, TransactionSettings};
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{TRANSACTIONS_TOPIC, limits};
use tokio::sync::mpsc;

use super::HostedCoordinator;

/// Shared by the transaction coordinators of this broker.
pub struct TransactionContext {
    /// Unbounded, because each transaction has one round of markers at a time, and the receiver never waits.
    markers: mpsc::UnboundedSender<Markers>,
    pub commits: AtomicU64,
    pub aborts: AtomicU64,
    pub timeouts: AtomicU64,
    eviction_log: LogThrottle,
    timeout_log: LogThrottle,
}

impl TransactionContext {
    pub fn new(markers: mpsc::UnboundedSender<Markers>) -> TransactionContext {
        let (commits, aborts, timeouts, eviction_log, timeout_log) = Default::default();
        TransactionContext { markers, commits, aborts, timeouts, eviction_log, timeout_log }
    }
}

impl HostedCoordinator for TransactionMachine {
    type Context = Arc<TransactionContext>;

    const TOPIC: &'static str = TRANSACTIONS_TOPIC;
    const ENTITY_NAME: &'static str = "transaction";

    fn create(_: &Arc<TransactionContext>) -> TransactionMachine {
        TransactionMachine::new(TransactionSettings::default())
    }

    fn timeout(_: &Request) -> Duration {
        limits::GROUP_RESPONSE_TIME_MAX
    }

    fn is_read(request: &Request) -> bool {
        matches!(request, Request::Describe { .. } | Request::List(_))
    }

    /// Results of markers and releases take no slot, because the requests that hold the slots wait for them.
    fn queue_slots(request: &Request) -> Option<usize> {
        (!matches!(request, Request::MarkerResult { .. } | Request::ReleaseCommits(_))).then_some(1)
    }

    fn on_notice(context: &Arc<TransactionContext>, _: Now, notice: Notice) {
        match notice {
            // The receiver is gone only during a shutdown.
            Notice::WriteMarkers(markers) => drop(context.markers.send(markers)),
            Notice::Decided { transactional_id, end } => {
                let counter = match end.outcome {
                    TransactionOutcome::Commit => &context.commits,
                    TransactionOutcome::Abort => &context.aborts,
                };
                counter.fetch_add(1, Ordering::Relaxed);
                if end.cause == EndCause::Timeout {
                    context.timeouts.fetch_add(1, Ordering::Relaxed);
                    if let Some(not_logged) = context.timeout_log.try_log() {
                        tracing::warn!(
                            transactional_id = %transactional_id.escape_debug(), producer = %end.producer.id, not_logged,
                            "a transaction timed out and was aborted; a Kafka client may report its producer as fenced"
                        );
                    }
                }
            }
            Notice::Evicted { transactional_id, principal } => {
                if let Some(not_logged) = context.eviction_log.try_log() {
                    tracing::warn!(
                        transactional_id = %transactional_id.escape_debug(), %principal, not_logged,
                        "a transactional id was removed: its coordinator keeps no more ids of this user, and this one was unused \
                         for longest"
                    );
                }
            }
        }
    }
}
