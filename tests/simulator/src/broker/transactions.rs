//! A broker process's part in transactions: its coordinators, and the batches and markers that wait for their shard.

use bytes::Bytes;
use quire_engine::Time;
use quire_engine::coordination::RequestId;
use quire_engine::producer::{ProducerDescription, UnknownProducerPolicy};
use quire_engine::transaction::request::Request;
use quire_engine::transaction::{TransactionMachine, TransactionSettings};
use quire_host::clock::Now;
use quire_protocol::batch::BatchHeader;
use quire_protocol::stream::Acks;
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{LeaderEpoch, TRANSACTIONS_TOPIC, TopicPartition};
use quire_shard::{Event, PartitionHandle, ProduceReply, ProduceRequest};
use tokio::sync::{mpsc, oneshot};

use super::super::coordinator::Report;
use super::coordinating::{Coordinators, enqueue};
use super::{Effect, RunningBroker};

#[derive(Debug, Default)]
pub(super) struct TransactionHost {
    pub(super) coordinators: Coordinators<TransactionMachine>,
    /// The appends without a reply, with the numbers of their requests.
    appends: Vec<(u64, mpsc::Receiver<ProduceReply>)>,
}

/// An effect that concerns transactions.
#[derive(Debug)]
pub enum TransactionEffect {
    Coordinator(Report<TransactionMachine>),
    /// The shard replied to the batch or marker of this request.
    Appended(u64, ProduceReply),
}

/// A transactional batch or a marker for a shard.
#[derive(Debug)]
pub struct TransactionalAppend {
    pub partition: TopicPartition,
    /// The leader epoch when the request arrived.
    pub leader_epoch: LeaderEpoch,
    pub batch: Bytes,
    pub unknown_producer: UnknownProducerPolicy,
    pub enlisted: Option<TransactionNumber>,
}

impl RunningBroker {
    /// Queues a request for the coordinator of a transactional id, or rejects it.
    pub fn on_transaction_request(
        &mut self,
        id: RequestId,
        transactional_id: &str,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        let led = self.led_partition(TRANSACTIONS_TOPIC, transactional_id);
        effects.push(match enqueue(&mut self.transactions.coordinators, led, id, request) {
            Ok(()) => Effect::Coordinate,
            Err(rejection) => coordinator_effect(Report::Respond(id, Err(rejection.into()))),
        });
    }

    /// Runs every transaction coordinator. Returns their earliest deadline.
    pub fn run_transaction_coordinators(
        &mut self,
        now: Now,
        settings: &TransactionSettings,
        effects: &mut Vec<Effect>,
    ) -> Option<Time> {
        let mut coordinators = std::mem::take(&mut self.transactions.coordinators);
        let deadline = self.run_coordinators(
            now,
            &mut coordinators,
            settings,
            |_, report| Some(coordinator_effect(report)),
            effects,
        );
        self.transactions.coordinators = coordinators;
        deadline
    }

    /// Passes the batch or marker of request `id` to the shard.
    pub fn append_in_transaction(&mut self, id: u64, append: TransactionalAppend, effects: &mut Vec<Effect>) {
        let TransactionalAppend { partition, leader_epoch, batch, unknown_producer, enlisted } = append;
        let (reply, replies) = mpsc::channel(2);
        self.transactions.appends.push((id, replies));
        let request = ProduceRequest {
            header: BatchHeader::check(&batch).expect("calls do not damage what they carry"),
            batch: batch[..].into(),
            leader_epoch,
            acks: Acks::All,
            unknown_producer,
            condition: None,
            enlisted,
            permit: Default::default(),
            reply: reply.into(),
        };
        self.events.push(Event::Produce(partition, request));
        effects.push(Effect::Round);
    }

    /// Passes a batch or a marker to the shard, without a coordinator and without a reply.
    pub fn append_directly(
        &mut self,
        handle: &PartitionHandle,
        batch: &Bytes,
        enlisted: Option<TransactionNumber>,
        effects: &mut Vec<Effect>,
    ) {
        let request = ProduceRequest {
            header: BatchHeader::check(batch).expect("it was just built"),
            batch: batch[..].into(),
            leader_epoch: handle.leader_epoch(),
            acks: Acks::None,
            unknown_producer: UnknownProducerPolicy::Reject,
            condition: None,
            enlisted,
            permit: Default::default(),
            reply: mpsc::channel(1).0.into(),
        };
        self.events.push(Event::Produce(handle.id(), request));
        effects.push(Effect::Round);
    }

    pub(super) fn report_appends(&mut self, effects: &mut Vec<Effect>) {
        self.transactions.appends.retain_mut(|(id, replies)| match replies.try_recv() {
            Ok(reply) => {
                effects.push(Effect::Transaction(TransactionEffect::Appended(*id, reply)));
                false
            }
            Err(error) => error == mpsc::error::TryRecvError::Empty,
        });
    }

    /// The producer state of a replica, if it is open.
    pub fn describe_producers(
        &mut self,
        now: Now,
        partition: TopicPartition,
    ) -> Option<Vec<ProducerDescription>> {
        let (reply, mut described) = oneshot::channel();
        self.shard.apply(now, Event::DescribeProducers { partition, only: None, reply }, &mut Vec::new());
        described.try_recv().ok()
    }
}

fn coordinator_effect(report: Report<TransactionMachine>) -> Effect {
    Effect::Transaction(TransactionEffect::Coordinator(report))
}
