//! Helps a point's records reach the archive: trims wait for their upload, and leaders replace missing objects.

use std::time::Duration;

use quire_engine::restore_point::Leaderships;
use quire_host::metadata_log::Metadata;
use quire_protocol::TopicPartition;
use quire_shard::error::{RequestError, Result};
use tokio::time::{timeout, timeout_at};

use super::RestorePoints;
use super::error::CallError;
use super::peer::PeerRequest;

impl RestorePoints {
    /// Gives a point that is under way some time to upload the records that a trim is about to delete.
    pub(crate) async fn wait_for_upload(&self, time_max: Duration) {
        let wait = async {
            let _turn = self.trim_turn.lock().await;
            let (_, controller) = self.cluster.metadata.quorum().leader?;
            self.call(controller, PeerRequest::AwaitUpload).await.ok()
        };
        // After a failure the trim goes on, and the controller takes another point if necessary.
        let _ = timeout(time_max, Box::pin(wait)).await;
    }

    /// Serves [`PeerRequest::AwaitUpload`] on the controller.
    pub(super) async fn wait_until_trims_allowed(&self) {
        let mut hold = self.trims_held_until.subscribe();
        let until = *hold.borrow_and_update();
        if let Some(until) = until {
            // Trims must also work while the bucket is away.
            let _ = timeout_at(until, hold.changed()).await;
        }
    }

    /// Asks leaders to upload these partitions' missing objects again.
    pub(crate) async fn request_checks(&self, leaders: Leaderships) -> Result<(), CallError> {
        self.call_leaders(leaders, PeerRequest::CheckObjects).await
    }

    /// Serves [`PeerRequest::CheckObjects`] on a leader.
    pub(super) fn check_objects(&self, partitions: Vec<TopicPartition>) -> Result<()> {
        self.uploader().ok_or_else(RequestError::shutting_down)?.check_objects(partitions);
        Ok(())
    }
}
