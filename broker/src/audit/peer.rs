//! Carries batches of audit records to the leader of `__quire_audit`, and appends them there.

use std::time::Duration;

use bytes::Bytes;
use quire_engine::controller::Image;
use quire_engine::producer::UnknownProducerPolicy;
use quire_protocol::batch::BatchHeader;
use quire_protocol::rpc::peer::{AuditRequest, AuditResponse, request, response};
use quire_protocol::stream::Acks;
use quire_protocol::{AUDIT_TOPIC, PartitionIndex, TopicPartition};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::cluster::ClusterView;
use crate::error::{RequestError, Result};
use crate::metadata_log::Metadata;
use crate::peers::{PeerError, failure, request_kind};
use crate::shard::{LatePartitions, Partitions, Permit, ProduceRequest};

const COMMIT_TIME_MAX: Duration = Duration::from_secs(5);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(6);

/// Sends a batch to the topic's leader, which may be this broker. Returns once it is committed. After an error it may still be.
pub(super) async fn send_to_leader(cluster: &ClusterView, batch: Bytes) -> Result<()> {
    let leader_of =
        |image: &Image| image.topic_named(AUDIT_TOPIC).and_then(|topic| topic.partitions.first()?.leader);
    let leader = leader_of(&cluster.metadata.image());
    let leader = leader.ok_or_else(|| RequestError::unavailable("the partition has no leader"))?;
    let mut images = cluster.metadata.changes();
    let response = tokio::select! {
        response = cluster.peers.call(leader, request::Body::Audit(AuditRequest { batch }), RESPONSE_TIME_MAX) => response,
        // A leader that has died sends no response.
        Ok(()) = async { images.wait_for(|image| leader_of(image) != Some(leader)).await.map(drop) } => {
            return Err(RequestError::unavailable("the partition's leader has changed"));
        }
    };
    match response {
        Ok(response::Body::Audit(_)) => Ok(()),
        Ok(_) => Err(RequestError::unavailable("the leader sent an unexpected response")),
        Err(PeerError::Failed { code, message, .. }) => Err(RequestError::new(code, message)),
        Err(error) => Err(RequestError::unavailable(&error.to_string())),
    }
}

/// Serves the requests of all brokers, this one included. The leader does so even if it does not audit.
pub(crate) fn serve(cluster: &ClusterView, partitions: LatePartitions) {
    let state = (cluster.metadata.clone(), partitions);
    cluster.peers.register(request_kind!(Audit), state, |(metadata, late), _, request| async move {
        let appended = timeout(COMMIT_TIME_MAX, append(&metadata, late.get(), request.batch)).await;
        match appended
            .unwrap_or_else(|_| Err(RequestError::unavailable("the batch was not committed in time")))
        {
            Ok(()) => response::Body::Audit(AuditResponse {}),
            Err(error) => failure(error.code, error.message),
        }
    });
}

async fn append(metadata: &impl Metadata, partitions: Option<&Partitions>, batch: Bytes) -> Result<()> {
    let topic = metadata.image().topic_named(AUDIT_TOPIC).map(|topic| topic.id);
    let (topic, partitions) =
        topic.zip(partitions).ok_or_else(|| RequestError::unavailable("the partition is not open yet"))?;
    let partition = partitions.leader_replica(TopicPartition { topic, partition: PartitionIndex(0) })?;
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
        // The batch needs no memory permit, because each broker has only one in flight.
        permit: Permit::default(),
        reply: reply.into(),
    };
    partition.produce(request).await.map_err(|refused| refused.0)?;
    replies.recv().await.ok_or_else(RequestError::shutting_down)?.map(drop)
}
