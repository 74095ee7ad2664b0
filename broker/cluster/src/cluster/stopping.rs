//! Controlled shutdown: hands over leaderships and the controller role, then closes the metadata log.

use quire_engine::controller::Request;
use quire_engine::controller::partitions::handover;
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::StopBudget;
use quire_shard::Router;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, await_task};

impl Cluster {
    /// Moves leaderships to other brokers, as far as the time budget allows.
    pub async fn drain(&self, budget: StopBudget, router: &Router) {
        let is_alone = self.metadata.image().brokers().filter(|broker| broker.is_active()).count() < 2;
        if is_alone || self.view.is_removed() || self.metadata.quorum().has_failed {
            return;
        }
        tokio::select! {
            () = self.heartbeat.drain() => {}
            () = sleep(budget.handover_time_left()) => tracing::warn!("some leaderships were not handed over in time"),
            () = self.wait_for_controller_loss() => return tracing::warn!("leaderships stay here: no controller answers"),
        }
        let Some(epoch) = *self.registration.epoch.borrow() else { return };
        // Leave every ISR, or commits would wait for this broker until its session expires.
        let goodbye = Request::FenceBroker { broker: self.view.broker, epoch };
        // That also ends the leaderships that the drain has left here, and the controller does not announce it.
        let leaving =
            handover::leaving_partitions(&self.metadata.image(), &goodbye).remove(&self.view.broker);
        if let Some(leaving) = leaving {
            let _ = timeout(budget.closing_message_timeout(), router.announce_handover(None, leaving)).await;
        }

        match timeout(budget.closing_message_timeout(), self.metadata.propose(goodbye)).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::info!(%error, "the controller rejected the notice of this shutdown"),
            Err(_) => tracing::info!("the controller did not answer the notice of this shutdown in time"),
        }
    }

    /// Closes the metadata log, the connections to other brokers and their socket. Returns whether the log was closed cleanly.
    pub async fn close(self, budget: StopBudget) -> bool {
        let Cluster { metadata, peers, tasks, peers_guard, control, .. } = self;
        tasks.iter().for_each(JoinHandle::abort);
        let closing = control.handle().spawn(async move {
            metadata.resign(budget.closing_message_timeout()).await;
            metadata.close().await
        });
        let closed = await_task(closing).await;
        if let Err(error) = &closed {
            tracing::warn!(%error, "the metadata log was not closed cleanly and is recovered at the next start");
        }
        let _ = timeout(budget.closing_message_timeout(), peers.close()).await;
        drop((peers_guard, control));
        closed.is_ok()
    }

    /// Returns once the session has been expired for two election timeouts.
    async fn wait_for_controller_loss(&self) {
        let election = self.metadata.timing().election_max;
        let has_session = self.watch_session();
        let mut last_seen = Instant::now();
        while last_seen.elapsed() < 2 * election {
            sleep(election / 4).await;
            if *has_session.borrow() {
                last_seen = Instant::now();
            }
        }
    }
}
