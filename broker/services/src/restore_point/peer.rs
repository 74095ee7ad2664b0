//! The requests between brokers about restore points. All use one protobuf message.

use std::sync::Arc;

use bytes::Bytes;
use quire_base::tasks::join_all;
use quire_engine::restore_point::{Leaderships, POINT_TIME_MAX, PointId, PointStep};
use quire_peers::peers::{PeerError, failure};
use quire_protocol::rpc::peer::{CutLeadership, CutRequest, CutResponse, request, response};
use quire_protocol::{BrokerId, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use quire_shard::error::{RequestError, Result};

use super::error::CallError;
use super::{Purpose, RestorePoints, steps};

/// The wire numbers of the requests that are not steps. They follow those of [`PointStep`].
const AWAIT_UPLOAD: u32 = 6;
const CHECK_OBJECTS: u32 = 7;

/// The partitions that the recipient leads, and their leader epochs.
type LedPartitions = Vec<(TopicPartition, LeaderEpoch)>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PeerRequest {
    /// From the controller to a leader.
    Step(StepRequest),
    /// From a leader to the controller, which responds once trims may go on.
    AwaitUpload,
    /// From the controller to a leader whose partitions lack objects.
    CheckObjects(LedPartitions),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StepRequest {
    pub(super) attempt: Attempt,
    pub(super) step: PointStep,
    pub(super) led: LedPartitions,
    /// The bytes of the notes that the controller has already collected.
    pub(super) position: u64,
}

/// The values that all steps of one point share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) id: PointId,
    pub(super) purpose: Purpose,
}

impl RestorePoints {
    /// Waits for every response, and then returns the first failure.
    pub(super) async fn call_leaders(
        &self,
        leaders: Leaderships,
        request: impl Fn(LedPartitions) -> PeerRequest,
    ) -> Result<(), CallError> {
        let calls = leaders.into_iter().map(|(broker, led)| self.call(broker, request(led)));
        join_all(calls).await.into_iter().try_for_each(|result| result.map(drop))
    }

    pub(super) async fn call(
        &self,
        broker: BrokerId,
        request: PeerRequest,
    ) -> Result<CutResponse, CallError> {
        let request = request::Body::Cut(request.encode());
        // A hold lapses first, so that its response can name the cause.
        match self.cluster.peers.call_for_clients(broker, request, 2 * POINT_TIME_MAX).await {
            Ok(response::Body::Cut(response)) => Ok(response),
            Ok(_) => Err(CallError::UnexpectedResponse(broker)),
            Err(PeerError::Failed { message, .. }) => {
                Err(CallError::Refused { broker, message: message.into() })
            }
            Err(error) => Err(CallError::NoResponse(error)),
        }
    }
}

pub(super) async fn respond(points: Arc<RestorePoints>, _: BrokerId, request: CutRequest) -> response::Body {
    let result = match PeerRequest::decode(&request) {
        Some(PeerRequest::Step(step)) => steps::run_step(&points, step).await,
        Some(PeerRequest::AwaitUpload) => {
            points.wait_until_trims_allowed().await;
            Ok(CutResponse::default())
        }
        Some(PeerRequest::CheckObjects(led)) => {
            let partitions = led.into_iter().map(|(id, _)| id).collect();
            points.check_objects(partitions).map(|()| CutResponse::default())
        }
        None => Err(RequestError::invalid("the step of the cut is malformed")),
    };
    result.map_or_else(|error| failure(error.code, error.message), response::Body::Cut)
}

impl PeerRequest {
    fn encode(self) -> CutRequest {
        match self {
            PeerRequest::Step(StepRequest { attempt, step, led, position }) => CutRequest {
                cut_id: attempt.id.0,
                step: step as u32,
                partitions: led.into_iter().map(encode_leadership).collect(),
                position,
                is_for_standby: attempt.purpose == Purpose::Standby,
            },
            PeerRequest::AwaitUpload => CutRequest { step: AWAIT_UPLOAD, ..CutRequest::default() },
            PeerRequest::CheckObjects(led) => CutRequest {
                step: CHECK_OBJECTS,
                partitions: led.into_iter().map(encode_leadership).collect(),
                ..CutRequest::default()
            },
        }
    }

    fn decode(request: &CutRequest) -> Option<PeerRequest> {
        let led: Option<LedPartitions> = request.partitions.iter().map(decode_leadership).collect();
        match request.step {
            AWAIT_UPLOAD => Some(PeerRequest::AwaitUpload),
            CHECK_OBJECTS => Some(PeerRequest::CheckObjects(led.unwrap_or_default())),
            number => {
                let step = PointStep::ALL.into_iter().find(|step| *step as u32 == number)?;
                let purpose = if request.is_for_standby { Purpose::Standby } else { Purpose::Archive };
                let attempt = Attempt { id: PointId(request.cut_id), purpose };
                Some(PeerRequest::Step(StepRequest { attempt, step, led: led?, position: request.position }))
            }
        }
    }
}

fn encode_leadership((id, epoch): (TopicPartition, LeaderEpoch)) -> CutLeadership {
    CutLeadership {
        topic_id: Bytes::copy_from_slice(id.topic.as_bytes()),
        partition: id.partition.0,
        leader_epoch: epoch.0,
    }
}

fn decode_leadership(sent: &CutLeadership) -> Option<(TopicPartition, LeaderEpoch)> {
    let topic = TopicId::from_slice(&sent.topic_id)?;
    Some((
        TopicPartition { topic, partition: PartitionIndex(sent.partition) },
        LeaderEpoch(sent.leader_epoch),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_keep_their_released_numbers() {
        let id = TopicPartition { topic: TopicId::METADATA, partition: PartitionIndex(2) };
        let led = vec![(id, LeaderEpoch(3))];
        let attempt = Attempt { id: PointId(9), purpose: Purpose::Standby };
        let steps = PointStep::ALL
            .map(|step| PeerRequest::Step(StepRequest { attempt, step, led: led.clone(), position: 4 }));
        let others = [PeerRequest::AwaitUpload, PeerRequest::CheckObjects(led)];

        for (number, request) in (1_u32..).zip(steps.into_iter().chain(others)) {
            let sent = request.clone().encode();
            assert_eq!(sent.step, number);
            assert_eq!(PeerRequest::decode(&sent), Some(request));
        }
        assert_eq!(PeerRequest::decode(&CutRequest::default()), None);
    }
}
