//! Lets the heartbeat thread use the program's connection to a broker if a quota refuses it one of its own.

use std::sync::{Arc, Weak};
use std::time::Instant;

use tokio::runtime::Handle;

use super::{Brokers, Connection};
use crate::config::Address;
use crate::error::Error;
use crate::warning_limit::WarningLimit;

/// The connections of the program's runtime.
#[derive(Debug)]
pub(super) struct ProgramConnections {
    brokers: Weak<Brokers>,
    runtime: Handle,
    warnings: WarningLimit,
}

impl ProgramConnections {
    pub(super) fn new(brokers: &Arc<Brokers>, runtime: Handle) -> ProgramConnections {
        ProgramConnections { brokers: Arc::downgrade(brokers), runtime, warnings: WarningLimit::default() }
    }

    /// Returns the program's connection to this address. Fails with `refusal` if the program's client or runtime has ended.
    pub(super) async fn borrow(&self, address: &Address, refusal: Error) -> Result<Arc<Connection>, Error> {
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
