//! Checks at startup whether the data directory is a copy. The broker asks the controller whether another
//! process is alive with its id, and whether its Raft node once had more entries than it has now.
//!
//! A duplicate process exits while the other is alive. A directory restored from an older copy has lost Raft
//! votes: the broker joins the metadata log as a new node, and none of its replicas leads before catching up.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quire_engine::controller::Refusal;
use quire_host::metadata_log::ProposeError;
use quire_node::config::HostPort;
use quire_peers::peers::Peers;
use quire_protocol::BrokerId;
use quire_protocol::rpc::peer::{HeartbeatRequest, KnownBroker, StartingBroker, request, response};
use tokio::time::{Instant, sleep};

use super::{ClusterError, WaitLogger};
use crate::raft::{Member, RaftMetadata};

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The result of comparing the data directory with the active controller's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DirectoryCheck {
    /// Nothing contradicts the data directory.
    Current,
    /// The node once had more of the metadata log: the directory was restored from an older copy.
    OlderCopy,
}

/// Queries the controller until no other process of this broker is alive, for at most `duplicate_timeout`.
pub(super) async fn check_data_directory(
    peers: &Peers,
    metadata: &RaftMetadata,
    (broker, address): (BrokerId, &HostPort),
    duplicate_timeout: Duration,
) -> Result<DirectoryCheck, ClusterError> {
    let (others, entries) = metadata.other_members();
    let others: Vec<_> = others.into_iter().filter(|member| member.broker != broker).collect();
    // A slow name lookup would use up the search time, and a copy would pass the check.
    peers.wait_for_lookups(others.iter().map(|member| member.broker)).await;
    let began = Instant::now();
    // If all brokers start at once there is no active controller, and no node starts an election any sooner.
    let search_time = metadata.timing().election_min;
    let mut wait_log = WaitLogger::new("another process runs with this data directory, or with a copy of it");
    while !others.is_empty() {
        match query_peers(peers, &others, address, search_time).await {
            QueryResult::Known(known) if !known.served_at.is_empty() => {
                let refusal = Refusal::ServedElsewhere { broker, address: known.served_at };
                if began.elapsed() >= duplicate_timeout {
                    return Err(ClusterError::Refused(ProposeError::Refused(refusal)));
                }
                wait_log.log_wait(&refusal.to_string());
            }
            QueryResult::Known(known) => {
                let is_other_node = known.node != 0 && known.node != metadata.node_id();
                let is_older_copy = is_other_node || known.entries > entries;
                return Ok(if is_older_copy { DirectoryCheck::OlderCopy } else { DirectoryCheck::Current });
            }
            // If that controller has died too, the others may need this node to elect a new one.
            QueryResult::Elsewhere if began.elapsed() < 2 * search_time => {}
            QueryResult::None if began.elapsed() < search_time => {}
            QueryResult::Removed | QueryResult::Elsewhere | QueryResult::None => break,
        }
        sleep(RETRY_INTERVAL).await;
    }
    Ok(DirectoryCheck::Current)
}

/// The combined result of querying all other brokers.
enum QueryResult {
    /// The active controller's response.
    Known(KnownBroker),
    /// The broker was removed from the cluster.
    Removed,
    /// A broker names an active controller, which has not responded.
    Elsewhere,
    /// No broker names a controller.
    None,
}

async fn query_peers(peers: &Peers, others: &[Member], address: &HostPort, time: Duration) -> QueryResult {
    let starting = StartingBroker { host: address.host.clone(), port: address.port.into() };
    let question = HeartbeatRequest { starting: Some(starting), ..HeartbeatRequest::default() };
    let mut replies: FuturesUnordered<_> = others
        .iter()
        .map(|member| {
            let question = request::Body::Heartbeat(question.clone());
            peers.set_address(member.broker, HostPort { host: member.host.clone(), port: member.port });
            peers.call(member.broker, question, time)
        })
        .collect();
    let mut best = QueryResult::None;
    // The active controller's response is enough, so do not wait for brokers that are down.
    while let Some(reply) = replies.next().await {
        let Ok(response::Body::Heartbeat(reply)) = reply else { continue };
        match reply.known {
            Some(known) => return QueryResult::Known(known),
            None if reply.is_removed => return QueryResult::Removed,
            None if reply.controller_id != 0 => best = QueryResult::Elsewhere,
            None => {}
        }
    }
    best
}
