//! A producer's records never count as damage. Earlier releases stored any batch with a right checksum, and their logs stay usable.

use std::path::Path;

use bytes::Bytes;
use quire_protocol::batch::{self, BatchBuilder, BatchHeader, Compression, Record};
use quire_protocol::ids::{Offset, Timestamp};
use quire_storage::disk::{Disk, SimDisk};
use quire_storage::{NewBatch, Scrub, inspect};

use crate::harness::{
    DIR, Harness, NO_SYNC, SYNC, files_with_suffix, new_batch, open, read_all, small_options, test_partition,
};
use crate::keyed::eager_compaction;

const ATTRIBUTES_AT: usize = 21;
const MAX_TIMESTAMP_AT: usize = 35;

/// Three records with the timestamps `first` to `first + 2`, changed and sealed again.
fn forged_batch(first: i64, change: impl FnOnce(&mut [u8])) -> NewBatch {
    let mut batch = new_batch(3, 10, 1, Timestamp(first));
    change(&mut batch.bytes);
    batch::seal(&mut batch.bytes);
    NewBatch { header: BatchHeader::check(&batch.bytes).expect("its header is right"), ..batch }
}

fn mislabeled_gzip_batch(first: i64) -> NewBatch {
    forged_batch(first, |bytes| bytes[ATTRIBUTES_AT + 1] = Compression::Gzip.number())
}

fn batch_with_bad_tail(first: i64) -> NewBatch {
    // Corrupt the last record's header count.
    forged_batch(first, |bytes| bytes[bytes.len() - 1] = 2)
}

fn batch_without_max_time(first: i64) -> NewBatch {
    forged_batch(first, |bytes| bytes[MAX_TIMESTAMP_AT..][..8].fill(0xff))
}

fn log_of(batches: impl IntoIterator<Item = NewBatch>) -> Harness {
    let mut harness = Harness::new(SimDisk::new(1), small_options());
    for batch in batches {
        harness.commit_batch(batch);
    }
    harness
}

fn lookup_by_time(harness: &Harness, time: i64) -> Option<(u64, i64)> {
    let found =
        harness.log.reader().offset_at_time(Timestamp(time), harness.end()).expect("nothing is damaged");
    found.map(|(offset, timestamp)| (offset.0, timestamp.0))
}

fn log_with_bad_batches() -> Harness {
    let good = |first| new_batch(3, 10, 1, Timestamp(first));
    log_of([good(10), mislabeled_gzip_batch(20), batch_with_bad_tail(30), good(40)])
}

/// One lookup by time reported such a batch as damage on every replica, and two of three deleted their logs.
#[test]
fn a_lookup_by_time_stops_at_the_first_unreadable_record_that_may_be_late_enough() {
    let harness = log_with_bad_batches();
    let found = [11, 21, 23, 31, 32, 33, 43].map(|time| lookup_by_time(&harness, time));
    let expected =
        [Some((1, 11)), Some((3, 22)), Some((6, 30)), Some((7, 31)), Some((8, 32)), Some((9, 40)), None];
    assert_eq!(found, expected);
}

#[cfg(feature = "mutants")]
#[test]
fn without_the_rule_a_lookup_by_time_reports_damage() {
    let harness = log_with_bad_batches();
    quire_storage::mutant::treat_records_as_damage(true);
    let found = harness.log.reader().offset_at_time(Timestamp(21), harness.end());
    quire_storage::mutant::treat_records_as_damage(false);
    std::assert_matches!(found, Err(quire_storage::ReadError::Corrupt { offset: Offset(3), .. }));
}

#[test]
fn recovery_scrubbing_verifying_and_compaction_keep_malformed_batches() {
    let mut harness = log_with_bad_batches();
    harness.restart(SimDisk::kill);
    harness.commit();
    let later = Timestamp(harness.now.0 + 10_000_000);
    harness.log.retain(later, None, None);
    harness.run_all_jobs(NO_SYNC);
    harness.log.compact(later, &eager_compaction());
    harness.run_all_jobs(NO_SYNC);
    assert!(!harness.log.is_corrupt() && !harness.log.is_poisoned());
    harness.check();
    let mut scrub = Some(Scrub::new());
    while let Some(rest) = scrub {
        scrub = harness.log.reader().scrub(rest, 1).expect("nothing is damaged").rest;
    }
    let report = inspect::verify(&harness.disk, Path::new(DIR), Some(test_partition())).expect("readable");
    assert!(report.is_intact(), "{report:?}");
    for path in files_with_suffix(&harness.disk, "index") {
        harness.disk.remove(&path).expect("there");
    }
    harness.restart(SimDisk::kill);
    assert_eq!(lookup_by_time(&harness, 21), Some((3, 22)), "with rebuilt indexes");
}

/// Recovery searched the torn frame for later frames, and took the record's value for proof that committed records were lost.
#[test]
fn a_frame_inside_a_record_does_not_turn_a_torn_tail_into_damage() {
    let other = log_of((0..5).map(|tag| new_batch(1, 10, tag, Timestamp(5))));
    let value = Some(Bytes::from(other.frames[4].bytes.clone()));
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&Record { value, ..Record::default() }, Timestamp(5)).expect("it fits");
    let bytes = builder.finish().expect("nothing to compress");
    let mut harness = log_of([new_batch(1, 10, 0, Timestamp(5))]);
    let header = BatchHeader::check(&bytes).expect("just built");
    harness.append(vec![NewBatch { header, bytes: bytes[..].into() }]).expect("room");
    harness.run_all_jobs(SYNC);
    let active = files_with_suffix(&harness.disk, ".log").pop().expect("a segment");
    let disk = harness.disk.fork(1);
    disk.flip_bit(&active, harness.log.size_bytes() - 1, 0);
    let (log, report) = open(&disk, &small_options()).expect("a torn tail is cut");
    assert_eq!((report.corruption, log.end_offset()), (None, Offset(1)));
    assert_eq!(read_all(&log.reader(), Offset(0), Offset(1)).expect("intact"), harness.frames[0].bytes);
}

/// sarama before 1.45.1 leaves it at -1. The last segment also has batches from after the broker's upgrade.
#[test]
fn batches_without_a_max_timestamp_are_found_by_their_records() {
    let batch = |number: i64| match number {
        ..55 => batch_without_max_time(number * 10),
        _ => new_batch(3, 10, 1, Timestamp(number * 10)),
    };
    let mut harness = log_of((0..60).map(batch));
    assert!(harness.log.reader().segment_count() > 2);
    for _ in 0..2 {
        // Backwards too, because a search caches its progress for the next one.
        for number in (0..60).chain((0..60).rev()) {
            let (offset, time) = (3 * number as u64, 10 * number);
            assert_eq!(lookup_by_time(&harness, time + 1), Some((offset + 1, time + 1)));
            assert_eq!(lookup_by_time(&harness, time + 3), (number < 59).then_some((offset + 3, time + 10)));
        }
        harness.restart(SimDisk::kill);
    }
}

#[test]
fn the_max_timestamp_of_a_log_covers_batches_without_one() {
    let harness = log_of([batch_without_max_time(500)]);
    assert!(harness.log.reader().max_timestamp() >= Some(Timestamp(502)));
    assert_eq!(lookup_by_time(&harness, 503), None);
    let latest = harness.log.reader().max_timestamp();
    assert_eq!(latest, Some(Timestamp(502)), "the search has seen every record");
}
