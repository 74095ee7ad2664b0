//! Leader elections that operators request: preferred and unclean.

use std::time::Duration;

use quire_engine::controller::{Refusal, Request, Response};
use quire_protocol::{BrokerId, ErrorCode, PartitionIndex, TopicPartition};
use quire_services::elections::{ReplicaSurvey, Survey, survey_replicas};
use quire_shard::error::{RequestError, unexpected_response};
use tokio::time::{Instant, sleep};

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::cluster::{check_administrator, find_topic};
use super::{audit, topics};

/// How long an election waits for the scans of the replicas' logs. A client need not request a plan first,
/// so the scans may start only with the election.
const SURVEY_WAIT_MAX: Duration = Duration::from_secs(8);
const SURVEY_INTERVAL: Duration = Duration::from_millis(200);

/// The partitions to which an unclean election applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UncleanScope {
    /// Only those without a leader.
    Leaderless,
    /// Also those whose leader waits for a witness, is the only replica, or has holes that no replica can fill.
    IncludingLed,
}

/// Elects the preferred leaders of one topic or of all. Returns how many were elected.
pub async fn elect_preferred(caller: &Caller, topic: Option<&str>) -> Result<u32, RequestError> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let topic = topic.map(|name| find_topic(caller, name)).transpose()?;
    let partitions = topic.iter().flat_map(|topic| topic.partitions.iter().map(|it| (topic.id, it.index)));
    let partitions = partitions.map(|(topic, partition)| TopicPartition { topic, partition }).collect();
    match audit::propose(caller, Request::ElectPreferred { partitions }).await? {
        Response::Elected { partitions } => Ok(partitions),
        other => Err(unexpected_response(&other)),
    }
}

/// Elects the preferred leaders of these partitions, where they are in sync and may lead.
pub async fn elect_preferred_of(
    caller: &Caller,
    partitions: Vec<TopicPartition>,
) -> Result<(), RequestError> {
    check_administrator(caller)?;
    // An empty list is not proposed, because the controller would elect in all partitions.
    if !partitions.is_empty() {
        audit::propose(caller, Request::ElectPreferred { partitions }).await?;
    }
    Ok(())
}

/// Determines which replica an unclean election would choose, and which records would be lost. Returns `None`
/// if log contents do not decide that, because the partition's leader only waits for another replica (a witness) to confirm its log.
///
/// Fails if the partition needs no election, or no replica can lead.
pub async fn plan_unclean(
    caller: &Caller,
    topic: &str,
    partition: PartitionIndex,
    scope: UncleanScope,
) -> Result<Option<Survey>, RequestError> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let topic = find_topic(caller, topic)?;
    let id = TopicPartition { topic: topic.id, partition };
    let image = caller.image();
    let known = image.partition(id).ok_or_else(|| Refusal::UnknownPartition {
        topic: topic.name.clone(),
        last: topic.partitions.len().saturating_sub(1) as u32,
        given: partition,
    })?;
    let has_leader = |leader| Refusal::HasLeader { partition: image.partition_name(id), leader }.into();
    match known.leader {
        // The survey has this image's leader epoch, so the controller rejects its plan if a leader returns later.
        Some(leader) if scope == UncleanScope::Leaderless => return Err(has_leader(leader)),
        Some(_) if known.lacks_witness(&image) => return Ok(None),
        // The only replica leads even while it is damaged, and so does one with holes.
        _ => {}
    }
    let survey = survey_replicas(&caller.context.cluster.peers, &image, id).await;
    let Some(failed) = survey.as_ref().filter(|survey| survey.plan.is_none() && !survey.is_pending()) else {
        return Ok(survey);
    };
    let reasons = failed.replicas.iter().filter_map(|(broker, replica)| match replica {
        ReplicaSurvey::Unknown(why) => Some(format!("broker {broker}: {why}")),
        ReplicaSurvey::Read(_) | ReplicaSurvey::Pending => None,
    });
    let reasons = Vec::from_iter(reasons).join("; ");
    let name = image.partition_name(id);
    Err(match known.leader {
        Some(leader) if known.replicas.len() > 1 => has_leader(leader),
        Some(_) => RequestError::new(
            ErrorCode::NotPossible,
            format!("partition {name} keeps its leader ({reasons})"),
        ),
        None => RequestError::new(
            ErrorCode::NotEnoughReplicas,
            format!(
                "no replica of partition {name} can lead ({reasons}): start the brokers that are down, or restore a log from a backup"
            ),
        ),
    })
}

/// Elects the replica that holds the most intact records, unless that differs from `expected`. Fails like
/// [`plan_unclean`], and while the logs are still being scanned.
pub async fn elect_unclean(
    caller: &Caller,
    topic: &str,
    partition: PartitionIndex,
    scope: UncleanScope,
    expected: Option<BrokerId>,
) -> Result<(), RequestError> {
    let deadline = Instant::now() + SURVEY_WAIT_MAX;
    let mut survey = plan_unclean(caller, topic, partition, scope).await?;
    while survey.as_ref().is_some_and(Survey::is_pending) && Instant::now() < deadline {
        sleep(SURVEY_INTERVAL).await;
        survey = plan_unclean(caller, topic, partition, scope).await?;
    }
    let id = TopicPartition { topic: find_topic(caller, topic)?.id, partition };
    let name = caller.image().partition_name(id);
    let request = match &survey {
        None => Request::ElectUnclean { partition: id },
        Some(survey) => survey.election_request().ok_or_else(|| {
            RequestError::unavailable(&format!(
                "the logs of partition {name} are still being read: try again"
            ))
        })?,
    };
    let plan = survey.and_then(|survey| survey.plan);
    if expected.is_some_and(|expected| plan.as_ref().is_none_or(|plan| plan.leader != expected)) {
        let message = format!(
            "the replicas of partition {name} have changed since the election was planned: plan it again"
        );
        return Err(RequestError::new(ErrorCode::PartitionChanged, message));
    }
    match topics::propose(caller, request).await? {
        Response::Partition { state, .. } => {
            tracing::warn!(
                partition = name,
                leader = state.leader.map(|id| id.0),
                lost_offsets = plan.map(|plan| plan.lost_offsets()),
                by = caller.principal,
                "a leader was elected that may lack acknowledged records"
            );
            Ok(())
        }
        other => Err(unexpected_response(&other)),
    }
}
