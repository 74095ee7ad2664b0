//! The offset below which a log may lack tombstones and markers.

use std::path::PathBuf;

use quire_storage::JobKind;
use quire_storage::disk::{CrashOptions, Disk};

use super::*;

/// The offset after the tombstone of [`with_expired_tombstone`].
const TOMBSTONE_END: Offset = Offset(3);

/// Returns a log whose next compaction removes a tombstone.
fn with_expired_tombstone() -> Changelog {
    let mut log = Changelog::new();
    for record in [(5, true), (2, true), (2, false), (4, true), (5, true)] {
        log.write(None, &[record]);
    }
    log.copy(usize::MAX);
    log.compact();
    log.now.0 += DAY_MS;
    log.release_tombstones();
    log
}

fn with_removed_tombstone() -> Changelog {
    let mut log = with_expired_tombstone();
    log.leader.compact(log.now);
    log
}

fn file() -> PathBuf {
    Path::new(DIR).join("removals")
}

impl Replica {
    fn has_tombstone(&self) -> bool {
        self.log
            .reader()
            .frames_since(Offset::ZERO)
            .flatten()
            .any(|(it, _)| it.next_offset() == TOMBSTONE_END)
    }

    fn lose_power(&mut self) {
        self.disk.crash(&CrashOptions::default());
        self.log = open(&self.disk, &options()).expect("nothing is damaged").0;
    }

    fn write_checkpoint(&mut self) {
        self.log.request_checkpoint();
        self.log.run_jobs(NO_SYNC);
    }
}

#[test]
fn only_a_removed_tombstone_or_marker_raises_the_offset() {
    let mut log = with_expired_tombstone();
    log.leader.restart();
    assert_eq!((log.leader.log.removed_to(), log.leader.log.compacted_to()), (Offset::ZERO, Offset(5)));
    log.compact();
    assert_eq!(log.leader.log.removed_to(), TOMBSTONE_END);

    log.transact(7, 3, Commit);
    log.transact(7, 3, Commit);
    log.write(None, &[(5, true)]);
    log.copy(usize::MAX);
    log.compact();
    assert_eq!(log.leader.marker_offsets(), [8]);
    log.leader.restart();
    assert_eq!(log.leader.log.removed_to(), Offset(7));
}

#[test]
fn the_offset_is_durable_before_the_tombstone_is_gone() {
    for jobs in 0.. {
        let mut log = with_expired_tombstone();
        let leader = &mut log.leader;
        leader.log.compact(log.now, &eager_compaction());
        for _ in 0..jobs {
            let Some(job) = leader.log.next_job(NO_SYNC) else { break };
            let is_swap = job.kind() == JobKind::Swap;
            assert_eq!([2, 3].map(|end| leader.log.is_removing_from(Offset(end))), [is_swap, false]);
            leader.log.complete(job.run());
        }
        leader.lose_power();
        if !leader.has_tombstone() {
            assert_eq!(leader.log.removed_to(), TOMBSTONE_END);
            return;
        }
        assert!(jobs < 20, "the compaction never ends");
    }
}

#[test]
fn a_copy_inherits_the_offset_until_it_is_reset() {
    let log = with_removed_tombstone();
    let mut new = Replica::new();
    new.log.inherit_removals(log.leader.log.removed_to());
    new.copy_from(&log.leader, usize::MAX);
    new.lose_power();
    assert_eq!(new.log.removed_to(), TOMBSTONE_END);

    new.log.restart_at(Offset::ZERO);
    new.log.run_jobs(NO_SYNC);
    new.copy_from(&log.follower, usize::MAX);
    new.lose_power();
    assert!(new.has_tombstone());
    assert_eq!(new.log.removed_to(), Offset::ZERO);
}

#[test]
fn a_replica_that_has_the_tombstone_inherits_nothing() {
    let mut log = with_removed_tombstone();
    log.write(None, &[(4, true)]);
    log.write(None, &[(4, true)]);
    log.leader.compact(log.now);
    log.follower.log.inherit_removals(log.leader.log.removed_to());
    log.copy(usize::MAX);
    assert_eq!(log.follower.log.removed_to(), Offset::ZERO);
}

/// Otherwise its in-sync followers would end below the offset, and be reset.
#[test]
fn an_incomplete_copy_that_leads_keeps_the_offset_within_its_log() {
    let log = with_removed_tombstone();
    let mut new = Replica::new();
    new.log.inherit_removals(log.leader.log.removed_to());
    new.copy_from(&log.leader, 1);
    assert_eq!(new.log.removed_to(), TOMBSTONE_END);
    new.log.start_epoch(LeaderEpoch(1));
    new.log.run_jobs(NO_SYNC);
    new.restart();
    assert_eq!(new.log.removed_to(), Offset(1));
}

#[test]
fn a_salvage_keeps_the_offset() {
    let mut log = with_removed_tombstone();
    log.leader.log.salvage().expect("there is room");
    log.leader.restart();
    assert!(log.leader.log.removed_to() >= TOMBSTONE_END);
}

/// Earlier releases write no such file, and leave an old one in place after a rollback.
#[test]
fn without_a_current_file_everything_committed_counts_as_removed() {
    let saved = Path::new(DIR).join("saved");
    for case in ["missing", "damaged", "outdated"] {
        let mut log = with_expired_tombstone();
        log.leader.disk.rename(&file(), &saved).expect("the first compaction wrote it");
        log.leader.compact(log.now);
        log.write(None, &[(4, true)]);
        log.leader.write_checkpoint();
        match case {
            "missing" => log.leader.disk.remove(&file()).expect("it is there"),
            "damaged" => log.leader.disk.flip_bit(&file(), 12, 0),
            _ => log.leader.disk.rename(&saved, &file()).expect("it is there"),
        }
        log.leader.restart();
        assert_eq!(log.leader.log.removed_to(), Offset(6), "{case}");

        log.write(None, &[(4, true)]);
        log.leader.write_checkpoint();
        log.leader.restart();
        assert_eq!(log.leader.log.removed_to(), Offset(6), "{case}: the next checkpoint stores it");
    }
}
