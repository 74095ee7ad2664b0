//! Runs the real coordinator of one partition of an internal topic, instead of the broker's `coordinator::run` task.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;

use quire_engine::coordination::{
    self, AppendSerial, Command, Coordinator, Driver, Event, Input, KeyValue, Leadership, LoadId, Reply,
    RequestId, StateMachine,
};
use quire_engine::group::coordinator::GroupMachine;
use quire_engine::group::{CoordinatorError, GroupSettings, Response, Topics};
use quire_engine::producer::UnknownProducerPolicy;
use quire_engine::transaction::{TransactionMachine, TransactionSettings};
use quire_engine::{Random, SplitMix64, Time};
use quire_host::clock::Now;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record};
use quire_protocol::stream::Acks;
use quire_protocol::{LeaderEpoch, OFFSETS_TOPIC, Offset, TRANSACTIONS_TOPIC, limits};
use quire_shard::{PartitionHandle, ProduceReply, ProduceRequest};
use tokio::sync::{Semaphore, mpsc};

use super::group_log::{read_batches, replay_groups};

/// A group coordinator's response.
pub type GroupResult = Result<Response, CoordinatorError>;

/// A state machine that the simulator can host.
pub trait SimMachine: StateMachine<Topics = Arc<Topics>> {
    type Settings: Debug + Clone;

    /// The topic that stores the machine's records.
    const TOPIC: &'static str;

    fn create(settings: Self::Settings) -> Self;

    /// Whether a coordinator's state equals a replay of these batches by a new machine.
    fn matches_log(
        coordinator: &Coordinator<Self>,
        batches: &[Vec<KeyValue>],
        settings: Self::Settings,
        topics: &Arc<Topics>,
    ) -> bool;
}

/// An action that a coordinator requests, or an event that it reports.
#[derive(Debug)]
pub enum Output<M: SimMachine> {
    Append(ProduceRequest),
    /// The coordinator's log is damaged.
    Damaged(quire_storage::ReadError),
    Report(Report<M>),
}

/// An output that leaves the broker.
#[derive(Debug)]
pub enum Report<M: SimMachine> {
    Respond(RequestId, Reply<M>),
    Notice(M::Notice),
    /// The coordinator finished loading and is active.
    Loaded(LeaderEpoch),
    /// The coordinator's loaded state differs from its log.
    Differs,
}

/// One partition's coordinator.
#[derive(Debug)]
pub struct SimCoordinator<M: SimMachine> {
    settings: M::Settings,
    driver: Driver<M>,
    random: SplitMix64,
    requests: Vec<(RequestId, M::Request)>,
    appending: Option<InFlightAppends>,
    loading: Option<LoadStep>,
    leadership: Option<Leadership>,
    outputs: Vec<Output<M>>,
}

/// Appends in flight, in order.
#[derive(Debug)]
struct InFlightAppends {
    leader_epoch: LeaderEpoch,
    reply: mpsc::Sender<ProduceReply>,
    replies: mpsc::Receiver<ProduceReply>,
    serials: VecDeque<AppendSerial>,
}

#[derive(Debug)]
enum LoadStep {
    Draining(LoadId, Option<mpsc::Receiver<ProduceReply>>),
    Reading(LoadId, Offset),
}

impl SimMachine for GroupMachine {
    type Settings = GroupSettings;

    const TOPIC: &'static str = OFFSETS_TOPIC;

    fn create(settings: GroupSettings) -> GroupMachine {
        GroupMachine::new(settings)
    }

    fn matches_log(
        coordinator: &Coordinator<GroupMachine>,
        batches: &[Vec<KeyValue>],
        settings: GroupSettings,
        topics: &Arc<Topics>,
    ) -> bool {
        replay_groups(batches, settings, Arc::clone(topics)).as_ref() == Ok(coordinator.groups())
    }
}

impl SimMachine for TransactionMachine {
    type Settings = TransactionSettings;

    const TOPIC: &'static str = TRANSACTIONS_TOPIC;

    fn create(settings: TransactionSettings) -> TransactionMachine {
        TransactionMachine::new(settings)
    }

    fn matches_log(
        coordinator: &Coordinator<TransactionMachine>,
        batches: &[Vec<KeyValue>],
        settings: TransactionSettings,
        _: &Arc<Topics>,
    ) -> bool {
        let mut machine = TransactionMachine::new(settings);
        let mut records = batches.iter().flatten().filter(|(key, _)| key != Self::NO_OP_KEY);
        records.all(|(key, value)| machine.replay(key, value.as_deref()).is_ok())
            && machine.records() == coordinator.machine().records()
    }
}

impl<M: SimMachine> SimCoordinator<M> {
    /// Creates an inactive coordinator.
    pub fn new(settings: M::Settings, seed: u64) -> SimCoordinator<M> {
        SimCoordinator {
            driver: Driver::new(M::create(settings.clone())),
            settings,
            random: SplitMix64::new(seed),
            requests: Vec::new(),
            appending: None,
            loading: None,
            leadership: None,
            outputs: Vec::new(),
        }
    }

    /// The coordinator, if it is active in this leader epoch.
    pub fn active_in(&self, epoch: LeaderEpoch) -> Option<&Coordinator<M>> {
        Some(self.driver.coordinator()).filter(|it| it.active_epoch() == Some(epoch))
    }

    /// Queues a request.
    pub fn enqueue(&mut self, id: RequestId, request: M::Request) {
        self.requests.push((id, request));
    }

    /// Whether the coordinator has pending input.
    pub fn has_input(&self, leadership: Option<Leadership>) -> bool {
        let has_replies = self.appending.as_ref().is_some_and(|appending| !appending.replies.is_empty());
        has_replies || !self.requests.is_empty() || self.loading.is_some() || self.leadership != leadership
    }

    /// The next deadline; `now` while it reads its log.
    pub fn deadline(&self, now: Time) -> Option<Time> {
        if matches!(self.loading, Some(LoadStep::Reading(..))) {
            Some(now)
        } else {
            self.driver.coordinator().deadline()
        }
    }

    /// Handles all pending input. Requests come before or after a leadership change, at random.
    pub fn run(&mut self, now: Now, handle: &PartitionHandle, topics: &Arc<Topics>) -> Vec<Output<M>> {
        self.handle_input(now, Input::Topics(Arc::clone(topics)));
        let requests_first = self.random.next_u64().is_multiple_of(2);
        if !requests_first {
            self.track_leadership(now, handle);
        }
        for (id, request) in std::mem::take(&mut self.requests) {
            self.handle_input(now, Input::Request { id, request });
        }
        while let Some(appending) = &mut self.appending
            && let Ok(reply) = appending.replies.try_recv()
        {
            let Some(serial) = appending.serials.pop_front() else { continue };
            self.handle_event(now, Event::Appended(serial, reply.map(drop).map_err(|error| error.code)));
        }
        if requests_first {
            self.track_leadership(now, handle);
        }
        self.drain_appends(now, handle);
        self.load_log(now, handle, topics);
        self.handle_input(now, Input::TimePassed);
        std::mem::take(&mut self.outputs)
    }

    /// Fails the pending requests, because the replica was removed.
    pub fn fail_pending(&mut self, now: Now) -> Vec<Output<M>> {
        self.handle_event(now, Event::Partition(None));
        std::mem::take(&mut self.outputs)
    }

    fn track_leadership(&mut self, now: Now, handle: &PartitionHandle) {
        self.leadership = handle.leadership();
        self.handle_event(now, Event::Partition(self.leadership));
    }

    fn handle_input(&mut self, now: Now, input: Input<M::Request, Arc<Topics>>) {
        self.handle_event(now, Event::Input(input));
    }

    fn handle_event(&mut self, now: Now, event: Event<M>) {
        let Now { time, timestamp: wall, is_trusted, .. } = now;
        let present = coordination::Now { time, wall, is_trusted };
        let deciding = self.driver.coordinator().active_epoch();
        for command in self.driver.handle(present, event, &mut self.random) {
            match command {
                Command::Append { leader_epoch, serial, records } => {
                    self.append(now, leader_epoch, serial, &records)
                }
                Command::Drain(load) => {
                    let replies = self.appending.take().map(|appending| appending.replies);
                    self.loading = Some(LoadStep::Draining(load, replies));
                }
                Command::Read(load, end) => self.loading = Some(LoadStep::Reading(load, end)),
                Command::Respond(id, result) => self.report(Report::Respond(id, result)),
                Command::Notice(notice) => self.report(Report::Notice(notice)),
            }
        }
        if let Some(leader_epoch) =
            self.driver.coordinator().active_epoch().filter(|epoch| Some(*epoch) != deciding)
        {
            self.report(Report::Loaded(leader_epoch));
        }
    }

    fn report(&mut self, report: Report<M>) {
        self.outputs.push(Output::Report(report));
    }

    fn append(&mut self, now: Now, leader_epoch: LeaderEpoch, serial: AppendSerial, records: &[KeyValue]) {
        let appending = self.appending.get_or_insert_with(|| {
            let (reply, replies) = mpsc::channel(limits::GROUP_APPENDS_MAX + 1);
            InFlightAppends { leader_epoch, reply, replies, serials: VecDeque::new() }
        });
        let mut builder = BatchBuilder::new(Compression::None);
        for (key, value) in records {
            let record = Record { key: Some(key.clone()), value: value.clone(), ..Record::default() };
            builder.push(&record, now.timestamp).expect("records are small here");
        }
        let batch = Vec::from(builder.finish().expect("nothing to compress"));
        appending.serials.push_back(serial);
        let memory = Arc::new(Semaphore::new(1));
        self.outputs.push(Output::Append(ProduceRequest {
            header: BatchHeader::check(&batch).expect("just built"),
            batch: batch[..].into(),
            leader_epoch: appending.leader_epoch,
            acks: Acks::All,
            permit: memory.try_acquire_owned().expect("it is free").into(),
            unknown_producer: UnknownProducerPolicy::Reject,
            condition: None,
            enlisted: None,
            reply: appending.reply.clone().into(),
        }));
    }

    fn drain_appends(&mut self, now: Now, handle: &PartitionHandle) {
        let Some(LoadStep::Draining(load, replies)) = &self.loading else { return };
        if replies.as_ref().is_none_or(mpsc::Receiver::is_closed) {
            let drained = Event::Drained(*load, handle.reader().end_offset());
            self.loading = None;
            self.handle_event(now, drained);
        }
    }

    fn load_log(&mut self, now: Now, handle: &PartitionHandle, topics: &Arc<Topics>) {
        let Some(LoadStep::Reading(load, end)) = self.loading else { return };
        let Some(leadership) = self.leadership.filter(|led| led.leader_epoch == load.leader_epoch) else {
            self.loading = None;
            return;
        };
        // Reading takes several runs.
        if self.random.next_u64().is_multiple_of(2) {
            return;
        }
        match read_batches(handle, handle.reader().log_start(), end) {
            Ok(batches) => {
                self.loading = None;
                for records in batches.iter().cloned() {
                    self.handle_input(now, Input::Loaded { load, records });
                }
                self.handle_input(now, Input::LoadEnd(load));
                // The states are comparable unless the coordinator appended right after loading.
                let has_decided = self.outputs.iter().any(|output| matches!(output, Output::Append(_)));
                let is_active =
                    self.driver.coordinator().active_epoch().is_some() && leadership.has_enough_replicas;
                if is_active
                    && !has_decided
                    && !M::matches_log(self.driver.coordinator(), &batches, self.settings.clone(), topics)
                {
                    self.report(Report::Differs);
                }
            }
            Err(error) => self.outputs.push(Output::Damaged(error)),
        }
    }
}
