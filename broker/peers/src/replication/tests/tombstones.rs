//! Every replica drops tombstones, but only after all replicas have them. Markers stay until all replicas have compacted.

use quire_protocol::batch::{Marker, ProducerIdentity};
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{Offset, PartitionIndex, ProducerEpoch, ProducerId};

use super::*;

/// Appends a record, or a tombstone. Returns its offset.
async fn produce_keyed(handle: &PartitionHandle, key: &'static str, len: Option<usize>) -> Offset {
    let mut builder = BatchBuilder::new(Compression::None);
    let record =
        Record { key: Some(key.into()), value: len.map(|len| vec![7; len].into()), ..Record::default() };
    builder.push(&record, Timestamp(1)).expect("a small record fits");
    let batch = Vec::from(builder.finish().expect("nothing to compress"));
    let reply = send_batch(handle, batch, Acks::All).await.recv().await;
    reply.expect("it is answered").expect("it is committed").base_offset
}

/// Appends an abort marker, and returns its offset.
async fn produce_marker(handle: &PartitionHandle, number: u32) -> Offset {
    let producer = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(0) };
    let marker = Marker { producer, number: TransactionNumber(number), outcome: TransactionOutcome::Abort };
    let (reply, mut replies) = mpsc::channel::<ProduceReply>(2);
    let request = ProduceRequest::of_marker(marker, Timestamp(1), handle.leader_epoch(), reply.into());
    handle.produce(request).await.expect("the shard runs");
    replies.recv().await.expect("it is answered").expect("it is committed").base_offset
}

impl Cluster {
    /// Returns on how many running brokers compaction has removed the batch at `offset`.
    fn count_compacted_away(&self, id: TopicPartition, offset: Offset) -> usize {
        let has_dropped = |broker: &&Broker| {
            let Ok(handle) = broker.shards.partitions().find_replica(id) else { return false };
            let (reader, end) = (handle.reader(), Offset(offset.0 + 1));
            reader.end_offset() > end && matches!(reader.chain_at(end, Residency::Any), Ok(None))
        };
        self.brokers.values().filter(has_dropped).count()
    }

    /// Appends until every running broker has dropped the batch at this offset.
    async fn churn_until_dropped(&self, id: TopicPartition, offset: Offset) {
        let churn = async {
            while self.count_compacted_away(id, offset) < self.brokers.len() {
                produce_keyed(&self.wait_for_leader(id).await, "other", Some(20_000)).await;
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(3 * TIMEOUT, churn).await.expect("every replica drops it");
    }
}

#[tokio::test]
async fn followers_drop_tombstones_once_every_replica_has_them() {
    let mut cluster =
        Cluster::start_with_intervals(Duration::from_secs(3600), Duration::from_millis(20)).await;
    let config = [("cleanup.policy", "compact"), ("segment.bytes", "65536"), ("delete.retention.ms", "0")];
    let id =
        TopicPartition { topic: cluster.create_topic("t", 1, &config).await, partition: PartitionIndex(0) };
    let handle = cluster.wait_for_leader(id).await;
    produce_keyed(&handle, "deleted", Some(1)).await;
    let away = (cluster.leader(id).expect("it leads") + 1) % 3;
    cluster.crash(away).await;
    let tombstone = produce_keyed(&handle, "deleted", None).await;
    // The first compaction starts the tombstone's retention time, and the second would drop it.
    for _ in 0..2 {
        cluster.churn_until_dropped(id, produce_keyed(&handle, "other", Some(1)).await).await;
    }
    assert_eq!(cluster.count_compacted_away(id, tombstone), 0, "one replica has only the value");

    cluster.start_broker(away).await;
    cluster.churn_until_dropped(id, tombstone).await;
}

#[tokio::test]
async fn replicas_drop_an_abort_marker_once_all_of_them_have_compacted() {
    let mut cluster =
        Cluster::start_with_intervals(Duration::from_secs(3600), Duration::from_millis(20)).await;
    let config = [("cleanup.policy", "compact"), ("segment.bytes", "65536"), ("delete.retention.ms", "0")];
    let id =
        TopicPartition { topic: cluster.create_topic("t", 1, &config).await, partition: PartitionIndex(0) };
    let handle = cluster.wait_for_leader(id).await;
    produce_keyed(&handle, "other", Some(1)).await;
    let marker = produce_marker(&handle, 1).await;
    // The last marker of a producer stays.
    produce_marker(&handle, 2).await;
    cluster.wait_for_same_logs(id).await;
    let away = (cluster.leader(id).expect("it leads") + 1) % 3;
    cluster.crash(away).await;
    for _ in 0..2 {
        cluster.churn_until_dropped(id, produce_keyed(&handle, "other", Some(1)).await).await;
    }
    assert_eq!(
        cluster.count_compacted_away(id, marker),
        0,
        "one replica has the marker, but has not compacted"
    );

    cluster.start_broker(away).await;
    cluster.churn_until_dropped(id, marker).await;
}

/// The backup has a value, and the leader has removed its tombstone since. The restored replica kept the value forever.
#[tokio::test]
async fn a_replica_restored_from_before_a_removed_tombstone_fetches_the_log_again() {
    let mut cluster =
        Cluster::start_with_intervals(Duration::from_secs(3600), Duration::from_millis(20)).await;
    let config = [("cleanup.policy", "compact"), ("segment.bytes", "65536"), ("delete.retention.ms", "0")];
    let id =
        TopicPartition { topic: cluster.create_topic("t", 1, &config).await, partition: PartitionIndex(0) };
    let handle = cluster.wait_for_leader(id).await;
    // The first frame of a leader epoch stays.
    produce_keyed(&handle, "other", Some(1)).await;
    let value = produce_keyed(&handle, "deleted", Some(1)).await;
    cluster.wait_for_same_logs(id).await;
    let restored = (cluster.leader(id).expect("it leads") + 1) % 3;
    cluster.crash(restored).await;
    let backup = cluster.disks[&restored].fork(9);
    cluster.start_broker(restored).await;
    let tombstone = produce_keyed(&cluster.wait_for_leader(id).await, "deleted", None).await;
    cluster.churn_until_dropped(id, tombstone).await;

    cluster.crash(restored).await;
    cluster.disks.insert(restored, backup);
    cluster.start_broker(restored).await;
    cluster.wait_until("the replica is in sync", |cluster| cluster.isr_size(id) == 3).await;
    assert_eq!(cluster.count_compacted_away(id, value), 3);
}
