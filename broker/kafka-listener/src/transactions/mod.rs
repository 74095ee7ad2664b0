//! A transactional producer's requests to its coordinator: InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn and EndTxn.

pub(super) mod admin;
pub(super) mod late_ends;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    EndTxnRequest, EndTxnResponse, InitProducerIdRequest, InitProducerIdResponse, TopicName,
};
use quire_engine::controller::image::acls::Resource;
use quire_engine::transaction::request::{Participant, TransactionProtocol, TransactionalProducer};
use quire_handlers::authorized::ToProduce;
use quire_handlers::describe::is_permitted;
use quire_handlers::transactions;
use quire_protocol::acl::Operation;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{ErrorCode, ProducerEpoch, ProducerId, TopicPartition};
use quire_shard::error::{RequestError, Result};
use uuid::Uuid;

use super::client::Client;
use super::errors::{self, TransactionRequest};
use super::partitions;

/// From this version on, EndTxn follows KIP-890: it raises the epoch, and the response has the new one.
const END_RAISES_EPOCH_VERSION: i16 = 5;
const OPERATION_NOT_ATTEMPTED: i16 = 55;

/// Handles InitProducerId with a transactional id.
pub(super) async fn init(
    client: &Client,
    transactional_id: &str,
    request: &InitProducerIdRequest,
    version: i16,
) -> InitProducerIdResponse {
    let initializing = async {
        let previous = match (request.producer_id.0, request.producer_epoch) {
            (-1, -1) => None,
            (id @ 0.., epoch @ 0..) => Some(identity(id, epoch)),
            _ => {
                transactions::authorize(&client.caller, Operation::Write, transactional_id)?;
                return Err(RequestError::new(ErrorCode::InvalidRequest, "a producer id needs an epoch"));
            }
        };
        client.check_transaction_coordinator_known(transactional_id)?;
        // The coordinator rejects a timeout of zero.
        let timeout = Duration::from_millis(request.transaction_timeout_ms.try_into().unwrap_or(0));
        transactions::init(&client.caller, transactional_id, timeout, previous).await
    };
    let (error_code, id, epoch) = match initializing.await {
        Ok(producer) => (errors::NONE, producer.id.0 as i64, producer.epoch.0 as i16),
        Err(error) => (error_code(TransactionRequest::InitProducerId(version), &error), -1, -1),
    };
    InitProducerIdResponse::default()
        .with_error_code(error_code)
        .with_producer_id(id.into())
        .with_producer_epoch(epoch)
}

/// Adds all partitions or none, with one result for each distinct partition.
pub(super) async fn add_partitions(
    client: &Client,
    request: AddPartitionsToTxnRequest,
    version: i16,
) -> AddPartitionsToTxnResponse {
    let sender = sender(
        &request.v3_and_below_transactional_id,
        request.v3_and_below_producer_id.0,
        request.v3_and_below_producer_epoch,
    );
    let mut wanted = BTreeMap::<TopicName, BTreeSet<i32>>::new();
    for topic in request.v3_and_below_topics {
        wanted.entry(topic.name).or_default().extend(topic.partitions);
    }
    let resource = Resource::TransactionalId(&sender.transactional_id);
    let may_use_id = is_permitted(&client.caller, &client.caller.image(), Operation::Write, resource);
    let mut participants = Vec::new();
    let mut rejected = BTreeMap::new();
    // The refusal of the transactional id comes first, and applies to every partition.
    for (name, indexes) in wanted.iter().filter(|_| may_use_id) {
        for (index, partition) in writable_partitions(client, name, indexes) {
            match partition {
                Ok(partition) => participants.push(Participant::Partition(partition)),
                Err(error_code) => _ = rejected.insert((name, index), error_code),
            }
        }
    }
    let shared_code = match rejected.is_empty() {
        true => add(client, sender, participants, TransactionRequest::AddPartitionsToTxn(version)).await,
        false => OPERATION_NOT_ATTEMPTED,
    };
    let topics = wanted.iter().map(|(name, indexes)| {
        let results = indexes.iter().map(|&index| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(index)
                .with_partition_error_code(rejected.get(&(name, index)).copied().unwrap_or(shared_code))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_name(name.clone())
            .with_results_by_partition(results.collect())
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics.collect())
}

pub(super) async fn add_offsets(
    client: &Client,
    request: &AddOffsetsToTxnRequest,
    version: i16,
) -> AddOffsetsToTxnResponse {
    let sender = sender(&request.transactional_id, request.producer_id.0, request.producer_epoch);
    let group = vec![Participant::Group(request.group_id.as_str().into())];
    let error_code = add(client, sender, group, TransactionRequest::AddOffsetsToTxn(version)).await;
    AddOffsetsToTxnResponse::default().with_error_code(error_code)
}

pub(super) async fn end(client: &Client, request: &EndTxnRequest, version: i16) -> EndTxnResponse {
    let sender = sender(&request.transactional_id, request.producer_id.0, request.producer_epoch);
    let outcome = if request.committed { TransactionOutcome::Commit } else { TransactionOutcome::Abort };
    let ending = async {
        client.check_transaction_coordinator_known(&sender.transactional_id)?;
        if version < END_RAISES_EPOCH_VERSION {
            return end_in_same_epoch(client, sender, outcome).await.map(|()| EndTxnResponse::default());
        }
        let next = transactions::end(&client.caller, sender, outcome, TransactionProtocol::V2).await?;
        Ok(EndTxnResponse::default()
            .with_producer_id((next.id.0 as i64).into())
            .with_producer_epoch(next.epoch.0 as i16))
    };
    ending.await.unwrap_or_else(|error| {
        EndTxnResponse::default().with_error_code(error_code(TransactionRequest::EndTxn(version), &error))
    })
}

/// Ends a transaction by the first protocol, unless the request may be a late copy of an earlier one.
async fn end_in_same_epoch(
    client: &Client,
    sender: TransactionalProducer,
    outcome: TransactionOutcome,
) -> Result<()> {
    let producer = sender.producer;
    let ends = &client.listener.transaction_ends;
    if ends.is_superseded(producer, client.connected_at) {
        // A client that still uses this connection repeats the request on a new one.
        client.close_soon.notify_one();
        return Err(RequestError::new(ErrorCode::NotCoordinator, "the producer has a newer connection"));
    }
    transactions::end(&client.caller, sender, outcome, TransactionProtocol::V1).await?;
    ends.record(producer, client.connected_at);
    Ok(())
}

/// Returns Kafka's error code.
async fn add(
    client: &Client,
    sender: TransactionalProducer,
    participants: Vec<Participant>,
    request: TransactionRequest,
) -> i16 {
    let adding = async {
        client.check_transaction_coordinator_known(&sender.transactional_id)?;
        transactions::add(&client.caller, sender, participants).await
    };
    adding.await.map_or_else(|error| error_code(request, &error), |()| errors::NONE)
}

/// Pairs each index with its partition, or with Kafka's error code.
fn writable_partitions(
    client: &Client,
    name: &TopicName,
    indexes: &BTreeSet<i32>,
) -> Vec<(i32, Result<TopicPartition, i16>)> {
    let topic = partitions::authorize::<ToProduce>(client, name, Uuid::nil());
    let image = client.caller.image();
    let find = |index| {
        let id = partitions::topic_partition(topic?.id(), index);
        image.partition(id).map(|_| id).ok_or(errors::UNKNOWN_TOPIC_OR_PARTITION)
    };
    indexes.iter().map(|&index| (index, find(index))).collect()
}

/// Logs the error's message, because these responses have no field for it.
fn error_code(request: TransactionRequest, error: &RequestError) -> i16 {
    tracing::debug!(?request, why = &*error.message, "a transactional request failed");
    request.error_code(error)
}

fn sender(transactional_id: &str, producer_id: i64, epoch: i16) -> TransactionalProducer {
    TransactionalProducer {
        transactional_id: transactional_id.into(),
        producer: identity(producer_id, epoch),
    }
}

/// A negative id or epoch wraps to one that no producer has.
fn identity(id: i64, epoch: i16) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(id as u64), epoch: ProducerEpoch(epoch as u16) }
}
