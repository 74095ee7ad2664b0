//! Lets the program and the heartbeat thread share one connection to a broker if a quota refuses the second.

use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use quire_protocol::sync::lock;
use tokio::runtime::Handle;

use super::{BrokerLink, Brokers, Connection};
use crate::config::Address;
use crate::error::Error;
use crate::telemetry::warning_limit::WarningLimit;

/// The other connections of the same client.
#[derive(Debug)]
pub(super) enum Lender {
    Program(ProgramConnections),
    /// Empty until the heartbeat thread starts.
    HeartbeatThread(Mutex<Weak<Brokers>>),
}

/// The connections of the program's runtime.
#[derive(Debug)]
pub(super) struct ProgramConnections {
    brokers: Weak<Brokers>,
    runtime: Handle,
    warnings: WarningLimit,
}

impl Lender {
    /// Returns whether the borrowing links are those of the heartbeat thread.
    pub(super) fn lends_to_heartbeats(&self) -> bool {
        matches!(self, Lender::Program(_))
    }

    /// Returns a connection to the broker that has refused `link`, or else fails with `refusal`.
    pub(super) async fn borrow(&self, link: &BrokerLink, refusal: Error) -> Result<Arc<Connection>, Error> {
        match self {
            Lender::Program(program) => program.borrow(&link.address, refusal).await,
            // Only an open connection is taken, because the thread's link may be waiting for this link.
            Lender::HeartbeatThread(brokers) => {
                let brokers = lock(brokers).upgrade();
                brokers.and_then(|brokers| open_connection_like(&brokers, link)).ok_or(refusal)
            }
        }
    }
}

impl ProgramConnections {
    pub(super) fn new(brokers: &Arc<Brokers>, runtime: Handle) -> ProgramConnections {
        ProgramConnections { brokers: Arc::downgrade(brokers), runtime, warnings: WarningLimit::default() }
    }

    /// Returns the program's connection to this address. Fails with `refusal` if the program's client or runtime has ended.
    async fn borrow(&self, address: &Address, refusal: Error) -> Result<Arc<Connection>, Error> {
        let Some(brokers) = self.brokers.upgrade() else { return Err(refusal) };
        let link = brokers.find_or_add_link(address.clone());
        let Ok(connected) = self.runtime.spawn(async move { link.connection().await }).await else {
            return Err(refusal);
        };

        if connected.is_ok() && self.warnings.allow(Instant::now()).is_some() {
            tracing::warn!(
                "heartbeats share the program's connection, so work that blocks its runtime can delay them: {refusal}"
            );
        }
        connected
    }
}

/// Returns an open connection to the broker of `link`. The profile and the cluster can have different addresses for that broker.
fn open_connection_like(brokers: &Brokers, link: &BrokerLink) -> Option<Arc<Connection>> {
    let links: Vec<_> = lock(&brokers.links).values().cloned().collect();
    links.iter().find_map(|other| {
        let connection = other.open_connection()?;
        let broker = connection.broker_id();
        let is_advertised = lock(&brokers.addresses).get(&broker) == Some(&link.address);
        (other.address == link.address || is_advertised || link.is_to_broker(broker)).then_some(connection)
    })
}
