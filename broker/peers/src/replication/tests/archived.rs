//! Replicas of an archived partition. These brokers have no bucket.

use quire_engine::controller::archive::HeadProposal;
use quire_protocol::archive::{ArchiveHead, ObjectRef};

use super::*;

impl Cluster {
    async fn with_archived_partition() -> (Cluster, TopicPartition) {
        let cluster = Cluster::start().await;
        cluster.metadata.apply_request(Request::EnableArchive).expect("the brokers support it");
        let config =
            [("remote.storage.enable", "true"), ("local.retention.bytes", "1"), ("segment.bytes", "65536")];
        let topic = cluster.create_topic("flights", 1, &config).await;
        (cluster, partition(topic, 0))
    }

    fn commit_head(&self, leader: &PartitionHandle, end: Offset, chain: Chain) {
        let (partition, leader_epoch) = (leader.id(), leader.leader_epoch());
        let manifest = Some(ObjectRef { name: "manifest".into(), hash: [0; 32] });
        let head = ArchiveHead {
            generation: 1,
            manifest,
            end,
            chain: Some(chain),
            leader_epoch,
            ..ArchiveHead::default()
        };
        let proposal = HeadProposal { partition, leader_epoch, head, is_adopted: false };
        self.metadata
            .apply_request(Request::CommitArchiveHeads(vec![proposal]))
            .expect("it is the next head");
    }

    /// Waits until every running replica has these offsets, each in a file of its own, and shows clients the whole history.
    async fn wait_for_local_part(&self, id: TopicPartition, start: u64, end: u64) {
        let dir = PathBuf::from(format!("/data/topics/{}/0", id.topic));
        let has_part = |(number, broker): (&u32, &Broker)| {
            let Ok(replica) = broker.shards.partitions().find_replica(id) else { return false };
            let files = self.disks[number].list(&dir).unwrap_or_default();
            [replica.log_start().0, replica.reader().log_start().0, replica.reader().high_watermark().0]
                == [0, start, end]
                && files.iter().filter(|name| name.contains(".log")).count() as u64 == end - start
        };
        self.wait_until("every replica has only the local part", |cluster| {
            cluster.brokers.iter().all(has_part)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_replica_frees_its_files_and_a_replacement_copies_only_the_local_part() {
    let (mut cluster, id) = Cluster::with_archived_partition().await;
    let leader = cluster.wait_for_leader(id).await;
    for _ in 0..6 {
        produce(&leader, &"x".repeat(40_000)).await.expect("acknowledged");
    }
    let (end, chain) =
        leader.reader().chain_at(Offset(4), Residency::Any).expect("intact").expect("a frame ends there");
    cluster.commit_head(&leader, end, chain);
    // No uploader runs here, so the test confirms the copy.
    cluster
        .wait_until("retention asks for the copy", |_| leader.reader().awaited_permission() == Some(end))
        .await;
    assert_eq!(leader.reader().log_start(), Offset(0));
    leader.reader().permit_deletion(end);
    cluster.wait_for_local_part(id, 4, 6).await;
    let replaced = cluster.leader(id).expect("there is a leader");
    cluster.crash(replaced).await;
    cluster.disks.insert(replaced, SimDisk::new(9));
    cluster.start_broker(replaced).await;
    cluster.wait_for_local_part(id, 4, 6).await;
    cluster.wait_until("three are in sync again", |cluster| cluster.isr_size(id) == 3).await;
    assert_eq!(produce(&cluster.wait_for_leader(id).await, "next").await.map(|ack| ack.0), Ok(Offset(6)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_stay_in_sync_when_their_leader_restarts_at_the_head() {
    let (cluster, id) = Cluster::with_archived_partition().await;
    let leader = cluster.wait_for_leader(id).await;
    produce(&leader, "overruled").await.expect("acknowledged");
    cluster.commit_head(&leader, Offset(100), Chain([1; 32]));
    cluster.wait_for_local_part(id, 100, 100).await;
    assert_eq!(produce(&cluster.wait_for_leader(id).await, "next").await, Ok((Offset(100), 3)));
    cluster.wait_for_local_part(id, 100, 101).await;
}
