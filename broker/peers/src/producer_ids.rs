//! Assigns producer ids from blocks that the controller allocates, so that ids are unique in the cluster. The
//! rest of a block is lost when the broker stops; there are enough ids.

use std::ops::Range;
use std::sync::Arc;

use quire_engine::controller::topics::restore::PRODUCER_IDS_SKIPPED;
use quire_engine::controller::{Request, Response};
use quire_host::metadata_log::Metadata;
use quire_protocol::{BrokerId, ErrorCode, ProducerId};
use quire_shard::error::RequestError;
use tokio::sync::Mutex;

pub struct ProducerIds {
    metadata: Arc<dyn Metadata>,
    broker: BrokerId,
    /// The unused ids. Locked while a block is requested, so that a burst of producers requests only one.
    block: Mutex<Range<u64>>,
}

impl ProducerIds {
    pub fn new(metadata: Arc<dyn Metadata>, broker: BrokerId) -> Arc<ProducerIds> {
        Arc::new(ProducerIds { metadata, broker, block: Mutex::default() })
    }

    /// Returns an unused id. Fails if the block is exhausted and the controller allocates no other.
    pub async fn allocate(&self) -> Result<ProducerId, RequestError> {
        let metadata = &self.metadata;
        let broker = self.broker;
        let mut block = self.block.lock().await;
        // The first mirror and a restore make the cluster leave the ids that another cluster uses.
        if metadata.image().next_producer_id().saturating_sub(block.start) >= PRODUCER_IDS_SKIPPED {
            *block = 0..0;
        }
        if let Some(id) = block.next() {
            return Ok(ProducerId(id));
        }
        let epoch = metadata.image().broker(broker).map(|broker| broker.epoch);
        let Some(epoch) = epoch else {
            let message = "the broker is not registered yet, and gives no ids to producers";
            return Err(RequestError::new(ErrorCode::Unavailable, message));
        };
        match metadata.propose(Request::AllocateProducerIds { broker, epoch }).await? {
            Response::ProducerIds { first, count } => *block = first..first.saturating_add(count),
            other => {
                tracing::error!(?other, "a request for producer ids was answered with something else");
            }
        }
        block.next().map(ProducerId).ok_or_else(|| {
            RequestError::new(ErrorCode::Internal, "the controller handed out a block without producer ids")
        })
    }
}

#[cfg(test)]
mod tests {
    use quire_engine::controller::Record;
    use quire_shard::testing::SharedMetadata;

    use super::*;

    #[tokio::test]
    async fn a_restore_ends_the_current_block() {
        let metadata = SharedMetadata::with_current_broker();
        let ids = ProducerIds::new(metadata.clone(), BrokerId(0));
        assert_eq!(ids.allocate().await, Ok(ProducerId(1)));
        let lost = Record::ProducerIdsAllocated { broker: BrokerId(0), next: 5000 };
        metadata.propose(Request::Restore(vec![lost])).await.expect("it is accepted");
        assert_eq!(ids.allocate().await, Ok(ProducerId(5000 + PRODUCER_IDS_SKIPPED)));
    }

    #[tokio::test]
    async fn first_mirror_ends_the_current_block() {
        let metadata = SharedMetadata::with_current_broker();
        let ids = ProducerIds::new(metadata.clone(), BrokerId(0));
        let next = async || ids.allocate().await.expect("an id").0;
        assert_eq!(next().await, 1);
        metadata.start_mirror("t", 1);
        let first = metadata.image().next_producer_id();
        assert_eq!([next().await, next().await], [first, first + 1]);
    }
}
