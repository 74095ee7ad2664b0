//! A lower bound on the timestamps follows the records wherever they go, so a lookup of an early range reads no later records.

use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use quire_protocol::TimeRange;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record};
use quire_protocol::frame::FrameSeed;
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::{CrashOptions, SimDisk};
use quire_storage::small_file::{self, Format};
use quire_storage::{
    CheckedFrame, CompactionSettings, Log, LogOptions, MergeSettings, NewBatch, Residency, TimesEnd,
};

use crate::harness::{DIR, Harness, NO_SYNC, SYNC, append_to, context, open, test_partition};

const BATCHES: u64 = 40;
const END: Offset = Offset(2 * BATCHES);

fn options(segment_bytes: u64) -> LogOptions {
    LogOptions { segment_bytes, segment_age_ms: u64::MAX, ..LogOptions::default() }
}

fn new_log(disk: &SimDisk, segment_bytes: u64) -> Log {
    Harness::new(disk.clone(), options(segment_bytes)).log
}

/// Appends a batch of 256 KiB with two records. The first is a millisecond later than `time`, so the header hides the lowest timestamp.
fn append(log: &mut Log, time: u64, compression: Compression) {
    let mut state = time + 1;
    let mut noise = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state.to_be_bytes()
    };
    let mut builder = BatchBuilder::new(compression);
    for time in [time + 1, time] {
        let value = Vec::from_iter((0..16 * 1024).map(|_| noise())).into_flattened();
        // Every tenth record replaces an earlier one.
        let key = if time % 10 == 1 { "again".to_owned() } else { time.to_string() };
        let record = Record { key: Some(key.into()), value: Some(value.into()), ..Record::default() };
        builder.push(&record, Timestamp(time as i64)).expect("it fits");
    }
    let bytes = builder.finish().expect("it fits");
    let mut header = BatchHeader::check(&bytes).expect("just built");
    header.min_timestamp = Some(Timestamp(time as i64));
    let at = context(log, LeaderEpoch(0), Timestamp(1000));
    append_to(log, vec![NewBatch { header, bytes: bytes[..].into() }], at);
}

fn commit(log: &mut Log) {
    log.run_jobs(SYNC);
    log.set_high_watermark(log.durable_end());
}

/// Returns a log of 10 MiB in which the batch at each offset has that offset as its lowest timestamp.
fn filled_log(disk: &SimDisk, segment_bytes: u64, compression: Compression) -> Log {
    let mut log = new_log(disk, segment_bytes);
    for number in 0..BATCHES {
        append(&mut log, 2 * number, compression);
        commit(&mut log);
    }
    log
}

fn end_of(log: &Log, times: Range<i64>) -> TimesEnd {
    let times = TimeRange { from: Some(Timestamp(times.start)), until: Some(Timestamp(times.end)) };
    log.reader().end_of_times(times, Offset::ZERO..log.end_offset()).expect("the log is intact")
}

/// Checks that each batch below `end` has a bound that is right, and too low by at most `slack`.
#[track_caller]
fn check_bounds(log: &Log, end: Offset, slack: u64) {
    for offset in (0..end.0).step_by(2) {
        let lowest = log.reader().lowest_timestamp(Offset(offset)..Offset(offset + 2));
        let allowed = offset.saturating_sub(slack) as i64..=offset as i64;
        assert!(lowest.is_some_and(|lowest| allowed.contains(&lowest.0)), "{lowest:?} at {offset}");
    }
    assert_eq!(end_of(log, 4..6), TimesEnd::At(Offset(6)));
}

fn replicate(leader: &Log, is_announced: bool) -> Log {
    let (mut follower, reader) = (new_log(&SimDisk::new(2), 64 << 20), leader.reader());
    while follower.end_offset() < END {
        let from = follower.end_offset();
        let slice = reader.read(from, 1, END, Residency::Any).expect("the log is intact");
        let lowest = if is_announced { reader.lowest_timestamp(from..slice.next_offset) } else { None };
        let frame = CheckedFrame::split_from(
            FrameSeed::new(test_partition()),
            &mut Bytes::from(slice.frames.concat()),
        );
        let mut frames = [frame.expect("it is intact")];
        frames[0].set_lowest_timestamp(lowest);
        while follower.append_checked_frames(&frames).is_err() {
            follower.run_jobs(SYNC);
        }
        commit(&mut follower);
    }
    follower
}

#[test]
fn a_follower_takes_its_leaders_bounds_or_walks_uncompressed_records() {
    let leader = filled_log(&SimDisk::new(1), 64 << 20, Compression::Lz4);
    check_bounds(&replicate(&leader, true), END, 4);

    // A follower never decompresses, so the first lookup reads the records.
    let follower = replicate(&leader, false);
    assert_eq!(follower.reader().lowest_timestamp(Offset(50)..Offset(52)), None);
    assert_eq!(end_of(&follower, 0..2), TimesEnd::At(Offset(2)));
    check_bounds(&follower, END, 4);

    let leader = filled_log(&SimDisk::new(1), 64 << 20, Compression::None);
    check_bounds(&replicate(&leader, false), END, 0);
}

#[test]
fn the_bounds_outlast_a_stop_and_a_crash() {
    let disk = SimDisk::new(1);
    filled_log(&disk, 64 << 20, Compression::None).close().expect("the disk works");
    let (mut log, _) = open(&disk, &options(64 << 20)).expect("the log is intact");
    check_bounds(&log, END, 32);

    append(&mut log, 7, Compression::None);
    commit(&mut log);
    disk.crash(&CrashOptions::default());
    let (log, _) = open(&disk, &options(64 << 20)).expect("the log is intact");
    assert_eq!(end_of(&log, 7..8), TimesEnd::At(Offset(END.0 + 2)));
    check_bounds(&log, END, 32);
}

#[test]
fn a_truncation_keeps_the_bounds_and_stored_ones_never_count_for_other_records() {
    let disk = SimDisk::new(1);
    filled_log(&disk, 64 << 20, Compression::None).close().expect("the disk works");
    let (mut log, _) = open(&disk, &options(64 << 20)).expect("the log is intact");
    let stored = disk.fork(2);
    log.truncate_committed(Offset(END.0 - 2));
    assert_eq!(log.run_jobs(NO_SYNC).cut, Some(Offset(END.0 - 2)));
    check_bounds(&log, Offset(END.0 - 2), 32);

    append(&mut log, 7, Compression::None);
    commit(&mut log);
    log.close().expect("the disk works");
    copy_timestamps_file(&stored, &disk);
    let (log, _) = open(&disk, &options(64 << 20)).expect("the log is intact");
    assert_eq!(end_of(&log, 7..8), TimesEnd::At(END));
}

fn copy_timestamps_file(from: &SimDisk, to: &SimDisk) {
    let format = Format { magic: *b"QTIM", version: 1, body_len_max: 1 << 20 };
    let dir = Path::new(DIR);
    let body = small_file::load(from, dir, "timestamps", format).expect("the log is large");
    small_file::replace(to, dir, "timestamps", format, &body).expect("the disk works");
}

#[test]
fn merged_and_compacted_segments_keep_the_bounds() {
    let mut log = filled_log(&SimDisk::new(1), 1 << 20, Compression::None);
    let (segments, bytes) = (log.reader().segment_count(), log.reader().size_bytes());
    let merge = MergeSettings { segments_min: 0, segment_bytes_max: 4 << 20, growth: 2, precision: 0 };
    for _ in 0..3 {
        log.merge(Timestamp(1000), &merge);
        log.run_jobs(SYNC);
    }
    assert!(log.reader().segment_count() < segments);
    check_bounds(&log, END, 0);

    for now in [2000, 3000, 4000, 5000] {
        log.compact(Timestamp(now), &CompactionSettings { lag_ms_max: Some(1), ..Default::default() });
        log.run_jobs(SYNC);
    }
    assert!(log.reader().size_bytes() < bytes);
    check_bounds(&log, END, 0);
}
