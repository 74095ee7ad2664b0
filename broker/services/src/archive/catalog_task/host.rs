//! Gives the catalog's writer this broker's bucket, metadata and clock.

use std::sync::Arc;
use std::time::Duration;

use quire_archive::Bucket;
use quire_engine::controller::{Image, Request};
use quire_host::catalog_writer::{CatalogError, CatalogHost};
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_protocol::Timestamp;

use crate::archive::Archive;

impl CatalogHost for Archive {
    fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    fn bucket(&self) -> Result<&dyn Bucket, CatalogError> {
        Ok(&**Archive::bucket(self).map_err(|error| CatalogError::NoBucket(error.message.into()))?)
    }

    fn metadata(&self) -> (u64, Arc<Image>) {
        // The image is published before its position.
        (self.cluster.metadata.quorum().applied, self.cluster.metadata.image())
    }

    fn now(&self) -> Timestamp {
        self.clock.now().timestamp
    }

    fn restore_window(&self) -> Option<Duration> {
        self.clock.now().is_trusted.then_some(self.restore_window)
    }

    async fn confirm_controller(&self, term: u64) -> Result<(), CatalogError> {
        self.restore_points.confirm_controller(term).await.map_err(|_| CatalogError::Unconfirmed)
    }

    async fn propose(&self, request: Request) -> Result<(), CatalogError> {
        self.cluster.metadata.propose(request).await.map(drop).map_err(CatalogError::Propose)
    }
}
