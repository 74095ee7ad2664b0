//! AlterPartitionReassignments: starts, redirects and cancels reassignments.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};
use quire_handlers::cluster;
use quire_protocol::{BrokerId, CollectBTree, ErrorCode};

use super::client::Client;
use super::concurrently::concurrently;
use super::errors::{self, Failure};
use super::partitions::find_in_image;

/// Returns one result for each distinct partition. If a partition is named twice, its last target counts.
pub(super) async fn alter(
    client: &Client,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let may_resize = request.allow_replication_factor_change;
    let allowed = &cluster::check_administrator(&client.caller).map_err(Failure::of_cluster);
    let mut wanted = BTreeMap::new();
    for topic in request.topics {
        wanted.extend(topic.partitions.into_iter().map(|it| ((topic.name.clone(), it.partition_index), it)));
    }
    let results = concurrently(Vec::from_iter(wanted), |((name, index), target)| async move {
        let outcome = match allowed {
            Ok(()) => reassign(client, &name, target, may_resize).await,
            Err(rejection) => Err(rejection.clone()),
        };
        let (error_code, message) = Failure::code_and_message(outcome.err());
        let result = ReassignablePartitionResponse::default().with_partition_index(index);
        (name, result.with_error_code(error_code).with_error_message(message))
    });
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for (name, result) in results.await {
        topics.entry(name).or_default().push(result);
    }
    let topics = topics
        .into_iter()
        .map(|(name, results)| ReassignableTopicResponse::default().with_name(name).with_partitions(results));
    let (error_code, message) = Failure::code_and_message(allowed.clone().err());
    AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_resize)
        .with_error_code(error_code)
        .with_error_message(message)
        .with_responses(topics.collect())
}

async fn reassign(
    client: &Client,
    name: &str,
    target: ReassignablePartition,
    may_resize: bool,
) -> Result<(), Failure> {
    let image = client.caller.image();
    let (id, partition) = find_in_image(&image, name, target.partition_index)?;
    let count = partition.target_replicas().count();
    let replicas = match target.replicas {
        None if partition.is_reassigning() => None,
        None => {
            let why = "the partition is not being reassigned";
            return Err(Failure::new(errors::NO_REASSIGNMENT_IN_PROGRESS, why));
        }
        Some(replicas) if !may_resize && replicas.len() != count => {
            let known = replicas.iter().filter(|id| image.broker(BrokerId(id.0 as u32)).is_some());
            if known.collect_set().len() < replicas.len().max(1) {
                let why = "list at least one broker of the cluster, and none twice";
                return Err(Failure::new(errors::INVALID_REPLICA_ASSIGNMENT, why));
            }
            let why = format!("the partition has {count} replicas, and the request forbids another count");
            return Err(Failure::new(errors::INVALID_REPLICATION_FACTOR, why));
        }
        // A negative id wraps to one that no broker has.
        Some(replicas) => Some(replicas.into_iter().map(|id| BrokerId(id.0 as u32)).collect()),
    };
    match cluster::reassign(&client.caller, name, id.partition, replicas).await {
        Ok(_) => Ok(()),
        Err(error) => Err(match error.code {
            // The last two: fewer replicas than `min.insync.replicas`, and no replica that could lead.
            ErrorCode::UnknownBroker
            | ErrorCode::InvalidReplicaCount
            | ErrorCode::InvalidConfig
            | ErrorCode::NotEnoughReplicas => Failure::new(errors::INVALID_REPLICA_ASSIGNMENT, error.message),
            _ => Failure::of_cluster(error),
        }),
    }
}
