//! Runs openraft's storage suite, and tests that a node which may have lost votes or entries cannot start.

use std::assert_matches;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use quire_engine::controller::{RegisterBroker, Request};
use quire_host::clock::SystemClock;
use quire_host::metadata_log::Metadata;
use quire_protocol::BrokerId;
use quire_storage::disk::{CrashOptions, Disk, OpenMode, Operation, SimDisk, Survival};
use quire_storage::remove_log;
use tokio::sync::mpsc;

use super::mesh::{Host, Mesh, create_request, register_request, registration, test_timing};
use super::{empty_disk, metadata_dir};
use crate::raft::driver::Driver;
use crate::raft::files::Files;
use crate::raft::log_store::LogStore;
use crate::raft::machine::StateMachine;
use crate::raft::types::{Types, Vote, log_id};
use crate::raft::{FormatError, LoadedState, RaftOpenError, format_directory};

#[derive(Debug)]
struct SimStoreBuilder;

impl StoreBuilder<Types, LogStore, StateMachine> for SimStoreBuilder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<Types>> {
        let disk = Arc::new(empty_disk(1));
        format_directory(disk.clone(), &metadata_dir(), 0).expect("a new directory");
        let clock = Arc::new(SystemClock::new());
        let files = Files::new(disk, metadata_dir());
        let opened = LoadedState::read(files.clone(), clock.clone(), BrokerId(1)).expect("just formatted");
        let (appends, _) = mpsc::channel(1);
        let driver = Arc::new(std::sync::Mutex::new(Driver::new(1, clock, appends)));
        Ok(((), opened.log, StateMachine::new(driver, files, None)))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_storage_suite_passes() {
    Suite::test_all(SimStoreBuilder).await.expect("the store keeps its contract");
}

fn open(disk: &SimDisk) -> Result<LoadedState, RaftOpenError> {
    let files = Files::new(Arc::new(disk.clone()), metadata_dir());
    LoadedState::read(files, Arc::new(SystemClock::new()), BrokerId(1))
}

/// Returns a killed node that founded a cluster and created a few topics.
async fn killed_founder() -> Host {
    let host = Host::new(1);
    let mesh = Mesh::new(1);
    let node = host.open(&mesh, test_timing()).await.expect("a formatted directory");
    node.initialize_quorum().await.expect("it is new");
    node.propose(register_request(1)).await.expect("it decides alone");
    for name in ["a", "b", "c"] {
        node.propose(create_request(name)).await.expect("it decides alone");
    }
    host.kill(&mesh).await;
    host
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vote_and_acknowledged_entries_survive_power_loss() {
    let host = killed_founder().await;
    host.lose_power();
    let mut opened = open(&host.disk).expect("nothing is lost");
    use openraft::RaftLogReader;
    let vote = opened.log.read_vote().await.expect("it is there");
    // A node does not store that its vote was committed if its disk seems slow, as on a busy machine.
    assert_eq!(vote.expect("the node has voted").leader_id(), Vote::new_committed(1, 101).leader_id());
    let mesh = Mesh::new(1);
    opened.journal.close().await.expect("it is sound");
    let node = host.open(&mesh, test_timing()).await.expect("nothing is lost");
    node.propose(create_request("d")).await.expect("it decides again");
    let names: Vec<_> = node.image().topics().map(|topic| topic.name.to_string()).collect();
    assert_eq!(names, ["a", "b", "c", "d"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_lost_its_vote_or_log_does_not_start() {
    let host = killed_founder().await;
    let fork = |seed| {
        let disk = host.disk.fork(seed);
        disk.crash(&CrashOptions { data: Survival::Everything, names: Survival::Everything });
        disk
    };
    let error = |disk: &SimDisk| open(disk).map(drop).expect_err("it must not take part").to_string();

    let wiped = empty_disk(9);
    assert!(error(&wiped).contains("was never made a metadata directory"), "{}", error(&wiped));
    let no_vote = fork(1);
    no_vote.remove(Path::new("/data/metadata/vote")).expect("it is there");
    assert!(error(&no_vote).starts_with("/data/metadata/vote: missing"), "{}", error(&no_vote));
    let bad_vote = fork(2);
    bad_vote.flip_bit(Path::new("/data/metadata/vote"), 13, 3);
    assert!(error(&bad_vote).starts_with("/data/metadata/vote: damaged"), "{}", error(&bad_vote));
    let no_log = fork(3);
    remove_log(&no_log, Path::new("/data/metadata/journal")).expect("it is there");
    assert!(error(&no_log).starts_with("the metadata log cannot be opened"), "{}", error(&no_log));
    let no_node = fork(4);
    no_node.remove(Path::new("/data/metadata/node")).expect("it is there");
    assert!(error(&no_node).contains("its files are gone"), "{}", error(&no_node));
    let again =
        format_directory(Arc::new(no_node.clone()), &metadata_dir(), 7).expect_err("its log is another's");
    assert_matches!(again, FormatError::Journal(_));
    let again = format_directory(Arc::new(fork(5)), &metadata_dir(), 7).expect_err("it is a node's");
    assert_matches!(again, FormatError::Formatted { .. });
    open(&fork(6)).map(drop).expect("an intact directory opens");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_log_is_refused() {
    let host = killed_founder().await;
    let is_segment = |path: &Path| path.extension().is_some_and(|extension| extension == "log");
    let segment = host.disk.take_trace().iter().find_map(|event| match &event.operation {
        Operation::Write(path, _) if is_segment(path) => Some(path.clone()),
        _ => None,
    });
    let disk = host.disk.fork(1);
    disk.flip_bit(&segment.expect("entries were written"), 300, 1);
    let error = open(&disk).map(drop).expect_err("it must not take part").to_string();
    assert!(error.starts_with("the metadata log is damaged: "), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_disk_writes_no_checkpoints_and_still_detects_damage_to_the_last_entry() {
    for delay in [Duration::ZERO, Duration::from_millis(120)] {
        let host = killed_founder().await;
        let mesh = Mesh::new(1);
        let node = host.open(&mesh, test_timing()).await.expect("nothing is lost");
        node.propose(create_request("d")).await.expect("it decides alone");
        host.sync_delay.set(delay);
        host.disk.take_trace();
        for name in ["e", "f", "the-last-topic"] {
            node.propose(create_request(name)).await.expect("it decides alone");
        }
        let written: BTreeSet<_> = (host.disk.take_trace().iter())
            .filter_map(|event| match &event.operation {
                Operation::Write(path, _) => Some(path.clone()),
                _ => None,
            })
            .collect();
        assert!(delay.is_zero() || written.len() == 1, "{written:?}");
        host.lose_power();
        host.kill(&mesh).await;
        open(&host.disk.fork(1)).map(drop).expect("an intact directory opens");

        let segment =
            written.iter().find(|path| path.extension().is_some_and(|extension| extension == "log"));
        let segment = segment.expect("entries were written");
        let mut bytes = vec![0; 64 * 1024];
        host.disk
            .open(segment, OpenMode::Read)
            .and_then(|file| file.read_at(0, &mut bytes))
            .expect("it is there");
        let position = bytes.windows(14).position(|name| name == b"the-last-topic").expect("it was synced");
        host.disk.flip_bit(segment, position as u64, 1);
        let error = open(&host.disk).map(drop).expect_err("it must not take part").to_string();
        assert!(error.starts_with("the metadata log is damaged: "), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_format_can_be_repeated() {
    for stop in 0..40 {
        let disk = empty_disk(stop);
        disk.inject(quire_storage::disk::Fault::StopsAfter { operations: stop });
        let disk_for = Arc::new(disk.clone());
        let stopped = std::panic::catch_unwind(|| format_directory(disk_for, Path::new(super::DIR), 7));
        disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Nothing });
        disk.heal();
        if !matches!(stopped, Ok(Ok(()))) {
            let again = format_directory(Arc::new(disk.clone()), &metadata_dir(), 8);
            // The interrupted format may have completed its last step.
            assert_matches!(again, Ok(()) | Err(FormatError::Formatted { .. }));
        }
        open(&disk).map(drop).expect("it is formatted");
    }
}

#[test]
fn gap_between_snapshot_and_log_is_detected() {
    use crate::raft::machine::has_gap_before_log;
    let id = |index| log_id(1, index);
    assert!(!has_gap_before_log(None, None) && !has_gap_before_log(Some(&id(4)), None));
    assert!(!has_gap_before_log(Some(&id(4)), Some(&id(4))));
    assert!(!has_gap_before_log(Some(&id(5)), Some(&id(4))));
    assert!(has_gap_before_log(None, Some(&id(4))) && has_gap_before_log(Some(&id(3)), Some(&id(4))));
}

/// A standalone broker must start on a full disk, to serve reads and let retention or an operator free space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_node_decides_while_its_disk_is_full() {
    let host = Host::new(1);
    let mesh = Mesh::new(1);
    let node = host.open(&mesh, test_timing()).await.expect("a formatted directory");
    node.initialize_quorum().await.expect("it is new");
    node.propose(register_request(1)).await.expect("it decides alone");
    node.close().await.expect("it is closed in order");
    const AMPLE_DISK_BYTES: u64 = 1 << 40;
    host.disk.set_capacity(Some(AMPLE_DISK_BYTES));
    let free = host.disk.free_bytes(&metadata_dir()).expect("it runs");
    host.disk.set_capacity(Some(AMPLE_DISK_BYTES - free));

    let node = host.open(&mesh, test_timing()).await.expect("nothing is missing");
    node.lead_if_only_voter(test_timing().propose).await;
    let again = RegisterBroker { incarnation: [9; 16], ..registration(1) };
    node.propose(Request::RegisterBroker(again)).await.expect("there is a reserve");
    node.propose(create_request("a")).await.expect("there is a reserve");
}
