//! Replicas that have compacted differently fill each other's holes, and every reader still gets the committed values.

use proptest::prelude::*;
use quire_storage::disk::{CrashOptions, Fault};

use super::model::any_step;
use super::*;
use crate::harness::proptest_cases;
use crate::repair::{Damage, damage_at, locate_bytes, repair_from_log, scrub};

fn repairing_options() -> LogOptions {
    LogOptions { repairs_holes: true, ..options() }
}

impl Changelog {
    /// Makes tombstones and markers wait for the other replica, as the shards do where they repair holes.
    fn hold_for_repairs(&mut self) {
        self.leader.log.set_options(repairing_options());
        self.follower.log.set_options(repairing_options());
        self.leader.log.hold_tombstones_from(Some(self.follower.log.compaction_to_report()));
        self.follower.log.inherit_compaction(self.leader.log.compacted_to());
        self.follower.log.inherit_removals(self.leader.log.removed_to());
        self.release_tombstones();
    }

    fn compact_one(&mut self, is_leader: bool) {
        self.now.0 += 2000;
        self.hold_for_repairs();
        let now = self.now;
        self.replica(is_leader).compact(now);
    }

    /// A hole at the end of a segment can take a second round.
    fn repair_both(&mut self) {
        for _ in 0..2 {
            scrub(&mut self.leader.log);
            scrub(&mut self.follower.log);
            repair_from_log(&mut self.leader.log, &self.follower.log, &self.follower.disk);
            repair_from_log(&mut self.follower.log, &self.leader.log, &self.leader.disk);
        }
        // The key index may have met the damage too.
        let _ = (self.leader.log.take_compaction_error(), self.follower.log.take_compaction_error());
    }

    fn check_both(&self) {
        for replica in [&self.leader, &self.follower] {
            assert_eq!(replica.log.holes(), []);
            self.check(replica);
            self.check_other_readers(replica);
        }
    }

    /// Also checks later compactions, and copies that derive all their state from the frames.
    fn check_from_now_on(&mut self) {
        for _ in 0..3 {
            self.check_both();
            for replica in [&self.leader, &self.follower] {
                let mut copy = Replica::new();
                copy.copy_from(replica, usize::MAX);
                self.check(&copy);
            }
            self.compact_one(true);
            self.compact_one(false);
            self.now.0 += DAY_MS;
        }
    }
}

impl Replica {
    /// Damages the first frame from `offset` on.
    fn damage(&self, damage: Damage, offset: u64) {
        let (_, frame) =
            self.log.reader().frames_since(Offset(offset)).next().expect("a frame").expect("intact");
        let (path, position) = locate_bytes(&self.disk, &frame).expect("it was read");
        damage_at(&self.disk, damage, &path, position + 100);
    }
}

/// Only the leader has compacted. The follower's first segment ends with offset 4, of which the leader has no frame.
fn compacted_by_leader() -> Changelog {
    let mut log = Changelog::new();
    log.write(None, &[(0, true), (1, true)]);
    log.transact(1, 2, Abort);
    log.write(None, &[(3, true)]);
    log.copy(usize::MAX);
    log.follower.roll(log.now);
    log.write(None, &[(4, true)]);
    log.transact(1, 5, Commit);
    log.write(None, &[(0, false)]);
    log.transact(1, 2, Abort);
    log.write(None, &[(3, true), (5, true)]);
    log.copy(usize::MAX);
    (0..3).for_each(|_| log.compact_one(true));
    log
}

#[test]
fn two_damaged_replicas_fill_each_other_although_only_one_has_compacted() {
    for (on_leader, on_follower) in [(0, 7), (0, 8), (8, 0), (8, 4), (9, 3)] {
        let mut log = compacted_by_leader();
        log.leader.damage(Damage::Flip, on_leader);
        log.follower.damage(Damage::Flip, on_follower);
        log.repair_both();
        log.check_from_now_on();
    }
}

#[test]
fn tombstones_and_commit_markers_stay_until_the_other_replica_has_compacted() {
    let mut log = compacted_by_leader();
    let kept = |replica: &Replica| (replica.condition_offset(0), replica.marker_offsets());
    assert_eq!(kept(&log.leader), (Ok(Some(Offset(8))), vec![3, 7, 10]));
    [false, true, false].into_iter().for_each(|is_leader| log.compact_one(is_leader));
    for replica in [&log.leader, &log.follower] {
        assert_eq!(kept(replica), (Ok(None), vec![10]));
    }
}

#[test]
fn a_log_remembers_how_far_the_frames_of_others_are_compacted() {
    let mut log = compacted_by_leader();
    log.follower = Replica::new();
    log.hold_for_repairs();
    log.copy(usize::MAX);
    log.follower.log.request_checkpoint();
    log.follower.log.run_jobs(SYNC);
    log.follower.restart();
    assert_eq!(log.follower.log.reader().compaction_bounds().compacted_to, Offset(13));

    let mut log = compacted_by_leader();
    log.leader.damage(Damage::Shorten, 8);
    log.repair_both();
    log.leader.restart();
    assert_eq!(log.leader.log.reader().compaction_bounds().compacted_to, Offset(8));
}

/// A repair refused to join two segments that span more than 2³² offsets, so the hole stayed.
#[test]
fn a_hole_in_a_long_bridge_is_filled_after_the_leader_has_removed_it() {
    let mut log = Changelog::new();
    log.bridge(1 << 33);
    log.write(None, &[(0, true)]);
    log.copy(usize::MAX);
    log.compact_one(true);
    log.follower.damage(Damage::Flip, 1 << 31);
    log.repair_both();
    log.check_from_now_on();
}

/// The follower compacts later than the leader, so its tombstone expires later.
#[test]
fn a_tombstone_stays_committed_when_the_other_replica_has_removed_it_with_its_marker() {
    let mut log = Changelog::new();
    log.write(None, &[(0, true)]);
    log.write(Some(1), &[(0, false)]);
    log.end(1, Commit);
    log.transact(1, 2, Abort);
    log.write(None, &[(3, true)]);
    log.copy(usize::MAX);
    [true, false, true, true].into_iter().for_each(|is_leader| log.compact_one(is_leader));
    let kept = |replica: &Replica| (replica.condition_offset(0), replica.marker_offsets());
    assert_eq!(kept(&log.leader), (Ok(None), vec![4]));
    assert_eq!(kept(&log.follower), (Ok(Some(Offset(1))), vec![2, 4]));

    log.follower.damage(Damage::Flip, 2);
    log.repair_both();
    assert_eq!(kept(&log.follower), (Ok(Some(Offset(1))), vec![4]));
    log.check_from_now_on();
}

/// A promotion can abort a batch that the mirror's source has committed and compacted.
#[test]
fn a_copied_batch_with_a_delete_horizon_stays_aborted_behind_a_new_gap() {
    let mut log = Changelog { is_mirror: true, ..Changelog::new() };
    log.write(None, &[(3, true)]);
    log.write(None, &[(0, true)]);
    log.transact(1, 2, Abort);
    log.write(None, &[(0, true)]);
    log.copy(usize::MAX);
    log.compact_one(true);

    log.follower.damage(Damage::Flip, 1);
    log.repair_both();
    log.check_from_now_on();
}

/// The delete horizon adds a byte to each of 16 tombstones, and the removed record had 16 bytes.
#[test]
fn frames_that_have_the_length_of_the_compacted_ones_are_a_substitute() {
    let mut log = Changelog::new();
    let tombstones = (KEYS..KEYS + 16).map(|key| (key, false));
    log.write(None, &Vec::from_iter([(1, true)].into_iter().chain(tombstones)));
    log.write(None, &[(1, true)]);
    log.copy(usize::MAX);
    log.compact_one(true);
    let lengths = |replica: &Replica| {
        Vec::from_iter(replica.log.reader().frames_since(Offset::ZERO).map(|it| it.expect("intact").1.len()))
    };
    assert_eq!(lengths(&log.leader), lengths(&log.follower));
    assert_eq!(log.leader.log.compacted_to(), Offset(18));

    log.leader.damage(Damage::Remove, 0);
    log.repair_both();
    assert_eq!(log.leader.log.compacted_to(), Offset::ZERO);
    log.check_from_now_on();
}

/// The frames that a reset has set aside come without the state of their source.
#[test]
fn frames_without_a_source_fill_a_missing_segment_only_beyond_the_compacted_offsets() {
    for (offset, is_filled) in [(0, false), (1, true)] {
        let mut log = Changelog::new();
        log.write(None, &[(0, true)]);
        log.compact_one(true);
        log.write(None, &[(1, true)]);
        log.leader.roll(log.now);
        log.write(None, &[(2, true)]);
        log.copy(usize::MAX);
        log.leader.damage(Damage::Remove, offset);

        let damaged = &mut log.leader.log;
        scrub(damaged);
        damaged.run_jobs(SYNC);
        let wanted = damaged.wanted_frames().expect("it has a hole");
        assert_eq!(wanted, Offset(offset)..Offset(offset + 1));
        damaged.fill_hole(log.follower.log.reader().read_for_hole(wanted).expect("intact").0, None);
        damaged.run_jobs(SYNC);
        assert_eq!(damaged.holes().is_empty(), is_filled);
    }
}

#[test]
fn a_substitution_can_be_interrupted_anywhere() {
    for is_leader in [true, false] {
        for operations in 0.. {
            let mut log = compacted_by_leader();
            let Changelog { leader, follower, .. } = &mut log;
            let (damaged, source) = if is_leader { (leader, follower) } else { (follower, leader) };
            damaged.log.request_checkpoint();
            damaged.log.run_jobs(SYNC);
            damaged.damage(Damage::Remove, 0);
            scrub(&mut damaged.log);
            damaged.disk.inject(Fault::StopsAfter { operations: operations * 2 });
            (0..2).for_each(|_| repair_from_log(&mut damaged.log, &source.log, &source.disk));
            let was_interrupted = damaged.disk.is_stopped();
            damaged.disk.crash(&CrashOptions::default());
            damaged.disk.heal();
            damaged.log = open(&damaged.disk, &repairing_options()).expect("it opens").0;
            log.repair_both();
            log.check_from_now_on();
            if !was_interrupted {
                break;
            }
        }
    }
}

proptest! {
    #![proptest_config(proptest_cases(100))]

    #[test]
    fn a_hole_is_filled_whenever_the_replicas_have_compacted(
        rounds in prop::collection::vec((
            prop::collection::vec(any_step(), 10..50),
            any::<bool>(),
            prop::sample::select(vec![Damage::Flip, Damage::Zero, Damage::Shorten, Damage::Remove]),
            any::<prop::sample::Index>(),
        ), 1..5),
    ) {
        let (mut log, mut consumer) = (Changelog::new(), Consumer::default());
        log.write(None, &[(0, true)]);
        for (steps, is_leader, damage, frame) in rounds {
            for step in &steps {
                log.hold_for_repairs();
                log.run_step(step, &mut consumer);
            }
            log.hold_for_repairs();
            log.copy(usize::MAX);
            log.leader.log.run_jobs(SYNC);
            log.follower.log.run_jobs(SYNC);
            let replica = log.replica(is_leader);
            let frames = Vec::from_iter(replica.log.reader().frames_since(Offset::ZERO).map(|it| it.expect("intact").0));
            replica.damage(damage, frame.get(&frames).base_offset.0);
            log.repair_both();
            log.check_both();
        }
        log.check_from_now_on();
    }
}
