//! Looks up whether this broker's coordinators will end transactions that are open in partitions and groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quire_engine::coordination::Coordinator;
use quire_engine::transaction::TransactionMachine;
use quire_engine::transaction::request::Participant;
use quire_protocol::{PartitionIndex, ProducerId};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::queue::Message;
use super::{METRICS_TIMEOUT, TransactionCoordinators};

/// The result of a lookup at some of the coordinators.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct FoundParticipants {
    /// The partitions of `__transaction_state` whose coordinators have responded.
    pub(crate) coordinators: BTreeSet<PartitionIndex>,
    /// The producers and participants for which one of them will write a marker.
    pub(crate) found: BTreeSet<(ProducerId, Participant)>,
}

impl TransactionCoordinators {
    /// Asks the active coordinators of this broker. It reads their memory, because a request would append a record to each.
    pub(crate) async fn find_participants(
        &self,
        wanted: BTreeSet<(ProducerId, Participant)>,
    ) -> FoundParticipants {
        let (wanted, mut replies) = (Arc::new(wanted), Vec::new());
        for (id, queue) in self.runners.lock_queues().iter() {
            let (wanted, index, (sender, reply)) = (Arc::clone(&wanted), id.partition, oneshot::channel());
            let inspect = move |coordinator: &Coordinator<TransactionMachine>| {
                let _ = sender.send((index, coordinator.machine().find_participants(&wanted)));
            };
            if queue.messages.try_send(Message::Inspect(Box::new(inspect))).is_ok() {
                replies.push(timeout(METRICS_TIMEOUT, reply));
            }
        }
        let mut all = FoundParticipants::default();
        for (index, found) in join_all(replies).await.into_iter().filter_map(|it| it.ok()?.ok()) {
            all.coordinators.insert(index);
            all.found.extend(found);
        }
        all
    }
}
