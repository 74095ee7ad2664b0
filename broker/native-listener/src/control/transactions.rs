//! Messages about transactions. Native clients follow Kafka's second protocol.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::controller::Image;
use quire_engine::group::Partitions;
use quire_engine::transaction::request::{
    Enlistment, Participant, TransactionDescription, TransactionFilter, TransactionProtocol,
    TransactionState, TransactionalProducer,
};
use quire_handlers::caller::Caller;
use quire_handlers::{hanging_transactions, transactional_offsets, transactions};
use quire_host::clock::Clock;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::rpc::control;
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{
    CollectBTree, ErrorCode, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition, limits,
};
use quire_shard::error::{RequestError, Result};

use super::groups;
use super::values::decode_topic_id;

/// A description names at most this many missing markers, because each may have a reason of its own.
const MISSING_MARKERS_MAX: usize = 1000;
/// The estimated size of a listed id without its strings.
const LISTED_ID_BYTES: usize = 64;

pub(super) async fn find_coordinator(
    caller: &Caller,
    request: control::FindTransactionCoordinatorRequest,
) -> Result<control::FindCoordinatorResponse> {
    let location = match request.may_enable {
        true => transactions::find_coordinator(caller, &request.transactional_id).await?,
        false => transactions::find_existing_coordinator(caller, &request.transactional_id)?,
    };
    Ok(groups::encode_coordinator(&location))
}

pub(super) async fn init(
    caller: &Caller,
    request: control::InitTransactionsRequest,
) -> Result<control::TransactionProducer> {
    let timeout = Duration::from_millis(request.timeout_ms.into());
    transactions::init(caller, &request.transactional_id, timeout, None).await.map(encode_producer)
}

pub(super) async fn commit_offsets(
    caller: &Caller,
    request: control::CommitTransactionOffsetsRequest,
) -> Result<control::CommitOffsetsResponse> {
    let control::CommitTransactionOffsetsRequest {
        transactional_id,
        producer,
        group,
        member,
        member_epoch,
        offsets,
    } = request;
    let sender = decode_sender(transactional_id, producer)?;
    let commit = groups::decode_commit(
        caller,
        &control::CommitOffsetsRequest { group, member, member_epoch, offsets },
    )?;
    let outcomes = transactional_offsets::commit(caller, sender, Enlistment::Add, commit).await?;
    Ok(groups::encode_commit_outcomes(&caller.image(), outcomes))
}

pub(super) async fn end(
    caller: &Caller,
    request: control::EndTransactionRequest,
) -> Result<control::TransactionProducer> {
    let sender = decode_sender(request.transactional_id, request.producer)?;
    let outcome = if request.is_commit { TransactionOutcome::Commit } else { TransactionOutcome::Abort };
    transactions::end(caller, sender, outcome, TransactionProtocol::V2).await.map(encode_producer)
}

pub(super) async fn list(
    caller: &Caller,
    request: control::ListTransactionsRequest,
) -> Result<control::ListTransactionsResponse> {
    let filter = TransactionFilter {
        states: request.states.into_iter().map(decode_state).collect::<Result<_>>()?,
        producers: request.producer_ids.into_iter().map(ProducerId).collect_set(),
        older_than: request.older_than_ms.map(Duration::from_millis),
    };
    let listed = transactions::list(caller, filter).await?;
    let bytes = listed.iter().map(|it| LISTED_ID_BYTES + it.transactional_id.len() + it.principal.len());
    if bytes.sum::<usize>() > limits::TRANSACTION_LIST_BYTES_MAX {
        let message =
            format!("{} transactional ids are too many for one response; filter them by state", listed.len());
        return Err(RequestError::new(ErrorCode::NotPossible, message));
    }

    let transactions = listed.iter().map(|description| encode_description(caller, description)).collect();
    Ok(control::ListTransactionsResponse { transactions })
}

pub(super) async fn describe(
    caller: &Caller,
    request: control::DescribeTransactionRequest,
) -> Result<control::TransactionDescription> {
    Ok(encode_description(caller, &transactions::describe(caller, &request.transactional_id).await?))
}

pub(super) async fn abort(
    caller: &Caller,
    request: control::AbortTransactionRequest,
) -> Result<control::AbortTransactionResponse> {
    transactions::abort(caller, &request.transactional_id)
        .await
        .map(|()| control::AbortTransactionResponse {})
}

pub(super) async fn abort_hanging(
    caller: &Caller,
    request: control::AbortHangingTransactionRequest,
) -> Result<control::AbortHangingTransactionResponse> {
    let id = TopicPartition {
        topic: decode_topic_id(&request.topic_id)?,
        partition: PartitionIndex(request.partition),
    };
    let was_open = hanging_transactions::abort(caller, id, decode_producer(request.producer)?, None).await?;
    Ok(control::AbortHangingTransactionResponse { was_open })
}

fn decode_sender(
    transactional_id: String,
    producer: Option<control::TransactionProducer>,
) -> Result<TransactionalProducer> {
    Ok(TransactionalProducer {
        transactional_id: transactional_id.into(),
        producer: decode_producer(producer)?,
    })
}

fn decode_producer(producer: Option<control::TransactionProducer>) -> Result<ProducerIdentity> {
    let identity = producer.and_then(|producer| {
        let epoch = u16::try_from(producer.epoch).ok().map(ProducerEpoch)?;
        let is_valid = i64::try_from(producer.id).is_ok() && epoch <= ProducerEpoch::MAX;
        is_valid.then_some(ProducerIdentity { id: ProducerId(producer.id), epoch })
    });
    identity.ok_or_else(|| RequestError::invalid("the producer id or epoch is missing or out of range"))
}

fn encode_producer(producer: ProducerIdentity) -> control::TransactionProducer {
    control::TransactionProducer { id: producer.id.0, epoch: producer.epoch.0.into() }
}

fn decode_state(number: i32) -> Result<TransactionState> {
    Ok(match control::TransactionState::try_from(number) {
        Ok(control::TransactionState::Empty) => TransactionState::Empty,
        Ok(control::TransactionState::Ongoing) => TransactionState::Ongoing,
        Ok(control::TransactionState::PrepareCommit) => TransactionState::PrepareCommit,
        Ok(control::TransactionState::PrepareAbort) => TransactionState::PrepareAbort,
        Ok(control::TransactionState::CompleteCommit) => TransactionState::CompleteCommit,
        Ok(control::TransactionState::CompleteAbort) => TransactionState::CompleteAbort,
        Err(_) => return Err(RequestError::invalid(format!("no transaction state has the number {number}"))),
    })
}

fn encode_state(state: TransactionState) -> control::TransactionState {
    match state {
        TransactionState::Empty => control::TransactionState::Empty,
        TransactionState::Ongoing => control::TransactionState::Ongoing,
        TransactionState::PrepareCommit => control::TransactionState::PrepareCommit,
        TransactionState::PrepareAbort => control::TransactionState::PrepareAbort,
        TransactionState::CompleteCommit => control::TransactionState::CompleteCommit,
        TransactionState::CompleteAbort => control::TransactionState::CompleteAbort,
    }
}

fn encode_description(
    caller: &Caller,
    description: &TransactionDescription,
) -> control::TransactionDescription {
    let image = caller.image();
    let (partitions, group_names) = encode_participants(&image, &description.participants);
    let now = caller.context.clock.now().wall;
    control::TransactionDescription {
        transactional_id: description.transactional_id.to_string(),
        producer: Some(encode_producer(description.producer)),
        principal: description.principal.to_string(),
        state: encode_state(description.state).into(),
        timeout_ms: groups::to_millis(description.timeout),
        started_at: description.started_at.map(|at| at.0),
        age_ms: description.started_at.map(|at| now.0.saturating_sub(at.0).max(0) as u64),
        partitions,
        groups: group_names,
        broker_id: caller.context.identity.broker.0,
        missing_markers: encode_missing_markers(&image, description),
    }
}

fn encode_missing_markers(
    image: &Image,
    description: &TransactionDescription,
) -> Vec<control::MissingMarkers> {
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for (participant, reason) in description.missing_markers.iter().take(MISSING_MARKERS_MAX) {
        by_reason.entry(reason.as_deref()).or_default().push(participant.clone());
    }
    let encode = |(reason, participants): (Option<&str>, Vec<Participant>)| {
        let (mut partitions, groups) = encode_participants(image, &participants);
        // A soft-deleted topic has no name in other responses.
        for named in &mut partitions {
            let topic = TopicId::from_slice(&named.topic_id).and_then(|id| image.replicated_topic(id));
            named.topic = topic.map(|topic| topic.name.to_string()).unwrap_or_default();
        }
        control::MissingMarkers { partitions, groups, reason: reason.map(str::to_owned) }
    };
    by_reason.into_iter().map(encode).collect()
}

/// Returns the partitions and the groups.
fn encode_participants(
    image: &Image,
    participants: &[Participant],
) -> (Vec<control::TopicPartitions>, Vec<String>) {
    let mut partitions = Partitions::new();
    let mut group_names = Vec::new();
    for participant in participants {
        match participant {
            Participant::Partition(partition) => _ = partitions.insert(*partition),
            Participant::Group(group) => group_names.push(group.to_string()),
        }
    }
    (groups::encode_partitions(image, &partitions), group_names)
}
