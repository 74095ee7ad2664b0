//! Controller tests: a script with recorded output, and invariants for random requests.
//!
//! Run with `RECORD=1` to regenerate `testdata/controller.txt`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fmt::Write;

use proptest::prelude::*;
use quire_engine::Random;
use quire_engine::controller::image::BrokerState;
use quire_engine::controller::image::records::DecodeError;
use quire_engine::controller::{
    AlterTopic, Conflict, CreateTopic, Image, Record, Refusal, RegisterBroker, Request, Response,
};
use quire_engine::machine::ReplicatedMachine;
use quire_protocol::{BrokerId, PartitionIndex, TopicId};

use crate::fixtures::{
    TestController, assert_recorded, create_request, register_request, registration, settings_map,
};

/// Returns a controller with this many brokers, spread over this many racks.
fn controller_with_brokers(brokers: u32, racks: u32) -> TestController {
    let mut controller = TestController::new(7);
    for broker in 0..brokers {
        let request = register_request(broker, &format!("rack-{}", broker % racks), 1);
        controller.commit(request);
    }
    controller
}

#[test]
fn script_output_matches_the_recording() {
    let mut controller = TestController::new(42);
    let mut script = String::new();
    for (title, request) in script_requests() {
        writeln!(script, "# {title}").expect("writing to a string cannot fail");
        match controller.decide(request) {
            Err(refusal) => writeln!(script, "refused: {refusal}").expect("writing to a string cannot fail"),
            Ok(decision) => {
                for record in &decision.records {
                    writeln!(script, "record: {record:?}").expect("writing to a string cannot fail");
                    controller.machine.apply(record).expect("decided records apply");
                }
                writeln!(script, "answer: {:?}", decision.response).expect("writing to a string cannot fail");
            }
        }
        writeln!(script).expect("writing to a string cannot fail");
    }
    assert_recorded("controller.txt", &script);
}

fn script_requests() -> Vec<(&'static str, Request)> {
    let create_with = |name: &str, partitions, replicas, config| {
        let name = name.into();
        Request::CreateTopic(CreateTopic {
            name,
            partitions,
            replicas,
            config,
            validate_only: false,
            creator: None,
            is_automatic: false,
        })
    };
    let alter = |partitions, set: &[(&str, &str)], unset: &[&str]| {
        Request::AlterTopic(AlterTopic {
            name: "flights".into(),
            partitions,
            set_config: settings_map(set),
            unset_config: unset.iter().map(|key| (*key).to_owned()).collect(),
            ..AlterTopic::default()
        })
    };
    let foreign = RegisterBroker { cluster_id: "c-2".into(), is_alone: true, ..registration(BrokerId(1)) };
    vec![
        ("no broker, no topic", create_request("flights", 1, None)),
        ("the first broker founds the cluster", register_request(0, "a", 1)),
        ("a broker of another cluster", Request::RegisterBroker(foreign)),
        ("a topic", create_with("flights", 2, None, settings_map(&[("retention.ms", "1000")]))),
        ("the same name again", create_request("flights", 1, None)),
        ("names that are none", create_request("..", 1, None)),
        ("", create_request("a/b", 1, None)),
        ("", create_request("", 1, None)),
        ("counts out of range", create_request("orders", 0, None)),
        ("", create_request("orders", 10_001, None)),
        ("", create_request("orders", 1, Some(2))),
        ("a mistyped setting", create_with("orders", 1, None, settings_map(&[("retention.m", "1")]))),
        (
            "a topic that could never take a batch",
            create_with("orders", 1, None, settings_map(&[("min.insync.replicas", "2")])),
        ),
        ("more partitions, other settings", alter(Some(3), &[("sync", "interval")], &["retention.ms"])),
        ("everything is so already", alter(Some(3), &[("sync", "interval")], &[])),
        ("a partition count does not shrink", alter(Some(2), &[], &[])),
        ("unsetting what does not exist", alter(None, &[], &["retention"])),
        ("the broker starts again: its leaderships get new epochs", register_request(0, "a", 2)),
        ("a mistyped name", Request::DeleteTopic { name: "flihgts".into() }),
        ("deleted", Request::DeleteTopic { name: "flights".into() }),
        ("deleted twice", Request::DeleteTopic { name: "flights".into() }),
    ]
}

#[test]
fn two_requests_decided_before_the_first_is_applied_do_not_contradict_each_other() {
    let mut controller = controller_with_brokers(1, 1);
    let request = || create_request("flights", 1, None);
    let first = controller.decide(request()).expect("the name is free");
    assert_eq!(
        controller.decide(request()),
        Err(Refusal::TopicExists { name: "flights".into() }),
        "it is taken while its creation is pending"
    );
    assert!(controller.image().topic_named("flights").is_none(), "nothing changes before it is applied");
    controller.machine.apply(&first.records[0]).expect("decided here");
    assert!(controller.image().topic_named("flights").is_some());
}

#[test]
fn discarded_decisions_leave_no_trace() {
    let mut controller = controller_with_brokers(1, 1);
    let before = controller.image().clone();
    controller.decide(create_request("flights", 1, None)).expect("the name is free");
    controller.machine.discard_pending();
    assert_eq!(**controller.image(), *before);
    let other = Record::BrokerRegistered(quire_engine::controller::image::Broker {
        id: BrokerId(4),
        epoch: 1,
        incarnation: [1; 16],
        directory: [1; 16],
        host: "127.0.0.1".into(),
        port: 1,
        peer_host: String::new(),
        peer_port: 0,
        rack: String::new(),
        state: BrokerState::Unfenced,
        node: 0,
        is_remembered: true,
        served_epoch: 0,
        is_slow: false,
        level: Default::default(),
        kafka: Vec::new(),
    });
    controller.machine.apply(&other).expect("another leader's record applies");
    controller.decide(create_request("flights", 1, None)).expect("the name is free again");
}

#[test]
fn validate_only_changes_nothing() {
    let mut controller = controller_with_brokers(1, 1);
    let request =
        CreateTopic { name: "flights".into(), partitions: 3, validate_only: true, ..Default::default() };
    let decision = controller.decide(Request::CreateTopic(request)).expect("it could be made");
    assert_eq!(decision.records, []);
    let Response::Topic(topic) = decision.response else { panic!("the response is a topic") };
    assert_eq!(topic.partitions.len(), 3);
    controller.decide(create_request("flights", 3, None)).expect("the name is still free");
}

#[test]
fn partitions_spread_over_racks_and_brokers() {
    let mut controller = controller_with_brokers(6, 3);
    let Response::Topic(topic) = controller.commit(create_request("flights", 12, Some(3))).response else {
        panic!("six brokers hold it")
    };
    let image = controller.image();
    let mut leaderships = BTreeMap::new();
    for partition in &topic.partitions {
        let racks = partition.replicas.iter().map(|id| &image.broker(*id).expect("registered").rack);
        let racks: std::collections::BTreeSet<_> = racks.collect();
        assert_eq!(racks.len(), 3, "{partition:?}");
        assert_eq!(Some(partition.replicas[0]), partition.leader, "the preferred leader leads");
        *leaderships.entry(partition.replicas[0]).or_insert(0) += 1;
    }
    assert_eq!(leaderships.values().copied().collect::<Vec<u32>>(), [2; 6]);
    assert_eq!(image.replica_counts().into_values().collect::<Vec<_>>(), [6; 6]);
}

#[test]
fn the_leaders_of_a_new_topic_spread_whatever_the_brokers_lead_already() {
    let mut controller = controller_with_brokers(1, 1);
    controller.commit(create_request("older", 6, None));
    for broker in [1, 2] {
        controller.commit(register_request(broker, "", 1));
    }
    // The remainders go to the brokers that lead the fewest partitions.
    for (name, partitions, expected) in [("six", 6, [2, 2, 2]), ("five", 5, [1, 2, 2]), ("two", 2, [0, 1, 1])]
    {
        let Response::Topic(topic) = controller.commit(create_request(name, partitions, Some(3))).response
        else {
            panic!("three brokers hold it")
        };
        let led = |broker| topic.partitions.iter().filter(|it| it.replicas[0] == BrokerId(broker)).count();
        assert_eq!([0, 1, 2].map(led), expected, "{name}");
    }
}

#[test]
fn deleted_topic_is_tracked_until_every_broker_confirms() {
    let mut controller = controller_with_brokers(2, 1);
    controller.commit(create_request("flights", 1, Some(2)));
    let name = "flights".to_owned();
    let Response::TopicDeleted { id } = controller.commit(Request::DeleteTopic { name }).response else {
        panic!("it existed")
    };
    for broker in [BrokerId(0), BrokerId(0), BrokerId(1)] {
        assert!(controller.image().deleted_topic(id).is_some(), "broker {broker} has not confirmed yet");
        controller.commit(Request::ConfirmTopicDeletion { id, broker });
    }
    assert_eq!(controller.image().deleted_topics().len(), 0);
}

#[test]
fn logs_on_disk_are_tracked_per_broker_and_partition() {
    let mut controller = controller_with_brokers(1, 1);
    let Response::Topic(topic) = controller.commit(create_request("flights", 2, None)).response else {
        panic!("the name is free")
    };
    assert!(!topic.expects_log_on_disk(PartitionIndex(0), BrokerId(0)), "not before the broker reports it");
    let hold_but = |partitions, missing: &[u32]| Request::HoldTopic {
        id: topic.id,
        broker: BrokerId(0),
        partitions,
        missing: missing.iter().copied().map(PartitionIndex).collect(),
    };
    let hold = |partitions| hold_but(partitions, &[]);
    controller.commit(hold_but(2, &[1]));
    let most = controller.image().topic(topic.id).expect("it exists").clone();
    assert!(most.expects_log_on_disk(PartitionIndex(0), BrokerId(0)));
    assert!(!most.expects_log_on_disk(PartitionIndex(1), BrokerId(0)));
    assert!(!most.has_all_logs(BrokerId(0)));
    let again = controller.decide(hold_but(2, &[1])).expect("never refused");
    assert_eq!(again.records, [], "it is known");
    for partitions in [2, 1] {
        controller.commit(hold(partitions));
        let topic = controller.image().topic(topic.id).expect("it exists");
        assert!(topic.has_all_logs(BrokerId(0)));
        assert!(!topic.expects_log_on_disk(PartitionIndex(0), BrokerId(1)));
    }
    let again = controller.decide(hold(2)).expect("never refused");
    assert_eq!(again.records, [], "it is known");
    let grow = AlterTopic { name: "flights".into(), partitions: Some(3), ..AlterTopic::default() };
    controller.commit(Request::AlterTopic(grow));
    let grown = controller.image().topic(topic.id).expect("it exists");
    assert!(grown.expects_log_on_disk(PartitionIndex(1), BrokerId(0)) && !grown.has_all_logs(BrokerId(0)));
    controller.commit(hold_but(3, &[0, 2]));
    let image = Image::decode_snapshot(&controller.image().encode_snapshot()).expect("a snapshot");
    let held = image.topic(topic.id).expect("it exists");
    assert!(
        held.expects_log_on_disk(PartitionIndex(0), BrokerId(0)),
        "a log that was reported once stays recorded"
    );
    assert!(!held.expects_log_on_disk(PartitionIndex(2), BrokerId(0)) && !held.has_all_logs(BrokerId(0)));

    let name = "flights".to_owned();
    controller.commit(Request::DeleteTopic { name });
    let late = controller.decide(hold(3)).expect("never refused");
    assert_eq!(late.records, [], "a deleted topic records no logs");
}

#[test]
fn conflicting_record_leaves_the_image_unchanged() {
    let mut image = Image::default();
    let id = TopicId([9; 16]);
    let stray = Record::TopicPartitionsAdded { id, partitions: Vec::new() };
    assert_eq!(image.apply(&stray), Err(Conflict::NoSuchTopic(id)));
    assert_eq!(image, Image::default());
}

#[test]
fn records_round_trip_and_malformed_ones_are_rejected() {
    assert_eq!(Record::decode(&[]), Err(DecodeError::Unknown));
    assert_matches!(Record::decode(&[0xff; 9]), Err(DecodeError::Malformed(_)));
    let confirmed = Record::TopicDeletionConfirmed { id: TopicId([1; 16]), broker: BrokerId(3) };
    let mut bytes = confirmed.encode();
    assert_eq!(Record::decode(&bytes), Ok(confirmed));
    let missing = [2, 5].map(PartitionIndex).into();
    let held = Record::TopicHeld { id: TopicId([1; 16]), broker: BrokerId(3), partitions: 7, missing };
    assert_eq!(Record::decode(&held.encode()), Ok(held));
    // Shorten the topic id by one byte, and adjust the inner and outer length fields.
    bytes.remove(4);
    bytes[3] -= 1;
    bytes[1] -= 1;
    assert_eq!(Record::decode(&bytes), Err(DecodeError::Field("topic id")));
}

fn any_request() -> impl Strategy<Value = Request> {
    let name = prop_oneof![Just("a"), Just("b"), Just("a b"), Just("..")].prop_map(str::to_owned);
    let config = prop_oneof![
        3 => Just(BTreeMap::new()),
        1 => Just(settings_map(&[("retention.ms", "5")])),
        1 => Just(settings_map(&[("min.insync.replicas", "2")])),
        1 => Just(settings_map(&[("colour", "red")])),
    ];
    prop_oneof![
        2 => (0..3u32, 1..9u8).prop_map(|(broker, start)| register_request(broker, "", start)),
        4 => (name.clone(), 0..4u32, prop::option::of(0..4u32), config.clone()).prop_map(
            |(name, partitions, replicas, config)| Request::CreateTopic(CreateTopic {
                name, partitions, replicas, config, validate_only: false, creator: None, is_automatic: false,
            })
        ),
        3 => (name.clone(), prop::option::of(0..6u32), config).prop_map(|(name, partitions, set_config)| {
            Request::AlterTopic(AlterTopic { name, partitions, set_config, ..AlterTopic::default() })
        }),
        2 => name.prop_map(|name| Request::DeleteTopic { name }),
    ]
}

proptest! {
    /// Pipelined requests give a consistent image, and the encoded records rebuild it.
    #[test]
    fn the_log_alone_rebuilds_the_image(
        requests in prop::collection::vec(any_request(), 1..40),
        pipeline in 1..6usize,
        seed in any::<u64>(),
    ) {
        let mut controller = TestController::new(seed);
        let mut log: Vec<Vec<u8>> = Vec::new();
        for window in requests.chunks(pipeline) {
            let decided: Vec<_> = window
                .iter()
                .filter_map(|request| controller.decide(request.clone()).ok())
                .collect();
            for record in decided.iter().flat_map(|decision| &decision.records) {
                prop_assert!(controller.machine.apply(record).is_ok());
                log.push(record.encode());
            }
            check_image(controller.image())?;
        }
        let mut rebuilt = Image::default();
        for bytes in &log {
            let record = Record::decode(bytes).map_err(|error| TestCaseError::fail(error.to_string()))?;
            prop_assert_eq!(rebuilt.apply(&record), Ok(()));
        }
        prop_assert_eq!(&rebuilt, &**controller.image());
    }
}

fn check_image(image: &Image) -> Result<(), TestCaseError> {
    for topic in image.topics() {
        prop_assert_eq!(image.topic_named(&topic.name).map(|found| found.id), Some(topic.id));
        prop_assert!(!topic.partitions.is_empty());
        for (index, partition) in topic.partitions.iter().enumerate() {
            prop_assert_eq!(partition.index, PartitionIndex(index as u32));
            prop_assert_eq!(partition.replicas.len(), topic.replicas as usize);
            prop_assert!(partition.in_sync.iter().all(|id| partition.replicas.contains(id)));
            prop_assert!(partition.leader.is_some_and(|leader| partition.in_sync.contains(&leader)));
            prop_assert!(partition.replicas.iter().all(|id| image.broker(*id).is_some()));
        }
    }
    Ok(())
}

#[test]
fn one_seed_replays_one_run() {
    let run = || {
        let mut controller = controller_with_brokers(3, 1);
        for name in ["a", "b"] {
            controller.commit(create_request(name, 5, None));
        }
        (Image::clone(controller.image()), controller.random.next_u64())
    };
    assert_eq!(run(), run());
}
