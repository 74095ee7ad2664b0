//! Requests about elections.

use std::ops::Range;

use quire_handlers::caller::Caller;
use quire_handlers::elections::{self, UncleanScope};
use quire_protocol::rpc::control::{
    ElectLeadersRequest, ElectLeadersResponse, ElectionCandidate, OffsetRange, PlanElectionRequest,
    PlanElectionResponse,
};
use quire_protocol::{BrokerId, ErrorCode, Offset, PartitionIndex};
use quire_services::elections::ReplicaSurvey;
use quire_shard::error::{RequestError, Result};

pub(super) async fn elect(caller: &Caller, request: ElectLeadersRequest) -> Result<ElectLeadersResponse> {
    let topic = Some(request.topic.as_str()).filter(|name| !name.is_empty());
    let elected = match (topic, request.unclean_partition) {
        (topic, None) => elections::elect_preferred(caller, topic).await?,
        (Some(topic), Some(partition)) => {
            elections::elect_unclean(
                caller,
                topic,
                PartitionIndex(partition),
                UncleanScope::IncludingLed,
                request.expected_leader.map(BrokerId),
            )
            .await?;
            1
        }
        (None, Some(_)) => {
            return Err(RequestError::new(ErrorCode::InvalidRequest, "an unclean election names its topic"));
        }
    };
    Ok(ElectLeadersResponse { elected })
}

pub(super) async fn plan_unclean_election(
    caller: &Caller,
    request: PlanElectionRequest,
) -> Result<PlanElectionResponse> {
    let Some(survey) = elections::plan_unclean(
        caller,
        &request.topic,
        PartitionIndex(request.partition),
        UncleanScope::IncludingLed,
    )
    .await?
    else {
        return Ok(PlanElectionResponse::default());
    };
    let is_pending = survey.is_pending();
    let (leader, lost) = survey.plan.map(|plan| (plan.leader.0, encode_ranges(plan.lost))).unzip();
    let replicas = survey.replicas.into_iter().map(encode_candidate).collect();
    Ok(PlanElectionResponse { is_pending, leader, lost: lost.unwrap_or_default(), replicas })
}

fn encode_candidate((broker, replica): (BrokerId, ReplicaSurvey)) -> ElectionCandidate {
    let unknown = ElectionCandidate { broker_id: broker.0, ..ElectionCandidate::default() };
    match replica {
        ReplicaSurvey::Read(log) => {
            ElectionCandidate { intact: encode_ranges(log.ranges()), is_damaged: log.is_damaged, ..unknown }
        }
        ReplicaSurvey::Pending => unknown,
        ReplicaSurvey::Unknown(error) => ElectionCandidate { error, ..unknown },
    }
}

fn encode_ranges(offsets: Vec<Range<Offset>>) -> Vec<OffsetRange> {
    offsets.into_iter().map(|range| OffsetRange { from: range.start.0, to: range.end.0 }).collect()
}
