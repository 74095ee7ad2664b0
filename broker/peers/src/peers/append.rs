//! Both ends of an append that a broker makes with its own authority, at whichever broker leads the partition.

use std::time::Duration;

use bytes::Bytes;
use quire_engine::controller::Image;
use quire_engine::producer::UnknownProducerPolicy;
use quire_host::metadata_log::Metadata;
use quire_protocol::batch::BatchHeader;
use quire_protocol::rpc::peer::response;
use quire_protocol::stream::Acks;
use quire_protocol::{BrokerId, TopicPartition};
use quire_shard::error::{RequestError, Result};
use quire_shard::{Partitions, Permit, ProduceRequest};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::PeerError;

const COMMIT_TIME_MAX: Duration = Duration::from_secs(5);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(6);

/// Runs `call` with the partition's leader, which may be this broker, and a time limit. After an error the batch may still be committed.
pub async fn call_leader<F: Future<Output = Result<response::Body, PeerError>>>(
    metadata: &impl Metadata,
    id: TopicPartition,
    call: impl FnOnce(BrokerId, Duration) -> F,
) -> Result<()> {
    let leader_of = |image: &Image| image.partition(id)?.leader;
    let leader = leader_of(&metadata.image());
    let leader = leader.ok_or_else(|| RequestError::unavailable("the partition has no leader"))?;
    let mut images = metadata.changes();
    let response = tokio::select! {
        response = call(leader, RESPONSE_TIME_MAX) => response,
        // A leader that has died sends no response.
        Ok(()) = async { images.wait_for(|image| leader_of(image) != Some(leader)).await.map(drop) } => {
            return Err(RequestError::unavailable("the partition's leader has changed"));
        }
    };
    match response {
        Ok(response::Body::Audit(_) | response::Body::DeadLetters(_)) => Ok(()),
        Ok(_) => Err(RequestError::unavailable("the leader sent an unexpected response")),
        Err(PeerError::Failed { code, message, .. }) => Err(RequestError::new(code, message)),
        Err(error) => Err(RequestError::unavailable(&error.to_string())),
    }
}

/// Appends a batch to a partition that this broker leads, and waits until it is committed. The permit needs no memory, because each
/// sender bounds its batches in flight.
pub async fn append_as_leader(
    partitions: &Partitions,
    id: TopicPartition,
    batch: Bytes,
    permit: Permit,
) -> Result<()> {
    let partition = partitions.leader_replica(id)?;
    let header = BatchHeader::check(&batch).map_err(|error| RequestError::invalid(error.to_string()))?;
    // A stream needs room for its one reply and for an error.
    let (reply, mut replies) = mpsc::channel(2);
    let request = ProduceRequest {
        header,
        batch: batch[..].into(),
        leader_epoch: partition.leader_epoch(),
        acks: Acks::All,
        // The partition forgets idle producers, and a duplicate is better than a loss.
        unknown_producer: UnknownProducerPolicy::Append,
        condition: None,
        enlisted: None,
        permit,
        reply: reply.into(),
    };
    let committed = timeout(COMMIT_TIME_MAX, async {
        partition.produce(request).await.map_err(|refused| refused.0)?;
        replies.recv().await.ok_or_else(RequestError::shutting_down)?.map(drop)
    });
    committed.await.unwrap_or_else(|_| Err(RequestError::unavailable("the batch was not committed in time")))
}
