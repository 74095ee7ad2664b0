//! Voters leave and are replaced.

use std::time::Duration;

use futures_util::FutureExt;
use quire_engine::controller::Request;
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_protocol::BrokerId;

use super::mesh::{Cluster, Host, Mesh, create_with_retries, register_request, test_timing};
use crate::raft::RaftMetadata;
use crate::raft::members::Change;

/// Returns the voters' broker ids in the committed membership; empty during a joint consensus.
fn voters(node: &RaftMetadata) -> Vec<u64> {
    match node.node.metrics().committed_membership_config.membership().get_joint_config().as_slice() {
        [voters] => voters.iter().map(|node| node - 100).collect(),
        _ => Vec::new(),
    }
}

/// Retries a proposal until its outcome is certain.
async fn propose_retrying(node: &RaftMetadata, request: Request) -> Result<(), String> {
    for _ in 0..10 {
        match node.propose(request.clone()).await {
            Ok(_) => return Ok(()),
            Err(ProposeError::Refused(refusal)) => return Err(refusal.to_string()),
            Err(_) => {}
        }
    }
    panic!("{request:?} is not decided");
}

fn remove_request(position: usize) -> Request {
    Request::RemoveBroker { broker: BrokerId(position as u32 + 1) }
}

async fn five_node_cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::start_on(Mesh::new(seed), test_timing(), Duration::from_millis(200)).await;
    for broker in [4, 5] {
        let host = Host::new(broker);
        let node = host.open(&cluster.mesh, test_timing()).await.expect("a formatted directory");
        node.join(&[cluster.hosts[0].member()], Duration::from_secs(20)).await.expect("there is a leader");
        propose_retrying(&node, register_request(broker)).await.expect("it is new");
        cluster.hosts.push(host);
        cluster.nodes.push(node);
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_controller_is_removed_until_one_broker_is_left() {
    let cluster = Cluster::start(20, test_timing()).await;
    let mut left = vec![0, 1, 2];
    while left.len() > 1 {
        let active = cluster.wait_for_controller(&left).await;
        left.retain(|position| *position != active);
        propose_retrying(&cluster.nodes[left[0]], remove_request(active)).await.expect("it holds nothing");
        cluster.hosts[active].kill(&cluster.mesh).await;
        cluster.wait_until("it has no vote", || voters(&cluster.nodes[left[0]]).len() == left.len()).await;
    }
    assert!(
        propose_retrying(&cluster.nodes[left[0]], remove_request(left[0])).await.is_err(),
        "it is the last one"
    );
    create_with_retries(&cluster.nodes[left[0]], "flights").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_the_quorum_needs_is_not_removed() {
    let cluster = Cluster::start(21, test_timing()).await;
    cluster.hosts[2].kill(&cluster.mesh).await;
    tokio::time::sleep(test_timing().election_max).await;
    let refusal = propose_retrying(&cluster.nodes[0], remove_request(1))
        .await
        .expect_err("one of two voters would be dead");
    assert!(refusal.contains("first start or remove the brokers that are down"), "{refusal}");
    for position in [2, 1] {
        propose_retrying(&cluster.nodes[0], remove_request(position))
            .await
            .expect("in this order a majority stays");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_of_five_brokers_die_one_after_another() {
    let cluster = five_node_cluster(22).await;
    for position in [0, 1] {
        cluster.hosts[position].kill(&cluster.mesh).await;
        let is_replaced = |voters: Vec<u64>| voters.len() == 3 && !voters.contains(&(position as u64 + 1));
        cluster.wait_until("a learner votes in its place", || is_replaced(voters(&cluster.nodes[4]))).await;
    }
    cluster.hosts[2].kill(&cluster.mesh).await;
    create_with_retries(&cluster.nodes[4], "flights").await;
}

/// A leader must complete its predecessor's joint consensus, or the voters never change again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_change_of_voters_is_completed() {
    let cluster = five_node_cluster(23).await;
    cluster
        .wait_until("the new voters are the only ones", || {
            let is_unchanged = |node: &&RaftMetadata| node.is_active() && voters(node) == [1, 2, 3];
            if let Some(active) = cluster.nodes.iter().find(is_unchanged)
                && active.quorum().voters.len() == 3
            {
                // One poll sends the first step.
                let _ = active
                    .node
                    .change_members(Change::Voters([active.node_id(), 104, 105].into()))
                    .now_or_never();
            }
            voters(&cluster.nodes[4]).ends_with(&[4, 5])
        })
        .await;
}
