//! Transactional producers of both protocols, and the read-process-write loop.
//!
//! A producer plans a transaction as a list of requests, and repeats the first until it succeeds. Consecutive batches for one partition
//! are sent together. Two producers may share a transactional id, and then fence each other.
//!
//! The loop copies the committed records of one partition to the others. It fetches its offset before
//! each transaction, and each of its processes may have another transactional id, as with Kafka Streams.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quire_engine::group::request::{Commit, OffsetChange, OffsetToCommit};
use quire_engine::transaction::request::{
    Enlistment, Participant, Request, TransactionProtocol, TransactionalProducer,
};
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{BrokerId, ErrorCode, Offset, ProducerId, Sequence, TopicPartition};

use super::super::super::invariants::Violation;
use super::super::super::rng::Rng;
use super::super::super::transactions::batches::{Payload, encode_batch};
use super::super::super::transactions::{Attempt, AttemptId, LOOP_GROUP};
use super::super::clients::client_node;
use super::super::operators::OPERATOR_NODE;
use super::calls::{Call, CallResult, Caller, Operation, Success};
use super::{TransactionEvent, Transactions, World};

/// Few keys, so that compaction has work.
const KEY_COUNT: u64 = 12;
const LOOP_IDS: [&str; 2] = ["copier-0", "copier-1"];
const LOOP_FETCH_BYTES: usize = 4096;
/// The limit of Kafka's idempotent producers for one partition.
const BATCHES_IN_FLIGHT_MAX: usize = 5;
/// Timeouts are short, so that many requests are repeated while the first is being served.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_millis(25);
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_millis(300);

#[derive(Debug)]
pub(super) struct Producer {
    transactional_id: Arc<str>,
    protocol: TransactionProtocol,
    is_loop: bool,
    identity: Option<ProducerIdentity>,
    sequences: BTreeMap<TopicPartition, Sequence>,
    /// The remaining requests; the first is being sent.
    plan: VecDeque<Operation>,
    attempt: Option<AttemptId>,
    /// The calls that carry the first request.
    calls: Vec<u64>,
    step: u64,
    has_committed_after_faults: bool,
    pub(super) has_stopped: bool,
}

/// Draws `count` producers, and the loop.
pub(super) fn draw_producers(count: usize, rng: &mut Rng) -> Vec<Producer> {
    let ids = if rng.chance(400) { count - 1 } else { count };
    let producer = |number| Producer {
        transactional_id: if number == count {
            LOOP_IDS[0].into()
        } else {
            format!("producer-{}", number % ids).into()
        },
        protocol: if rng.chance(500) { TransactionProtocol::V1 } else { TransactionProtocol::V2 },
        is_loop: number == count,
        identity: None,
        sequences: BTreeMap::new(),
        plan: VecDeque::new(),
        attempt: None,
        calls: Vec::new(),
        step: 0,
        has_committed_after_faults: false,
        has_stopped: false,
    };
    (0..=count).map(producer).collect()
}

impl Producer {
    fn sender(&self) -> TransactionalProducer {
        let producer = self.identity.expect("it is initialized");
        TransactionalProducer { transactional_id: self.transactional_id.clone(), producer }
    }

    fn end_request(&self, outcome: TransactionOutcome) -> Operation {
        let sender = self.sender();
        Operation::Coordinator(Request::End {
            spare: sender.producer.id,
            sender,
            outcome,
            protocol: self.protocol,
        })
    }

    /// Plans a write, and under protocol 1 the request that adds its participant.
    fn plan_write(&mut self, participant: Participant, write: Operation) {
        if self.protocol == TransactionProtocol::V1 {
            let (sender, participants) = (self.sender(), vec![participant]);
            let add = Request::Enlist { sender, participants, enlistment: Enlistment::Add };
            self.plan.push_back(Operation::Coordinator(add));
        }
        self.plan.push_back(write);
    }

    /// A faulty client of protocol 1 `skips_add`. It does so only in a partition that its epoch has not used, because the batch could
    /// otherwise join an earlier transaction.
    fn plan_batch(&mut self, partition: TopicPartition, payloads: &[Payload], skips_add: bool) {
        let is_used = self.sequences.contains_key(&partition);
        let write = self.next_batch(partition, payloads);
        match skips_add && !is_used {
            true => self.plan.push_back(write),
            false => self.plan_write(Participant::Partition(partition), write),
        }
    }

    fn next_batch(&mut self, partition: TopicPartition, payloads: &[Payload]) -> Operation {
        let producer = self.sender().producer;
        let next = self.sequences.entry(partition).or_insert(Sequence::ZERO);
        let first = std::mem::replace(next, next.plus(payloads.len() as u32));
        Operation::Produce(partition, encode_batch(payloads, Some((producer, first))), payloads[0])
    }

    /// The batches that are sent together with the first request.
    fn pipelined_batches(&self) -> Vec<Operation> {
        let Operation::Produce(partition, ..) = self.plan[0] else { return Vec::new() };
        let is_next = |next: &&Operation| matches!(next, Operation::Produce(to, ..) if *to == partition);
        self.plan.iter().take(BATCHES_IN_FLIGHT_MAX).skip(1).take_while(is_next).cloned().collect()
    }
}

impl Transactions {
    pub(super) fn new_payload(&mut self, attempt: Option<AttemptId>) -> Payload {
        Payload { serial: self.next_serial(), key: self.rng.below(KEY_COUNT) as u8, attempt }
    }

    /// The broker fills in the spare producer id.
    fn init_request(&mut self, number: usize) -> Operation {
        let timeout =
            if self.rng.chance(300) { self.draw_millis(150, 800) } else { self.draw_millis(800, 4000) };
        let Producer { transactional_id, identity, .. } = &self.producers[number];
        Operation::Coordinator(Request::Init {
            transactional_id: transactional_id.clone(),
            timeout,
            previous: *identity,
            spare: ProducerId(0),
            principal: "".into(),
        })
    }

    fn begin(&mut self, number: usize, input: Option<(std::ops::Range<Offset>, u64)>) -> AttemptId {
        let producer = &mut self.producers[number];
        let (sender, protocol) = (producer.sender(), producer.protocol);
        let attempt = self.ledger.begin(Attempt { sender, protocol, input, requested: None, outcome: None });
        *producer.attempt.insert(attempt)
    }

    fn plan_end(&mut self, number: usize) {
        let outcome =
            if self.rng.chance(250) { TransactionOutcome::Abort } else { TransactionOutcome::Commit };
        let end = self.producers[number].end_request(outcome);
        self.producers[number].plan.push_back(end);
    }

    fn plan_transaction(&mut self, number: usize) {
        let attempt = self.begin(number, None);
        for _ in 0..self.rng.between(1, 3) {
            let partition = *self.rng.pick(&self.partitions).expect("the topics exist");
            let payloads: Vec<_> =
                (0..self.rng.between(1, 2)).map(|_| self.new_payload(Some(attempt))).collect();
            self.producers[number].plan_batch(partition, &payloads, self.rng.chance(50));
            let further =
                if self.has_pipelining && self.rng.chance(500) { self.rng.between(1, 6) } else { 0 };
            for _ in 0..further {
                let payload = self.new_payload(Some(attempt));
                let batch = self.producers[number].next_batch(partition, &[payload]);
                self.producers[number].plan.push_back(batch);
            }
        }
        self.plan_end(number);
    }

    /// Plans the copies of the records in `input`, and the commit of its end.
    fn plan_copies(&mut self, number: usize, input: std::ops::Range<Offset>, records: &[(Offset, Payload)]) {
        let attempt = self.begin(number, Some((input.clone(), records.len() as u64)));
        let copy =
            |(_, read): &(Offset, Payload)| Payload { key: read.key, ..self.new_payload(Some(attempt)) };
        let copies: Vec<_> = records.iter().map(copy).collect();
        if !copies.is_empty() {
            let output = *self.rng.pick(&self.partitions[1..]).expect("the topics exist");
            self.producers[number].plan_batch(output, &copies, false);
        }
        let offset = OffsetToCommit {
            partition: self.partitions[0],
            offset: input.end,
            leader_epoch: None,
            metadata: attempt.0.to_string().into(),
            change: OffsetChange::Set,
        };
        let (group, offsets) = (Arc::<str>::from(LOOP_GROUP), vec![offset]);
        let commit =
            Commit { group: group.clone(), sender: None, offsets, may_rewind: true, principal: "".into() };
        self.producers[number].plan_write(Participant::Group(group), Operation::CommitOffsets(commit));
        self.plan_end(number);
    }

    /// Whether the producer's next request names a partition of a deleted topic.
    fn needs_deleted_partition(&self, number: usize) -> bool {
        match self.producers[number].plan.front() {
            Some(Operation::Produce(id, ..)) => self.ledger.is_deleted(*id),
            Some(Operation::Coordinator(Request::Enlist { participants, .. })) => {
                matches!(participants[..], [Participant::Partition(id)] if self.ledger.is_deleted(id))
            }
            _ => false,
        }
    }

    /// Gives up the transaction. Under protocol 1 the producer then needs a new epoch, because a batch may or may not be in the log.
    fn plan_abort(&mut self, number: usize) {
        let init = self.init_request(number);
        let producer = &mut self.producers[number];
        producer.plan = VecDeque::from([producer.end_request(TransactionOutcome::Abort)]);
        producer.plan.extend((producer.protocol == TransactionProtocol::V1).then_some(init));
        producer.calls.clear();
    }

    /// Replaces a producer's process.
    fn restart(&mut self, number: usize) {
        let producer = &mut self.producers[number];
        (producer.identity, producer.attempt) = (None, None);
        producer.plan.clear();
        producer.calls.clear();
        if producer.is_loop {
            producer.transactional_id = (*self.rng.pick(&LOOP_IDS).expect("there are ids")).into();
        }
    }
}

impl World {
    pub(super) fn wake_producer_after(&mut self, producer: usize, delay: Duration) {
        self.transactions.producers[producer].step += 1;
        let step = self.transactions.producers[producer].step;
        self.schedule_transaction_event(delay, TransactionEvent::Wake { producer, step });
    }

    pub(super) fn wake_producer(&mut self, number: usize, step: u64) -> Result<(), Violation> {
        if step != self.transactions.producers[number].step {
            return Ok(());
        }
        if self.transactions.partitions.is_empty() && !self.find_transaction_topics() {
            if number == 0 {
                self.create_transaction_topics();
            }
            self.wake_producer_after(number, Duration::from_millis(30));
            return Ok(());
        }
        if self.may_stop(number) {
            let producer = &mut self.transactions.producers[number];
            producer.has_stopped = true;
            producer.calls.clear();
            return Ok(());
        }
        // A client retries for a while before it gives up a deleted topic.
        if self.transactions.needs_deleted_partition(number) && self.transactions.rng.chance(300) {
            self.transactions.plan_abort(number);
        }
        let producer = &self.transactions.producers[number];
        if producer.plan.is_empty() {
            match producer.identity {
                None => {
                    let init = self.transactions.init_request(number);
                    self.transactions.producers[number].plan.push_back(init);
                }
                Some(_) if producer.is_loop => {
                    self.transactions.producers[number].plan.push_back(Operation::FetchOffset)
                }
                Some(_) => self.transactions.plan_transaction(number),
            }
        }
        self.send_planned_request(number);
        Ok(())
    }

    pub(super) fn on_producer_response(
        &mut self,
        number: usize,
        call: u64,
        result: CallResult,
    ) -> Result<(), Violation> {
        let producer = &self.transactions.producers[number];
        // The success of an earlier call counts too.
        if producer.calls.last() != Some(&call) && (result.is_err() || !producer.calls.contains(&call)) {
            self.transactions.early_results.insert(call, result);
            return Ok(());
        }
        let pause = match result {
            Ok(_) if !self.transactions.calls[&call].pipelined.is_empty() => {
                return self.await_next_batch(number, call + 1);
            }
            Ok(success) => self.on_request_done(number, success)?,
            // Clients also retry when a replica has moved away while their batch waited.
            Err(code) if code.is_retriable() || code == ErrorCode::UnknownTopic => {
                self.transactions.draw_millis(10, 80)
            }
            Err(code) => self.on_request_refused(number, call, code)?,
        };
        self.wake_producer_after(number, pause);
        Ok(())
    }

    pub(super) fn disturb_producer(&mut self) {
        if !self.disturbs_transactions() {
            return;
        }
        let number = self.transactions.rng.below(self.transactions.producers.len() as u64) as usize;
        let pause = self.transactions.rng.latency(Duration::from_millis(20), Duration::from_secs(5));
        match self.transactions.rng.below(5) {
            0 | 1 => {
                self.log(format_args!("producer {number}: is killed"));
                self.transactions.restart(number);
                self.wake_producer_after(number, pause);
            }
            2 | 3 => {
                self.log(format_args!("producer {number}: is paused"));
                self.transactions.producers[number].calls.clear();
                self.wake_producer_after(number, pause);
            }
            _ => {
                let transactional_id = self.transactions.producers[number].transactional_id.clone();
                let operation =
                    Operation::Coordinator(Request::Abort { transactional_id: transactional_id.clone() });
                let call = Call {
                    from: OPERATOR_NODE,
                    caller: Caller::Operator,
                    transactional_id,
                    attempt: None,
                    operation,
                    pipelined: Vec::new(),
                };
                if let Some(coordinator) = self.look_up_destination(&call) {
                    self.send_call(call, coordinator, Duration::ZERO);
                }
            }
        }
        let delay = self.transactions.draw_millis(100, 900);
        self.schedule_transaction_event(delay, TransactionEvent::Disturb);
    }

    /// Whether a producer has done its part after the faults. The loop stops last, when it has copied all its input.
    fn may_stop(&self, number: usize) -> bool {
        let Transactions { producers, partitions, ledger, .. } = &self.transactions;
        if self.schedule.now() >= self.sends_until && (self.is_any_log_offline() || !ledger.is_complete()) {
            return true;
        }
        if !producers[number].is_loop {
            return producers[number].has_committed_after_faults;
        }
        producers[..number].iter().all(|producer| producer.has_stopped)
            && ledger.loop_position.0 >= self.invariants.max_high_watermark(partitions[0])
    }

    /// Asks a random broker for the broker that serves a call.
    fn look_up_destination(&mut self, call: &Call) -> Option<BrokerId> {
        let ids = Vec::from_iter(self.brokers.keys().copied());
        let asked = *self.transactions.rng.pick(&ids).expect("there are brokers");
        call.destination(self.running_broker(asked).filter(|running| !running.is_paused)?)
    }

    /// Sends the first request of the plan. Some writes and commits are delayed, and their transaction is aborted meanwhile. The loop
    /// often dies right after it has sent a commit.
    fn send_planned_request(&mut self, number: usize) {
        let producer = &self.transactions.producers[number];
        let operation = producer.plan[0].clone();
        let has_attempt =
            !matches!(operation, Operation::FetchOffset | Operation::Coordinator(Request::Init { .. }));
        let call = Call {
            from: client_node(number as u32 % self.options.clients),
            caller: Caller::Producer(number),
            transactional_id: producer.transactional_id.clone(),
            attempt: producer.attempt.filter(|_| has_attempt),
            operation,
            pipelined: if self.transactions.has_pipelining {
                producer.pipelined_batches()
            } else {
                Vec::new()
            },
        };
        let Some(broker) = self.look_up_destination(&call) else {
            let pause = self.transactions.draw_millis(10, 60);
            return self.wake_producer_after(number, pause);
        };
        if let (Some(attempt), Operation::Coordinator(Request::End { outcome, .. })) =
            (call.attempt, &call.operation)
        {
            self.transactions.ledger.on_end_sent(attempt, *outcome);
        }
        let is_write = matches!(call.operation, Operation::Produce(..) | Operation::CommitOffsets(_));
        let is_commit = matches!(
            call.operation,
            Operation::Coordinator(Request::End { outcome: TransactionOutcome::Commit, .. })
        );
        let is_disturbed = (is_write || is_commit) && self.disturbs_transactions();
        if is_disturbed && self.transactions.rng.chance(70) {
            let delay = self
                .transactions
                .rng
                .latency(Duration::ZERO, Duration::from_millis(if is_commit { 2000 } else { 300 }));
            self.send_call(call, broker, delay);
            self.transactions.plan_abort(number);
            return self.wake_producer_after(number, Duration::ZERO);
        }
        if is_disturbed
            && is_commit
            && self.transactions.producers[number].is_loop
            && self.transactions.rng.chance(300)
        {
            self.send_call(call, broker, Duration::ZERO);
            self.transactions.restart(number);
            return self.wake_producer_after(number, Duration::ZERO);
        }
        let id = self.send_call(call, broker, Duration::ZERO);
        self.transactions.producers[number].calls.push(id);
        let timeout = self.transactions.rng.latency(REQUEST_TIMEOUT_MIN, REQUEST_TIMEOUT_MAX);
        self.wake_producer_after(number, timeout);
    }

    /// Continues with a batch that is already in flight. Results count in the order of their batches, so after an error the producer
    /// ignores the later ones and sends their batches again.
    fn await_next_batch(&mut self, number: usize, call: u64) -> Result<(), Violation> {
        let producer = &mut self.transactions.producers[number];
        producer.plan.pop_front();
        producer.calls = vec![call];
        let timeout = self.transactions.rng.latency(REQUEST_TIMEOUT_MIN, REQUEST_TIMEOUT_MAX);
        self.wake_producer_after(number, timeout);
        let result = self.transactions.early_results.remove(&call);
        result.map_or(Ok(()), |result| self.on_producer_response(number, call, result))
    }

    /// Continues after a success. Returns the pause before the next request.
    fn on_request_done(&mut self, number: usize, success: Success) -> Result<Duration, Violation> {
        let is_calm = !self.disturbs_transactions();
        let producer = &mut self.transactions.producers[number];
        producer.calls.clear();
        let done = producer.plan.pop_front().expect("it was sent");
        let outcome = match done {
            Operation::Coordinator(Request::End { outcome, .. }) => Some(outcome),
            _ => None,
        };
        producer.has_committed_after_faults |= is_calm && outcome == Some(TransactionOutcome::Commit);
        match success {
            // Protocol 1 returns no identity from an end.
            Success::Producer(_) if outcome.is_some() && producer.protocol == TransactionProtocol::V1 => {}
            Success::Producer(identity) => {
                if producer.identity.replace(identity) != Some(identity) {
                    producer.sequences.clear();
                }
            }
            Success::Offset(position) => self.read_input(number, position)?,
            Success::Enlisted(_) | Success::Appended(_) | Success::Done => {}
        }
        let is_idle = self.transactions.producers[number].plan.is_empty();
        let (shortest, longest) = match success {
            Success::Offset(_) if is_idle => (50, 300),
            _ if is_idle => (0, 150),
            _ => (0, 10),
        };
        Ok(self.transactions.rng.latency(Duration::from_millis(shortest), Duration::from_millis(longest)))
    }

    /// Recovers from an error that a retry cannot help: by an abort, then by a new epoch, and then as a new process.
    fn on_request_refused(
        &mut self,
        number: usize,
        call: u64,
        code: ErrorCode,
    ) -> Result<Duration, Violation> {
        let producer = &self.transactions.producers[number];
        let is_expected = matches!(
            code,
            ErrorCode::FencedProducerEpoch
                | ErrorCode::UnknownProducerId
                | ErrorCode::NotPossible
                | ErrorCode::CorruptLog
        ) || code == ErrorCode::OutOfOrderSequence
            && (producer.protocol == TransactionProtocol::V1
                || self.transactions.sequence_gaps_at_deposed_leaders.contains(&call));
        if !is_expected {
            return Err(Violation::NotHealed { what: format!("{code:?} was the response to {producer:?}") });
        }
        match &producer.plan[0] {
            Operation::Coordinator(Request::Init { .. }) | Operation::FetchOffset => {
                self.transactions.restart(number);
                return Ok(self.transactions.draw_millis(20, 400));
            }
            Operation::Coordinator(Request::End { outcome: TransactionOutcome::Abort, .. }) => {
                let init = self.transactions.init_request(number);
                let producer = &mut self.transactions.producers[number];
                producer.plan = VecDeque::from([init]);
                producer.calls.clear();
            }
            _ => self.transactions.plan_abort(number),
        }
        Ok(Duration::ZERO)
    }

    /// Reads the loop's input, and plans a transaction if its position moves.
    fn read_input(&mut self, number: usize, position: Offset) -> Result<(), Violation> {
        let Some((broker, handle)) = self.pick_replica(self.transactions.partitions[0]) else {
            return Ok(());
        };
        let read = self.read_committed(broker, &handle, position, LOOP_FETCH_BYTES)?;
        if let Some(read) = read.filter(|read| read.next > position) {
            self.transactions.plan_copies(number, position..read.next, &read.records);
        }
        Ok(())
    }
}
