//! Carries batches of audit records to the leader of `__quire_audit`, and appends them there.

use bytes::Bytes;
use quire_cluster::cluster::ClusterView;
use quire_host::metadata_log::Metadata;
use quire_peers::peers::append::{append_as_leader, call_leader};
use quire_peers::peers::{failure, request_kind};
use quire_protocol::rpc::peer::{AuditRequest, AuditResponse, request, response};
use quire_protocol::{AUDIT_TOPIC, PartitionIndex, TopicPartition};
use quire_shard::error::{RequestError, Result};
use quire_shard::{LatePartitions, Permit};

/// Sends a batch to the topic's leader, which may be this broker. Returns once it is committed. After an error it may still be.
pub(super) async fn send_to_leader(cluster: &ClusterView, batch: Bytes) -> Result<()> {
    let id = audit_partition(&cluster.metadata)?;
    let request = request::Body::Audit(AuditRequest { batch });
    call_leader(&cluster.metadata, id, |leader, time_max| cluster.peers.call(leader, request, time_max)).await
}

/// Serves the requests of all brokers, this one included. The leader does so even if it does not audit.
pub fn serve(cluster: &ClusterView, partitions: LatePartitions) {
    let state = (cluster.metadata.clone(), partitions);
    cluster.peers.register(request_kind!(Audit), state, |(metadata, late), _, request| async move {
        let appended = async {
            let partitions = late.get().ok_or_else(not_open)?;
            append_as_leader(partitions, audit_partition(&metadata)?, request.batch, Permit::default()).await
        };
        match appended.await {
            Ok(()) => response::Body::Audit(AuditResponse {}),
            Err(error) => failure(error.code, error.message),
        }
    });
}

fn audit_partition(metadata: &impl Metadata) -> Result<TopicPartition> {
    let topic = metadata.image().topic_named(AUDIT_TOPIC).ok_or_else(not_open)?.id;
    Ok(TopicPartition { topic, partition: PartitionIndex(0) })
}

fn not_open() -> RequestError {
    RequestError::unavailable("the partition is not open yet")
}
