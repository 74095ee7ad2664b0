//! The requests of transactions on their way: a model of the product's handlers and of its marker sender.
//!
//! Each request is one call over the network, so it may be lost or late, and some are repeated. A broker that needs the coordinator's
//! confirmation makes a call of its own.
//!
//! Pipelined batches share a connection. As in the Kafka listener, each starts after the one before it has gone to the shard, so later
//! batches wait while the coordinator confirms the first.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_engine::Time;
use quire_engine::coordination::RequestId;
use quire_engine::group;
use quire_engine::group::request::{Commit, CommitOutcome, FetchOffsets, TransactionalCommit};
use quire_engine::producer::UnknownProducerPolicy;
use quire_engine::transaction::Notice;
use quire_engine::transaction::request::{
    Enlistment, MarkerStatus, Markers, Participant, Request, Response, TransactionProtocol,
};
use quire_protocol::batch::{Marker, ProducerIdentity};
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, OFFSETS_TOPIC, Offset, TRANSACTIONS_TOPIC, TopicPartition,
};

use super::super::super::broker::{RunningBroker, TransactionEffect, TransactionalAppend};
use super::super::super::coordinator::{GroupResult, Report};
use super::super::super::invariants::Violation;
use super::super::super::network::Node;
use super::super::super::transactions::batches::Payload;
use super::super::super::transactions::{AttemptId, Evidence, LOOP_GROUP, TransactionInvariant};
use super::super::{Process, SimEvent, broker_node};
use super::{TransactionEvent, World};

/// The marker sender reports a failure after this time without a result.
const MARKER_TIMEOUT: Duration = Duration::from_millis(150);

#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) from: Node,
    pub(super) caller: Caller,
    pub(super) transactional_id: Arc<str>,
    /// The transaction for which a producer sent the request.
    pub(super) attempt: Option<AttemptId>,
    pub(super) operation: Operation,
    /// The batches that follow on the same connection. Their calls have the next numbers.
    pub(super) pipelined: Vec<Operation>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Caller {
    Producer(usize),
    Operator,
    Handler(WaitingHandler),
    MarkerSender(Process),
}

/// A broker that waits for the coordinator before it continues with a producer's call.
#[derive(Debug, Clone, Copy)]
pub(super) struct WaitingHandler {
    pub(super) process: Process,
    pub(super) call: u64,
    /// The partition's leader epoch and the time before the coordinator was asked.
    leader_epoch: LeaderEpoch,
    since: Time,
}

#[derive(Debug, Clone)]
pub(super) enum Operation {
    Coordinator(Request),
    /// A batch, with its first record.
    Produce(TopicPartition, Bytes, Payload),
    CommitOffsets(Commit),
    FetchOffset,
    WriteMarker(Marker, Participant),
}

#[derive(Debug, Clone, Copy)]
pub(in super::super) enum Success {
    Producer(ProducerIdentity),
    Enlisted(TransactionNumber),
    Appended(Offset),
    /// The loop's committed offset.
    Offset(Offset),
    Done,
}

pub(super) type CallResult = Result<Success, ErrorCode>;

impl Call {
    /// The broker that serves the call according to a broker's metadata.
    pub(super) fn destination(&self, running: &RunningBroker) -> Option<BrokerId> {
        let (topic, key) = match &self.operation {
            Operation::Produce(id, ..) | Operation::WriteMarker(_, Participant::Partition(id)) => {
                return running.image().partition(*id)?.leader;
            }
            Operation::Coordinator(_) => (TRANSACTIONS_TOPIC, &*self.transactional_id),
            _ => (OFFSETS_TOPIC, LOOP_GROUP),
        };
        running.locate_coordinator(topic, key).map(|(_, leader)| leader)
    }

    fn next_in_pipeline(&self) -> Option<Call> {
        let (operation, rest) = self.pipelined.split_first()?;
        Some(Call { operation: operation.clone(), pipelined: rest.to_vec(), ..self.clone() })
    }
}

impl World {
    /// Sends a call after a delay, and during the faults sometimes a late copy. Returns its number.
    pub(super) fn send_call(&mut self, call: Call, to: BrokerId, delay: Duration) -> u64 {
        let is_repeatable = matches!(call.caller, Caller::Producer(_) | Caller::MarkerSender(_));
        // A second init would be another producer.
        let is_init = matches!(call.operation, Operation::Coordinator(Request::Init { previous: None, .. }));
        if is_repeatable && !is_init && self.disturbs_transactions() && self.transactions.rng.chance(120) {
            let late = self.transactions.rng.latency(Duration::ZERO, Duration::from_secs(3));
            self.send_call_once(call.clone(), to, delay + late);
        }
        self.send_call_once(call, to, delay)
    }

    fn send_call_once(&mut self, call: Call, broker: BrokerId, delay: Duration) -> u64 {
        self.next_request += 1;
        let id = self.next_request;
        match &call.operation {
            Operation::Produce(partition, _, first) => {
                self.log(format_args!("call {id} to broker {broker}: {first:?} for {partition}"));
            }
            other => self.log(format_args!("call {id} to broker {broker}: {:?} {other:?}", call.attempt)),
        }
        let sent = self.schedule.now() + delay;
        if let Some(due) = self.network.call_arrival_time(sent, call.from, broker_node(broker)) {
            self.schedule.at(due, SimEvent::Transaction(TransactionEvent::Request { broker, call: id }));
        }
        let mut next = call.next_in_pipeline();
        self.transactions.calls.insert(id, call);
        while let Some(call) = next {
            self.next_request += 1;
            next = call.next_in_pipeline();
            self.transactions.calls.insert(self.next_request, call);
        }
        id
    }

    /// Schedules the batch that follows call `id` on its connection. It may still be on its way.
    fn start_next_call(&mut self, process: Process, id: u64) {
        if self.transactions.calls[&id].pipelined.is_empty() {
            return;
        }
        let longest = if self.transactions.rng.chance(300) { 100 } else { 0 };
        let delay = self.transactions.rng.latency(Duration::ZERO, Duration::from_millis(longest));
        self.schedule_transaction_event(delay, TransactionEvent::NextRequest { process, call: id + 1 });
    }

    /// Serves a pipelined batch, unless its connection has ended with the broker's process.
    pub(super) fn serve_next_call(&mut self, process: Process, id: u64) -> Result<(), Violation> {
        let event = SimEvent::Transaction(TransactionEvent::NextRequest { process, call: id });
        if self.deliver_or_defer(process, event).is_none() {
            return Ok(());
        }
        self.log(format_args!("call {id} follows on its connection to broker {}", process.0));
        self.serve_call(process.0, id)
    }

    pub(super) fn serve_call(&mut self, broker: BrokerId, id: u64) -> Result<(), Violation> {
        let event = SimEvent::Transaction(TransactionEvent::Request { broker, call: id });
        if self.deliver_or_defer(self.process_id(broker), event).is_none() {
            return Ok(());
        }
        let (call, running) =
            (self.transactions.calls[&id].clone(), self.running_broker(broker).expect("it runs"));
        if call.destination(running) != Some(broker) {
            return self.respond_to_call(broker, id, Err(ErrorCode::NotLeader));
        }
        match call.operation {
            Operation::Coordinator(request) => self.pass_to_coordinator(broker, id, request),
            Operation::Produce(partition, ..) => {
                self.serve_write(broker, id, Participant::Partition(partition))
            }
            Operation::CommitOffsets(commit) => {
                // As in Kafka's TxnOffsetCommit, the handler rejects a topic that its metadata lacks, and the producer retries.
                if commit.offsets.iter().any(|it| running.image().topic(it.partition.topic).is_none()) {
                    return self.respond_to_call(broker, id, Err(ErrorCode::UnknownTopic));
                }
                self.serve_write(broker, id, Participant::Group(commit.group))
            }
            Operation::FetchOffset => {
                let partitions = Some(vec![self.transactions.partitions[0]]);
                let fetch = FetchOffsets { group: LOOP_GROUP.into(), partitions, fetcher: None };
                self.pass_to_group(broker, id, group::Request::FetchStableOffsets(fetch))
            }
            Operation::WriteMarker(marker, Participant::Group(group)) => {
                self.pass_to_group(broker, id, group::Request::WriteMarker { group, marker })
            }
            Operation::WriteMarker(marker, Participant::Partition(partition)) => {
                let Some(handle) = running.partition(partition) else {
                    return self.respond_to_call(broker, id, Err(ErrorCode::Unavailable));
                };
                let append = TransactionalAppend {
                    partition,
                    leader_epoch: handle.leader_epoch(),
                    batch: marker.encode(self.read_clocks(broker).timestamp).freeze(),
                    unknown_producer: UnknownProducerPolicy::Reject,
                    enlisted: None,
                };
                self.with_broker(broker, |running, effects| {
                    running.append_in_transaction(id, append, effects)
                })
            }
        }
    }

    pub(super) fn on_call_response(&mut self, id: u64, result: CallResult) -> Result<(), Violation> {
        let Call { caller, ref operation, .. } = self.transactions.calls[&id];
        if let (Operation::Produce(partition, _, first), Ok(Success::Appended(at))) = (operation, result) {
            self.transactions.ledger.check_ack(*partition, *first, at)?;
        }
        if let Caller::Handler(WaitingHandler { process, .. }) | Caller::MarkerSender(process) = caller {
            let event = SimEvent::Transaction(TransactionEvent::Response { call: id, result });
            if self.deliver_or_defer(process, event).is_none() {
                return Ok(());
            }
        }
        match caller {
            Caller::Producer(producer) => self.on_producer_response(producer, id, result),
            Caller::Operator => Ok(()),
            Caller::Handler(handler) => match result {
                Ok(Success::Enlisted(number)) => self.continue_or_stall_write(handler, number),
                Ok(other) => unreachable!("an enlistment is not answered with {other:?}"),
                // As in Kafka's Produce, the shard then rejects the batch.
                Err(code)
                    if code.is_retriable()
                        && matches!(
                            self.transactions.calls[&handler.call].operation,
                            Operation::Produce(..)
                        ) =>
                {
                    self.continue_write(handler, None)
                }
                Err(code) => {
                    self.start_next_call(handler.process, handler.call);
                    self.respond_to_call(handler.process.0, handler.call, Err(code))
                }
            },
            Caller::MarkerSender((broker, _)) if self.transactions.awaited_markers.remove(&id) => {
                let call = self.transactions.calls[&id].clone();
                self.report_marker(broker, call, result.is_ok())
            }
            Caller::MarkerSender(_) => Ok(()),
        }
    }

    pub(in super::super) fn on_transaction_effect(
        &mut self,
        broker: BrokerId,
        effect: TransactionEffect,
    ) -> Result<(), Violation> {
        match effect {
            TransactionEffect::Appended(id, reply) => self.respond_to_call(
                broker,
                id,
                reply.map(|ack| Success::Appended(ack.base_offset)).map_err(|error| error.code),
            ),
            TransactionEffect::Coordinator(Report::Respond(id, result)) => {
                self.on_cut_response(id, result.as_ref().ok());
                let result = result.map_err(|error| error.code()).map(|response| match response {
                    Response::Producer(producer) => Success::Producer(producer),
                    Response::Enlisted(number) => Success::Enlisted(number),
                    Response::Transactions(_) | Response::Links(_) | Response::Done => Success::Done,
                });
                self.respond_to_call(broker, id.0, result)
            }
            TransactionEffect::Coordinator(Report::Notice(Notice::WriteMarkers(markers))) => {
                self.send_markers(broker, markers)
            }
            TransactionEffect::Coordinator(Report::Notice(_)) => Ok(()),
            TransactionEffect::Coordinator(Report::Loaded(epoch)) => {
                self.log(format_args!("broker {broker}: coordinates transactions in epoch {epoch}"));
                let before = self.transactions.coordinator.replace((broker, epoch));
                self.coverage.transaction_coordinator_moves +=
                    u64::from(before.is_some_and(|it| it != (broker, epoch)));
                Ok(())
            }
            TransactionEffect::Coordinator(Report::Differs) => TransactionInvariant::StateEqualsReplay
                .fail(format!("broker {broker} has loaded other transactions than its log has")),
        }
    }

    pub(in super::super) fn on_group_reply(
        &mut self,
        broker: BrokerId,
        id: u64,
        answer: GroupResult,
    ) -> Result<(), Violation> {
        let result = match answer {
            Ok(group::Response::StableOffsets { offsets, unstable }) if unstable.is_empty() => {
                Ok(Success::Offset(offsets.first().map_or(Offset::ZERO, |(_, committed)| committed.offset)))
            }
            Ok(group::Response::StableOffsets { .. }) => {
                self.coverage.unstable_offsets += 1;
                Err(ErrorCode::Unavailable)
            }
            Ok(group::Response::Commit(outcomes)) => match outcomes[0].1.code() {
                Some(code) => Err(code),
                None => {
                    assert_eq!(outcomes[0].1, CommitOutcome::Accepted, "the loop rewinds no offset");
                    let attempt =
                        self.transactions.calls[&id].attempt.expect("offsets belong to a transaction");
                    self.transactions.ledger.check_offsets_ack(attempt).map(|()| Ok(Success::Done))?
                }
            },
            Ok(_) => Ok(Success::Done),
            Err(error) => Err(error.code()),
        };
        self.respond_to_call(broker, id, result)
    }

    /// Sends a result to the caller. A reported outcome is checked even if its producer no longer waits for it.
    fn respond_to_call(&mut self, broker: BrokerId, id: u64, result: CallResult) -> Result<(), Violation> {
        let Some(Call { from, attempt, operation, pipelined, .. }) =
            self.transactions.calls.get(&id).cloned()
        else {
            return Ok(());
        };
        self.log(format_args!("call {id}: broker {broker} responds {result:?}"));
        self.coverage.pipelines_postponed +=
            u64::from(!pipelined.is_empty() && matches!(result, Err(ErrorCode::NotEnoughReplicas)));
        match (attempt, operation, result) {
            (Some(attempt), Operation::Coordinator(Request::End { outcome, .. }), Ok(_)) => {
                self.transactions.ledger.check_outcome(attempt, outcome, Evidence::Response)?;
            }
            (_, Operation::Produce(partition, ..), Err(ErrorCode::OutOfOrderSequence))
                if self
                    .metadata
                    .0
                    .image()
                    .partition(partition)
                    .is_some_and(|it| it.leader != Some(broker)) =>
            {
                self.transactions.sequence_gaps_at_deposed_leaders.insert(id);
            }
            (Some(attempt), Operation::Produce(..) | Operation::CommitOffsets(_), Err(code)) => {
                let has_ended = self.transactions.ledger.attempt(attempt).requested.is_some();
                self.coverage.late_requests_refused += u64::from(
                    has_ended && matches!(code, ErrorCode::NotPossible | ErrorCode::FencedProducerEpoch),
                );
            }
            _ => {}
        }
        if let Some(due) = self.network.call_arrival_time(self.schedule.now(), broker_node(broker), from) {
            self.schedule.at(due, SimEvent::Transaction(TransactionEvent::Response { call: id, result }));
        }
        Ok(())
    }

    /// Whether protocol 1 cannot tell this late call from one of the producer's next transaction. Such calls are dropped.
    fn is_ambiguous(&self, id: u64) -> bool {
        let (call, ledger) = (&self.transactions.calls[&id], &self.transactions.ledger);
        let Some(attempt) = call.attempt.filter(|it| ledger.attempt(*it).protocol == TransactionProtocol::V1)
        else {
            return false;
        };
        match call.operation {
            Operation::Coordinator(Request::Enlist { .. }) => ledger.attempt(attempt).requested.is_some(),
            _ => ledger.has_successor_in_epoch(attempt),
        }
    }

    fn pass_to_coordinator(
        &mut self,
        broker: BrokerId,
        id: u64,
        mut request: Request,
    ) -> Result<(), Violation> {
        if self.is_ambiguous(id) {
            return Ok(());
        }
        let epoch_max = self.transactions.settings.epoch_max;
        match &mut request {
            Request::Init { spare, .. } => *spare = self.transactions.spare_producer_id(),
            Request::End { sender, protocol: TransactionProtocol::V2, spare, .. }
                if sender.producer.epoch.next() >= Some(epoch_max) =>
            {
                *spare = self.transactions.spare_producer_id();
            }
            Request::Enlist { participants, enlistment: Enlistment::Add, .. } => {
                let image = self.running_broker(broker).expect("it serves").image();
                let is_reachable = |participant: &Participant| match participant {
                    Participant::Partition(id) => image.partition(*id).is_some(),
                    Participant::Group(_) => image.topic_named(OFFSETS_TOPIC).is_some(),
                };
                if !participants.iter().all(is_reachable) {
                    return self.respond_to_call(broker, id, Err(ErrorCode::Unavailable));
                }
            }
            _ => {}
        }
        let key = self.transactions.calls[&id].transactional_id.clone();
        self.with_broker(broker, |running, effects| {
            running.on_transaction_request(RequestId(id), &key, request, effects)
        })
    }

    fn pass_to_group(&mut self, broker: BrokerId, id: u64, request: group::Request) -> Result<(), Violation> {
        self.with_broker(broker, |running, effects| {
            running.on_group_request(RequestId(id), LOOP_GROUP, request, effects)
        })
    }

    /// Serves a batch or offsets. The coordinator is asked first, unless the partition has the transaction open.
    fn serve_write(&mut self, broker: BrokerId, id: u64, participant: Participant) -> Result<(), Violation> {
        let call = &self.transactions.calls[&id];
        let attempt = self.transactions.ledger.attempt(call.attempt.expect("writes belong to a transaction"));
        let (process, since) = (self.process_id(broker), self.schedule.now());
        let is_pipelined = !call.pipelined.is_empty();
        let mut handler = WaitingHandler { process, call: id, leader_epoch: LeaderEpoch(0), since };
        if let Participant::Partition(partition) = participant {
            let Some(handle) = self.partition_handle(broker, partition) else {
                return self.respond_to_call(broker, id, Err(ErrorCode::Unavailable));
            };
            // The listener rejects the rest of the pipeline too, so that no batch overtakes its producer's first.
            if is_pipelined && !handle.role().is_leading {
                return self.respond_to_call(broker, id, Err(ErrorCode::NotLeader));
            }
            handler.leader_epoch = handle.leader_epoch();
            if handle.reader().has_open_transaction(attempt.sender.producer) {
                return self.continue_write(handler, None);
            }
        }
        let enlistment = match attempt.protocol {
            TransactionProtocol::V1 => Enlistment::Verify,
            TransactionProtocol::V2 => Enlistment::Add,
        };
        let request =
            Request::Enlist { sender: attempt.sender.clone(), participants: vec![participant], enlistment };
        let question = Call {
            from: broker_node(broker),
            caller: Caller::Handler(handler),
            transactional_id: call.transactional_id.clone(),
            attempt: None,
            operation: Operation::Coordinator(request),
            pipelined: Vec::new(),
        };
        let Some(coordinator) = question.destination(self.running_broker(broker).expect("it serves")) else {
            return match is_pipelined {
                true => self.continue_write(handler, None),
                false => self.respond_to_call(broker, id, Err(ErrorCode::Unavailable)),
            };
        };
        self.coverage.batches_behind_enlistment += call.pipelined.len() as u64;
        self.send_call(question, coordinator, Duration::ZERO);
        Ok(())
    }

    pub(super) fn continue_write(
        &mut self,
        handler: WaitingHandler,
        enlisted: Option<TransactionNumber>,
    ) -> Result<(), Violation> {
        let WaitingHandler { process: (broker, _), call: id, leader_epoch, since } = handler;
        if self.is_ambiguous(id) {
            return Ok(());
        }
        let call = self.transactions.calls[&id].clone();
        let attempt = self.transactions.ledger.attempt(call.attempt.expect("writes belong to a transaction"));
        match call.operation {
            Operation::Produce(partition, batch, _) => {
                let unknown_producer = match attempt.protocol {
                    TransactionProtocol::V1 => UnknownProducerPolicy::Append,
                    TransactionProtocol::V2 => UnknownProducerPolicy::ReportGap,
                };
                let append =
                    TransactionalAppend { partition, leader_epoch, batch, unknown_producer, enlisted };
                self.start_next_call(handler.process, id);
                self.with_broker(broker, |running, effects| {
                    running.append_in_transaction(id, append, effects)
                })
            }
            Operation::CommitOffsets(commit) => {
                let (producer, number) = (attempt.sender.producer, enlisted.expect("groups always ask"));
                let transactional_id = attempt.sender.transactional_id.clone();
                let commit =
                    TransactionalCommit { commit, transactional_id, producer, number, enlisted_after: since };
                self.pass_to_group(broker, id, group::Request::CommitInTransaction(commit))
            }
            other => unreachable!("{other:?} needs no enlistment"),
        }
    }

    /// Sends each marker once. A marker without a result is usually reported as failed, and may still arrive afterwards.
    fn send_markers(&mut self, broker: BrokerId, markers: Markers) -> Result<(), Violation> {
        let Markers { transactional_id, marker, participants } = markers;
        for participant in participants {
            let is_first =
                self.transactions.markers.insert((marker.producer.id, marker.number.0, participant.clone()));
            self.coverage.markers_repeated += u64::from(!is_first);
            let running = self.running_broker(broker).expect("it coordinates");
            let is_deleted =
                matches!(participant, Participant::Partition(id) if running.image().partition(id).is_none());
            let call = Call {
                from: broker_node(broker),
                caller: Caller::MarkerSender(self.process_id(broker)),
                transactional_id: transactional_id.clone(),
                attempt: None,
                operation: Operation::WriteMarker(marker, participant),
                pipelined: Vec::new(),
            };
            let Some(leader) = call.destination(running) else {
                self.report_marker(broker, call, is_deleted)?;
                continue;
            };
            let is_late = self.disturbs_transactions() && self.transactions.rng.chance(100);
            let delay = self.transactions.draw_millis(0, if is_late { 300 } else { 0 });
            let id = self.send_call(call, leader, delay);
            self.transactions.awaited_markers.insert(id);
            if self.transactions.rng.chance(950) {
                let timeout = TransactionEvent::Response { call: id, result: Err(ErrorCode::TimedOut) };
                self.schedule_transaction_event(MARKER_TIMEOUT, timeout);
            }
        }
        Ok(())
    }

    fn report_marker(&mut self, broker: BrokerId, call: Call, is_written: bool) -> Result<(), Violation> {
        let Call { transactional_id: key, operation: Operation::WriteMarker(marker, participant), .. } = call
        else {
            unreachable!("the marker sender sends only markers")
        };
        let markers = Markers { transactional_id: key.clone(), marker, participants: vec![participant] };
        // No call has this number, so the response is dropped.
        self.next_request += 1;
        let result = if is_written { Ok(MarkerStatus::Written) } else { Err("the call failed".into()) };
        let (id, request) = (RequestId(self.next_request), Request::MarkerResult { markers, result });
        self.with_broker(broker, |running, effects| {
            running.on_transaction_request(id, &key, request, effects)
        })
    }
}
