//! Refuses the hello of a broker whose release is too old. Without a connection, that broker casts no vote and copies no record.

use std::collections::BTreeSet;
use std::sync::Mutex;

use quire_protocol::BrokerId;
use quire_protocol::release::{self, OLDEST_SUPPORTED};
use quire_protocol::sync::lock;

/// A broker runs a release that cannot be in one cluster with this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "broker {0} runs a release before {OLDEST_SUPPORTED}, which cannot be in one cluster with {own}: stop all brokers of such \
     releases, and then start them with {own}",
    own = env!("CARGO_PKG_VERSION")
)]
pub struct OldBroker(pub BrokerId);

/// The brokers whose last hello was refused.
#[derive(Default)]
pub(super) struct OldBrokers(Mutex<BTreeSet<BrokerId>>);

impl OldBrokers {
    /// Checks the version in a hello request or response. Logs only the first of a broker's consecutive refusals.
    pub(super) fn check(&self, broker: BrokerId, version: &str) -> Result<(), OldBroker> {
        if !release::is_too_old(version) {
            lock(&self.0).remove(&broker);
            return Ok(());
        }
        if lock(&self.0).insert(broker) {
            tracing::warn!("{}", OldBroker(broker));
        }
        Err(OldBroker(broker))
    }

    pub(super) fn first(&self) -> Option<OldBroker> {
        lock(&self.0).first().copied().map(OldBroker)
    }
}
