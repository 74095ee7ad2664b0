//! The requests that transaction coordinators send to other brokers. `cluster/` carries them.

use futures_util::future::BoxFuture;
use quire_engine::transaction::request::{Enlistment, Participant, TransactionalProducer};
use quire_protocol::BrokerId;
use quire_protocol::batch::Marker;
use quire_protocol::transaction::TransactionNumber;

use crate::error::Result;

pub(crate) trait TransactionPeers: Send + Sync {
    /// Has another broker write markers, and returns for each whether it is committed.
    fn send_markers(&self, to: BrokerId, markers: Vec<(Marker, Participant)>) -> BoxFuture<'_, Vec<bool>>;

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
