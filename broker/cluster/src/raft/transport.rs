//! Carries Raft messages over the brokers' control connections.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quire_engine::controller::partitions::handover::LeavingPartitions;
use quire_node::config::HostPort;
use quire_peers::peers::{PeerError, Peers, request_kind};
use quire_protocol::rpc::peer::{HandoverRequest, LeavingPartition, request, response};
use quire_protocol::{BrokerId, TopicPartition, limits};

use super::{Member, RaftMetadata, Transport, TransportError};

/// Passes the Raft messages of other brokers to this broker's node.
pub(crate) fn serve(peers: &Peers, metadata: RaftMetadata) {
    peers.register(request_kind!(Raft), metadata, |metadata, _, request| async move {
        response::Body::Raft(metadata.serve(request).await)
    });
}

impl Transport for Peers {
    fn call(
        &self,
        to: &Member,
        request: Bytes,
        time: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (peers, to) = (self.clone(), to.clone());
        Box::pin(async move {
            let call = |request| peers.call(to.broker, request::Body::Raft(request), time);
            let reply = match call(request.clone()).await {
                // The image may not have this broker's address yet, as its registration arrives via this log.
                Err(PeerError::Unknown(_)) => {
                    peers.set_address(to.broker, HostPort { host: to.host.clone(), port: to.port });
                    call(request).await
                }
                reply => reply,
            };
            match reply {
                Ok(response::Body::Raft(reply)) => Ok(reply),
                Ok(_) => Err(TransportError::Unanswered("an unexpected response".to_owned())),
                Err(error) if error.is_outcome_unknown() => {
                    Err(TransportError::Unanswered(error.to_string()))
                }
                Err(error) => Err(TransportError::Unreachable(error.to_string())),
            }
        })
    }

    fn announce_handover(
        &self,
        leader: BrokerId,
        only: Option<TopicPartition>,
        leaving: LeavingPartitions,
    ) -> BoxFuture<'static, ()> {
        let peers = self.clone();
        let leaving = leaving.into_iter().map(|(id, leader_epoch)| LeavingPartition {
            topic_id: id.topic.0.to_vec().into(),
            partition: id.partition.0,
            leader_epoch: leader_epoch.0,
        });
        let request = HandoverRequest {
            topic_id: only.map_or_else(Bytes::new, |id| id.topic.0.to_vec().into()),
            partition: only.map_or(0, |id| id.partition.0),
            leaving: leaving.collect(),
        };
        Box::pin(async move {
            if let Err(error) =
                peers.call(leader, request::Body::Handover(request), limits::HANDOVER_WAIT_MAX).await
            {
                tracing::warn!(
                                   broker = leader.0, %error,
                                   "a leader has not confirmed its handover in time: its last records with acks=leader may be lost"
                );
            }
        })
    }
}
