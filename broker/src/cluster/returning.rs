//! Questions of a starting broker to the others: whether another process is alive under its number, and whether its node of the
//! metadata log had more entries than it has now.
//!
//! Either happens if the data directory was copied. The process with a copy ends while the other one is alive. A directory that was
//! put back to an older copy has lost votes of its node: the broker joins the metadata log as a new node, and none of its replicas
//! leads before it has caught up.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quire_engine::controller::Refusal;
use quire_protocol::BrokerId;
use quire_protocol::rpc::peer::{HeartbeatRequest, KnownBroker, StartingBroker, request, response};
use tokio::time::{Instant, sleep};

use super::peers::Peers;
use super::{ClusterError, Waited};
use crate::config::HostPort;
use crate::controller::raft::{Member, RaftMetadata};
use crate::metadata_log::ProposeError;

const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// What the active controller knows of this broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// Nothing that contradicts its data directory.
    AsLeft,
    /// Its node had more of the metadata log: the directory was put back to an older copy.
    PutBack,
}

/// Asks until no other process of this broker is alive, for at most `patience`.
pub(super) async fn ask(
    peers: &Peers,
    metadata: &RaftMetadata,
    (broker, address): (BrokerId, &HostPort),
    patience: Duration,
) -> Result<Standing, ClusterError> {
    let (others, entries) = metadata.others();
    let others: Vec<_> = others.into_iter().filter(|member| member.broker != broker).collect();
    let began = Instant::now();
    // If all brokers start at once there is no active controller, and no node asks for votes any sooner than this.
    let search_time = metadata.timing().election_min;
    let mut waited = Waited::new("another process runs with this data directory, or with a copy of it");
    while !others.is_empty() {
        match ask_all(peers, &others, address, search_time).await {
            Answer::Known(known) if !known.served_at.is_empty() => {
                let refusal = Refusal::ServedElsewhere { broker, address: known.served_at };
                if began.elapsed() >= patience {
                    return Err(ClusterError::Refused(ProposeError::Refused(refusal)));
                }
                waited.tell(&refusal.to_string());
            }
            Answer::Known(known) => {
                let is_other_node = known.node != 0 && known.node != metadata.node_id();
                let is_put_back = is_other_node || known.entries > entries;
                return Ok(if is_put_back { Standing::PutBack } else { Standing::AsLeft });
            }
            // If that controller has ended as well, the others may need this node to elect another.
            Answer::Elsewhere if began.elapsed() < 2 * search_time => {}
            Answer::None if began.elapsed() < search_time => {}
            Answer::Unsaid | Answer::Elsewhere | Answer::None => break,
        }
        sleep(LOOK_INTERVAL).await;
    }
    Ok(Standing::AsLeft)
}

/// What came of asking all others.
enum Answer {
    /// The active controller's.
    Known(KnownBroker),
    /// The active controller is of an earlier version, which does not answer this question, or the broker was removed.
    Unsaid,
    /// Another one is the active controller.
    Elsewhere,
    /// No broker names a controller.
    None,
}

async fn ask_all(peers: &Peers, others: &[Member], address: &HostPort, time: Duration) -> Answer {
    let starting = StartingBroker { host: address.host.clone(), port: address.port.into() };
    let question = HeartbeatRequest { starting: Some(starting), ..HeartbeatRequest::default() };
    let mut answers: FuturesUnordered<_> = others
        .iter()
        .map(|member| {
            let question = request::Body::Heartbeat(question.clone());
            peers.set_address(member.broker, HostPort { host: member.host.clone(), port: member.port });
            peers.call(member.broker, question, time)
        })
        .collect();
    let mut best = Answer::None;
    // The active controller's answer is enough: a broker that is down is not waited for.
    while let Some(answer) = answers.next().await {
        let Ok(response::Body::Heartbeat(answer)) = answer else { continue };
        match answer.known {
            Some(known) => return Answer::Known(known),
            None if !answer.is_elsewhere => return Answer::Unsaid,
            None if answer.controller_id != 0 => best = Answer::Elsewhere,
            None => {}
        }
    }
    best
}
