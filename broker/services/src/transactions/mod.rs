//! Hosts the transaction state machine on `__transaction_state`, writes its markers, and finds hanging transactions.

mod abandoned;
pub mod copied;
pub mod hanging;
mod hold;
mod markers;
mod monitor;
mod participants;
mod peer;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::try_join_all;
use quire_base::log_throttle::LogThrottle;
use quire_base::tasks::spawn;
use quire_base::threads;
use quire_cluster::cluster::ClusterView;
use quire_engine::coordination::Rejection;
use quire_engine::transaction::request::{
    Enlistment, Participant, Request, Response, TransactionDescription, TransactionFilter,
    TransactionalProducer,
};
use quire_engine::transaction::{TransactionError, TransactionMachine};
use quire_host::clock::SystemClock;
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::Stopping;
use quire_peers::coordinator::transactions::TransactionContext;
use quire_peers::coordinator::{CoordinatorLocation, Coordinators, Runners, topic};
use quire_peers::peers::{Peers, request_kind};
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{BrokerId, ErrorCode, TRANSACTIONS_TOPIC, TopicPartition};
use quire_shard::Partitions;
use quire_shard::error::{RequestError, Result};
use tokio::sync::{mpsc, watch};

use hanging::PartitionTransaction;
use markers::MarkerWriter;

/// This broker's part in transactions.
pub struct Transactions {
    runners: Arc<Runners<TransactionMachine>>,
    peers: Peers,
    local: MarkerWriter,
    /// The transactions that hang in the partitions and groups that this broker leads, as of the last check.
    pub hanging: watch::Sender<Vec<PartitionTransaction>>,
    /// For transactions that an operator aborts.
    pub abort_log: LogThrottle,
    /// For transactions that a topic with `sync=interval` refuses.
    pub sync_refusal_log: LogThrottle,
}

/// The transactions that this broker coordinates, for metrics.
#[derive(Debug)]
pub struct TransactionCounts {
    pub commits: u64,
    /// Includes the timeouts.
    pub aborts: u64,
    pub timeouts: u64,
    /// Open, or waiting for markers.
    pub open: usize,
}

impl Transactions {
    /// Starts the coordinators and the search for hanging transactions, which run until shutdown, and serves other brokers.
    pub fn start(
        cluster: &ClusterView,
        partitions: Partitions,
        groups: Coordinators,
        clock: SystemClock,
        stopping: Stopping,
    ) -> Arc<Transactions> {
        let (markers, requested) = mpsc::unbounded_channel();
        let context = Arc::new(TransactionContext::new(markers));
        let runners = Runners::new(Arc::new(cluster.metadata.clone()), cluster.broker, context);
        let abandoned = groups.abandoned_transactions();
        let local = MarkerWriter { partitions: partitions.clone(), groups, clock: clock.clone() };
        threads::spawn_task("transactions", runners.clone().supervise(clock, partitions, stopping.clone()));
        let (peers, (hanging, abort_log, sync_refusal_log)) = (cluster.peers.clone(), Default::default());
        let started = Arc::new(Transactions { runners, peers, local, hanging, abort_log, sync_refusal_log });
        threads::spawn_task("markers", started.clone().send_markers(requested, stopping.clone()));
        cluster.peers.register(request_kind!(Markers), started.clone(), peer::write_markers);
        cluster.peers.register(request_kind!(Enlist), started.clone(), peer::enlist);
        cluster.peers.register(request_kind!(Participants), started.clone(), participants::respond);
        cluster.peers.register(request_kind!(Abandon), started.clone(), abandoned::respond);
        spawn(started.clone().abort_abandoned(abandoned, stopping.clone()));
        spawn(started.clone().monitor_hanging(cluster.clone(), stopping));
        started
    }

    /// Returns the coordinator of a transactional id according to this broker's metadata.
    pub fn locate(&self, transactional_id: &str) -> Result<CoordinatorLocation> {
        self.runners.locate(transactional_id)
    }

    /// Sends a request to the id's coordinator on this broker. Fails if another broker coordinates the id.
    pub async fn send(&self, principal: &str, transactional_id: &str, request: Request) -> Result<Response> {
        let location = self.locate(transactional_id)?;
        if location.leader != self.runners.broker {
            let message = format!("broker {} coordinates the transactional id", location.leader);
            return Err(RequestError::new(ErrorCode::NotCoordinator, message));
        }
        Ok(self.runners.send_to(principal, location.partition, request).await?)
    }

    /// Adds or verifies participants at the coordinator, on whichever broker it runs.
    pub async fn enlist(
        &self,
        principal: &str,
        sender: TransactionalProducer,
        participants: Vec<Participant>,
        enlistment: Enlistment,
    ) -> Result<TransactionNumber> {
        match self.locate(&sender.transactional_id)?.leader {
            leader if leader == self.runners.broker => {
                self.enlist_here(principal, sender, participants, enlistment).await
            }
            leader => {
                let id = sender.transactional_id.clone();
                tokio::select! {
                    result = peer::forward_enlistment(&self.peers, leader, principal, sender, &participants, enlistment) => result,
                    // A broker that has died sends no response.
                    () = self.wait_for_move(&id, leader) => {
                        Err(RequestError::new(ErrorCode::NotCoordinator, "the transaction coordinator has moved"))
                    }
                }
            }
        }
    }

    async fn wait_for_move(&self, transactional_id: &str, from: BrokerId) {
        let mut images = self.runners.metadata.changes();
        while self.locate(transactional_id).is_ok_and(|location| location.leader == from) {
            if images.changed().await.is_err() {
                return;
            }
        }
    }

    /// Like [`Self::enlist`], but fails if another broker coordinates the id.
    pub async fn enlist_here(
        &self,
        principal: &str,
        sender: TransactionalProducer,
        participants: Vec<Participant>,
        enlistment: Enlistment,
    ) -> Result<TransactionNumber> {
        if enlistment == Enlistment::Add {
            check_reachable(&*self.runners.metadata, &participants).await?;
        }
        let id = sender.transactional_id.clone();
        match self.send(principal, &id, Request::Enlist { sender, participants, enlistment }).await? {
            Response::Enlisted(number) => Ok(number),
            _ => Err(unexpected_response()),
        }
    }

    /// Lists the transactional ids of all coordinators that this broker leads. Fails if one of them is not ready.
    pub async fn list(
        &self,
        principal: &str,
        filter: &TransactionFilter,
    ) -> Result<Vec<TransactionDescription>> {
        let image = self.runners.metadata.image();
        let Some(topic) = image.topic_named(TRANSACTIONS_TOPIC) else { return Ok(Vec::new()) };
        let led = topic.partitions.iter().filter(|partition| partition.leader == Some(self.runners.broker));
        let led: Vec<_> = led.map(|it| TopicPartition { topic: topic.id, partition: it.index }).collect();
        let list = |id| self.runners.send_to(principal, id, Request::List(filter.clone()));
        let responses = try_join_all(led.into_iter().map(list)).await.map_err(|error| match error {
            // The client has chosen no coordinator, so it can only retry.
            TransactionError::Rejected(_) => TransactionError::Rejected(Rejection::Loading),
            error => error,
        })?;
        let mut all = Vec::new();
        for response in responses {
            let Response::Transactions(listed) = response else { return Err(unexpected_response()) };
            all.extend(listed);
        }
        all.sort_unstable_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        Ok(all)
    }

    /// Reads the counts from memory, because a request would wait for a commit.
    pub async fn counts(&self) -> TransactionCounts {
        let open = self.runners.inspect_all(|_, coordinator| {
            coordinator.machine().records().values().filter(|it| !it.is_idle()).count()
        });
        let open = open.await.into_iter().sum();
        let context = &self.runners.context;
        let [commits, aborts, timeouts] =
            [&context.commits, &context.aborts, &context.timeouts].map(|it| it.load(Ordering::Relaxed));
        TransactionCounts { commits, aborts, timeouts, open }
    }
}

pub fn unexpected_response() -> RequestError {
    RequestError::new(ErrorCode::Internal, "the transaction coordinator sent an unexpected response")
}

/// Fails unless markers can reach the participants.
///
/// A partition must be in the metadata before this broker checks there that it is the coordinator. Every later coordinator then has
/// newer metadata, so a topic that it lacks was deleted.
async fn check_reachable(metadata: &dyn Metadata, participants: &[Participant]) -> Result<()> {
    let image = metadata.image();
    for participant in participants {
        match participant {
            Participant::Partition(id) if image.partition(*id).is_none() => {
                return Err(RequestError::unavailable(
                    "the transaction coordinator has no metadata for the partition yet",
                ));
            }
            Participant::Partition(_) => {}
            Participant::Group(_) => drop(topic::ensure_offsets_topic(metadata).await?),
        }
    }
    Ok(())
}
