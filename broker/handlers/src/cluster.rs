//! Cluster administration: draining and removing brokers, and moving replicas.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_base::tasks::blocking;
use quire_engine::controller::brokers::removal;
use quire_engine::controller::image::{BrokerState, Partition, Topic};
use quire_engine::controller::partitions::rebalance;
use quire_engine::controller::{Reassign, Refusal, Request, Response};
use quire_host::metadata_log::ProposeError;
use quire_peers::usage::collect_disk_usage;
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, PartitionIndex, TopicPartition, command, is_internal_topic, limits,
    sentence,
};
use quire_shard::error::{RequestError, Result, unexpected_response};

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::{audit, topics};

/// Fails unless the caller may administer the cluster. A request with many items is rejected as a whole with this.
pub fn check_administrator(caller: &Caller) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)
}

/// Moves leaderships away from a broker. Returns how many partitions it still leads. A restart of the broker ends the drain,
/// unless it `is_kept`.
pub async fn drain(caller: &Caller, broker: BrokerId, is_kept: bool) -> Result<u32> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let metadata = &caller.context.metadata;
    let epoch = metadata.image().broker(broker).ok_or(Refusal::UnknownBroker { broker })?.epoch;
    if is_kept {
        audit::propose(caller, Request::KeepDrained { broker, is_kept }).await?;
    }
    match audit::propose(caller, Request::DrainBroker { broker, epoch }).await? {
        Response::Draining { leaderships } => {
            tracing::info!(%broker, leaderships, by = caller.principal, "draining the broker: other brokers take over its leaderships");
            Ok(leaderships)
        }
        other => Err(unexpected_response(&other)),
    }
}

/// Lets a drained broker lead again. A fenced one stays fenced, because only its heartbeats show it is alive.
pub async fn undrain(caller: &Caller, broker: BrokerId) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let metadata = &caller.context.metadata;
    let image = metadata.image();
    let known = image.broker(broker).ok_or(Refusal::UnknownBroker { broker })?;
    if image.marks().drained.contains(&broker) || image.marks().emptied.contains(&broker) {
        audit::propose(caller, Request::KeepDrained { broker, is_kept: false }).await?;
    }
    if known.state == BrokerState::Draining {
        audit::propose(caller, Request::UnfenceBroker { broker, epoch: known.epoch }).await?;
        tracing::info!(%broker, by = caller.principal, "the broker may lead again");
    }
    Ok(())
}

/// Removes a broker from the cluster. Fails if it still holds replicas.
pub async fn remove_broker(caller: &Caller, broker: BrokerId) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    if broker == caller.context.identity.broker {
        let message = format!("broker {broker} answers this request; ask another one to remove it");
        return Err(RequestError::new(ErrorCode::NotPossible, message));
    }
    let metadata = &caller.context.metadata;
    super::deletion::move_replicas_off(caller, broker).await?;
    let removed = audit::propose(caller, Request::RemoveBroker { broker }).await;
    if matches!(removed, Err(ProposeError::Refused(_)))
        && matches!(removal::check_removable(&metadata.image(), broker), Err(Refusal::BrokerInUse { .. }))
    {
        // The rejection recommends a rebalance. If none is possible, the plan's error lists the alternatives.
        plan_rebalance(caller, [broker].collect_set()).await?;
    }
    removed?;
    tracing::info!(%broker, by = caller.principal, "the broker was removed from the cluster");
    Ok(())
}

/// Returns a plan that empties the brokers in `without`. Fails if the others cannot take their replicas.
pub async fn plan_rebalance(caller: &Caller, without: BTreeSet<BrokerId>) -> Result<rebalance::Plan> {
    // A plan names topics that Describe on the cluster does not show.
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let image = caller.image();
    if let Some(unknown) = without.iter().find(|id| image.broker(**id).is_none()) {
        return Err(Refusal::UnknownBroker { broker: *unknown }.into());
    }
    let (usage, _) = collect_disk_usage(&caller.context.cluster.peers, &caller.image()).await;
    let serving =
        image.brokers().filter(|it| image.is_fully_active(it.id) && !without.contains(&it.id)).count();
    let plan = blocking(move || {
        let mut plan = rebalance::plan(&image, &without, &usage);
        plan.moves.extend(rebalance::unfinished_moves(&image, &without));
        plan
    })
    .await;
    match plan.stuck.is_empty() {
        true => Ok(plan),
        false => Err(too_few_brokers_error(&plan.stuck, serving)),
    }
}

/// As [`plan_rebalance`], and keeps new replicas away from exactly the brokers in `without`.
pub async fn begin_rebalance(caller: &Caller, without: BTreeSet<BrokerId>) -> Result<rebalance::Plan> {
    let plan = plan_rebalance(caller, without.clone()).await?;
    if caller.image().marks().emptied == without {
        return Ok(plan);
    }
    audit::propose(caller, Request::MarkEmptied(without.clone())).await?;
    // A topic may have been created while the first plan was made.
    plan_rebalance(caller, without).await
}

fn too_few_brokers_error(topics: &[Arc<str>], serving: usize) -> RequestError {
    let altered = topics.iter().find(|name| !is_internal_topic(name));
    let others = if topics.len() > 1 { format!(" and {} more", topics.len() - 1) } else { String::new() };
    let fewer = altered
        .filter(|_| serving > 0)
        .map(|name| sentence!(", or run '{}'", command!("topic alter {} --replicas {}", name, serving)));
    let message = sentence!(
        "too few serving brokers would remain ({serving}) for the replicas of topic \"{}\"{others}: start or add a broker{}",
        altered.unwrap_or(&topics[0]),
        fewer.unwrap_or_default()
    );
    RequestError::new(ErrorCode::NotPossible, message)
}

/// Reassigns a partition to other replicas; `None` cancels the reassignment.
pub async fn reassign(
    caller: &Caller,
    topic: &str,
    partition: PartitionIndex,
    replicas: Option<Vec<BrokerId>>,
) -> Result<Arc<Partition>> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    if replicas.as_ref().is_some_and(|replicas| replicas.len() > limits::REPLICAS_MAX) {
        let message = format!("a partition has at most {} replicas", limits::REPLICAS_MAX);
        return Err(RequestError::new(ErrorCode::InvalidReplicaCount, message));
    }
    let topic = find_topic(caller, topic)?;
    let partition = TopicPartition { topic: topic.id, partition };
    let request = Request::Reassign(Reassign { partition, replicas });
    match topics::propose(caller, request).await? {
        Response::Partition { state, .. } => {
            tracing::info!(
                topic = %topic.name, partition = %state.index, by = caller.principal, "the partition is reassigned"
            );
            Ok(state)
        }
        other => Err(unexpected_response(&other)),
    }
}

pub(super) fn find_topic(caller: &Caller, name: &str) -> Result<Arc<Topic>> {
    let image = caller.image();
    let unknown = || Refusal::UnknownTopic {
        name: name.chars().take(limits::TOPIC_NAME_BYTES_MAX).collect(),
        nearest: image.closest_topic_name(name),
    };
    Ok(image.topic_named(name).cloned().ok_or_else(unknown)?)
}
