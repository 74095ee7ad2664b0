//! openraft's network layer: sends each Raft message as one call with a deadline, over a [`Transport`].

use std::fmt::Debug;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use prost::Message;
use quire_engine::controller::partitions::handover::LeavingPartitions;
use quire_protocol::rpc::raft as wire;
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, TopicPartition, limits};
use tokio::time::Instant;

use super::Timing;
use super::slow_votes::{SharedSlowVotes, adoptable_vote};
use super::types::{Member, Snapshot, Types, Vote};
use super::wire as convert;

/// Carries a request to another node, and its response back.
pub trait Transport: Debug + Send + Sync + 'static {
    /// Sends one request. Fails when `time` has passed or the connection is lost. A long request may get extra time for its transfer.
    fn call(
        &self,
        to: &Member,
        request: Bytes,
        time: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Announces to a broker that it is about to lose leaderships. Returns once its successors have the records that it has
    /// acknowledged, or after a bounded wait.
    fn announce_handover(
        &self,
        _leader: BrokerId,
        _only: Option<TopicPartition>,
        _leaving: LeavingPartitions,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// A request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The request certainly was not delivered.
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
    /// The request may have been delivered and processed.
    #[error("no answer came: {0}")]
    Unanswered(String),
}

/// Creates openraft's clients.
#[derive(Debug, Clone)]
pub(super) struct Network {
    transport: Arc<dyn Transport>,
    /// The id of the next snapshot transfer.
    transfers: Arc<AtomicU64>,
    timing: Timing,
    slow_votes: SharedSlowVotes,
}

/// openraft's client for one node.
#[derive(Debug)]
pub(super) struct Link {
    network: Network,
    node: u64,
    member: Member,
    /// The append timeout, which follows the node's syncs. openraft suggests less than a heartbeat interval.
    append_time: Duration,
}

type CallError = RPCError<Types>;
type TransferResponse = openraft::raft::TransferLeaderResponse<Types>;

impl Network {
    pub(super) fn new(
        transport: Arc<dyn Transport>,
        seed: u64,
        timing: Timing,
        slow_votes: SharedSlowVotes,
    ) -> Network {
        Network { transport, transfers: Arc::new(AtomicU64::new(seed)), timing, slow_votes }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, node: u64, member: &Member) -> Link {
        Link { network: self.clone(), node, member: member.clone(), append_time: self.timing.election_min }
    }
}

impl Link {
    async fn call(
        &self,
        body: wire::request::Body,
        time: Duration,
    ) -> Result<wire::response::Body, CallError> {
        let request = wire::Request { to: self.node, body: Some(body) };
        let called = self.network.transport.call(&self.member, request.encode_to_vec().into(), time).await;
        let reply = called.map_err(|error| unreachable_error(&error.to_string()))?;
        let response: wire::Response =
            convert::decode(&reply).map_err(|error| unreachable_error(&error.to_string()))?;
        match response.body {
            Some(wire::response::Body::Unserved(wire::Unserved { why })) => Err(unreachable_error(&why)),
            Some(body) => Ok(body),
            None => Err(unreachable_error("an empty response")),
        }
    }
}

/// Wraps any failure as unreachable, so that openraft backs off before it retries.
fn unreachable_error(why: &str) -> CallError {
    RPCError::Unreachable(Unreachable::from_string(why))
}

fn unexpected_response() -> CallError {
    unreachable_error("an unexpected response")
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, CallError> {
        let body = wire::request::Body::Append(convert::from_append(&request));
        let began = Instant::now();
        let called = self.call(body, option.soft_ttl().max(self.append_time)).await;
        let timing = self.network.timing;
        // A quick append without entries says nothing about the node's disk.
        if !request.entries.is_empty() || called.is_err() {
            self.append_time = (2 * began.elapsed()).clamp(timing.election_min, timing.disk_wait_max());
        }

        let wire::response::Body::Append(response) = called? else { return Err(unexpected_response()) };
        let mut response = convert::to_append_response(response, &request)
            .map_err(|error| unreachable_error(&error.to_string()))?;
        if let Err(AppendError::HigherVote(theirs)) = &mut response {
            *theirs = adoptable_vote(&request.vote, self.node, *theirs);
        }
        Ok(response)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, CallError> {
        lock(&self.network.slow_votes).on_requested(self.node, &request.vote);
        let response = self.request_vote(wire::request::Body::Vote, &request, &option).await?;
        lock(&self.network.slow_votes).on_response(self.node);
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, CallError> {
        if !lock(&self.network.slow_votes).may_campaign(Instant::now()) {
            return Err(unreachable_error("this node waits for the result of its last vote"));
        }

        let response = self.request_vote(wire::request::Body::PreVote, &request, &option).await?;
        if response.vote_granted
            && lock(&self.network.slow_votes).must_request_in_advance(self.node, &request.vote)
        {
            return self.request_vote(wire::request::Body::Vote, &request, &option).await;
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let mut cancel = std::pin::pin!(cancel.fuse());
        let transfer = self.network.transfers.fetch_add(1, Ordering::Relaxed);
        let (bytes, mut position) = (snapshot.snapshot, 0);
        loop {
            let end = bytes.len().min(position + limits::RAFT_SNAPSHOT_PIECE_BYTES);
            let piece = wire::SnapshotPiece {
                vote: Some(convert::from_vote(&vote)),
                transfer,
                position: position as u64,
                total: bytes.len() as u64,
                bytes: bytes.slice(position..end),
            };
            let call = self.call(wire::request::Body::Snapshot(piece), option.soft_ttl());
            let reply = tokio::select! {
                closed = &mut cancel => return Err(StreamingError::Closed(closed)),
                reply = call => reply?,
            };
            let wire::response::Body::Snapshot(wire::SnapshotResponse { vote: Some(theirs) }) = reply else {
                return Err(unexpected_response().into());
            };
            let theirs = adoptable_vote(&vote, self.node, convert::to_vote(theirs));
            if end == bytes.len() || theirs > vote {
                return Ok(SnapshotResponse::new(theirs));
            }
            position = end;
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferResponse, CallError> {
        let body = wire::request::Body::Transfer(convert::from_transfer(&request));
        match self.call(body, option.soft_ttl()).await? {
            wire::response::Body::Transfer(response) => Ok(convert::to_transfer_response(response, &request)),
            _ => Err(unexpected_response()),
        }
    }
}

impl Link {
    async fn request_vote(
        &self,
        kind: fn(wire::VoteRequest) -> wire::request::Body,
        request: &VoteRequest<Types>,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, CallError> {
        let reply = self.call(kind(convert::from_vote_request(request)), option.soft_ttl()).await?;
        let wire::response::Body::Vote(response) = reply else { return Err(unexpected_response()) };
        let mut response =
            convert::to_vote_response(response).map_err(|error| unreachable_error(&error.to_string()))?;
        if !response.vote_granted {
            response.vote = adoptable_vote(&request.vote, self.node, response.vote);
        }
        Ok(response)
    }
}
