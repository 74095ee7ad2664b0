//! Takes restore points, for the archive and for standbys.
//!
//! `steps` runs the steps on all brokers, and `served` takes one whenever a standby asks. `uploads` has the archive's other two
//! requests, and `peer` encodes and routes them and the steps.

mod error;
mod peer;
mod served;
mod steps;
mod uploads;

use std::sync::{Arc, Mutex, OnceLock, Weak};

use quire_cluster::cluster::ClusterView;
use quire_host::clock::SystemClock;
use quire_peers::coordinator::Coordinators;
use quire_peers::peers::{failure, request_kind};
use quire_protocol::{Offset, TopicPartition};
use quire_shard::Partitions;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::transactions::Transactions;
pub use error::UnconfirmedController;

/// This broker's part in points.
pub struct RestorePoints {
    cluster: ClusterView,
    partitions: Partitions,
    coordinators: Coordinators,
    transactions: Arc<Transactions>,
    clock: SystemClock,
    /// Held during a point, because a second one would end the first one's holds and replace its notes.
    turn: tokio::sync::Mutex<()>,
    notes: Mutex<Option<steps::Notes>>,
    served: served::ServedPoints,
    /// Set while this controller's point for the archive is being taken or uploaded.
    pub(crate) trims_held_until: watch::Sender<Option<Instant>>,
    /// One trim at a time waits at the controller, because markers use the same connection.
    trim_turn: tokio::sync::Mutex<()>,
    uploader: OnceLock<Weak<dyn Uploader>>,
}

/// The recipient of a point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Archive,
    Standby,
}

/// The archive's uploads on this broker.
pub(crate) trait Uploader: Send + Sync {
    /// Uploads a partition up to the end of a point.
    fn flush(&self, partition: TopicPartition, end: Offset);
    /// Uploads these partitions' missing objects again.
    fn check_objects(&self, partitions: Vec<TopicPartition>);
}

impl RestorePoints {
    pub fn start(
        cluster: &ClusterView,
        partitions: Partitions,
        coordinators: Coordinators,
        transactions: Arc<Transactions>,
        clock: SystemClock,
    ) -> Arc<RestorePoints> {
        let points = Arc::new(RestorePoints {
            cluster: cluster.clone(),
            partitions,
            coordinators,
            transactions,
            clock,
            turn: Default::default(),
            notes: Mutex::default(),
            served: Default::default(),
            trims_held_until: Default::default(),
            trim_turn: Default::default(),
            uploader: OnceLock::new(),
        });
        cluster.peers.register(request_kind!(Cut), points.clone(), peer::respond);
        cluster.peers.register(request_kind!(SourcePoint), points.clone(), |points, _, request| async move {
            served::respond(points, request).await.unwrap_or_else(|error| failure(error.code, error.message))
        });
        points
    }

    pub(crate) fn set_uploader(&self, uploader: Weak<dyn Uploader>) {
        self.uploader.get_or_init(|| uploader);
    }

    /// Fails unless this broker is still the controller of `term`. Its image then has every change from before the call.
    pub(crate) async fn confirm_controller(&self, term: u64) -> Result<(), UnconfirmedController> {
        let is_confirmed = self.cluster.metadata.confirm_leadership(term).await;
        if is_confirmed { Ok(()) } else { Err(UnconfirmedController) }
    }

    fn uploader(&self) -> Option<Arc<dyn Uploader>> {
        self.uploader.get()?.upgrade()
    }
}
