//! A three-node quorum under failures.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use quire_engine::controller::brokers::clocks::ClockStatus;
use quire_engine::controller::brokers::slowness::{Pace, TimesReport};
use quire_engine::controller::image::BrokerState;
use quire_engine::controller::{Image, RegisterBroker, Request};
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_peers::coordinator::topic;
use quire_protocol::{BrokerId, ErrorCode};
use quire_storage::disk::Fault;
use quire_test_support::HANG_TIMEOUT;
use tokio::time::Instant;

use super::mesh::{
    Cluster, Host, Mesh, create_request, create_with_retries, registration, steady_timing, test_timing,
};
use crate::raft::{Heartbeat, HeartbeatOutcome, Member, RaftMetadata, Timing};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_can_propose_and_reads_its_own_writes() {
    let cluster = Cluster::start(1, steady_timing()).await;
    for (position, node) in cluster.nodes.iter().enumerate() {
        let name = format!("t-{position}");
        node.propose(create_request(&name)).await.expect("the quorum is whole");
        assert!(node.image().topic_named(&name).is_some(), "the proposer reads its own write");
        let refused = node.propose(create_request(&name)).await;
        assert_matches!(refused, Err(ProposeError::Refused(_)));
    }
    cluster.wait_for_same_image().await;
    let quorum = cluster.nodes[2].quorum();
    assert_eq!(quorum.voters.keys().copied().collect::<Vec<_>>(), [101, 102, 103]);
    assert_eq!(quorum.leader.map(|(node, broker)| (node, broker.0)), Some((101, 1)));
    assert!(quorum.learners.is_empty() && quorum.applied > 6, "{quorum:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_creation_of_the_offsets_topic_succeeds_everywhere() {
    let cluster = Cluster::start(16, steady_timing()).await;
    let created = join_all(cluster.nodes.iter().map(|node| topic::ensure_offsets_topic(node))).await;
    assert!(created.iter().any(Result::is_ok), "{created:?}");
    let refused =
        created.into_iter().filter_map(Result::err).find(|error| error.code != ErrorCode::Unavailable);
    assert!(refused.is_none(), "it is not to be tried again: {refused:?}");
    cluster.wait_for_same_image().await;
    for node in &cluster.nodes {
        topic::ensure_offsets_topic(node).await.expect("it is there");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_survives_a_killed_leader() {
    let mut cluster = Cluster::start(2, test_timing()).await;
    cluster.hosts[0].kill(&cluster.mesh).await;
    let killed = Instant::now();
    create_with_retries(&cluster.nodes[1], "flights").await;
    println!("a change was made {:?} after the leader was killed", killed.elapsed());
    cluster.wait_for_controller(&[1, 2]).await;
    cluster.reopen(0).await;
    cluster.wait_for_same_image().await;
    assert_eq!(cluster.topic_names(0), ["flights"]);
}

/// The node's broker keeps running, and would stay unfenced as long as it sent heartbeats.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_failed_log_reports_no_leader_and_the_quorum_continues() {
    let cluster = Cluster::start(15, test_timing()).await;
    cluster.hosts[1].disk.inject(Fault::SyncFails { nth: 1 });
    create_with_retries(&cluster.nodes[2], "flights").await;
    let failed = &cluster.nodes[1];
    cluster.wait_until("its log does not fail", || failed.quorum().has_failed).await;
    assert_eq!(failed.quorum().leader, None, "it would send heartbeats");
    let refused = failed.propose(create_request("late")).await;
    assert_matches!(refused, Err(ProposeError::Failed { .. }));
    create_with_retries(&cluster.nodes[2], "later").await;
    assert!(!cluster.nodes[2].quorum().has_failed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_recovers_from_a_full_disk_during_sync() {
    let mut cluster = Cluster::start(17, Timing { snapshot_entries: 8, ..test_timing() }).await;
    for (number, position) in [1, 0, 1, 2].into_iter().enumerate() {
        let disk = cluster.hosts[position].disk.clone();
        disk.set_full_when_synced(true);
        let other = &cluster.nodes[(position + 1) % 3];
        create_with_retries(other, &format!("t-{number}")).await;
        disk.set_full_when_synced(false);
        cluster.wait_for_same_image().await;
        assert!(!cluster.nodes[position].quorum().has_failed);
    }
    for position in 0..3 {
        cluster.hosts[position].kill(&cluster.mesh).await;
        cluster.hosts[position].lose_power();
    }
    for position in 0..3 {
        cluster.reopen(position).await;
    }
    // The last commits show only once there is a leader.
    let all = ["t-0", "t-1", "t-2", "t-3"];
    cluster
        .wait_until("a topic is gone", || (0..3).all(|position| cluster.topic_names(position) == all))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_controller_names_the_missing_majority() {
    let timing = Timing { propose: Duration::from_secs(2), ..test_timing() };
    let cluster = Cluster::start(3, timing).await;
    for position in [2, 0] {
        cluster.hosts[position].kill(&cluster.mesh).await;
    }
    let refused = cluster.nodes[1].propose(create_request("t")).await.expect_err("it is alone");
    assert!(refused.to_string().contains("a majority of the voters"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_leader_commits_nothing_and_reports_an_unknown_outcome() {
    let timing = Timing { propose: Duration::from_secs(2), ..test_timing() };
    let cluster = Cluster::start(3, timing).await;
    cluster.mesh.isolate(1);
    let (lost, kept) = tokio::join!(
        cluster.nodes[0].propose(create_request("lost")),
        create_with_retries(&cluster.nodes[1], "kept")
    );
    let () = kept;
    assert_matches!(lost, Err(ProposeError::Unknown { .. }));
    assert_eq!(cluster.topic_names(0), Vec::<String>::new(), "nothing uncommitted is shown");
    let refused = cluster.nodes[0].propose(create_request("later")).await;
    assert_matches!(refused, Err(ProposeError::Unavailable { .. } | ProposeError::Unknown { .. }));
    let active = cluster.wait_for_controller(&[1, 2]).await;
    let term = cluster.nodes[active].quorum().term;
    cluster.mesh.heal();
    cluster.wait_for_same_image().await;
    assert_eq!(cluster.topic_names(0), ["kept"]);
    assert_eq!(cluster.nodes[active].quorum().term, term, "the returning node causes no election");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_catches_up_by_the_log() {
    let mut cluster = Cluster::start(4, steady_timing()).await;
    cluster.hosts[2].kill(&cluster.mesh).await;
    for number in 0..20 {
        cluster.nodes[0].propose(create_request(&format!("t-{number}"))).await.expect("two are a quorum");
    }
    cluster.reopen(2).await;
    cluster.wait_for_same_image().await;
    assert_eq!(cluster.topic_names(2).len(), 20);
}

/// The startup check times out here, so the leader must not rely on the node's earlier acknowledgements.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_comes_back_from_an_older_copy_unnoticed_catches_up() {
    let mut cluster = Cluster::start(18, test_timing()).await;
    cluster.wait_for_same_image().await;
    let follower = (cluster.wait_for_controller(&[0, 1, 2]).await + 1) % 3;
    let copy = cluster.hosts[follower].disk.fork(1);
    for number in 0..5 {
        create_with_retries(&cluster.nodes[0], &format!("t-{number}")).await;
    }
    cluster.wait_for_same_image().await;
    cluster.hosts[follower].kill(&cluster.mesh).await;
    copy.kill();
    cluster.hosts[follower].disk = copy;
    cluster.reopen(follower).await;
    create_with_retries(&cluster.nodes[(follower + 1) % 3], "after").await;
    cluster.wait_for_same_image().await;
    assert_eq!(cluster.topic_names(follower).len(), 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_for_long_catches_up_by_a_snapshot() {
    let timing = Timing { snapshot_entries: 8, ..steady_timing() };
    let mut cluster = Cluster::start(5, timing).await;
    cluster.hosts[2].kill(&cluster.mesh).await;
    for number in 0..60 {
        cluster.nodes[0].propose(create_request(&format!("t-{number}"))).await.expect("two are a quorum");
    }
    cluster.reopen(2).await;
    assert!(cluster.topic_names(2).len() < 60);
    cluster.wait_for_same_image().await;
    assert_eq!(cluster.topic_names(2).len(), 60);
    // The installed snapshot is durable.
    cluster.hosts[2].kill(&cluster.mesh).await;
    cluster.hosts[2].lose_power();
    cluster.reopen(2).await;
    cluster.wait_for_same_image().await;
    assert_eq!(cluster.topic_names(2).len(), 60);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_acknowledged_survives_when_all_lose_power_at_once() {
    let timing = Timing { snapshot_entries: 16, ..test_timing() };
    let mut cluster = Cluster::start(6, timing).await;
    let mut made = Vec::new();
    for round in 0..4 {
        for number in 0..8 {
            let name = format!("t-{round}-{number}");
            create_with_retries(&cluster.nodes[number % 3], &name).await;
            made.push(name);
        }
        let terms: Vec<_> = cluster.nodes.iter().map(|node| node.quorum().term).collect();
        for host in &cluster.hosts {
            host.lose_power();
        }
        for host in &cluster.hosts {
            host.kill(&cluster.mesh).await;
        }
        for position in [2, 0, 1] {
            cluster.reopen(position).await;
        }
        cluster.wait_for_controller(&[0, 1, 2]).await;
        cluster.wait_for_same_image().await;
        assert_eq!(cluster.topic_names(0), made);
        for (node, term) in cluster.nodes.iter().zip(terms) {
            assert!(node.quorum().term >= term, "a vote was forgotten");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_are_made_once_over_a_network_that_loses_messages() {
    let timing = Timing { propose: Duration::from_secs(1), ..test_timing() };
    let cluster = Cluster::start(7, timing).await;
    cluster.mesh.set_loss(8);
    let ask = async |position: usize| {
        for number in 0..15 {
            create_with_retries(&cluster.nodes[position], &format!("t-{position}-{number:02}")).await;
        }
    };
    tokio::join!(ask(0), ask(1), ask(2));
    cluster.mesh.heal();
    cluster.wait_for_same_image().await;
    assert_eq!(cluster.topic_names(0).len(), 45);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_resigns_hands_over_at_once() {
    Cluster::in_virtual_time(8, test_timing(), Duration::from_millis(300), async |cluster| {
        cluster.wait_for_same_image().await;
        let begun = Instant::now();
        cluster.nodes[0].resign(Duration::from_secs(5)).await;
        let active = cluster.wait_for_controller(&[1, 2]).await;
        // Another task deactivates the old controller, so its successor can be active first.
        cluster.wait_until("the old controller is inactive", || !cluster.nodes[0].is_active()).await;
        assert!(begun.elapsed() < cluster.timing.election_min, "the voters waited for an election timeout");
        cluster.nodes[0].propose(create_request("flights")).await.expect("there is a leader");
        cluster.nodes[active].close().await.expect("nothing failed");
    })
    .await;
}

/// Sends `controller` one heartbeat, with the epoch and position that the node `of` knows.
async fn send_heartbeat(
    controller: &RaftMetadata,
    of: &RaftMetadata,
    broker: u32,
    wants_drain: bool,
) -> HeartbeatOutcome {
    let image = of.image();
    let epoch = image.broker(BrokerId(broker)).map_or(0, |broker| broker.epoch);
    let applied = *of.applied().borrow();
    let broker = BrokerId(broker);
    let heartbeat = Heartbeat {
        broker,
        epoch,
        applied,
        wants_drain,
        cannot_write: false,
        is_unreachable: false,
        wall: quire_protocol::Timestamp(0),
    };
    controller.heartbeat(heartbeat, &TimesReport::default()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_unfence_brokers_and_session_expiry_fences_them() {
    let cluster = Cluster::start(9, steady_timing()).await;
    let state = |broker| cluster.nodes[1].image().broker(BrokerId(broker)).map(|broker| broker.state);
    assert_eq!(state(1), Some(BrokerState::Fenced), "it has sent no heartbeat yet");
    let elsewhere = send_heartbeat(&cluster.nodes[1], &cluster.nodes[1], 2, false).await;
    assert_eq!(elsewhere, HeartbeatOutcome::NotController(Some(BrokerId(1))));
    let stale = Heartbeat {
        broker: BrokerId(1),
        epoch: 77,
        applied: 0,
        wants_drain: false,
        cannot_write: false,
        is_unreachable: false,
        wall: quire_protocol::Timestamp(0),
    };
    assert_eq!(cluster.nodes[0].heartbeat(stale, &TimesReport::default()).await, HeartbeatOutcome::Stale);
    let behind = Heartbeat { epoch: 1, ..stale };
    let accepted = cluster.nodes[0].heartbeat(behind, &TimesReport::default()).await;
    let expected = HeartbeatOutcome::Accepted {
        is_fenced: true,
        may_stop: false,
        clock: ClockStatus::Pending,
        pace: Pace::Normal,
    };
    assert_eq!(accepted, expected);

    let beating = async {
        loop {
            for (node, broker) in cluster.nodes.iter().zip(1..=2) {
                send_heartbeat(&cluster.nodes[0], node, broker, false).await;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let unfenced = Some(BrokerState::Unfenced);
    tokio::select! {
        () = beating => {}
        () = cluster.wait_until("both are unfenced", || state(1) == unfenced && state(2) == unfenced) => {}
    }
    assert_eq!(state(3), Some(BrokerState::Fenced));
    let fenced = Some(BrokerState::Fenced);
    cluster.wait_until("silence is noticed", || state(1) == fenced && state(2) == fenced).await;
}

/// An isolated leader keeps its role until it learns of a new one. If it accepted heartbeats, a broker would
/// consider its session and metadata current, long after the others had fenced it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_leader_rejects_heartbeats() {
    let cluster = Cluster::start(11, test_timing()).await;
    let is_accepted = async |position: usize| {
        let reply = send_heartbeat(&cluster.nodes[position], &cluster.nodes[0], 1, false).await;
        matches!(reply, HeartbeatOutcome::Accepted { .. })
    };
    let until_accepted = async |position: usize| {
        let accepted = async {
            while !is_accepted(position).await {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(HANG_TIMEOUT, accepted).await.expect("there is a quorum");
    };
    // The controller is the broker that founded the cluster, unless the machine was busy.
    let cut = cluster.wait_for_controller(&[0, 1, 2]).await;
    until_accepted(cut).await;
    cluster.mesh.isolate(cut as u32 + 1);
    cluster.wait_until("it notices", || !cluster.nodes[cut].has_quorum()).await;
    assert!(cluster.nodes[cut].is_active(), "it has not learned of the new leader");
    let reply = send_heartbeat(&cluster.nodes[cut], &cluster.nodes[cut], 1, false).await;
    assert_eq!(reply, HeartbeatOutcome::NotController(None));
    let others: Vec<_> = (0..3).filter(|position| *position != cut).collect();
    let active = cluster.wait_for_controller(&others).await;
    let has_quorum = |position: &usize| cluster.nodes[*position].has_quorum();
    cluster.wait_until("the others are a quorum", || others.iter().all(has_quorum)).await;
    until_accepted(active).await;
    cluster.mesh.heal();
    cluster.wait_until("it follows", || has_quorum(&cut)).await;
    assert!(!is_accepted(cut).await, "another leads");
}

/// The election has already waited for the old controller, so its session does not restart from zero.
#[tokio::test(start_paused = true)]
async fn replaced_controller_is_fenced_one_session_after_its_last_message() {
    let timing = Timing {
        election_min: Duration::from_millis(700),
        election_max: Duration::from_millis(800),
        ..test_timing()
    };
    let session = Duration::from_secs(2);
    Cluster::in_virtual_time(12, timing, session, async |mut cluster| {
        let image = |cluster: &Cluster, at: usize| cluster.nodes[at].image();
        let is_fenced = |image: &Image| {
            image.broker(BrokerId(1)).is_none_or(|broker| broker.state == BrokerState::Fenced)
        };
        let beating = async {
            loop {
                send_heartbeat(&cluster.nodes[0], &cluster.nodes[0], 1, false).await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let is_unfenced = || (1..3).all(|at| !is_fenced(&image(&cluster, at)));
        tokio::select! {
            () = beating => {}
            () = cluster.wait_until("it is unfenced", is_unfenced) => {}
        }
        cluster.hosts[0].kill(&cluster.mesh).await;
        let active = cluster.wait_for_controller(&[1, 2]).await;
        let elected = Instant::now();
        cluster.wait_until("it is fenced", || is_fenced(&image(&cluster, active))).await;
        // The voters waited at least 1.5 s before they elected another leader.
        assert!(elected.elapsed() < session - Duration::from_millis(400), "{:?}", elected.elapsed());
        cluster.reopen(0).await;
        cluster.wait_for_same_image().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_lost_its_disk_comes_back_as_another_node() {
    let mut cluster = Cluster::start(10, test_timing()).await;
    cluster.hosts[2].kill(&cluster.mesh).await;
    cluster.hosts[2] = Host::with_node(3, 999);
    cluster.reopen(2).await;
    let seeds = [cluster.hosts[1].member()];
    cluster.nodes[2].join(&seeds, Duration::from_secs(10)).await.expect("there is a leader");
    let request = Request::RegisterBroker(RegisterBroker {
        incarnation: [7; 16],
        directory: [8; 16],
        node: 999,
        ..registration(3)
    });
    cluster.nodes[2].propose(request).await.expect("there is a leader");
    let voters = |position: usize| cluster.nodes[position].quorum().voters;
    let are_right = |voters: BTreeMap<u64, BrokerId>| voters.keys().eq([101, 102, 999].iter());
    cluster
        .wait_until("it votes in place of the old one", || (0..3).all(|position| are_right(voters(position))))
        .await;
}

/// A starting broker looks for the others at the node addresses in the metadata log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_have_the_address_that_their_broker_registered_with() {
    let host = Host::new(1);
    let mesh = Mesh::new(1);
    let node = host.open(&mesh, test_timing()).await.expect("a formatted directory");
    node.initialize_quorum().await.expect("it is new");
    let moved = RegisterBroker { peer_host: "moved".into(), peer_port: 9551, ..registration(1) };
    node.propose(Request::RegisterBroker(moved)).await.expect("it decides alone");
    let member = Member { broker: BrokerId(1), host: "moved".into(), port: 9551 };
    let mut metrics = node.node.raft.metrics();
    let is_known = async {
        while metrics.borrow_watched().membership_config.get_node(&node.node_id()) != Some(&member) {
            metrics.changed().await.expect("the node runs");
        }
    };
    tokio::time::timeout(HANG_TIMEOUT, is_known).await.expect("its address is known in time");
    assert!(node.has_one_voter());
}
