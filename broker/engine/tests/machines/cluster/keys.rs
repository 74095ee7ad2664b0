//! The stored facts about a topic's keys.

use quire_engine::controller::Level;
use quire_engine::controller::mirrors::{MirrorRequest, StartMirror};
use quire_engine::controller::topics::keys::{self, FoundKeys, KeysReport, KeysRequest};
use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::key_layout::KeyLayout;
use quire_protocol::{Timestamp, TopicId};

use super::*;

impl Cluster {
    fn keyed_topic(&mut self, name: &str) -> TopicId {
        self.create_topic(CreateTopic { partitions: 2, ..small_topic(name) }).topic
    }

    fn report_keys(&mut self, id: TopicId, report: KeysReport) {
        self.request(
            Request::decode(&Request::Keys(KeysRequest { id, report }).encode()).expect("a request"),
        );
    }

    /// Returns the layout, as a snapshot has it.
    fn layout(&self, id: TopicId) -> Option<KeyLayout> {
        let image = Image::decode_snapshot(&self.image().encode_snapshot()).expect("a snapshot");
        image.topic(id).expect("it exists").key_layout().cloned()
    }

    fn retiring(&self, id: TopicId) -> Option<u32> {
        let image = Image::decode_snapshot(&self.image().encode_snapshot()).expect("a snapshot");
        Some(image.topic(id)?.keys.as_ref()?.retiring.bits())
    }

    fn hashes(&self, id: TopicId) -> Option<u32> {
        self.layout(id).map(|layout| layout.hashes.bits())
    }
}

fn found(hashes: u32, scanned: &[u32]) -> FoundKeys {
    let scanned = scanned.iter().copied().map(PartitionIndex).collect();
    FoundKeys {
        partitions: 2,
        hashes: KeyHashes::from_bits(hashes),
        has_keys: true,
        scanned,
        are_dead_letters: false,
    }
}

fn cluster_with_topic() -> (Cluster, TopicId) {
    let mut cluster = Cluster::with_brokers(3, 1);
    let id = cluster.keyed_topic("t");
    (cluster, id)
}

#[test]
fn the_set_only_shrinks() {
    let (mut cluster, id) = cluster_with_topic();
    assert_eq!(cluster.layout(id), Some(KeyLayout::default()));
    for (reported, stored) in [(0b011, 0b011), (0b110, 0b010), (0b111, 0b010), (0b001, 0), (0b111, 0)] {
        cluster.report_keys(id, KeysReport::Found(found(reported, &[])));
        assert_eq!(cluster.hashes(id), Some(stored));
    }
}

#[test]
fn a_hash_retires_if_a_reader_may_rely_on_it() {
    let (mut cluster, id) = cluster_with_topic();
    let steps = [
        (KeysReport::Found(found(0b011, &[])), 0),
        (KeysReport::Named(KeyHash::Crc32), 0b001),
        (KeysReport::Found(found(0, &[])), 0b011),
        (KeysReport::Retired(KeyHash::Murmur2.into()), 0b010),
    ];
    for (report, retiring) in steps {
        cluster.report_keys(id, report);
        assert_eq!(cluster.retiring(id), Some(retiring));
    }

    let id = cluster.keyed_topic("unfit");
    cluster.report_keys(id, KeysReport::Found(found(0, &[])));
    assert_eq!(cluster.retiring(id), Some(0b111));
}

#[test]
fn a_mirror_keeps_its_own_and_its_sources_counts_and_has_no_layout() {
    let mut cluster = Cluster::with_brokers(1, 1);
    let topic = CreateTopic { partitions: 4, ..small_topic("t") };
    let start = StartMirror { topic, source: "old".into(), cluster_id: "c".into(), ..StartMirror::default() };
    cluster.request(Request::Mirror(MirrorRequest::Start(start)));
    let id = cluster.image().topic_named("t").expect("it exists").id;

    cluster.request(Request::Mirror(MirrorRequest::AddPartitions { id, partitions: 6 }));
    cluster.report_keys(id, KeysReport::SourceCounts(vec![5, 0, 2, 5, 6, 9]));
    cluster
        .report_keys(id, KeysReport::Found(FoundKeys { partitions: 6, ..found(0b001, &[0, 1, 2, 3, 4, 5]) }));
    let keys = cluster.image().topic(id).and_then(|topic| topic.keys.clone()).expect("it has counts");
    assert_eq!((&*keys.layout.earlier_counts, keys.unscanned.len()), (&[2, 4, 5][..], 6));
    assert_eq!(cluster.layout(id), None);
}

#[test]
fn a_named_hash_decides_only_if_it_fits_the_first_keys() {
    for (fitting, stored) in [(0b011, 0b010), (0b101, 0b101)] {
        let (mut cluster, id) = cluster_with_topic();
        cluster.report_keys(id, KeysReport::Named(KeyHash::Crc32));
        assert_eq!(cluster.layout(id), Some(KeyLayout::default()), "the producer may never write");
        cluster.report_keys(id, KeysReport::Found(found(fitting, &[])));
        assert_eq!(cluster.hashes(id), Some(stored));
    }
}

#[test]
fn a_leader_that_has_missed_a_growth_rules_out_no_hash() {
    let (mut cluster, id) = cluster_with_topic();
    cluster.request(Request::AlterTopic(AlterTopic {
        name: "t".into(),
        partitions: Some(5),
        ..AlterTopic::default()
    }));
    cluster.report_keys(id, KeysReport::Found(found(0, &[])));
    assert_eq!(cluster.layout(id), Some(KeyLayout { earlier_counts: [2].into(), ..KeyLayout::default() }));
}

#[test]
fn a_rollback_removes_the_layout_until_each_partition_was_scanned_again() {
    let (mut cluster, id) = cluster_with_topic();
    let rolled_back = RegisterBroker { level: Level::FLOOR, ..cluster.registration(2) };
    cluster.request(Request::RegisterBroker(rolled_back));
    cluster.report_keys(id, KeysReport::BeginScan);
    assert_eq!(cluster.image().topic(id).expect("it exists").keys, None, "the older broker checks no key");

    cluster.start_broker(2);
    cluster.report_keys(id, KeysReport::BeginScan);
    cluster.report_keys(id, KeysReport::Found(found(0b110, &[0])));
    cluster.report_keys(id, KeysReport::BeginScan);
    assert_eq!(cluster.hashes(id), None);
    cluster.report_keys(id, KeysReport::Found(found(0b011, &[1])));
    assert_eq!(cluster.hashes(id), Some(0b010));
}

#[test]
fn producers_disagree_only_if_a_hash_had_stood_for_minutes() {
    for (minutes, are_dead_letters, expected) in
        [(1, false, None), (6, false, Some(KeyHash::Crc32)), (6, true, None)]
    {
        let (cluster, id) = cluster_with_topic();
        let mut image = cluster.image().clone();
        for (at, hashes) in [(0, 0b010), (minutes * 60_000, 0b001)] {
            let report = KeysReport::Found(FoundKeys { are_dead_letters, ..found(hashes, &[]) });
            let record =
                keys::decide(&image, Timestamp(at), &KeysRequest { id, report }).expect("the set shrinks");
            image.apply(&record).expect("it applies");
        }
        assert_eq!(image.topic(id).and_then(|topic| topic.keys.as_ref()?.broken), expected);
    }
}
