//! The memory for frames that have arrived from leaders and are not appended yet.
//!
//! Credit alone does not bound it, because a leader sends a whole batch for any credit, in every partition at once. So a stream takes
//! memory before it reads frames. While it waits, QUIC's flow control stops the leader. The memory always returns, because no append
//! waits for a stream, and no stream can use up another's window (`peers/lane.rs`).

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The budget that all replicate streams of a follower share.
#[derive(Clone)]
pub(super) struct FrameMemory {
    free: Arc<Semaphore>,
    capacity: usize,
}

/// The memory for one message.
pub(super) struct FramePermit(OwnedSemaphorePermit);

struct Received {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl FrameMemory {
    pub(super) fn new(capacity: usize) -> FrameMemory {
        FrameMemory { free: Arc::new(Semaphore::new(capacity)), capacity }
    }

    /// Waits for memory, in order of arrival. A message that is larger than the budget takes all of it.
    pub(super) async fn reserve(&self, bytes: u32) -> FramePermit {
        let bytes = self.capacity.min(bytes as usize) as u32;
        FramePermit(
            Arc::clone(&self.free).acquire_many_owned(bytes).await.expect("the semaphore is never closed"),
        )
    }
}

impl FramePermit {
    /// Returns the same bytes. The memory returns when their last slice is dropped.
    pub(super) fn attach_to(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Received { bytes, _permit: self.0 })
    }
}

impl AsRef<[u8]> for Received {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn memory_returns_with_the_last_frame_of_a_message() {
        let memory = FrameMemory::new(10);
        let permit = memory.reserve(8).now_or_never().expect("it is free");
        let mut second = permit.attach_to(Bytes::from_static(b"one two "));
        drop(second.split_to(4));
        assert!(memory.reserve(3).now_or_never().is_none());

        drop(second);
        assert!(
            memory.reserve(1000).now_or_never().is_some(),
            "a batch that exceeds the budget passes alone"
        );
    }
}
