//! Both ends of the requests with which leaders load and store share partitions at their groups' coordinators.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message;
use quire_base::tasks::join_all;
use quire_base::threads::spawn_task;
use quire_cluster::cluster::ClusterView;
use quire_engine::group::{Request, Response, ShareRequest, ShareResponse, ShareToken};
use quire_engine::share::{DeletedRecords, ShareState};
use quire_peers::coordinator::Coordinators;
use quire_peers::peers::{failure, request_kind};
use quire_protocol::rpc::peer::share_outcome::Kind;
use quire_protocol::rpc::peer::{
    DeletedOffsets, Failure, ShareOperation, ShareOutcome, ShareStatesRequest, ShareStatesResponse, request,
    response,
};
use quire_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition, limits,
};
use quire_shard::error::{RequestError, Result};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::{LEADERS_ACCOUNT, lock};

/// How long a request is repeated. It outlasts a coordinator's failover, and ends before the request timeout of clients.
const RETRY_TIME_MAX: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The requests in flight to one coordinator. Further operations share the next.
const REQUESTS_MAX: usize = 2;
const OPERATIONS_PER_REQUEST: usize = 256;
/// A message takes no further state once it has this size (bytes).
const MESSAGE_BYTES: usize = limits::PEER_MESSAGE_BYTES_MAX / 4;

type Queued = (ShareOperation, oneshot::Sender<Result<ShareResponse>>);

pub(super) struct StateStore {
    cluster: ClusterView,
    coordinators: Arc<Coordinators>,
    /// A queue for each coordinator, so that one that cannot commit delays no other.
    queues: Mutex<HashMap<(BrokerId, PartitionIndex), mpsc::Sender<Queued>>>,
}

impl StateStore {
    pub(super) fn start(cluster: &ClusterView, coordinators: Coordinators) -> StateStore {
        let coordinators = Arc::new(coordinators);
        cluster.peers.register(
            request_kind!(ShareStates),
            (Arc::downgrade(&coordinators), cluster.metadata.applied()),
            |(coordinators, applied), _, request| async move {
                let Some(coordinators) = coordinators.upgrade() else {
                    return failure(ErrorCode::ShuttingDown, "the broker is shutting down");
                };
                let outcomes = respond(&coordinators, request).await;
                let is_load =
                    |outcome: &ShareOutcome| matches!(outcome.kind, Some(Kind::Loaded(_) | Kind::NoState(_)));
                let metadata_applied = if outcomes.iter().any(is_load) { *applied.borrow() } else { 0 };
                response::Body::ShareStates(ShareStatesResponse { outcomes, metadata_applied })
            },
        );
        StateStore { cluster: cluster.clone(), coordinators, queues: Mutex::default() }
    }

    /// Sends a load, write or check. Repeating is safe: a late write has an old sequence, and a late load only causes another.
    pub(super) async fn send(&self, request: ShareRequest) -> Result<ShareResponse> {
        let started_at = Instant::now();
        loop {
            match self.send_once(&request).await {
                Err(error) if is_temporary(&error) && started_at.elapsed() < RETRY_TIME_MAX => {
                    sleep(RETRY_PAUSE).await
                }
                result => return result,
            }
        }
    }

    pub(super) fn coordinator_of(&self, group: &str) -> Result<BrokerId> {
        Ok(self.coordinators.locate(group)?.leader)
    }

    async fn send_once(&self, request: &ShareRequest) -> Result<ShareResponse> {
        let location = self.coordinators.locate(request.group())?;
        if location.leader == self.cluster.peers.own_id() {
            return send_locally(&self.coordinators, request.clone()).await;
        }
        let start = || {
            let (queue, queued) = mpsc::channel(OPERATIONS_PER_REQUEST);
            spawn_task("share states", send_batches(self.cluster.clone(), location.leader, queued));
            queue
        };
        let queue = lock(&self.queues)
            .entry((location.leader, location.partition.partition))
            .or_insert_with(start)
            .clone();
        let (reply, response) = oneshot::channel();
        let _ = queue.send((encode_request(request), reply)).await;
        response
            .await
            .unwrap_or_else(|_| Err(RequestError::unavailable("the group's coordinator did not respond")))
    }
}

/// Whether the error ends without an operator's help.
pub fn is_temporary(error: &RequestError) -> bool {
    error.code.is_retriable() && error.code != ErrorCode::LimitExceeded
}

async fn send_batches(cluster: ClusterView, coordinator: BrokerId, mut queued: mpsc::Receiver<Queued>) {
    let in_flight = Arc::new(Semaphore::new(REQUESTS_MAX));
    while let Some((first, reply)) = queued.recv().await {
        let permit = in_flight.clone().acquire_owned().await;
        // One client request wakes the tasks of several partitions.
        tokio::task::yield_now().await;
        let mut bytes = first.encoded_len();
        let mut operations = vec![first];
        let mut replies = vec![reply];
        while bytes < MESSAGE_BYTES
            && operations.len() < OPERATIONS_PER_REQUEST
            && let Ok((operation, reply)) = queued.try_recv()
        {
            bytes += operation.encoded_len();
            operations.push(operation);
            replies.push(reply);
        }
        let ClusterView { peers, metadata, .. } = cluster.clone();
        let body = request::Body::ShareStates(ShareStatesRequest { operations });
        spawn_task("share states", async move {
            let result = peers.call_for_clients(coordinator, body, limits::PEER_MESSAGE_TIME_MAX).await;
            drop(permit);
            let Ok(response::Body::ShareStates(response)) = result else { return };

            // A load must see the settings of a new group. Without them, it would skip the group's backlog.
            let mut applied = metadata.applied();
            let catching_up = applied.wait_for(|applied| *applied >= response.metadata_applied);
            if timeout(limits::PEER_MESSAGE_TIME_MAX, catching_up)
                .await
                .is_ok_and(|caught_up| caught_up.is_ok())
            {
                for (reply, outcome) in replies.into_iter().zip(response.outcomes) {
                    let _ = reply.send(decode_response(outcome));
                }
            }
        });
    }
}

/// The response may cover only the first operations. The sender repeats the others.
async fn respond(coordinators: &Coordinators, request: ShareStatesRequest) -> Vec<ShareOutcome> {
    let apply = |operation| async move { send_locally(coordinators, decode_request(operation)?).await };
    let results = join_all(request.operations.into_iter().take(OPERATIONS_PER_REQUEST).map(apply)).await;
    let mut bytes = 0;
    let outcomes = results.into_iter().map(encode_response).take_while(|outcome| {
        let has_room = bytes < MESSAGE_BYTES;
        bytes += outcome.encoded_len();
        has_room
    });
    outcomes.collect()
}

async fn send_locally(coordinators: &Coordinators, request: ShareRequest) -> Result<ShareResponse> {
    let group = request.group().clone();
    if let ShareRequest::Load { tombstones_to: Offset(1..), .. }
    | ShareRequest::Write { tombstones_to: Offset(1..), .. }
    | ShareRequest::Write { deleted: Some(_), .. } = request
    {
        coordinators.enable_losses().await;
    }
    match coordinators.send(LEADERS_ACCOUNT, &group, Request::Share(request)).await? {
        Response::Share(response) => Ok(response),
        _ => Err(malformed_error()),
    }
}

fn encode_request(request: &ShareRequest) -> ShareOperation {
    let on = |id: &TopicPartition| ShareOperation {
        group: request.group().to_string(),
        topic_id: id.topic.0.to_vec().into(),
        partition: id.partition.0,
        ..ShareOperation::default()
    };
    match request {
        ShareRequest::Load { partition, leader_epoch, initial, tombstones_to, .. } => ShareOperation {
            tombstones_to: tombstones_to.0,
            leader_epoch: leader_epoch.0,
            initial: initial.map(|offset| offset.0),
            ..on(partition)
        },
        ShareRequest::Write {
            partition, token, sequence, state, given_up, deleted, tombstones_to, ..
        } => ShareOperation {
            tombstones_to: tombstones_to.0,
            deleted: deleted.as_ref().map(|DeletedRecords { offsets, count }| DeletedOffsets {
                from: offsets.start.0,
                to: offsets.end.0,
                count: *count,
            }),
            given_up: *given_up,
            token: Some(token.0),
            sequence: *sequence,
            state: Some(state.encode().into()),
            details: state.encode_details().into(),
            ..on(partition)
        },
        ShareRequest::Check { partition, token, .. } => {
            ShareOperation { token: Some(token.0), ..on(partition) }
        }
        _ => unreachable!("leaders only load, write and check"),
    }
}

fn decode_request(operation: ShareOperation) -> Result<ShareRequest> {
    let ShareOperation {
        group,
        topic_id,
        partition,
        leader_epoch,
        initial,
        token,
        sequence,
        state,
        given_up,
        details,
        deleted,
        tombstones_to,
    } = operation;
    let offset = |number| Offset(number).min(Offset::MAX);
    let tombstones_to = offset(tombstones_to);
    let topic = TopicId::from_slice(&topic_id).ok_or_else(malformed_error)?;
    let group = group.into();
    let partition = TopicPartition { topic, partition: PartitionIndex(partition) };
    Ok(match (token.map(ShareToken), state) {
        (None, _) => ShareRequest::Load {
            group,
            partition,
            leader_epoch: LeaderEpoch(leader_epoch),
            initial: initial.map(Offset),
            tombstones_to,
        },
        (Some(token), Some(state)) => ShareRequest::Write {
            group,
            partition,
            token,
            sequence,
            state: decode_state(&state, &details)?,
            given_up,
            deleted: deleted.map(|DeletedOffsets { from, to, count }| DeletedRecords {
                offsets: offset(from)..offset(to),
                count,
            }),
            tombstones_to,
        },
        (Some(token), None) => ShareRequest::Check { group, partition, token },
    })
}

fn encode_response(result: Result<ShareResponse>) -> ShareOutcome {
    let kind = match result {
        Ok(ShareResponse::Loaded { state, written_in, token }) => {
            let kind = Some(Kind::Loaded(state.encode().into()));
            return ShareOutcome {
                kind,
                details: state.encode_details().into(),
                token: token.0,
                written_in: written_in.map(|epoch| epoch.0),
            };
        }
        Ok(ShareResponse::NoState) => Kind::NoState(true),
        Ok(ShareResponse::Fenced) => Kind::Fenced(true),
        Ok(ShareResponse::Done) => Kind::Done(true),
        Ok(_) => unreachable!("leaders only load, write and check"),
        Err(error) => Kind::Failure(Failure::new(error.code, error.message)),
    };
    ShareOutcome { kind: Some(kind), ..ShareOutcome::default() }
}

fn decode_response(outcome: ShareOutcome) -> Result<ShareResponse> {
    match outcome.kind.ok_or_else(malformed_error)? {
        Kind::Loaded(state) => Ok(ShareResponse::Loaded {
            state: decode_state(&state, &outcome.details)?,
            written_in: outcome.written_in.map(LeaderEpoch),
            token: ShareToken(outcome.token),
        }),
        Kind::NoState(_) => Ok(ShareResponse::NoState),
        Kind::Fenced(_) => Ok(ShareResponse::Fenced),
        Kind::Done(_) => Ok(ShareResponse::Done),
        Kind::Failure(failure) => Err(RequestError::new(failure.error_code(), failure.sentence())),
    }
}

fn decode_state(bytes: &[u8], details: &[u8]) -> Result<ShareState> {
    let mut state = ShareState::decode(bytes).map_err(|_| malformed_error())?;
    state.decode_details(details);
    Ok(state)
}

fn malformed_error() -> RequestError {
    RequestError::new(
        ErrorCode::Internal,
        "a message between a share partition and its coordinator is malformed",
    )
}
