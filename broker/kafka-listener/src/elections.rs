//! ElectLeaders: preferred and unclean elections.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};
use quire_engine::controller::Image;
use quire_engine::controller::image::Partition;
use quire_handlers::cluster;
use quire_handlers::elections::{self, UncleanScope};
use quire_protocol::{ErrorCode, TopicPartition};

use super::client::Client;
use super::concurrently::concurrently;
use super::errors::{self, Failure};
use super::metadata::str_bytes;
use super::partitions::find_in_image;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// A topic's name and a partition's index.
type Named<'a> = (&'a str, i32);
type Outcome = Result<(), Failure>;

/// Returns one result for each distinct partition. A request for all partitions omits those that need no election, as in Kafka.
pub(super) async fn elect_leaders(
    client: &Client,
    request: ElectLeadersRequest,
    version: i16,
) -> ElectLeadersResponse {
    let rejection = match cluster::check_administrator(&client.caller) {
        Err(error) => Some(Failure::of_cluster(error)),
        Ok(()) if [PREFERRED, UNCLEAN].contains(&request.election_type) => None,
        Ok(()) => Some(Failure::new(errors::INVALID_REQUEST, "an election is preferred (0) or unclean (1)")),
    };
    let (image, mut wanted) = (client.caller.image(), BTreeSet::<Named<'_>>::new());
    for topic in request.topic_partitions.iter().flatten() {
        wanted.extend(topic.partitions.iter().map(|index| (topic.topic.as_str(), *index)));
    }
    let is_all = request.topic_partitions.is_none();
    if is_all && rejection.is_none() {
        for topic in image.topics() {
            wanted.extend((0..topic.partitions.len() as i32).map(|index| (&*topic.name, index)));
        }
    }
    let wanted = Vec::from_iter(wanted);
    let outcomes = match &rejection {
        Some(rejection) => vec![Err(rejection.clone()); wanted.len()],
        None if request.election_type == PREFERRED => elect_preferred(client, &image, &wanted).await,
        None => {
            let elect = |at: usize| elect_unclean(client, wanted[at].0, wanted[at].1);
            concurrently(Vec::from_iter(0..wanted.len()), elect).await
        }
    };
    let mut topics = BTreeMap::<&str, Vec<PartitionResult>>::new();
    for ((name, index), outcome) in wanted.into_iter().zip(outcomes) {
        let (error_code, message) = Failure::code_and_message(outcome.err());
        if !is_all || error_code != errors::ELECTION_NOT_NEEDED {
            let result = PartitionResult::default().with_partition_id(index).with_error_code(error_code);
            topics.entry(name).or_default().push(result.with_error_message(message));
        }
    }
    let topics = topics.into_iter().map(|(name, results)| {
        ReplicaElectionResult::default().with_topic(TopicName(str_bytes(name))).with_partition_result(results)
    });
    // Version 0 has no error code for the whole request.
    let (error_code, _) = Failure::code_and_message(rejection.filter(|_| version >= 1));
    ElectLeadersResponse::default()
        .with_error_code(error_code)
        .with_replica_election_results(topics.collect())
}

/// Runs all elections with one proposal, and reads their outcomes from the metadata after it.
async fn elect_preferred(client: &Client, before: &Image, wanted: &[Named<'_>]) -> Vec<Outcome> {
    let mut needed: Vec<Result<TopicPartition, Failure>> = Vec::new();
    for (name, index) in wanted {
        needed.push(find_in_image(before, name, *index).and_then(
            |(id, partition)| match has_preferred_leader(partition) {
                true => Err(Failure::new(errors::ELECTION_NOT_NEEDED, "the preferred replica leads")),
                false => Ok(id),
            },
        ));
    }
    let partitions = needed.iter().flatten().copied().collect();
    let proposed =
        elections::elect_preferred_of(&client.caller, partitions).await.map_err(Failure::of_cluster);
    let after = client.caller.image();
    let outcome = |id: Result<TopicPartition, Failure>| {
        let is_elected = after.partition(id?).is_some_and(|partition| has_preferred_leader(partition));
        proposed.clone()?;
        let why = "the preferred replica is not in sync, or its broker is down or drained";
        is_elected.then_some(()).ok_or_else(|| Failure::new(errors::PREFERRED_LEADER_NOT_AVAILABLE, why))
    };
    needed.into_iter().map(outcome).collect()
}

/// Never touches a partition that has a leader, although `quire topic elect` can: this request cannot show what would be lost.
async fn elect_unclean(client: &Client, name: &str, index: i32) -> Outcome {
    let check_leaderless = || match find_in_image(&client.caller.image(), name, index)? {
        (_, Partition { leader: None, .. }) => Ok(()),
        _ => Err(Failure::new(errors::ELECTION_NOT_NEEDED, "the partition has a leader")),
    };
    let (id, _) = find_in_image(&client.caller.image(), name, index)?;
    match elections::elect_unclean(&client.caller, name, id.partition, UncleanScope::Leaderless, None).await {
        Ok(()) => Ok(()),
        Err(error) if error.code == ErrorCode::NotEnoughReplicas => {
            Err(Failure::new(errors::ELIGIBLE_LEADERS_NOT_AVAILABLE, error.message))
        }
        // The partition has a leader, or had one during the election.
        Err(error) if matches!(error.code, ErrorCode::NotPossible | ErrorCode::FencedLeaderEpoch) => {
            check_leaderless().and(Err(error.into()))
        }
        Err(error) => Err(Failure::of_cluster(error)),
    }
}

fn has_preferred_leader(partition: &Partition) -> bool {
    partition.leader.as_ref() == partition.replicas.first()
}
