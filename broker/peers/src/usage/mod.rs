//! Collects disk usage from the brokers, for planning replica moves.

pub mod topic_logs;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quire_base::tasks::{blocking, join_all};
use quire_engine::controller::Image;
use quire_engine::controller::brokers::usage::{DiskSpace, Usage};
use quire_node::process;
use quire_protocol::rpc::peer::{ReplicaSize, UsageRequest, UsageResponse, request, response};
use quire_protocol::{BrokerId, CollectBTree, PartitionIndex, TopicId, TopicPartition, limits};
use quire_shard::{LatePartitions, Partitions};

use crate::peers::{Peers, request_kind};

const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);
/// An upper bound on a log's size, so that sums of reported sizes cannot overflow.
const LOG_BYTES_MAX: u64 = limits::SEGMENT_BYTES_MAX * limits::SEGMENTS_MAX as u64;

pub type ReplicaSizes = BTreeMap<(TopicPartition, BrokerId), u64>;

/// Queries all unfenced brokers. Omits those that do not respond.
pub async fn collect_disk_usage(peers: &Peers, image: &Image) -> (Usage, ReplicaSizes) {
    let ask = |broker| async move {
        (broker, peers.call(broker, request::Body::Usage(UsageRequest::default()), RESPONSE_TIME_MAX).await)
    };
    let brokers: Vec<_> = image.brokers().filter(|it| it.is_active()).map(|it| it.id).collect();
    let mut usage = Usage::default();
    let mut sizes = ReplicaSizes::new();
    for (broker, reply) in join_all(brokers.into_iter().map(ask)).await {
        let Ok(response::Body::Usage(reply)) = reply else { continue };
        usage.disks.insert(
            broker,
            DiskSpace { size_bytes: reply.disk_size_bytes, free_bytes: reply.disk_free_bytes },
        );
        for replica in reply.replicas {
            let Some(topic) = TopicId::from_slice(&replica.topic_id) else { continue };
            let id = TopicPartition { topic, partition: PartitionIndex(replica.partition) };
            sizes.insert((id, broker), replica.bytes);
            let largest = usage.partitions.entry(id).or_default();
            *largest = replica.bytes.clamp(*largest, LOG_BYTES_MAX);
        }
    }
    (usage, sizes)
}

/// Reports this broker's usage. A starting broker reports its disk and no replicas.
pub fn serve(peers: &Peers, data_dir: PathBuf, partitions: LatePartitions) {
    peers.register(request_kind!(Usage), (data_dir, partitions), |(data_dir, partitions), _, request| {
        blocking(move || {
            let disk = process::disk_space(&data_dir).unwrap_or_default();
            let wanted = request.topic_ids.iter().filter_map(|id| TopicId::from_slice(id)).collect_set();
            let has_offsets = !wanted.is_empty();
            let handles = partitions.get().into_iter().flat_map(Partitions::open_handles);
            let replicas = handles
                .filter(|replica| wanted.is_empty() || wanted.contains(&replica.id().topic))
                .map(|replica| ReplicaSize {
                    topic_id: replica.id().topic.0.to_vec().into(),
                    partition: replica.id().partition.0,
                    bytes: replica.reader().size_bytes(),
                    log_start: has_offsets.then(|| replica.log_start().0),
                    // The log of a restored partition can end before its archive.
                    log_end: has_offsets.then(|| {
                        replica
                            .archive_head()
                            .map_or(0, |head| head.end.0)
                            .max(replica.reader().end_offset().0)
                    }),
                });
            response::Body::Usage(UsageResponse {
                disk_size_bytes: disk.size_bytes,
                disk_free_bytes: disk.free_bytes,
                replicas: replicas.collect(),
            })
        })
    });
}
