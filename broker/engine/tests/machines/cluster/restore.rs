//! The controller's part of a restore.

use quire_engine::controller::image::archive::ArchiveChange;
use quire_engine::controller::image::origin::Origin;
use quire_engine::controller::topics::restore::unplaced_partitions;
use quire_protocol::archive::{ArchiveHead, ObjectRef};
use quire_protocol::frame::Chain;
use quire_protocol::{Offset, limits};

use super::*;
use crate::fixtures::settings_map;

const FIRST: TopicPartition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(0) };

fn new_cluster() -> Cluster {
    Cluster::with_brokers(1, 1)
}

fn restore_topic(partitions: u32, end: u64) -> Request {
    let creation = Record::TopicCreated {
        origin: None,
        id: FIRST.topic,
        name: "flights".into(),
        replicas: 1,
        partitions: unplaced_partitions((0..partitions).map(|_| LeaderEpoch(5))),
        config: settings_map(&[("min.insync.replicas", "2")]),
        notes: Default::default(),
        created_at: NOW,
        creator: None,
    };
    // A manifest's name is no longer than this.
    let manifest = Some(ObjectRef { name: "m".repeat(136).into(), hash: [1; 32] });
    let head = ArchiveHead {
        generation: 1,
        manifest,
        end: Offset(end),
        bytes: end,
        chain: Some(Chain::START),
        ..Default::default()
    };
    let heads = (0..partitions)
        .map(|index| (TopicPartition { partition: PartitionIndex(index), ..FIRST }, head.clone()));
    let request = Request::Restore(vec![creation, Record::Archive(ArchiveChange::Heads(heads.collect()))]);
    Request::decode(&request.encode()).expect("it decodes")
}

#[test]
fn the_largest_topic_is_restored_in_one_decision_and_only_once() {
    let mut cluster = new_cluster();
    cluster.request(restore_topic(limits::TOPIC_PARTITIONS_MAX, 1 << 40));
    let bytes: usize = cluster.log.iter().map(|record| record.encode().len()).sum();
    assert!(bytes + limits::RAFT_APPEND_BYTES < limits::PEER_MESSAGE_BYTES_MAX, "{bytes}");
    cluster.request(restore_topic(1, 3));
    assert_eq!(cluster.image().archive_head(FIRST).map(|head| head.end), Some(Offset(1 << 40)));
    let (topic, partition) =
        (cluster.image().topic(FIRST.topic).expect("it keeps its id"), cluster.partition(FIRST));
    assert_eq!(
        (partition.leader, partition.leader_epoch, topic.origin()),
        (Some(BrokerId(0)), LeaderEpoch(65_541), Origin::Restored)
    );
    assert_eq!(
        (topic.config.min_insync_replicas, topic.requested_value("min.insync.replicas")),
        (1, Some("2"))
    );
}

#[test]
fn a_restore_skips_producer_ids_and_replaces_nothing() {
    let mut cluster = new_cluster();
    cluster.request(Request::Restore(vec![Record::ProducerIdsAllocated { broker: BrokerId(0), next: 5000 }]));
    assert_eq!(cluster.image().next_producer_id(), 5000 + (1 << 32));
    let id = cluster.create_topic(small_topic("flights")).topic;
    assert_eq!(
        cluster.try_request(restore_topic(1, 3)),
        Err(Refusal::TopicExists { name: "flights".to_owned() })
    );
    assert!(
        cluster.try_request(Request::Restore(vec![Record::TopicDeleted { id, deleted_at: NOW }])).is_err()
    );
}
