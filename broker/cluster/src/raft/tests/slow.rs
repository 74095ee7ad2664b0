//! A quorum with disks whose syncs outlast the election timeout.

use std::time::Duration;

use quire_host::metadata_log::Metadata;
use quire_protocol::BrokerId;

use super::mesh::{Cluster, create_request, create_with_retries, test_timing};

const SLOW_SYNC: Duration = Duration::from_millis(400);
/// A sync that lasts until the test ends it.
const HUNG_SYNC: Duration = quire_test_support::HANG_TIMEOUT.saturating_mul(2);

/// Returns a cluster and the positions of its controller and its two followers.
async fn settled_cluster(seed: u64) -> (Cluster, [usize; 3]) {
    let cluster = Cluster::start(seed, test_timing()).await;
    cluster.wait_for_same_image().await;
    let leader = cluster.wait_for_controller(&[0, 1, 2]).await;
    (cluster, [0, 1, 2].map(|step| (leader + step) % 3))
}

/// Each vote arrives after the usual election timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_disks_elect_a_controller_whose_decisions_survive_a_power_loss() {
    for (is_candidate_slow, is_voter_slow) in [(false, true), (true, false), (true, true)] {
        let (mut cluster, [leader, candidate, voter]) = settled_cluster(30).await;
        cluster.hosts[candidate].sync_delay.set(SLOW_SYNC * u32::from(is_candidate_slow));
        cluster.hosts[voter].sync_delay.set(SLOW_SYNC * u32::from(is_voter_slow));
        // Equal disks compete. Otherwise the test chooses the candidate.
        cluster.nodes[voter].node.raft.runtime_config().elect(is_candidate_slow == is_voter_slow);

        cluster.hosts[leader].kill(&cluster.mesh).await;
        let elected = cluster.wait_for_controller(&[candidate, voter]).await;
        create_with_retries(&cluster.nodes[elected], "flights").await;

        let term = cluster.nodes[elected].quorum().term;
        for position in [candidate, voter] {
            cluster.hosts[position].lose_power();
            cluster.hosts[position].sync_delay.set(Duration::ZERO);
            cluster.hosts[position].kill(&cluster.mesh).await;
        }
        for position in [candidate, voter] {
            cluster.reopen(position).await;
        }
        let elected = cluster.wait_for_controller(&[candidate, voter]).await;
        assert_eq!(cluster.topic_names(elected), ["flights"]);
        assert!(cluster.nodes[elected].quorum().term > term);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_syncs_keeps_the_quorum_for_a_while_and_commits_nothing() {
    let (cluster, [leader, slow, dead]) = settled_cluster(31).await;
    let node = &cluster.nodes[leader];
    cluster.nodes[slow].node.raft.runtime_config().elect(false);
    cluster.hosts[dead].kill(&cluster.mesh).await;
    cluster.hosts[slow].sync_delay.set(HUNG_SYNC);

    let proposal = tokio::spawn(node.propose(create_request("flights")));
    tokio::time::sleep(3 * cluster.timing.election_max).await;
    cluster.wait_until("a heartbeat is acknowledged during the sync", || node.has_quorum()).await;
    cluster.wait_until("the disk counts as hung", || !node.has_quorum()).await;
    assert_eq!(cluster.topic_names(leader), Vec::<String>::new());

    cluster.hosts[slow].sync_delay.set(Duration::ZERO);
    cluster.wait_until("it is committed", || cluster.topic_names(leader) == ["flights"]).await;
    proposal.abort();
}

/// A slow controller that has resigned would otherwise send its heartbeats to itself, and be fenced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_go_to_a_new_controller_before_its_vote_is_stored() {
    let (cluster, [slow, others @ ..]) = settled_cluster(32).await;
    let node = &cluster.nodes[slow];
    cluster.hosts[slow].sync_delay.set(HUNG_SYNC);
    cluster.mesh.isolate(cluster.hosts[slow].broker);
    cluster.wait_for_controller(&others).await;
    cluster.mesh.heal();

    let others = others.map(|position| Some(BrokerId(cluster.hosts[position].broker)));
    cluster
        .wait_until("it has the successor", || others.contains(&node.newest_controller(&node.quorum())))
        .await;
    cluster.hosts[slow].sync_delay.set(Duration::ZERO);
}
