//! Aborts the open transaction of a group member that was removed as dead, so that nothing waits for the transaction's timeout.
//!
//! Each abort is tried once. If it fails, the timeout ends the transaction.

use std::sync::Arc;

use quire_base::tasks::spawn;
use quire_engine::transaction::request::{Request, TransactionalProducer};
use quire_node::shutdown::Stopping;
use quire_peers::peers::failure;
use quire_protocol::rpc::peer::{AbandonRequest, AbandonResponse, request, response};
use quire_protocol::{BrokerId, limits};
use quire_shard::error::{RequestError, Result};
use tokio::sync::mpsc;

use super::Transactions;
use super::peer::{decode_producer, malformed};

impl Transactions {
    /// Passes the transactions that this broker's group coordinators report to their own coordinators, until shutdown.
    pub(super) async fn abort_abandoned(
        self: Arc<Self>,
        mut abandoned: mpsc::UnboundedReceiver<TransactionalProducer>,
        mut stopping: Stopping,
    ) {
        loop {
            let sender = tokio::select! {
                Some(sender) = abandoned.recv() => sender,
                () = stopping.wait_for_stop() => return,
            };
            let own = Arc::clone(&self);
            spawn(async move {
                let id = Arc::clone(&sender.transactional_id);
                if let Err(error) = own.abandon(sender).await {
                    tracing::info!(
                        transactional_id = %id.escape_debug(), %error,
                        "the transaction of a dead group member was not aborted, and waits for its timeout"
                    );
                }
            });
        }
    }

    async fn abandon(&self, sender: TransactionalProducer) -> Result<()> {
        let leader = self.locate(&sender.transactional_id)?.leader;
        if leader == self.runners.broker {
            return self.abandon_here(sender).await;
        }

        let request = request::Body::Abandon(AbandonRequest {
            transactional_id: sender.transactional_id.to_string(),
            producer_id: sender.producer.id.0,
            producer_epoch: sender.producer.epoch.0.into(),
        });
        let response = self.peers.call_for_clients(leader, request, limits::GROUP_RESPONSE_TIME_MAX).await;
        response.map(drop).map_err(|error| RequestError::unavailable(&error.to_string()))
    }

    async fn abandon_here(&self, sender: TransactionalProducer) -> Result<()> {
        let id = Arc::clone(&sender.transactional_id);
        // No user has an empty name, so the request does not wait behind a user's share of the queue.
        self.send("", &id, Request::Abandon(sender)).await.map(drop)
    }
}

/// Serves the request of another broker's group coordinator.
pub(super) async fn respond(own: Arc<Transactions>, _: BrokerId, request: AbandonRequest) -> response::Body {
    let Some(producer) = decode_producer(request.producer_id, request.producer_epoch) else {
        return malformed();
    };
    let sender = TransactionalProducer { transactional_id: request.transactional_id.into(), producer };
    match own.abandon_here(sender).await {
        Ok(()) => response::Body::Abandon(AbandonResponse {}),
        Err(error) => failure(error.code, error.message),
    }
}
