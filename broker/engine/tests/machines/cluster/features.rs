//! Feature levels during upgrades and rollbacks.

use prost::Message;
use quire_engine::controller::image::origin::Origin;
use quire_engine::controller::image::records::DecodeError;
use quire_protocol::rpc::metadata::Snapshot;
use quire_protocol::topic_config::TIMESTAMP_AFTER_MAX;

use super::deleted_topics::soft_delete;
use super::*;

const BELOW_FLOOR: Level = Level(Level::FLOOR.0 - 1);
/// The last level at which the image stored no origins and no former names.
const BEFORE_ORIGINS: Level = Level(5);
const NEXT: Level = Level(Level::CURRENT.0 + 1);

impl Cluster {
    fn restart_with_level(&mut self, broker: u32, level: Level) -> Result<Response, Refusal> {
        let request = Request::RegisterBroker(RegisterBroker { level, ..self.registration(broker) });
        self.try_request(Request::decode(&request.encode()).expect("a request"))
    }

    /// Returns this cluster as a release of level 5 would have stored it.
    fn stored_below_floor(self) -> Cluster {
        self.with_rewritten_log(|mut record| {
            match &mut record {
                Record::LevelRaised { .. } => return None,
                Record::BrokerRegistered(broker) => broker.level = BEFORE_ORIGINS,
                Record::TopicCreated { origin, .. } => *origin = None,
                _ => {}
            }
            Some(record)
        })
    }

    fn snapshot_version(&self) -> u32 {
        let bytes = self.image().encode_snapshot();
        assert_eq!(Image::decode_snapshot(&bytes).as_ref(), Ok(self.image()));
        Snapshot::decode(&bytes[..]).expect("a snapshot").version
    }
}

#[test]
fn a_new_cluster_starts_at_the_floor() {
    let cluster = Cluster::with_brokers(3, 1);
    assert_eq!(cluster.image().level(), Level::FLOOR);
    assert_eq!(cluster.snapshot_version(), Level::FLOOR.0);
    assert_eq!(cluster.log.iter().filter(|record| matches!(record, Record::LevelRaised { .. })).count(), 1);
}

#[test]
fn the_first_registration_raises_an_old_cluster_although_its_other_brokers_are_away() {
    let mut cluster = Cluster::with_three_brokers("2").0.stored_below_floor();
    assert_eq!((cluster.image().level(), cluster.snapshot_version()), (Level(0), 1));

    cluster.start_broker(0);
    assert_eq!((cluster.image().level(), cluster.image().supported_level()), (Level::FLOOR, Level::FLOOR));
    cluster.request(soft_delete("flights"));
    check_replay(&cluster, 0);
}

#[test]
fn a_broker_below_the_floor_cannot_register() {
    let old = Cluster::with_brokers(3, 1).stored_below_floor();
    for mut cluster in [Cluster::empty(1), Cluster::with_brokers(3, 1), old] {
        let before = cluster.image().clone();
        let refusal = Refusal::LevelTooLow { broker: BrokerId(1), needed: Level::FLOOR };
        assert_eq!(cluster.restart_with_level(1, BELOW_FLOOR), Err(refusal));
        assert_eq!(cluster.image(), &before);
    }
}

/// A log must give the same image in every release.
#[test]
fn the_part_of_a_log_below_level_6_remembers_no_former_names() {
    let mut cluster = Cluster::with_brokers(1, 1);
    for name in ["early", "late"] {
        cluster.create_topic(small_topic(name));
    }
    cluster.request(Request::DeleteTopic { name: "early".into() });
    let mut cluster = cluster.stored_below_floor();
    let late = cluster.image().topic_named("late").expect("it exists");
    assert_eq!(late.origin(), Origin::Successor, "the guess that skips no record");

    cluster.start_broker(0);
    cluster.request(Request::DeleteTopic { name: "late".into() });
    assert_eq!(Vec::from_iter(cluster.image().former_names().map(|(name, _)| &**name)), ["late"]);
}

#[test]
fn a_level_above_the_floor_needs_every_broker_and_ends_the_rollback() {
    let mut cluster = Cluster::with_brokers(3, 1);
    let raise = Request::decode(&Request::RaiseLevel { level: NEXT }.encode()).expect("a request");
    for broker in 0..3 {
        let refusal = Refusal::OlderBroker { broker: BrokerId(broker), level: NEXT };
        assert_eq!(cluster.try_request(raise.clone()), Err(refusal));
        cluster.restart_with_level(broker, NEXT).expect("an upgrade");
    }
    assert_eq!((cluster.image().level(), cluster.image().supported_level()), (Level::FLOOR, NEXT));

    cluster.restart_with_level(1, Level::CURRENT).expect("a rollback");
    assert_eq!(cluster.image().supported_level(), Level::CURRENT);
    cluster.restart_with_level(1, NEXT).expect("an upgrade");

    cluster.request(raise.clone());
    let refusal = Refusal::LevelTooLow { broker: BrokerId(1), needed: NEXT };
    assert_eq!(cluster.restart_with_level(1, Level::CURRENT), Err(refusal));
    let records = cluster.log.len();
    cluster.request(raise);
    assert_eq!(cluster.log.len(), records, "the level is raised once");
}

#[test]
fn a_broker_stops_at_a_level_above_its_own() {
    let raised = |level| Record::decode(&Record::LevelRaised { level }.encode());
    assert_eq!(raised(Level::CURRENT), Ok(Record::LevelRaised { level: Level::CURRENT }));
    assert_eq!(raised(NEXT), Err(DecodeError::Level(NEXT)));
}

#[test]
fn a_default_for_a_limit_on_timestamps_needs_every_broker_and_raises_the_level() {
    let set = [(TIMESTAMP_AFTER_MAX.to_owned(), "5".to_owned())].into();
    let request = Request::ChangeTopicDefaults { set, unset: Vec::new() };
    let mut cluster = Cluster::with_brokers(3, 1);
    cluster.restart_with_level(1, Level::FLOOR).expect("a rollback");
    let refusal = Refusal::OlderBroker { broker: BrokerId(1), level: Level(8) };
    assert_eq!(cluster.try_request(request.clone()), Err(refusal));

    cluster.restart_with_level(1, Level::CURRENT).expect("an upgrade");
    cluster.request(request);
    assert_eq!(cluster.image().level(), Level(8));
}
