//! The requests that transaction coordinators send to other brokers. `cluster/` carries them.

use futures_util::future::BoxFuture;
use quire_engine::transaction::request::{Enlistment, MarkerOutcome, Participant, TransactionalProducer};
use quire_protocol::BrokerId;
use quire_protocol::batch::Marker;
use quire_protocol::transaction::TransactionNumber;

use crate::error::Result;

pub(crate) trait TransactionPeers: Send + Sync {
    /// Has another broker write markers, and returns the outcome of each.
    fn send_markers(
        &self,
        to: BrokerId,
        markers: Vec<(Marker, Participant)>,
    ) -> BoxFuture<'_, Vec<MarkerOutcome>>;

    /// Adds or verifies participants at a coordinator on another broker.
    fn forward_enlistment(
        &self,
        to: BrokerId,
        principal: &str,
        sender: TransactionalProducer,
        participants: &[Participant],
        enlistment: Enlistment,
    ) -> BoxFuture<'_, Result<TransactionNumber>>;
}
