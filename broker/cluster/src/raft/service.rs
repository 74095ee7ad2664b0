//! Handles Raft requests from other nodes, and joins an existing log.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use quire_engine::controller::{Refusal, Request, Response};
use quire_protocol::limits;
use quire_protocol::rpc::raft as form;
use tokio::time::Instant;

use super::types::{Member, Vote};
use super::wire as convert;
use super::{Attempt, Node, ProposeError, RaftMetadata, machine};

/// A snapshot that is being received in chunks. There is at most one.
#[derive(Debug)]
pub(super) struct IncomingSnapshot {
    vote: Vote,
    transfer: u64,
    total: u64,
    bytes: BytesMut,
}

/// The reason why a request was rejected without effect.
struct RequestRejected(String);

impl<E: std::error::Error> From<E> for RequestRejected {
    fn from(error: E) -> RequestRejected {
        RequestRejected(error.to_string())
    }
}

impl RaftMetadata {
    /// Handles a request from another node's [`super::Transport`].
    pub async fn serve(&self, request: Bytes) -> Bytes {
        let body = match self.node.serve(request).await {
            Ok(body) => body,
            Err(RequestRejected(why)) => form::response::Body::Unserved(form::Unserved { why }),
        };
        form::Response { body: Some(body) }.encode_to_vec().into()
    }
}

impl Node {
    async fn serve(&self, request: Bytes) -> Result<form::response::Body, RequestRejected> {
        use form::request::Body;
        let request: form::Request = convert::decode(&request)?;
        // A joining node knows only the address, not the node id behind it.
        if request.to != self.id && !matches!(request.body, Some(Body::Join(_))) {
            return Err(RequestRejected(format!("this is node {}, not {}", self.id, request.to)));
        }
        let Some(body) = request.body else { return Err(RequestRejected("an empty request".to_owned())) };
        Ok(match body {
            Body::Append(request) => {
                let request = convert::to_append(request)?;
                let is_heartbeat = request.entries.is_empty();
                self.record_leader(request.vote);
                let response = self.raft.append_entries(request).await?;
                self.record_leader_contact();

                // openraft acknowledges a heartbeat without waiting for the disk. A node whose disk hangs must not count as alive forever.
                if is_heartbeat && response.is_ok() && self.journal.busy_for() > self.timing.disk_wait_max() {
                    return Err(RequestRejected("the disk of the metadata log hangs".to_owned()));
                }
                form::response::Body::Append(convert::from_append_response(&response))
            }
            Body::Vote(request) => {
                let response =
                    self.raft.vote(convert::to_vote_request(request, |term| self.leader_of(term))?).await?;
                form::response::Body::Vote(convert::from_vote_response(&response))
            }
            Body::PreVote(request) => {
                let response = self
                    .raft
                    .pre_vote(convert::to_vote_request(request, |term| self.leader_of(term))?)
                    .await?;
                form::response::Body::Vote(convert::from_vote_response(&response))
            }
            Body::Snapshot(piece) => {
                let vote = self.receive_chunk(piece).await?;
                form::response::Body::Snapshot(form::SnapshotResponse {
                    vote: Some(convert::from_vote(&vote)),
                })
            }
            Body::Transfer(request) => {
                let response = self.raft.handle_transfer_leader(convert::to_transfer(request)?).await?;
                form::response::Body::Transfer(convert::from_transfer_response(&response))
            }
            Body::Propose(request) => form::response::Body::Propose(self.decide_forwarded(request).await?),
            Body::Describe(_) => form::response::Body::Describe(self.describe()),
            Body::Join(request) => form::response::Body::Join(self.add_learner(request).await?),
        })
    }

    /// Records that an append from the leader has arrived.
    fn record_leader_contact(&self) {
        let metrics = self.metrics();
        let Some(leader) = metrics.current_leader.filter(|leader| *leader != self.id) else { return };
        let Some(member) = metrics.membership_config.membership().get_node(&leader) else { return };
        let last_contact = (member.broker, self.now());
        *self.last_leader_contact.lock().expect("the lock is not poisoned") = Some(last_contact);
    }

    async fn decide_forwarded(
        &self,
        request: form::ProposeRequest,
    ) -> Result<form::ProposeResponse, RequestRejected> {
        let request = Request::decode(&request.request)?;
        let deadline = Instant::now() + self.timing.propose;
        Ok(encode_propose_response(self.try_propose(request, deadline).await))
    }

    /// Adds a chunk to the new snapshot, and installs it after the last. Returns the vote to respond with.
    async fn receive_chunk(&self, piece: form::SnapshotPiece) -> Result<Vote, RequestRejected> {
        let vote = convert::to_vote(
            piece.vote.ok_or_else(|| RequestRejected("a snapshot without a vote".to_owned()))?,
        );
        let bytes = {
            let mut incoming_snapshot = self.incoming_snapshot.lock().expect("the lock is not poisoned");
            if piece.position == 0 {
                if piece.total > limits::METADATA_SNAPSHOT_BYTES_MAX as u64 {
                    return Err(RequestRejected("the snapshot exceeds the limit".to_owned()));
                }
                let bytes = BytesMut::new();
                *incoming_snapshot =
                    Some(IncomingSnapshot { vote, transfer: piece.transfer, total: piece.total, bytes });
            }
            let expected = incoming_snapshot.as_mut().filter(|expected| {
                (expected.vote, expected.transfer, expected.total) == (vote, piece.transfer, piece.total)
                    && expected.bytes.len() as u64 == piece.position
                    && piece.position + piece.bytes.len() as u64 <= piece.total
            });
            let Some(expected) = expected else {
                return Err(RequestRejected("a piece of a snapshot that is not expected".to_owned()));
            };
            expected.bytes.extend_from_slice(&piece.bytes);
            if (expected.bytes.len() as u64) < expected.total {
                None
            } else {
                incoming_snapshot.take().map(|complete| complete.bytes.freeze())
            }
        };
        let Some(bytes) = bytes else { return Ok(vote) };
        let snapshot = machine::read_snapshot(bytes)?;
        Ok(self.raft.install_full_snapshot(vote, snapshot).await?.vote)
    }

    /// Adds another node as a learner if this one leads, and otherwise names the leader.
    async fn add_learner(&self, request: form::JoinRequest) -> Result<form::JoinResponse, RequestRejected> {
        let member = request.member.ok_or_else(|| RequestRejected("a node without an address".to_owned()))?;
        let member = convert::to_member(member)?;
        match self.leader() {
            Some((leader, _)) if leader == self.id => {
                tracing::info!(node = request.node, %member, "a node joins the metadata log");
                self.raft.add_learner(request.node, member, false).await?;
                Ok(form::JoinResponse { is_member: true, ..form::JoinResponse::default() })
            }
            Some((leader, member)) => Ok(form::JoinResponse {
                is_member: false,
                leader: Some(convert::from_member(&member)),
                leader_node: leader,
            }),
            None => Err(RequestRejected("no controller is known".to_owned())),
        }
    }
}

fn encode_propose_response(attempt: Attempt) -> form::ProposeResponse {
    use form::propose_response::Result as Form;
    let (result, applied) = match attempt {
        Attempt::Committed(response, applied) => (Form::Response(response.encode().into()), applied),
        Attempt::Retry(_) => (Form::IsNotMade(true), 0),
        Attempt::Failed(ProposeError::Refused(refusal)) => (Form::Refusal(refusal.encode().into()), 0),
        Attempt::Failed(error) => (Form::Unknown(error.to_string()), 0),
    };
    form::ProposeResponse { result: Some(result), applied }
}

pub(super) fn decode_propose_response(response: form::ProposeResponse) -> Attempt {
    use form::propose_response::Result as Form;
    let applied = response.applied;
    match response.result {
        Some(Form::Response(bytes)) => match Response::decode(&bytes) {
            Ok(response) => Attempt::Committed(response, applied),
            Err(what) => Attempt::unknown_outcome(&format!("the answer cannot be read: {what}")),
        },
        Some(Form::Refusal(bytes)) => match Refusal::decode(&bytes) {
            Ok(refusal) => Attempt::Failed(ProposeError::Refused(refusal)),
            Err(what) => Attempt::unknown_outcome(&format!("the refusal cannot be read: {what}")),
        },
        Some(Form::IsNotMade(_)) => Attempt::Retry("the node asked is not the active controller".to_owned()),
        Some(Form::Unknown(what)) => Attempt::unknown_outcome(&what),
        None => Attempt::unknown_outcome("an empty response"),
    }
}

impl RaftMetadata {
    /// Joins the log of the nodes at `seeds`. Returns once this node has applied an entry.
    ///
    /// # Errors
    /// If no leader admits it in time.
    pub async fn join(&self, seeds: &[Member], time: Duration) -> Result<(), ProposeError> {
        let deadline = Instant::now() + time;
        let mut last = "no broker was asked".to_owned();
        while Instant::now() < deadline {
            for seed in seeds {
                match self.node.request_join(seed).await {
                    Ok(()) => return self.node.wait_until_joined(deadline).await,
                    Err(what) => last = what,
                }
            }
            tokio::time::sleep(super::RETRY_INTERVAL * 4).await;
        }
        Err(ProposeError::Unavailable { what: format!("the cluster does not admit this node: {last}") })
    }
}

impl Node {
    async fn request_join(&self, seed: &Member) -> Result<(), String> {
        let (mut node, mut target) = (0, seed.clone());
        // Follow redirects to the leader.
        for _ in 0..3 {
            let member = Some(convert::from_member(&self.member));
            let body = form::request::Body::Join(form::JoinRequest { node: self.id, member });
            let time = limits::RAFT_JOIN_TIME_MAX;
            match self.call(node, &target, body, time).await.map_err(|error| error.to_string())? {
                form::response::Body::Join(response) if response.is_member => return Ok(()),
                form::response::Body::Join(form::JoinResponse {
                    leader: Some(leader), leader_node, ..
                }) => {
                    node = leader_node;
                    target = convert::to_member(leader).map_err(|error| error.to_string())?;
                }
                form::response::Body::Unserved(unserved) => return Err(unserved.why),
                _ => return Err("an unexpected response".to_owned()),
            }
        }
        Err("the nodes asked name each other as leader".to_owned())
    }

    async fn wait_until_joined(&self, deadline: Instant) -> Result<(), ProposeError> {
        let mut applied = self.applied.clone();
        let followed = tokio::time::timeout_at(deadline, applied.wait_for(|applied| *applied > 0)).await;
        match followed {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ProposeError::Unavailable {
                what: "the cluster's log does not reach this node".to_owned(),
            }),
        }
    }
}
