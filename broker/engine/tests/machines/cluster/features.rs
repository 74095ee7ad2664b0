//! Feature levels during upgrades and rollbacks.

use prost::Message;
use quire_engine::controller::image::logins::{IssuedCertificate, LoginRequest, Series, UserChange};
use quire_engine::controller::image::records::DecodeError;
use quire_engine::controller::{Feature, Level};
use quire_protocol::rpc::metadata::{MetadataRecord, Snapshot};

use super::*;

const GATED_FEATURE: Feature = Feature::ElectionByContents;

impl Cluster {
    fn restart_with_level(&mut self, broker: u32, level: Level) -> Result<Response, Refusal> {
        let request = Request::RegisterBroker(RegisterBroker { level, ..self.registration(broker) });
        self.try_request(Request::decode(&request.encode()).expect("a request"))
    }

    pub(super) fn with_upgraded_brokers() -> Cluster {
        let (mut cluster, _) = Cluster::with_three_brokers("2");
        for broker in 0..3 {
            assert!(!cluster.image().supports(GATED_FEATURE));
            let refusal = Refusal::OlderBroker { broker: BrokerId(broker), level: Level(2) };
            assert_eq!(cluster.try_request(Request::enable_feature(GATED_FEATURE)), Err(refusal));
            cluster.restart_with_level(broker, Level::CURRENT).expect("an upgrade");
        }
        assert!(cluster.image().supports(GATED_FEATURE));
        cluster
    }

    fn snapshot_version(&self) -> u32 {
        let bytes = self.image().encode_snapshot();
        assert_eq!(Image::decode_snapshot(&bytes).as_ref(), Ok(self.image()));
        Snapshot::decode(&bytes[..]).expect("a snapshot").version
    }
}

#[test]
fn a_broker_can_be_rolled_back_until_a_feature_is_enabled() {
    let mut cluster = Cluster::with_upgraded_brokers();
    assert!(!cluster.image().is_enabled(GATED_FEATURE));
    assert_eq!(cluster.snapshot_version(), 1, "both releases read version 1");
    cluster.restart_with_level(1, Level(0)).expect("a rollback");
    assert!(!cluster.image().supports(GATED_FEATURE));
    cluster.restart_with_level(1, Level::CURRENT).expect("an upgrade");

    cluster.request(Request::decode(&Request::enable_feature(GATED_FEATURE).encode()).expect("a request"));
    assert!(cluster.image().is_enabled(GATED_FEATURE));
    assert_eq!(cluster.snapshot_version(), 2, "both releases refuse version 2");
    let refusal = Refusal::LevelTooLow { broker: BrokerId(1), needed: Level(2) };
    assert_eq!(cluster.restart_with_level(1, Level(0)), Err(refusal));

    let records = cluster.log.len();
    cluster.request(Request::enable_feature(GATED_FEATURE));
    assert_eq!(cluster.log.len(), records, "the level is raised once");
}

#[test]
fn a_level_that_an_older_broker_dropped_is_announced_in_a_record_that_it_can_skip() {
    let (mut cluster, _) = Cluster::with_three_brokers("2");
    let announce = |broker, epoch| Request::AnnounceLevel { broker, epoch, level: Level::CURRENT };
    let stale = cluster.try_request(announce(BrokerId(0), 9)).map_err(|refusal| refusal.code());
    assert_eq!(stale, Err(ErrorCode::FencedBrokerEpoch));
    for broker in broker_ids(&[0, 1, 2]) {
        cluster.request(Request::decode(&announce(broker, 1).encode()).expect("a request"));
    }
    assert!(cluster.image().supports(GATED_FEATURE));

    let record = cluster.log.last().expect("an announcement");
    assert_eq!(Record::decode(&record.encode()).as_ref(), Ok(record));
    let stored = MetadataRecord::decode(&record.encode()[..]).expect("a record");
    let skipped = Record::decode(&MetadataRecord { addition: None, ..stored }.encode_to_vec());
    assert!(matches!(skipped, Ok(Record::ClusterCreated { .. })), "{skipped:?}");
}

#[test]
fn a_broker_stops_at_a_level_above_its_own() {
    let raised = |level| Record::decode(&Record::LevelRaised { level }.encode());
    assert_eq!(raised(Level::CURRENT), Ok(Record::LevelRaised { level: Level::CURRENT }));
    let next = Level(Level::CURRENT.0 + 1);
    assert_eq!(raised(next), Err(DecodeError::Level(next)));
}

#[test]
fn level_1_is_inferred_from_the_stored_epoch_and_never_recorded() {
    let mut cluster = Cluster::with_upgraded_brokers();
    for (remembered_epoch, supported) in [(None, Level(0)), (Some(3), Level(1))] {
        let older = RegisterBroker { level: Level(0), remembered_epoch, ..cluster.registration(1) };
        cluster.request(Request::RegisterBroker(older));
        assert_eq!(cluster.image().supported_level(), supported);
        assert_eq!(cluster.image().supports(Feature::Users), supported == Level(1));
    }
    let records = cluster.log.len();
    cluster.request(Request::enable_feature(Feature::Users));
    assert_eq!(cluster.log.len(), records, "brokers of level 1 would stop at the record");
}

#[test]
fn late_announcement_does_not_lower_a_level() {
    let mut cluster = Cluster::with_upgraded_brokers();
    cluster.request(Request::AnnounceLevel { broker: BrokerId(0), epoch: 2, level: Level(1) });
    assert_eq!(cluster.image().supported_level(), Level::CURRENT);
}

#[test]
fn rollback_target_follows_what_the_metadata_holds() {
    let mut cluster = Cluster::with_upgraded_brokers();
    let target = |cluster: &Cluster| cluster.image().required_level().first_release();
    assert_eq!(target(&cluster), Some("0.1.0"));
    let issued = IssuedCertificate { series: Series(1), expires_at: Timestamp(i64::MAX) };
    cluster.request(Request::Login(LoginRequest::User("ann".into(), UserChange::Create(issued))));
    assert_eq!(target(&cluster), Some("0.1.1"));
    cluster.request(Request::enable_feature(GATED_FEATURE));
    assert_eq!(target(&cluster), Some("0.1.2"));
    cluster.request(Request::RaiseLevel { level: Level(3) });
    assert_eq!(target(&cluster), Some("0.1.3"));
    cluster.request(Request::RaiseLevel { level: Level(4) });
    assert_eq!(target(&cluster), Some("0.1.4"));
    cluster.request(Request::RaiseLevel { level: Level(5) });
    assert_eq!(target(&cluster), Some("0.1.5"));
    assert_eq!(Level(6).first_release(), None);
}

#[test]
fn the_key_index_raises_the_level_only_when_it_is_turned_on() {
    let requests = |value: &str| {
        let set = BTreeMap::from([("key.index.enable".to_owned(), value.to_owned())]);
        [
            Request::CreateTopic(CreateTopic { config: set.clone(), ..small_topic("new") }),
            Request::AlterTopic(AlterTopic {
                name: "flights".into(),
                set_config: set.clone(),
                ..AlterTopic::default()
            }),
            Request::ChangeTopicDefaults { set, unset: Vec::new() },
        ]
    };
    for (off, on) in requests("false").into_iter().zip(requests("true")) {
        let (mut older, _) = Cluster::with_three_brokers("2");
        assert!(matches!(older.try_request(on.clone()), Err(Refusal::OlderBroker { .. })), "{on:?}");
        older.request(off);
        let overrides = older.image().topics().map(|topic| &topic.overrides);
        let mut parsed_by_older_brokers = overrides.chain([&older.image().topic_defaults().0]);
        assert!(parsed_by_older_brokers.all(|settings| !settings.contains_key("key.index.enable")));

        let mut upgraded = Cluster::with_upgraded_brokers();
        let records = upgraded.log.len();
        upgraded.request(on);
        assert_eq!(upgraded.log[records], Record::LevelRaised { level: Feature::KeyIndex.level() });
    }
}
