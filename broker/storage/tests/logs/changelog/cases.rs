//! Single rules for compacting transactions and for looking up their records.

use std::assert_matches;

use quire_storage::disk::Disk;
use quire_storage::inspect::FileState;

use super::*;
use crate::harness::files_with_suffix;

/// Returns a log that starts with a plain record, so that the frames of a test are not the first of the leader epoch.
fn started() -> Changelog {
    let mut log = Changelog::new();
    log.write(None, &[(5, true)]);
    log
}

impl Changelog {
    /// Lets the follower catch up, and compacts with a plain record as the last frame, which always stays.
    fn replicate_and_compact(&mut self) {
        self.write(None, &[(5, true)]);
        self.copy(usize::MAX);
        self.compact();
        self.check(&self.leader);
        self.check(&self.follower);
    }
}

#[test]
fn a_changelog_does_not_grow_with_the_number_of_its_transactions() {
    let mut log = started();
    for _ in 0..8 {
        for number in 0..100 {
            log.transact(7, number % 4, if number % 10 == 5 { Abort } else { Commit });
        }
        // The producer is active every day, and its batches are too old to be retried.
        log.now.0 += DAY_MS / 2;
        log.replicate_and_compact();
        for replica in [&log.leader, &log.follower] {
            assert_eq!(replica.marker_offsets().len(), 4 + 10, "one for each key, and this round's aborts");
            assert!(replica.log.size_bytes() < 4000, "{} bytes", replica.log.size_bytes());
            assert!(files_with_suffix(&replica.disk, ".aborted").len() <= 6, "old ranges are dropped");
        }
    }
}

#[test]
fn a_producers_last_marker_stays_until_the_producer_expires() {
    let mut log = started();
    log.transact(7, 5, Commit);
    log.now.0 += 2000;
    log.end(7, Commit);
    for (ms, markers) in [(0, vec![3]), (DAY_MS - 1, vec![3]), (1, vec![3]), (999, vec![3]), (1, vec![])] {
        log.now.0 += ms;
        log.replicate_and_compact();
        assert_eq!((log.leader.marker_offsets(), log.follower.marker_offsets()), (markers.clone(), markers));
        let frames = log.leader.log.reader().frames_since(Offset(1));
        let has_batch = frames.flatten().any(|(frame, _)| frame.base_offset == Offset(1));
        assert_eq!(has_batch, log.now.0 < 1_002_000 + DAY_MS, "the last batch has the sequence number");
    }
}

#[test]
fn a_follower_keeps_a_last_marker_while_its_leader_may_have_the_records() {
    let mut log = started();
    log.transact(7, 2, Commit);
    log.transact(8, 3, Commit);
    log.transact(8, 3, Commit);
    log.replicate_and_compact();
    assert!(log.leader.log.tombstones_removed_to() > Offset(2));
    log.write(None, &[(2, true)]);
    for _ in 0..3 {
        log.now.0 += DAY_MS;
        log.write(None, &[(5, true)]);
        log.copy(usize::MAX);
        log.follower.compact(log.now);
    }
    assert_eq!(log.follower.marker_offsets(), [2, 6]);
}

/// Kafka 3.9 to 4.2 removed markers that an absent replica lacked, according to Redpanda's report. The replica then applied
/// the producer's next marker to the records.
#[test]
fn a_replica_that_was_away_beyond_the_delete_retention_gets_the_same_committed_view() {
    let mut log = started();
    log.write(Some(7), &[(2, true)]);
    log.write(Some(8), &[(5, true)]);
    log.copy(usize::MAX);
    log.end(7, Abort);
    log.end(8, Commit);
    log.transact(7, 3, Commit);
    for _ in 0..4 {
        log.write(None, &[(5, true)]);
        log.now.0 += 2 * DAY_MS;
        log.compact();
    }
    log.copy(usize::MAX);
    log.check(&log.follower);
    assert_eq!(log.leader.marker_offsets(), [3, 4, 6]);
    for _ in 0..2 {
        log.compact();
    }
    assert_eq!(log.leader.marker_offsets(), [6], "the log needs no new records for that");
}

impl Changelog {
    /// Lets days pass in which only the leader compacts. A new replica then copies the first two frames from the follower, which has
    /// become the leader, and the rest from the first leader.
    fn check_copy_from_both(&mut self) {
        for _ in 0..4 {
            self.now.0 += DAY_MS;
            self.write(None, &[(4, true)]);
            self.copy(usize::MAX);
            self.release_tombstones();
            self.leader.compact(self.now);
        }
        let mut new = Replica::new();
        new.copy_from(&self.follower, 2);
        new.copy_from(&self.leader, usize::MAX);
        assert_eq!(new.log.reader().open_transactions(), []);
        self.check(&new);
    }
}

/// The leader removed an abort marker although another replica still had the records. The next commit marker then made them visible.
#[test]
fn a_new_replica_that_copies_aborted_records_from_one_leader_gets_their_marker_from_the_next() {
    let mut log = started();
    log.transact(7, 2, Abort);
    log.transact(7, 3, Commit);
    log.check_copy_from_both();
    assert_eq!(log.leader.marker_offsets(), [2, 4]);
    log.release_tombstones();
    log.leader.log.compact(log.now, &CompactionSettings::default());
    assert!(!log.leader.log.is_compacting(), "a waiting marker causes no compaction");
    for _ in 0..2 {
        log.compact();
    }
    assert_eq!(log.leader.marker_offsets(), [4]);
}

/// The leader removed the last markers of an expired producer, and the transaction stayed open on the new replica forever.
#[test]
fn a_last_marker_stays_until_every_replica_has_compacted_the_records_that_replaced_the_producers() {
    for last in [Commit, Abort] {
        let mut log = started();
        log.transact(7, 2, Commit);
        log.end(7, last);
        log.replicate_and_compact();
        log.write(None, &[(2, true)]);
        log.copy(usize::MAX);
        log.release_tombstones();
        log.leader.compact(log.now);
        log.check_copy_from_both();
        assert_eq!(log.leader.marker_offsets(), [3]);
    }
}

/// redpanda#15672 compacted markers by their key, and in redpanda#4824 aborted records replaced committed ones.
#[test]
fn neither_markers_nor_aborted_records_replace_a_record() {
    let mut log = started();
    log.transact(7, 0, Commit);
    log.transact(7, 1, Commit);
    log.write(Some(7), &[(0, true), (1, false)]);
    log.end(7, Abort);
    log.replicate_and_compact();
    assert_eq!(log.committed_table(), Table::from([(0, Offset(1)), (1, Offset(3)), (5, Offset(8))]));
    assert_eq!(log.leader.marker_offsets(), [2, 4, 7]);
    let report = inspect::verify(&log.leader.disk, Path::new(DIR), None).expect("there is a log");
    assert_eq!((report.records, report.transactions.aborted), (3, 0), "the aborted records are gone");
}

/// In redpanda#7819 and #7081 a fetch listed aborted ranges that did not fit its batches.
#[test]
fn a_transaction_whose_abort_marker_is_gone_hides_no_later_commit() {
    let mut log = started();
    log.transact(7, 2, Abort);
    log.transact(7, 3, Commit);
    for _ in 0..2 {
        log.now.0 += DAY_MS / 4;
        log.replicate_and_compact();
    }
    assert_eq!(log.leader.marker_offsets(), [4]);
    let reader = log.leader.log.reader();
    let read = reader.read_committed(Offset::ZERO, 4096, reader.last_stable_offset(), Residency::Any);
    assert_eq!(read.expect("it is intact").1, []);
}

#[test]
fn an_open_transaction_replaces_nothing_and_a_marker_in_a_later_segment_counts() {
    let mut log = started();
    log.write(None, &[(2, true)]);
    log.write(Some(7), &[(2, true)]);
    log.replicate_and_compact();
    log.end(7, Abort);
    log.release_tombstones();
    log.leader.log.compact(log.now, &eager_compaction());
    log.leader.log.run_jobs(NO_SYNC);
    log.check(&log.leader);
    let report = inspect::verify(&log.leader.disk, Path::new(DIR), None).expect("there is a log");
    assert_eq!(report.records, 2);
}

#[test]
fn a_condition_ignores_aborted_records_and_cannot_pass_an_open_transaction() {
    let mut log = started();
    log.transact(7, 2, Commit);
    log.write(Some(7), &[(2, true), (3, true)]);
    let offsets = |log: &Changelog| [1, 2, 3, 5].map(|key| log.leader.condition_offset(key));
    assert_eq!(offsets(&log), [Ok(None), Err(Offset(3)), Err(Offset(4)), Ok(Some(Offset(0)))]);
    log.end(7, Abort);
    assert_eq!(offsets(&log), [Ok(None), Ok(Some(Offset(1))), Ok(None), Ok(Some(Offset(0)))]);
}

#[test]
fn skipping_aborted_records_takes_bounded_work() {
    let mut log = started();
    (0..300).for_each(|_| log.write(Some(7), &[(5, true)]));
    log.end(7, Abort);
    log.leader.log.run_jobs(NO_SYNC);
    let (reader, key) = (log.leader.log.reader(), key_bytes(5));
    let last = reader.last_record_of_key(&key, Offset::MAX);
    assert_matches!(last, Err(KeyLookupError::TooManyAborted { .. }));
    let page = reader.records_of_key(&key, Offset(1)..Offset::MAX, 1000).expect("it is indexed");
    assert_eq!((page.records.len(), page.next), (0, Some(Offset(33))));
    log.write(None, &[(5, true)]);
    assert_eq!(log.leader.condition_offset(5), Ok(Some(Offset(302))));
}

#[test]
fn a_lookup_by_time_finds_no_marker() {
    let mut log = Changelog::new();
    for time in (100..3000).step_by(100) {
        log.now = Timestamp(time);
        log.write(Some(7), &[(2, true)]);
        log.now = Timestamp(time + 1050);
        log.end(7, Commit);
    }
    let reader = log.leader.log.reader();
    for time in (0..114).rev().map(|step| 1 + 37 * step).chain((1..4200).step_by(41)) {
        let number = (time - 1) / 100;
        let expected = (number < 29).then_some((Offset(2 * number as u64), Timestamp(100 * number + 100)));
        assert_eq!(reader.offset_at_time(Timestamp(time), Offset::MAX).expect("it is intact"), expected);
    }
}

/// Markers were in the time index, so a lookup among records that were older than their markers read the log from its start.
#[test]
fn markers_do_not_count_in_the_time_index() {
    let mut log = Changelog::new();
    for time in 1..=60 {
        log.now = Timestamp(time);
        log.write(Some(7), &[(2, true)]);
        log.append(
            &Marker { producer: identity(7), number: TransactionNumber(time as u32), outcome: Commit }
                .encode(Timestamp(DAY_MS)),
        );
    }
    let check = |replica: &Replica| {
        let reader = replica.log.reader();
        let found = reader.offset_at_time(Timestamp(60), Offset::MAX).expect("it is intact");
        assert_eq!(found, Some((Offset(118), Timestamp(60))));
        assert_eq!(reader.max_timestamp(), Some(Timestamp(60)));
        let skip = |from, time| reader.skip_older_segments(Offset(from), Timestamp(time));
        assert_eq!([skip(3, 1), skip(3, 61), skip(120, 1)], [Some(Offset(3)), None, None]);
    };
    check(&log.leader);
    let skipped = log.leader.log.reader().skip_older_segments(Offset(3), Timestamp(60));
    assert!(skipped.is_some_and(|at| (90..=118).contains(&at.0)), "{skipped:?}");
    log.copy(usize::MAX);
    check(&log.follower);
    log.follower.restart();
    check(&log.follower);
    log.follower.log.truncate(Offset(119));
    log.follower.log.run_jobs(NO_SYNC);
    assert_eq!(log.follower.log.reader().max_timestamp(), Some(Timestamp(60)));
    log.leader.compact(log.now);
    assert_eq!(log.leader.log.reader().max_timestamp(), Some(Timestamp(60)));
}

#[test]
fn a_transaction_that_is_open_where_frames_are_missing_has_no_outcome() {
    let mut log = Changelog::new();
    log.transact(7, 2, Abort);
    log.transact(7, 3, Commit);
    let (mut outcomes, mut batches) = (TransactionOutcomes::default(), Vec::new());
    for (frame, bytes) in log.leader.log.reader().frames_since(Offset::ZERO).flatten() {
        if frame.base_offset != Offset(1) {
            outcomes.apply(&frame, &bytes[frame::HEADER_LEN..]);
            batches.push(BatchHeader::parse(&bytes[frame::HEADER_LEN..]).expect("it was checked"));
        }
    }
    assert_eq!([0, 1].map(|at| outcomes.outcome_of(&batches[at])), [None, Some(Commit)]);
}

#[test]
fn inspection_reports_the_transactions_and_the_state_of_their_files() {
    let mut log = started();
    let state = |log: &Changelog| {
        inspect::inspect(&log.leader.disk, Path::new(DIR)).expect("a log").transaction_files
    };
    assert_eq!(state(&log), None);
    (0..40).for_each(|number| log.transact(7, 2, if number % 4 == 0 { Commit } else { Abort }));
    log.end(8, Commit);
    log.write(Some(9), &[(2, true)]);
    log.leader.log.run_jobs(NO_SYNC);
    let report = inspect::verify(&log.leader.disk, Path::new(DIR), None).expect("there is a log");
    let counts = &report.transactions;
    assert_eq!((report.records, counts.markers, counts.committed, counts.aborted), (42, 41, 10, 30));
    assert_eq!(counts.open, log.leader.log.reader().open_transactions());
    assert_eq!(state(&log), Some(FileState::Intact));
    log.leader.disk.flip_bit(&files_with_suffix(&log.leader.disk, ".aborted")[1], 20, 0);
    assert_matches!(state(&log), Some(FileState::Damaged(_)));
    log.leader.disk.remove(&Path::new(DIR).join("transactions")).expect("it exists");
    assert_eq!(state(&log), Some(FileState::Missing));
}

#[cfg(feature = "mutants")]
#[test]
fn each_mutant_breaks_its_rule() {
    use quire_storage::mutant::{drop_markers_early, map_aborted_keys};
    type Switch = fn(bool);
    let cases: [(Switch, fn()); 2] = [
        (
            drop_markers_early,
            a_replica_that_was_away_beyond_the_delete_retention_gets_the_same_committed_view,
        ),
        (map_aborted_keys, neither_markers_nor_aborted_records_replace_a_record),
    ];
    for (switch, test) in cases {
        switch(true);
        let result = std::panic::catch_unwind(test);
        switch(false);
        assert!(result.is_err());
    }
}
