//! A power loss that garbles a block loses no commit, and a ring that has lost commits is reported.

use quire_storage::disk::{Fault, OpenMode};

use super::cases::{after_power_loss, commit, segment, start, started};
use super::*;

fn read_ring(disk: &SimDisk) -> (PathBuf, Vec<u8>) {
    let path = ring_file(disk).expect("it was written");
    let file = disk.open(&path, OpenMode::Read).expect("it exists");
    let mut bytes = vec![0; file.len().expect("it exists") as usize];
    file.read_exact_at(0, &mut bytes).expect("it is readable");
    (path, bytes)
}

/// Returns the broker's disk after a power loss, without its ring.
fn without_ring(broker: &Broker) -> SimDisk {
    let disk = broker.disk.fork(2);
    disk.crash(&LOSE_EVERYTHING);
    disk.remove(&ring_file(&disk).expect("it was written")).expect("it exists");
    disk.sync_dir(Path::new(DATA_DIR)).expect("a healthy disk");
    disk
}

fn with_ring(broker: &Broker, path: &Path, bytes: &[u8]) -> SimDisk {
    let disk = without_ring(broker);
    let file = disk.open(path, OpenMode::CreateNew).expect("a new name");
    file.write_at(0, &[io::IoSlice::new(bytes)]).and_then(|()| file.sync_data()).expect("room");
    disk.sync_dir(Path::new(DATA_DIR)).expect("a healthy disk");
    disk
}

fn has_loss_note(disk: &SimDisk) -> bool {
    disk.open(&Journal::loss_note_path(Path::new(DATA_DIR)), OpenMode::Read).is_ok()
}

/// Checks that a view and a start report a loss, and that the log goes on. Returns the log's end at the start.
#[track_caller]
fn check_reported(disk: &SimDisk) -> Offset {
    let view = Journal::view(Arc::new(disk.clone()), Path::new(DATA_DIR), |_| None);
    assert!(view.expect("it is readable").is_damaged);
    let mut broker = after_power_loss(&start(disk, 1));
    assert!(broker.reports[0].is_suspect && has_loss_note(disk));
    let end = broker.ends()[0];

    broker.logs[0].clear_suspicion();
    commit(&mut broker, 0, 100);
    let again = after_power_loss(&broker);
    assert_eq!((again.ends(), again.reports[0].is_suspect), (broker.ends(), false));
    end
}

fn with_commits(count: usize) -> Broker {
    let mut broker = started(1);
    (0..count).for_each(|_| commit(&mut broker, 0, 100));
    broker
}

#[test]
fn a_garbled_block_of_an_interrupted_commit_holds_no_acknowledged_record() {
    for seed in 0..40 {
        let mut broker = start(&new_disk(seed), 1);
        (0..3 + seed % 7).for_each(|_| commit(&mut broker, 0, 100 * seed as usize + 1));
        let acknowledged = broker.ends();
        let ring = ring_file(&broker.disk).expect("it was written");
        broker.append(0, 100, 9).expect("room");
        broker.disk.inject(Fault::StopsAfter { operations: seed % 2 });
        broker.sync();
        broker.disk.crash_and_garble(&LOSE_EVERYTHING, &ring);
        let recovered = start(&broker.disk, 1);
        assert!(recovered.ends() >= acknowledged && !recovered.reports[0].is_suspect, "seed {seed}");
    }
}

/// Segments have no padding, so their last block also holds frames that have left the ring.
#[test]
fn a_garbled_block_of_a_segment_with_journaled_frames_makes_its_log_suspect() {
    let broker = with_commits(2);
    broker.disk.crash_and_garble(&LOSE_EVERYTHING, &segment(0));
    assert!(start(&broker.disk, 1).reports[0].is_suspect);
}

#[test]
fn a_missing_or_zeroed_ring_is_reported() {
    let broker = with_commits(3);
    let (path, bytes) = read_ring(&broker.disk);
    assert_eq!(check_reported(&without_ring(&broker)), Offset(1));
    assert_eq!(check_reported(&with_ring(&broker, &path, &vec![0; bytes.len()])), Offset(1));
}

#[test]
fn an_interrupted_start_does_not_forget_a_missing_ring() {
    let broker = with_commits(3);
    for operations in 0..20 {
        let disk = without_ring(&broker).fork(operations);
        disk.inject(Fault::StopsAfter { operations });
        drop(Broker::start(&disk, 1, 0, &LogOptions::default()));
        disk.crash(&CrashOptions::default());
        disk.heal();
        assert!(start(&disk, 1).reports[0].is_suspect && has_loss_note(&disk), "{operations}");
    }
}

#[test]
fn a_truncated_ring_is_reported_in_any_lap() {
    for commits in [5, 70, 140] {
        let broker = with_commits(commits);
        let (path, bytes) = read_ring(&broker.disk);
        let used = bytes.len().min(broker.journal.position() as usize);
        for len in [0, 10, 4096, 8200, used / 2, used - 4096, used - 1] {
            check_reported(&with_ring(&broker, &path, &bytes[..len]));
        }
    }
}

#[test]
fn an_older_copy_and_damage_to_the_last_commit_are_reported_once_the_marker_has_advanced() {
    let mut broker = with_commits(2);
    let (path, older) = read_ring(&broker.disk);
    let last = broker.journal.position() as usize;
    commit(&mut broker, 0, 100);
    broker.journal.advance_marker();
    assert!(!broker.journal.is_marker_behind());

    assert_eq!(check_reported(&with_ring(&broker, &path, &older)), Offset(3));
    for position in [last, last + 100] {
        let (_, mut bytes) = read_ring(&broker.disk);
        bytes[position] ^= 1;
        assert_eq!(check_reported(&with_ring(&broker, &path, &bytes)), Offset(3));
    }
}

#[test]
fn the_ring_of_another_broker_is_reported_and_not_replayed() {
    let mut other = start(&new_disk(7), 1);
    (0..5).for_each(|_| commit(&mut other, 0, 100));
    let (path, bytes) = read_ring(&other.disk);
    assert_eq!(check_reported(&with_ring(&with_commits(2), &path, &bytes)), Offset(1));
}

#[test]
fn a_ring_that_is_deleted_under_a_running_broker_is_replaced() {
    let mut broker = with_commits(2);
    broker.disk.remove(&ring_file(&broker.disk).expect("it was written")).expect("it exists");
    broker.journal.advance_marker();
    broker.sync();
    assert!(broker.journal.maintain().is_empty());
    commit(&mut broker, 0, 100);
    let recovered = after_power_loss(&broker);
    assert_eq!((recovered.ends(), recovered.reports[0].is_suspect), (vec![Offset(4)], false));
}

/// An operator deleted the journals of three full brokers, and after the next crash no partition had a leader.
#[test]
fn a_ring_that_is_deleted_under_an_idle_broker_loses_nothing() {
    let mut broker = with_commits(2);
    broker.journal.advance_marker();
    broker.disk.remove(&ring_file(&broker.disk).expect("it was written")).expect("it exists");
    broker.disk.sync_dir(Path::new(DATA_DIR)).expect("a healthy disk");

    broker.journal.advance_marker();
    broker.sync();
    broker.journal.advance_marker();
    let recovered = after_power_loss(&broker);
    assert_eq!((recovered.ends(), recovered.reports[0].is_suspect), (vec![Offset(3)], false));
}

#[test]
fn a_backup_of_a_growing_ring_is_not_damaged() {
    let mut broker = with_commits(2);
    let (_, listed) = read_ring(&broker.disk);
    (0..70).for_each(|_| commit(&mut broker, 0, 100));
    let (path, grown) = read_ring(&broker.disk);
    assert!(listed.len() < grown.len());
    assert!(!start(&with_ring(&broker, &path, &grown[..listed.len()]), 1).reports[0].is_suspect);
}

/// Release 0.1.4 leaves the marker when it replaces the ring, and when it stops cleanly.
#[test]
fn a_marker_from_before_a_rollback_reports_nothing() {
    let mut broker = with_commits(2);
    let replaced = with_ring(&broker, Path::new("/data/journal-0123456789abcdef-65536"), &[]);
    broker.logs.remove(0).close().expect("a healthy disk");
    for disk in [replaced, without_ring(&broker)] {
        let mut upgraded = start(&disk, 1);
        commit(&mut upgraded, 0, 100);
        assert!(!after_power_loss(&upgraded).reports[0].is_suspect && !has_loss_note(&disk));
    }
}
