//! Aborts a transaction in one partition, without its coordinator. An unclean election can lose a marker, and nothing else ends the
//! transaction then.

use quire_host::clock::Clock;
use quire_protocol::batch::{Marker, ProducerIdentity};
use quire_protocol::transaction::{TransactionErrorKind, TransactionNumber, TransactionOutcome};
use quire_protocol::{ErrorCode, TopicPartition, command, limits, sentence};
use quire_services::archive::lost_markers::head_with_outcome;
use quire_services::audit::Event;
use quire_shard::PartitionHandle;
use quire_shard::error::{RequestError, Result};
use tokio::time::timeout;

use super::access::{self, Operation, Resource};
use super::audit::PendingChange;
use super::caller::Caller;

/// Fails unless the caller is an administrator.
pub fn authorize(caller: &Caller) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)
}

/// Aborts the producer's open transaction in a partition that this broker leads, and returns whether there was one. `last_ended` is the
/// producer's last ended transaction as the caller saw it: if a later one has ended since, the open one is not the one that was meant.
pub async fn abort(
    caller: &Caller,
    id: TopicPartition,
    producer: ProducerIdentity,
    last_ended: Option<TransactionNumber>,
) -> Result<bool> {
    authorize(caller)?;
    caller.image().topic(id.topic).map_or(Ok(()), |topic| super::mirrors::check_writable(topic))?;
    let partition = caller.context.partitions.leader_replica(id)?;
    let Some(marker) = plan_marker(&partition, producer, last_ended).await? else { return Ok(false) };
    tracing::warn!(%partition, producer = %producer.id, principal = caller.principal, "aborting a transaction in one partition on request");
    let change = PendingChange::begin(caller, || {
        let image = caller.image();
        let event =
            Event::change("topic.abort-transaction").on(image.topic(id.topic).map_or("", |it| &it.name));
        event.with_detail("partition", id.partition.0).with_detail("producer_id", producer.id.0)
    });
    let written = partition.write_marker(marker, caller.context.clock.now().timestamp);
    let written = timeout(limits::MESSAGE_TIME_MAX / 2, written).await.unwrap_or_else(|_| {
        Err(RequestError::new(
            ErrorCode::TimedOut,
            "the marker is not committed yet; check the partition's replicas",
        ))
    });
    change.finish(written).map(|_| true)
}

/// Returns the marker that aborts the open transaction, if there is one.
async fn plan_marker(
    partition: &PartitionHandle,
    producer: ProducerIdentity,
    last_ended: Option<TransactionNumber>,
) -> Result<Option<Marker>> {
    let producers = partition.producers(Some(producer.id)).await?;
    let Some(known) = producers.first() else { return Ok(None) };
    if producer.epoch < known.epoch {
        let message = format!("producer {} is in epoch {} now; describe it again", known.id, known.epoch);
        return Err(RequestError::of_transaction(TransactionErrorKind::Fenced, message));
    }
    if known.last_ended.zip(last_ended).is_some_and(|(current, seen)| current.is_after(seen)) {
        let message = format!("producer {} has ended another transaction since; describe it again", known.id);
        return Err(RequestError::of_transaction(TransactionErrorKind::InvalidState, message));
    }
    if known.open_since.is_some_and(|first| head_with_outcome(partition, first).is_some()) {
        let message = sentence!(
            "the archive has this transaction's outcome, and the leader applies it as soon as it can read the bucket; see '{}'",
            command!("archive status")
        );
        return Err(RequestError::new(ErrorCode::NotPossible, message));
    }
    // The open transaction has at least this number. So the marker takes no number from a later transaction, and it is a duplicate if the
    // coordinator's marker arrives first.
    let number = known.last_ended.map(TransactionNumber::next).unwrap_or_default();
    let producer = ProducerIdentity { id: known.id, epoch: known.epoch };
    Ok(known.open_since.map(|_| Marker { producer, number, outcome: TransactionOutcome::Abort }))
}
