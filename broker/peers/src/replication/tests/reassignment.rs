//! A new replica starts empty, and removing a moved one's files leaves the topic's other partitions intact.

use quire_engine::controller::Reassign;
use quire_shard::PartitionState;
use quire_storage::disk::Operation;

use super::*;

impl Cluster {
    /// Creates and fills a topic of which each broker holds some partitions but not all.
    async fn create_spread_topic(&self) -> TopicId {
        let request = CreateTopic { name: "flights".into(), partitions: 6, ..CreateTopic::default() };
        let topic = self.metadata.create_topic(CreateTopic { replicas: Some(2), ..request });
        for index in 0..6 {
            let handle = self.wait_for_leader(partition(topic, index)).await;
            for number in 0..20 {
                produce(&handle, &format!("record {number}")).await.expect("acknowledged");
            }
        }
        let is_held = |cluster: &Cluster| {
            let image = cluster.metadata.image();
            image.topic(topic).is_some_and(|topic| (0..3).all(|id| topic.has_all_logs(BrokerId(id))))
        };
        self.wait_until("all logs are recorded as on disk", is_held).await;
        topic
    }

    fn replicas(&self, id: TopicPartition) -> Vec<u32> {
        let image = self.metadata.image();
        image.partition(id).expect("it exists").replicas.iter().map(|broker| broker.0).collect()
    }

    fn reassign(&self, id: TopicPartition, replicas: &[u32]) {
        let replicas = Some(replicas.iter().copied().map(BrokerId).collect());
        self.metadata
            .apply_request(Request::Reassign(Reassign { partition: id, replicas }))
            .expect("the request is accepted");
    }

    async fn wait_for_replicas(&self, id: TopicPartition, expected: &[u32]) {
        let is_so =
            |cluster: &Cluster| cluster.replicas(id) == expected && cluster.isr_size(id) == expected.len();
        self.wait_until("the reassignment is complete", is_so).await;
    }

    fn partition_dirs(&self, broker: u32, topic: TopicId) -> Vec<String> {
        self.disks[&broker].list(&PathBuf::from("/data/topics").join(topic.to_string())).unwrap_or_default()
    }
}

/// Returns the broker that has no replica of the partition.
fn non_replica(replicas: &[u32]) -> u32 {
    (0..3).find(|id| !replicas.contains(id)).expect("two of three have it")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_moves_to_a_broker_that_has_others_of_the_topic_and_back() {
    let mut cluster = Cluster::start().await;
    let topic = cluster.create_spread_topic().await;
    let id = partition(topic, 0);
    let before = cluster.replicas(id);
    let stays = before[0];
    let goes = before[1];
    let comes = non_replica(&before);
    for (from, to) in [(goes, comes), (comes, goes)] {
        let others = cluster.partition_dirs(from, topic).len();
        cluster.reassign(id, &[stays, to]);
        cluster.wait_for_replicas(id, &[stays, to]).await;
        let is_gone =
            |cluster: &Cluster| !cluster.partition_dirs(from, topic).contains(&id.partition.to_string());
        cluster.wait_until("its files are gone", is_gone).await;
        assert_eq!(cluster.partition_dirs(from, topic).len(), others - 1, "and nothing else");
        let refused = cluster.brokers[&from].shards.partitions().find_replica(id).expect_err("it moved");
        assert_eq!(refused.code, ErrorCode::NotLeader);
        let handle = cluster.brokers[&to].shards.partitions().find_replica(id).expect("it came");
        assert_eq!(*handle.state(), PartitionState::Online);
        assert_eq!(handle.reader().end_offset(), Offset(20));
    }
    // After a restart no log counts as missing.
    for id in 0..3 {
        cluster.restart_broker(id).await;
        assert_eq!(cluster.brokers[&id].shards.partitions().suspects(), []);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_removal_of_a_moved_replica_is_tried_again() {
    let cluster = Cluster::start_with_intervals(Duration::from_secs(3600), Duration::from_millis(100)).await;
    let topic = cluster.create_spread_topic().await;
    let before = cluster.replicas(partition(topic, 0));
    // A directory in a log cannot be removed as a file.
    let disk = &cluster.disks[&before[1]];
    let in_the_way = PathBuf::from(format!("/data/topics/{topic}/0/in-the-way"));
    disk.create_dir_all(&in_the_way).expect("there is room");
    disk.take_trace();
    cluster.reassign(partition(topic, 0), &[before[0], non_replica(&before)]);
    let removal = Operation::Remove(in_the_way.clone());
    cluster
        .wait_until("the removal fails", |_| {
            disk.take_trace().iter().any(|it| it.operation == removal && !it.succeeded)
        })
        .await;
    disk.remove_dir(&in_the_way).expect("it is empty");
    cluster
        .wait_until("its files are gone", |it| !it.partition_dirs(before[1], topic).contains(&"0".to_owned()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_reassigned_back_in_its_grace_period_keeps_its_log() {
    let mut cluster = Cluster::start().await;
    cluster.deletion_grace = Duration::from_secs(3600);
    for id in 0..3 {
        cluster.restart_broker(id).await;
    }
    let topic = cluster.create_spread_topic().await;
    let id = partition(topic, 0);
    let before = cluster.replicas(id);
    let stays = before[0];
    let goes = before[1];
    let comes = non_replica(&before);
    cluster.reassign(id, &[stays, comes]);
    cluster.wait_for_replicas(id, &[stays, comes]).await;
    let handle = cluster.brokers[&goes].shards.partitions().find_replica(id).expect("it is there still");
    assert_eq!(handle.reader().end_offset(), Offset(20));
    cluster.reassign(id, &[stays, goes]);
    cluster.wait_for_replicas(id, &[stays, goes]).await;

    // The broker that lost the replica removes its files at its next start.
    assert!(cluster.partition_dirs(comes, topic).contains(&id.partition.to_string()));
    cluster.deletion_grace = Duration::ZERO;
    cluster.crash(comes).await;
    let held = cluster.partition_dirs(comes, topic).len();
    cluster.start_broker(comes).await;
    let is_gone = |cluster: &Cluster| cluster.partition_dirs(comes, topic).len() == held - 1;
    cluster.wait_until("its files are gone", is_gone).await;
    assert!(!cluster.partition_dirs(comes, topic).contains(&id.partition.to_string()));
    assert_eq!(cluster.isr_size(id), 2);
}
