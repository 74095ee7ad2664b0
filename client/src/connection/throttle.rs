//! A connection's state under a produce quota, from the broker's `Throttled` messages.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use quire_protocol::sync::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The end of the latest hold that a broker has reported. Timeouts count from there.
#[derive(Debug, Default)]
pub(crate) struct HeldUntil(Mutex<Option<Instant>>);

/// Limits the unacknowledged bytes of a connection's throttled streams. The broker leaves those unread, and they must not fill the
/// connection's flow-control window, which heartbeats and commits need too.
#[derive(Debug, Default)]
pub(crate) struct InFlightLimit(OnceLock<(Arc<Semaphore>, u32)>);

impl HeldUntil {
    pub(crate) fn get(&self) -> Option<Instant> {
        *lock(&self.0)
    }

    pub(crate) fn extend(&self, until: Instant) {
        let mut known = lock(&self.0);
        *known = (*known).max(Some(until));
    }
}

impl InFlightLimit {
    /// Returns a future that waits in line for room for a batch. A batch beyond the limit travels alone. A broker reports the same
    /// `bytes_max` on all streams of a connection.
    pub(crate) fn reserve(
        &self,
        bytes: usize,
        bytes_max: u32,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + Send + use<> {
        let (room, bytes_max) =
            self.0.get_or_init(|| (Arc::new(Semaphore::new(bytes_max as usize)), bytes_max));
        let reserved = Arc::clone(room).acquire_many_owned(bytes.min(*bytes_max as usize) as u32);
        async { reserved.await.ok() }
    }
}
