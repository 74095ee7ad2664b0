//! Recovery of the metadata from a single surviving broker.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_engine::controller::brokers::recovery::{Recovery, recover_from_survivor};
use quire_engine::controller::{Controller, CreateTopic, Image, Reassign, Refusal, Request, Response};
use quire_protocol::{BrokerId, PartitionIndex};

use super::{Cluster, broker_ids, small_topic};

fn recover_and_restart(cluster: &Cluster) -> (Recovery, Cluster) {
    let recovery = recover_from_survivor(cluster.image(), BrokerId(2)).expect("it is one of them");
    // Pass through a snapshot, as the next start does.
    let image = Image::decode_snapshot(&recovery.image.encode_snapshot()).expect("it is sound");
    assert_eq!(image, recovery.image);
    let mut after = Cluster::empty(9);
    after.controller = Controller::with_image(Arc::new(image));
    after.starts = 100;
    after.start_broker(2);
    (recovery, after)
}

#[test]
fn survivor_leads_everything_with_higher_epochs() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    let Response::ProducerIds { first, .. } =
        cluster.request(Request::AllocateProducerIds { broker: BrokerId(0), epoch: cluster.broker_epoch(0) })
    else {
        panic!("ids")
    };
    let (before, epoch) = (cluster.partition(id), cluster.broker_epoch(2));
    let (recovery, mut after) = recover_and_restart(&cluster);
    assert_eq!(recovery.removed.iter().map(|broker| broker.id).collect::<Vec<_>>(), broker_ids(&[0, 1]));
    let report = &recovery.topics[0];
    assert_eq!((&*report.name, report.partitions, report.replicas), ("flights", 1, 3));
    assert_eq!((report.behind.len(), report.lost.len(), report.min_in_sync), (0, 0, Some(2)));

    let partition = after.partition(id);
    assert_eq!((partition.leader, &partition.in_sync), (Some(BrokerId(2)), &broker_ids(&[2])));
    assert_eq!((&partition.replicas, partition.is_recovering), (&broker_ids(&[2]), false));
    assert!(partition.leader_epoch.0 > before.leader_epoch.0 + 1000, "{partition:?}");
    assert!(partition.partition_epoch > before.partition_epoch + 1000, "{partition:?}");
    assert!(after.broker_epoch(2) > epoch + 1000);
    let topic = after.image().topic(id.topic).expect("it is there");
    assert_eq!((topic.config.min_insync_replicas, topic.replicas), (1, 1), "one broker can serve it");
    let allocated =
        after.request(Request::AllocateProducerIds { broker: BrokerId(2), epoch: after.broker_epoch(2) });
    let Response::ProducerIds { first: next, .. } = allocated else { panic!("ids") };
    assert!(next > first + 1_000_000, "ids that the lost controllers may have allocated are skipped");

    let old = after.registration(1);
    let refused = after.try_request(Request::RegisterBroker(old));
    assert_eq!(refused, Err(Refusal::BrokerRemoved { broker: BrokerId(1) }));
    // A broker that joined without the survivor's knowledge counts as removed too.
    let unheard_of = after.registration(3);
    let refused = after.try_request(Request::RegisterBroker(unheard_of));
    assert_eq!(refused, Err(Refusal::BrokerRemoved { broker: BrokerId(3) }));
    after.start_broker(40);
    after.request(Request::CreateTopic(CreateTopic { replicas: Some(2), ..small_topic("later") }));
}

#[test]
fn recovery_reports_lagging_and_lost_partitions() {
    let (mut cluster, id) = Cluster::with_three_brokers("1");
    let elsewhere = cluster.create_topic(CreateTopic { replicas: Some(1), ..small_topic("elsewhere") });
    cluster.request(Request::Reassign(Reassign { partition: elsewhere, replicas: Some(broker_ids(&[0])) }));
    if cluster.partition(elsewhere).replicas != broker_ids(&[0]) {
        cluster.expand_isr_to_all(elsewhere);
    }
    assert_eq!(cluster.partition(elsewhere).replicas, broker_ids(&[0]));
    // The broker reports all its replicas of the topic, which are none.
    let (broker, missing) = (BrokerId(2), BTreeSet::new());
    cluster.request(Request::HoldTopic { id: elsewhere.topic, broker, partitions: 1, missing });
    cluster.fence(2);
    let (recovery, after) = recover_and_restart(&cluster);
    let report =
        |name: &str| recovery.topics.iter().find(|topic| &*topic.name == name).expect("it is reported");
    assert_eq!(report("flights").behind, [PartitionIndex(0)]);
    assert!(after.partition(id).is_recovering, "acknowledged records may be lost");
    assert_eq!(report("elsewhere").lost, [PartitionIndex(0)]);
    let topic = after.image().topic(elsewhere.topic).expect("it is there");
    assert!(!topic.expects_log_on_disk(PartitionIndex(0), BrokerId(2)), "its log may begin again");
    assert_eq!(after.partition(elsewhere).leader, Some(BrokerId(2)));
}

#[test]
fn unregistered_broker_cannot_be_the_survivor() {
    let (cluster, _) = Cluster::with_three_brokers("1");
    assert_eq!(recover_from_survivor(cluster.image(), BrokerId(7)), None);
}
