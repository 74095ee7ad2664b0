//! Transaction requests from producers and operators: authorized here, decided by the transactional id's coordinator.

use std::time::Duration;

use quire_engine::transaction::TransactionError;
use quire_engine::transaction::request::{
    Enlistment, Participant, Request, Response, TransactionDescription, TransactionFilter,
    TransactionProtocol, TransactionalProducer,
};
use quire_peers::coordinator::{CoordinatorLocation, topic};
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::topic_config::Sync;
use quire_protocol::transaction::{TransactionErrorKind, TransactionNumber, TransactionOutcome};
use quire_protocol::{
    BrokerId, ErrorCode, ProducerEpoch, TRANSACTIONS_TOPIC, TopicPartition, is_internal_topic, limits,
};
use quire_services::audit::Event;
use quire_services::transactions::unexpected_response;
use quire_shard::error::{RequestError, Result};

use super::access::{self, GroupAction, Operation, Resource};
use super::audit::PendingChange;
use super::caller::Caller;
use super::producer_ids;

/// Returns the coordinator of a transactional id. The first call of a producer creates the coordinators' topic.
pub async fn find_coordinator(caller: &Caller, transactional_id: &str) -> Result<CoordinatorLocation> {
    let resource = Resource::TransactionalId(transactional_id);
    if !access::is_allowed(&caller.image(), caller.requester(), Operation::Describe, resource) {
        // The refusal names the permission that a producer needs.
        authorize(caller, Operation::Write, transactional_id)?;
        authorize(caller, Operation::Describe, transactional_id)?;
    }
    ensure_coordinators(caller, transactional_id).await?;
    caller.context.features.transactions.locate(transactional_id)
}

/// Returns the coordinator's broker for a client that may be a producer or an operator. Until the coordinators' topic exists, that is
/// this broker: a producer's next request creates the topic, and an operator's does not.
pub async fn find_broker(caller: &Caller, transactional_id: &str) -> Result<BrokerId> {
    authorize(caller, Operation::Describe, transactional_id)?;
    if caller.image().topic_named(TRANSACTIONS_TOPIC).is_none() {
        return Ok(caller.context.identity.broker);
    }
    find_coordinator(caller, transactional_id).await.map(|location| location.leader)
}

/// Returns the partition of the internal topic that holds a transactional id, if it has a leader.
pub fn partition_of(caller: &Caller, transactional_id: &str) -> Result<TopicPartition> {
    caller.context.features.transactions.locate(transactional_id).map(|location| location.partition)
}

/// Returns the coordinator of a transactional id for an operator, whose request must not create the coordinators' topic.
pub fn find_existing_coordinator(caller: &Caller, transactional_id: &str) -> Result<CoordinatorLocation> {
    authorize(caller, Operation::Describe, transactional_id)?;
    check_coordinators_exist(caller)?;
    caller.context.features.transactions.locate(transactional_id)
}

/// Gives the transactional id to a new producer. This broker must be the coordinator.
pub async fn init(
    caller: &Caller,
    transactional_id: &str,
    timeout: Duration,
    previous: Option<ProducerIdentity>,
) -> Result<ProducerIdentity> {
    admit_producer(caller, transactional_id).await?;
    let request = Request::Init {
        transactional_id: transactional_id.into(),
        timeout,
        previous,
        spare: producer_ids::next_id(caller).await?,
        principal: caller.principal.as_str().into(),
    };
    into_producer(send(caller, transactional_id, request).await?)
}

/// Adds participants at the client's request. This broker must be the coordinator. The caller needs the permission to write to each
/// topic and to commit for each group.
pub async fn add(
    caller: &Caller,
    sender: TransactionalProducer,
    participants: Vec<Participant>,
) -> Result<()> {
    admit_producer(caller, &sender.transactional_id).await?;
    participants.iter().try_for_each(|participant| check_participant(caller, participant))?;
    let coordinators = &caller.context.features.transactions;
    coordinators.enlist_here(&caller.principal, sender, participants, Enlistment::Add).await.map(drop)
}

/// Fails unless the caller may add this participant to a transaction.
pub(crate) fn check_participant(caller: &Caller, participant: &Participant) -> Result<()> {
    match participant {
        Participant::Partition(id) => {
            access::check_partition(caller, Operation::Write, *id)?;
            check_partition_accepts(caller, *id)
        }
        Participant::Group(group) => access::check_group(caller, GroupAction::Commit, group),
    }
}

/// Adds or verifies participants before this broker writes to them, whichever broker is the coordinator. Checks the permission for the
/// transactional id; that for the participants must have been checked.
pub async fn enlist(
    caller: &Caller,
    sender: TransactionalProducer,
    participants: Vec<Participant>,
    enlistment: Enlistment,
) -> Result<TransactionNumber> {
    authorize(caller, Operation::Write, &sender.transactional_id)?;
    for participant in &participants {
        if let (Participant::Partition(id), Enlistment::Add) = (participant, enlistment) {
            check_partition_accepts(caller, *id)?;
        }
    }
    caller.context.features.transactions.enlist(&caller.principal, sender, participants, enlistment).await
}

/// Commits or aborts, and returns the identity for the next transaction. This broker must be the coordinator.
pub async fn end(
    caller: &Caller,
    sender: TransactionalProducer,
    outcome: TransactionOutcome,
    protocol: TransactionProtocol,
) -> Result<ProducerIdentity> {
    let id = sender.transactional_id.clone();
    admit_producer(caller, &id).await?;
    // Only the last epoch uses the spare id, so other transactions end without the controller.
    let is_last_epoch = sender.producer.epoch.next().is_none_or(|next| next >= ProducerEpoch::MAX);
    let spare = match protocol {
        TransactionProtocol::V2 if is_last_epoch => producer_ids::next_id(caller).await?,
        _ => sender.producer.id,
    };
    into_producer(send(caller, &id, Request::End { sender, outcome, protocol, spare }).await?)
}

/// Aborts the open transaction of a transactional id, and fences its producer. This broker must be the coordinator.
pub async fn abort(caller: &Caller, transactional_id: &str) -> Result<()> {
    authorize(caller, Operation::Write, transactional_id)?;
    let change = PendingChange::begin(caller, || Event::change("transaction.abort").on(transactional_id));
    let request = Request::Abort { transactional_id: transactional_id.into() };
    change.finish(send(caller, transactional_id, request).await)?;
    if let Some(not_logged) = caller.context.features.transactions.abort_log.try_log() {
        tracing::warn!(
            transactional_id = %transactional_id.escape_debug(), principal = caller.principal, not_logged,
            "an operator aborted a transaction, which fences its producer"
        );
    }
    Ok(())
}

/// Describes a transactional id, with the participants that the caller may describe. This broker must be the coordinator.
pub async fn describe(caller: &Caller, transactional_id: &str) -> Result<TransactionDescription> {
    authorize(caller, Operation::Describe, transactional_id)?;
    check_coordinators_exist(caller)?;
    let request = Request::Describe { transactional_id: transactional_id.into() };
    let Response::Transactions(mut found) = send(caller, transactional_id, request).await? else {
        return Err(unexpected_response());
    };
    let mut description = found.pop().ok_or_else(unexpected_response)?;
    let image = caller.image();
    let may_describe = |participant: &Participant| match participant {
        Participant::Partition(id) => image
            .replicated_topic(id.topic)
            .is_some_and(|topic| access::may_describe(&image, caller.requester(), &topic.name)),
        Participant::Group(group) => {
            access::is_allowed(&image, caller.requester(), Operation::Describe, Resource::Group(group))
        }
    };
    // A deleted topic appears only as a reason to wait.
    description.participants.retain(|participant| {
        may_describe(participant)
            && !matches!(participant, Participant::Partition(id) if image.is_soft_deleted(id.topic))
    });
    description.missing_markers.retain(|participant, _| may_describe(participant));
    Ok(description)
}

/// Lists the transactional ids that this broker coordinates and the caller may describe. Fails if a coordinator is not ready.
pub async fn list(caller: &Caller, filter: TransactionFilter) -> Result<Vec<TransactionDescription>> {
    let mut listed = caller.context.features.transactions.list(&caller.principal, &filter).await?;
    let image = caller.image();
    listed.retain(|it| {
        access::is_allowed(
            &image,
            caller.requester(),
            Operation::Describe,
            Resource::TransactionalId(&it.transactional_id),
        )
    });
    Ok(listed)
}

fn check_coordinators_exist(caller: &Caller) -> Result<()> {
    if caller.image().topic_named(TRANSACTIONS_TOPIC).is_some() {
        return Ok(());
    }
    let message = "no producer has used a transactional id in this cluster yet";
    Err(RequestError::of_transaction(TransactionErrorKind::UnknownId, message))
}

/// Creates the coordinators' topic, unless it exists.
async fn ensure_coordinators(caller: &Caller, transactional_id: &str) -> Result<()> {
    if caller.image().topic_named(TRANSACTIONS_TOPIC).is_some() {
        return Ok(());
    }
    // A new topic changes the cluster, so the permission to describe is not enough.
    authorize(caller, Operation::Write, transactional_id)?;
    topic::ensure_transactions_topic(&*caller.context.metadata).await.map(drop)
}

/// Authorizes a producer's request to its coordinator. [`find_broker`] may have named this broker before any coordinator existed.
async fn admit_producer(caller: &Caller, transactional_id: &str) -> Result<()> {
    authorize(caller, Operation::Write, transactional_id)?;
    // After this code the client repeats its lookup, whose response has the reason.
    let ensured = ensure_coordinators(caller, transactional_id).await;
    ensured.map_err(|error| RequestError::new(ErrorCode::NotCoordinator, error.message))
}

/// Fails unless the caller may perform the operation on the transactional id, and the id is valid.
pub fn authorize(caller: &Caller, operation: Operation, transactional_id: &str) -> Result<()> {
    // The length comes first, because a refusal quotes the id.
    if transactional_id.len() > limits::TRANSACTIONAL_ID_BYTES_MAX {
        return Err(TransactionError::InvalidId.into());
    }
    access::authorize(caller, operation, Resource::TransactionalId(transactional_id))
        .map_err(|error| RequestError::of_transaction(TransactionErrorKind::NotAuthorized, error.message))?;
    if transactional_id.is_empty() { Err(TransactionError::InvalidId.into()) } else { Ok(()) }
}

/// Fails unless the partition exists and accepts transactions.
fn check_partition_accepts(caller: &Caller, id: TopicPartition) -> Result<()> {
    let image = caller.image();
    let Some(topic) = image.topic(id.topic) else {
        return Err(RequestError::new(ErrorCode::UnknownTopic, format!("no topic has the id {}", id.topic)));
    };
    let (code, why) = if topic.partition(id.partition).is_none() {
        (ErrorCode::UnknownPartition, format!("has no partition {}", id.partition))
    } else if is_internal_topic(&topic.name) {
        (ErrorCode::NotAuthorized, "is internal: only brokers write to it".to_owned())
    } else if topic.config.sync == Sync::Interval {
        let why = "has sync=interval, so a power loss could tear a transaction; set sync=always";
        // The reason is logged, because Kafka's clients get only the error code.
        if let Some(not_logged) = caller.context.features.transactions.sync_refusal_log.try_log() {
            tracing::warn!(
                principal = caller.principal,
                not_logged,
                "a transaction was refused: topic \"{}\" {why}",
                topic.name
            );
        }
        (ErrorCode::InvalidConfig, why.to_owned())
    } else {
        return super::mirrors::check_writable(topic);
    };
    Err(RequestError::new(code, format!("topic \"{}\" {why}", topic.name)))
}

async fn send(caller: &Caller, transactional_id: &str, request: Request) -> Result<Response> {
    caller.context.features.transactions.send(&caller.principal, transactional_id, request).await
}

fn into_producer(response: Response) -> Result<ProducerIdentity> {
    match response {
        Response::Producer(producer) => Ok(producer),
        _ => Err(unexpected_response()),
    }
}
