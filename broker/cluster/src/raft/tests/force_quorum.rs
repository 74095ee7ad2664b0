//! The last surviving node of three becomes a quorum of one.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::brokers::recovery;
use quire_host::clock::SystemClock;
use quire_host::metadata_log::Metadata;
use quire_protocol::BrokerId;
use quire_storage::disk::{CrashOptions, Fault, SimDisk, Survival};
use quire_storage::inspect;

use super::mesh::{Cluster, Host, create_request, create_with_retries, register_request, test_timing};
use super::{empty_disk, metadata_dir};
use crate::raft::files::Files;
use crate::raft::{LoadedState, RaftOpenError, force_quorum::ForceQuorumError, offline};

const SURVIVOR: BrokerId = BrokerId(3);
const NEW_NODE_ID: u64 = 777;

/// Recovers the metadata as `quire cluster recover` does.
fn recover(disk: &SimDisk, host: &Host) -> Result<(), ForceQuorumError> {
    let shared = Arc::new(disk.clone());
    let left =
        offline::read(disk, &metadata_dir()).map_err(|error| std::io::Error::other(error.to_string()))?;
    match left.interrupted_node_id(SURVIVOR) {
        Some(node) => left.finish(shared, &metadata_dir(), node),
        None => {
            let recovered =
                recovery::recover_from_survivor(&left.image, SURVIVOR).expect("it was registered");
            left.force_quorum(shared, &metadata_dir(), NEW_NODE_ID, host.member(), &recovered.image)
        }
    }
}

/// Three nodes with a few topics, all killed.
async fn killed_cluster(seed: u64) -> Cluster {
    let cluster = Cluster::start(seed, test_timing()).await;
    for name in ["a", "b", "c"] {
        create_with_retries(&cluster.nodes[0], name).await;
    }
    cluster.wait_for_same_image().await;
    for host in &cluster.hosts {
        host.kill(&cluster.mesh).await;
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_quorum_works_and_ignores_the_old_nodes() {
    let mut cluster = killed_cluster(21).await;
    recover(&cluster.hosts[2].disk, &cluster.hosts[2]).expect("the disk is sound");
    cluster.reopen(2).await;
    cluster.wait_for_controller(&[2]).await;
    create_with_retries(&cluster.nodes[2], "after").await;
    assert_eq!(cluster.topic_names(2), ["a", "after", "b", "c"]);

    // The two old nodes still form a quorum of the old log, and continue separately.
    cluster.reopen(0).await;
    cluster.reopen(1).await;
    cluster.wait_for_controller(&[0, 1]).await;
    create_with_retries(&cluster.nodes[1], "old").await;
    create_with_retries(&cluster.nodes[2], "later").await;
    assert_eq!(cluster.topic_names(2), ["a", "after", "b", "c", "later"]);
    assert_eq!(cluster.nodes[2].quorum().voters.into_keys().collect::<Vec<_>>(), [NEW_NODE_ID]);

    // New nodes can join the recovered node and catch up.
    let new = Host::with_node(20, 120);
    let node = new.open(&cluster.mesh, test_timing()).await.expect("a formatted directory");
    node.join(&[cluster.hosts[2].member()], Duration::from_secs(10)).await.expect("it decides");
    node.propose(register_request(20)).await.expect("it decides");
    let names = || node.image().topics().map(|topic| topic.name.to_string()).collect::<Vec<_>>();
    cluster.wait_until("it follows", || names() == ["a", "after", "b", "c", "later"]).await;
}

/// Recovery can be rerun after a kill at any point, and the broker does not start until it is finished.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forcing_a_quorum_survives_an_interruption_at_any_point() {
    let cluster = killed_cluster(22).await;
    let host = &cluster.hosts[2];
    let read = |disk: &SimDisk| {
        let files = Files::new(Arc::new(disk.clone()), metadata_dir());
        LoadedState::read(files, Arc::new(SystemClock::new()), SURVIVOR)
    };
    let mut unfinished = 0;
    let mut operations = 0;
    loop {
        let disk = host.disk.fork(operations);
        disk.inject(Fault::StopsAfter { operations });
        let done = recover(&disk, host).is_ok();
        let options = match operations % 2 {
            0 => CrashOptions { data: Survival::Nothing, names: Survival::Nothing },
            _ => CrashOptions { data: Survival::Everything, names: Survival::Everything },
        };
        disk.crash(&options);
        disk.heal();
        match read(&disk.fork(1)) {
            Ok(opened) => {
                assert!(opened.id == NEW_NODE_ID || opened.id == 103, "it is the old one or the new one")
            }
            Err(RaftOpenError::Unfinished) => unfinished += 1,
            Err(error) => panic!("after {operations} operations: {error}"),
        }
        recover(&disk, host).expect("the disk is sound");
        let left = offline::read(&disk, &metadata_dir()).expect("it can be read");
        assert!(left.is_only_voter() && left.is_whole, "after {operations} operations");
        assert_eq!(left.image.topics().map(|topic| &*topic.name).collect::<Vec<_>>(), ["a", "b", "c"]);
        assert_eq!(read(&disk).expect("it is finished").id, NEW_NODE_ID);
        if done {
            break;
        }
        operations += 1;
    }
    assert!(operations > 10 && unfinished > 3, "{operations} operations, {unfinished} times unfinished");
}

/// A node with a damaged log stays out of its quorum. Where no other copy is left, the entries before the damage are used.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_log_is_replaced() {
    let mut cluster = killed_cluster(23).await;
    let host = &cluster.hosts[2];
    let log = metadata_dir().join("journal/00000000000000000000-00000000.log");
    let read = inspect::verify(&host.disk, &metadata_dir().join("journal"), None).expect("it can be read");
    host.disk.flip_bit(&log, read.segments[0].bytes * 3 / 4, 1);
    let left = offline::read(&host.disk, &metadata_dir()).expect("it can be read");
    assert!(!left.is_whole && left.image.broker(SURVIVOR).is_some());
    recover(&host.disk, host).expect("the disk is sound");
    cluster.reopen(2).await;
    cluster.wait_for_controller(&[2]).await;
    cluster.nodes[2].propose(create_request("after")).await.expect("it decides alone");
}

#[test]
fn fresh_directory_has_no_brokers_and_no_quorum() {
    let disk = empty_disk(1);
    crate::raft::format_directory(Arc::new(disk.clone()), &metadata_dir(), 5).expect("a new directory");
    let left = offline::read(&disk, &metadata_dir()).expect("it can be read");
    assert_eq!(left.image.brokers().count(), 0);
    assert!(!left.is_only_voter());
}
