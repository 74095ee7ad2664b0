//! A transaction coordinator with a log and a clock that tests control.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quire_engine::coordination::{
    AppendSerial, Command, Driver, Event, Input, KeyValue, Leadership, Now, RequestId,
};
use quire_engine::transaction::record::TransactionRecord;
use quire_engine::transaction::request::{
    Enlistment, MarkerOutcome, MarkerStatus, Markers, Participant, Request, Response, TransactionProtocol,
    TransactionalProducer,
};
use quire_engine::transaction::{Notice, TransactionError, TransactionMachine, TransactionSettings};
use quire_engine::{SplitMix64, Time};
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{
    ErrorCode, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId,
    TopicPartition,
};

pub type Reply = Result<Response, TransactionError>;

pub const ID: &str = "orders";
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The spare producer id of every end that [`end`] builds.
pub const SPARE: u64 = 99;

pub struct Rig {
    driver: Driver<TransactionMachine>,
    pub now: Now,
    leader_epoch: u32,
    last_request: u64,
    /// The committed records.
    pub log: Vec<KeyValue>,
    pub in_flight: VecDeque<(AppendSerial, Vec<KeyValue>)>,
    /// The markers that were requested and have no result yet.
    pub markers: Vec<Markers>,
    pub notices: Vec<Notice>,
    pub replies: BTreeMap<RequestId, Reply>,
}

impl Rig {
    pub fn new(settings: TransactionSettings) -> Rig {
        let now = Now { time: Time::ZERO, wall: Timestamp(1_000_000), is_trusted: true };
        let (leader_epoch, last_request, log, in_flight, markers, notices, replies) = Default::default();
        let driver = Driver::new(TransactionMachine::new(settings));
        let mut rig =
            Rig { driver, now, leader_epoch, last_request, log, in_flight, markers, notices, replies };
        rig.handle(Event::Input(Input::Topics(Arc::default())));
        rig.fail_over();
        rig
    }

    /// Returns a coordinator at which producer 1 has [`ID`] in epoch 0.
    pub fn initialized() -> Rig {
        let mut rig = Rig::new(TransactionSettings::default());
        assert_eq!(rig.call(init(ID, None, 1)), producer(1, 0));
        rig
    }

    pub fn machine(&self) -> &TransactionMachine {
        self.driver.coordinator().machine()
    }

    pub fn records(&self) -> &BTreeMap<Arc<str>, TransactionRecord> {
        self.machine().records()
    }

    pub fn send(&mut self, request: Request) -> RequestId {
        self.last_request += 1;
        let id = RequestId(self.last_request);
        self.handle(Event::Input(Input::Request { id, request }));
        id
    }

    /// Sends a request, lets all appends and markers succeed, and returns the response.
    pub fn call(&mut self, request: Request) -> Reply {
        let id = self.send(request);
        self.settle();
        self.replies.remove(&id).expect("no timer is needed for a response")
    }

    pub fn settle(&mut self) {
        self.commit_all();
        while let Some(markers) = self.markers.pop() {
            self.report(markers, true);
            self.commit_all();
        }
    }

    pub fn report(&mut self, markers: Markers, is_written: bool) {
        self.report_outcome(
            markers,
            if is_written { Ok(MarkerStatus::Written) } else { Err("it failed".into()) },
        );
    }

    pub fn report_outcome(&mut self, markers: Markers, result: MarkerOutcome) {
        let id = self.send(Request::MarkerResult { markers, result });
        self.replies.remove(&id).expect("a result needs no append").ok();
    }

    pub fn commit_one(&mut self) {
        if let Some((serial, records)) = self.in_flight.pop_front() {
            self.log.extend(records);
            self.handle(Event::Appended(serial, Ok(())));
        }
    }

    pub fn commit_all(&mut self) {
        while !self.in_flight.is_empty() {
            self.commit_one();
        }
    }

    /// Fails the appends in flight with an unknown outcome. The first `kept` of them are in the log.
    pub fn fail_appends(&mut self, kept: usize) {
        let Some(&(first, _)) = self.in_flight.front() else { return };
        self.log.extend(self.in_flight.drain(..).take(kept).flat_map(|(_, records)| records));
        self.handle(Event::Appended(first, Err(ErrorCode::TimedOut)));
    }

    /// Loses the appends in flight, and loads the log in a new leader epoch.
    pub fn fail_over(&mut self) {
        self.in_flight.clear();
        self.handle(Event::Partition(None));
        self.leader_epoch += 1;
        self.set_enough_replicas(true);
    }

    pub fn set_enough_replicas(&mut self, has_enough_replicas: bool) {
        let (leader_epoch, committed) = (LeaderEpoch(self.leader_epoch), Some(Offset::ZERO));
        self.handle(Event::Partition(Some(Leadership { leader_epoch, has_enough_replicas, committed })));
    }

    /// Moves both clocks. The machine runs only if its deadline has passed.
    pub fn pass(&mut self, time: Duration) {
        self.now.time = self.now.time + time;
        self.now.wall.0 += time.as_millis() as i64;
        if self.driver.coordinator().deadline().is_some_and(|at| at <= self.now.time) {
            self.handle(Event::Input(Input::TimePassed));
        }
    }

    fn handle(&mut self, event: Event<TransactionMachine>) {
        for command in self.driver.handle(self.now, event, &mut SplitMix64::new(0)) {
            match command {
                Command::Append { serial, records, .. } => self.in_flight.push_back((serial, records)),
                Command::Drain(load) => self.handle(Event::Drained(load, Offset::ZERO)),
                Command::Read(load, _) => {
                    self.handle(Event::Input(Input::Loaded { load, records: self.log.clone() }));
                    self.handle(Event::Input(Input::LoadEnd(load)));
                }
                Command::Respond(id, reply) => assert!(self.replies.insert(id, reply).is_none()),
                Command::Notice(Notice::WriteMarkers(markers)) => self.markers.push(markers),
                Command::Notice(notice) => self.notices.push(notice),
            }
        }
    }
}

pub fn identity(id: u64, epoch: u16) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

pub fn producer(id: u64, epoch: u16) -> Reply {
    Ok(Response::Producer(identity(id, epoch)))
}

pub fn partition(index: u32) -> Participant {
    Participant::Partition(TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(index) })
}

pub fn init(id: &str, previous: Option<ProducerIdentity>, spare: u64) -> Request {
    let (transactional_id, principal) = (id.into(), "billing".into());
    Request::Init { transactional_id, timeout: TIMEOUT, previous, spare: ProducerId(spare), principal }
}

pub fn add(producer: ProducerIdentity, partitions: &[u32]) -> Request {
    enlist(producer, partitions, Enlistment::Add)
}

pub fn verify(producer: ProducerIdentity, partitions: &[u32]) -> Request {
    enlist(producer, partitions, Enlistment::Verify)
}

pub fn end(
    producer: ProducerIdentity,
    outcome: TransactionOutcome,
    protocol: TransactionProtocol,
) -> Request {
    let sender = TransactionalProducer { transactional_id: ID.into(), producer };
    Request::End { sender, outcome, protocol, spare: ProducerId(SPARE) }
}

fn enlist(producer: ProducerIdentity, partitions: &[u32], enlistment: Enlistment) -> Request {
    let sender = TransactionalProducer { transactional_id: ID.into(), producer };
    Request::Enlist { sender, participants: partitions.iter().copied().map(partition).collect(), enlistment }
}
