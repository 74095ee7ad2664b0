//! Helpers that the tests of several state machines share.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::{
    ChangeInSync, Controller, CreateTopic, Image, Level, Record, Refusal, RegisterBroker, Request, Response,
};
use quire_engine::machine::{Decision, EventMachine, ReplicatedMachine};
use quire_engine::{SplitMix64, Time};
use quire_protocol::{BrokerId, Timestamp, TopicPartition};

pub fn time_ms(ms: u64) -> Time {
    Time::after_origin(Duration::from_millis(ms))
}

pub fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub fn settings_map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Compares a script's output with its file in `testdata`, after rewriting the file if `RECORD` is set.
pub fn assert_recorded(file: &str, script: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(file);
    if std::env::var_os("RECORD").is_some() {
        std::fs::write(&path, script).expect("the recording can be written");
    }
    assert_eq!(script, std::fs::read_to_string(&path).expect("the recording is there"));
}

pub trait TestDriver: EventMachine {
    /// Handles one input, and returns its actions.
    fn on(&mut self, now: Time, input: Self::Input) -> Vec<Self::Action> {
        let mut actions = Vec::new();
        self.handle(now, input, &mut actions);
        actions
    }
}

impl<M: EventMachine> TestDriver for M {}

/// The registration of a broker's first start.
pub fn registration(broker: BrokerId) -> RegisterBroker {
    RegisterBroker {
        cluster_id: "c-1".into(),
        broker,
        host: "127.0.0.1".into(),
        port: 9440,
        incarnation: [1; 16],
        level: Level::CURRENT,
        ..RegisterBroker::default()
    }
}

/// Registers a broker as unfenced, with the incarnation id `start`.
pub fn register_request(broker: u32, rack: &str, start: u8) -> Request {
    let (rack, incarnation, first) = (rack.into(), [start; 16], registration(BrokerId(broker)));
    Request::RegisterBroker(RegisterBroker { rack, incarnation, is_alone: true, ..first })
}

/// Creates a topic with the default settings.
pub fn create_request(name: &str, partitions: u32, replicas: Option<u32>) -> Request {
    Request::CreateTopic(CreateTopic { name: name.into(), partitions, replicas, ..CreateTopic::default() })
}

/// A controller with a fixed clock and seeded random numbers.
pub struct TestController {
    pub machine: Controller,
    pub random: SplitMix64,
}

impl TestController {
    pub fn new(seed: u64) -> TestController {
        TestController { machine: Controller::new(), random: SplitMix64::new(seed) }
    }

    pub fn image(&self) -> &Arc<Image> {
        self.machine.image()
    }

    pub fn decide(&mut self, request: Request) -> Result<Decision<Record, Response>, Refusal> {
        self.machine.decide(Timestamp(1_000), &mut self.random, request)
    }

    /// Decides a valid request, and applies its records.
    #[track_caller]
    pub fn commit(&mut self, request: Request) -> Decision<Record, Response> {
        let decision = self.decide(request).expect("the request is valid");
        for record in &decision.records {
            self.machine.apply(record).expect("decided records apply");
        }
        decision
    }

    /// Registers and unfences a new broker.
    pub fn add_broker(&mut self, broker: BrokerId, rack: &str) {
        self.commit(Request::RegisterBroker(RegisterBroker { rack: rack.into(), ..registration(broker) }));
        self.commit(Request::UnfenceBroker { broker, epoch: 1 });
    }

    /// Puts every replica of a topic into the ISR. No broker may have restarted.
    pub fn fill_isr(&mut self, name: &str) {
        let topic = Arc::clone(self.image().topic_named(name).expect("it exists"));
        for state in &topic.partitions {
            self.commit(Request::ChangeInSync(ChangeInSync {
                partition: TopicPartition { topic: topic.id, partition: state.index },
                leader: state.leader.expect("it has one"),
                leader_epoch: state.leader_epoch,
                partition_epoch: state.partition_epoch,
                in_sync: state.replicas.iter().map(|id| (*id, 1)).collect(),
                handover: None,
            }));
        }
    }
}
