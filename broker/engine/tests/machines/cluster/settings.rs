//! Defaults for new topics, settings without effect, chosen replicas, and what the first release reads of them.

use prost::Message;
use quire_engine::controller::image::{KafkaAddress, Topic};
use quire_protocol::OFFSETS_TOPIC;
use quire_protocol::rpc::metadata::MetadataRecord;

use super::*;

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn defaults(pairs: &[(&str, &str)]) -> Request {
    Request::ChangeTopicDefaults { set: map(pairs), unset: Vec::new() }
}

impl Cluster {
    /// Asks as another broker does.
    fn forward(&mut self, request: Request) -> Result<Response, ErrorCode> {
        assert_eq!(Request::decode(&request.encode()).as_ref(), Ok(&request));
        self.try_ask(request).map_err(|refusal| refusal.code())
    }

    fn named(&self, name: &str) -> &Topic {
        self.image().topic_named(name).expect("it exists")
    }
}

#[test]
fn defaults_reach_new_topics_and_no_others() {
    let (mut cluster, _) = Cluster::of_three("2");
    cluster
        .forward(defaults(&[("retention.ms", "1h"), ("replicas", "2"), ("min.insync.replicas", "2")]))
        .expect("valid");
    cluster.create(one_partition("plain"));
    cluster.create(one_partition(OFFSETS_TOPIC));
    cluster.create(CreateTopic {
        replicas: Some(1),
        config: map(&[("retention.ms", "5")]),
        ..one_partition("own")
    });
    let shown = |name| (cluster.named(name).replicas, cluster.named(name).overrides.clone());
    assert_eq!(shown("plain"), (2, map(&[("retention.ms", "3600000"), ("min.insync.replicas", "2")])));
    assert_eq!(shown("own"), (1, map(&[("retention.ms", "5"), ("min.insync.replicas", "1")])));
    for untouched in ["flights", OFFSETS_TOPIC] {
        assert_eq!(shown(untouched), (3, map(&[("min.insync.replicas", "2")])));
    }
    assert!(!cluster.named("own").notes.inherited.contains("retention.ms"));
    let unset_config = vec!["retention.ms".to_owned()];
    cluster.ask(Request::AlterTopic(AlterTopic {
        name: "own".into(),
        unset_config,
        ..AlterTopic::default()
    }));
    assert_eq!(cluster.named("own").overrides["retention.ms"], "3600000");
    assert!(cluster.named("own").notes.inherited.contains("retention.ms"));
    for wrong in [("partitions", "0"), ("replicas", "many"), ("min.insync.replicas", "3"), ("colour", "red")]
    {
        assert_eq!(cluster.forward(defaults(&[wrong])), Err(ErrorCode::InvalidConfig), "{wrong:?}");
    }
}

#[test]
fn chosen_replicas_are_checked_and_kept_in_their_order() {
    let (mut cluster, _) = Cluster::of_three("2");
    let topic = CreateTopic { replicas: Some(2), ..one_partition("chosen") };
    cluster.forward(Request::CreateTopicOn { topic, replicas: vec![ids(&[2, 0])] }).expect("valid");
    let add = |brokers: &[u32]| Request::AddPartitionsOn {
        name: "chosen".into(),
        partitions: 2,
        replicas: vec![ids(brokers)],
    };
    cluster.fence(0);
    cluster.fence(1);
    for wrong in [&[2][..], &[2, 2], &[2, 7], &[0, 1]] {
        assert!(cluster.forward(add(wrong)).is_err(), "{wrong:?}");
    }
    cluster.forward(add(&[1, 2])).expect("valid");
    let placed: Vec<_> =
        cluster.named("chosen").partitions.iter().map(|p| (p.replicas.clone(), p.leader)).collect();
    assert_eq!(placed, [(ids(&[2, 0]), Some(BrokerId(2))), (ids(&[1, 2]), Some(BrokerId(2)))]);
}

#[test]
fn additions_are_stored_so_that_the_first_release_can_skip_them() {
    let (mut cluster, _) = Cluster::of_three("2");
    let addresses = vec![KafkaAddress { listener: "lan".into(), host: "h".into(), port: 9092 }];
    let advertise =
        |epoch| Request::AdvertiseKafka { broker: BrokerId(1), epoch, addresses: addresses.clone() };
    assert_eq!(cluster.forward(advertise(9)), Err(ErrorCode::FencedBrokerEpoch));
    cluster.forward(advertise(1)).expect("its epoch");
    cluster.ask(defaults(&[("partitions", "6")]));
    let create = |value| {
        Request::CreateTopic(CreateTopic { config: map(&[("flush.ms", value)]), ..one_partition("inert") })
    };
    assert_eq!(cluster.forward(create("soon")), Err(ErrorCode::InvalidConfig));
    cluster.forward(create("5")).expect("valid");
    assert_eq!(cluster.named("inert").notes.inert, map(&[("flush.ms", "5")]));
    assert!(!cluster.named("inert").overrides.contains_key("flush.ms"));

    let mut skipping = Image::default();
    for record in std::mem::take(&mut cluster.log) {
        assert_eq!(Record::decode(&record.encode()).as_ref(), Ok(&record));
        let stored = MetadataRecord::decode(&record.encode()[..]).expect("a record");
        let known = Record::decode(&MetadataRecord { addition: None, ..stored }.encode_to_vec());
        skipping.apply(&known.expect("a known kind")).expect("it fits");
    }
    assert_eq!(skipping.topic_defaults().partitions(), None);
    // That broker is upgraded, and registers.
    let registration = RegisterBroker { kafka: addresses.clone(), ..cluster.registration(2) };
    cluster.forward(Request::RegisterBroker(registration)).expect("it restarted");
    cluster.ask(advertise(1));
    for record in &cluster.log {
        skipping.apply(&Record::decode(&record.encode()).expect("a record")).expect("it fits");
    }
    assert_eq!(&skipping, cluster.image());
    assert_eq!(Image::decode_snapshot(&skipping.encode_snapshot()), Ok(skipping));
}
