//! A log fills its holes with frames of another replica, proves them, and ends with the bytes that it had.

use std::assert_matches;
use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use proptest::prelude::*;
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Disk, Fault, OpenMode, SimDisk};
use quire_storage::{
    Log, LogOptions, OpenError, ReadError, RepairEvent, Residency, Scrub, inspect, next_intact_offset,
};

use crate::harness::*;

const FRAMES: usize = 24;

#[derive(Debug, Clone, Copy)]
pub enum Damage {
    Flip,
    Zero,
    Shorten,
    Remove,
    Unreadable,
}

fn options() -> LogOptions {
    LogOptions { repairs_holes: true, ..small_options() }
}

/// Committed frames of two records, four to a segment. A new leader epoch starts with every fifth. Timestamps fall and rise.
fn filled_log(seed: u64, tag: u8) -> Harness {
    let mut harness = Harness::new(SimDisk::new(seed), options());
    for number in 0..FRAMES {
        harness.epoch = LeaderEpoch(number as u32 / 5);
        harness.commit_batch(new_batch(
            2,
            400,
            tag,
            Timestamp(100 * (number as i64 * 7 % 11 + number as i64)),
        ));
    }
    harness
}

fn read_file(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, OpenMode::Read).expect("it exists");
    let mut bytes = vec![0; file.len().expect("open") as usize];
    file.read_exact_at(0, &mut bytes).expect("readable");
    bytes
}

fn locate(disk: &SimDisk, frame: &ModelFrame) -> Option<(PathBuf, u64)> {
    locate_bytes(disk, &frame.bytes)
}

pub fn locate_bytes(disk: &SimDisk, frame: &[u8]) -> Option<(PathBuf, u64)> {
    files_with_suffix(disk, ".log").into_iter().find_map(|path| {
        let position = read_file(disk, &path).windows(frame.len()).position(|it| it == frame)?;
        Some((path, position as u64))
    })
}

pub fn damage_at(disk: &SimDisk, damage: Damage, path: &Path, position: u64) {
    let write = |mode, position, bytes: &[u8]| {
        let file = disk.open(path, mode).expect("it opens");
        file.write_at(position, &[IoSlice::new(bytes)]).and_then(|()| file.sync_data()).expect("room");
    };
    match damage {
        Damage::Flip => disk.flip_bit(path, position, 2),
        Damage::Zero => write(OpenMode::ReadWrite, position, &[0; 1500]),
        Damage::Shorten => {
            let bytes = read_file(disk, path);
            disk.remove(path).expect("it exists");
            write(OpenMode::CreateNew, 0, &bytes[..position as usize]);
        }
        Damage::Remove => disk.remove(path).expect("it exists"),
        Damage::Unreadable => {
            disk.inject(Fault::ReadFails { path: path.to_owned(), range: position..position + 1 })
        }
    }
    disk.sync_dir(Path::new(DIR)).expect("it syncs");
}

fn damage_frame(harness: &Harness, damage: Damage, frame: usize, byte: u64) {
    let (path, position) = locate(&harness.disk, &harness.frames[frame]).expect("the frame is intact");
    damage_at(&harness.disk, damage, &path, position + byte);
}

/// Reports the damage of every segment, as a broker's scrubber does.
pub fn scrub(log: &mut Log) {
    let (reader, mut next) = (log.reader(), Some(Scrub::new()));
    while let Some(from) = next {
        next = reader.scrub(from, u64::MAX).map(|step| step.rest).unwrap_or_else(|error| {
            assert!(log.report_damage(&error), "{error}");
            reader.scrub_after_damage(from)
        });
    }
}

/// Runs one round of repairs, two frames at a time. A hole is left if `source` lacks a frame, or its frames do not fit.
fn repair(log: &mut Log, source: &[ModelFrame]) -> Vec<RepairEvent> {
    let mut events = Vec::new();
    log.retry_repairs();
    loop {
        log.run_jobs(SYNC);
        let new = log.take_repair_events();
        let is_rejected = new.contains(&RepairEvent::Mismatch);
        events.extend(new);
        let Some(wanted) = log.wanted_frames() else { return events };
        let within = source
            .iter()
            .filter(|it| it.header.next_offset() > wanted.start && it.header.base_offset < wanted.end);
        let frames = Vec::from_iter(within.take(2));
        match frames.first() {
            Some(first) if first.header.base_offset <= wanted.start && !is_rejected => {
                log.fill_hole(frames.iter().map(|it| Bytes::from(it.bytes.clone())).collect(), None);
            }
            _ => log.skip_hole(),
        }
    }
}

/// Runs one round of repairs from an open log, three frames at a time.
pub fn repair_from_log(log: &mut Log, source: &Log, disk: &SimDisk) {
    log.retry_repairs();
    loop {
        log.run_jobs(SYNC);
        let is_rejected = log.take_repair_events().contains(&RepairEvent::Mismatch);
        let Some(wanted) = log.wanted_frames() else { return };
        match source.reader().read_for_hole(wanted.clone()) {
            _ if is_rejected => log.skip_hole(),
            Ok((frames, state)) => log.fill_hole(frames.into_iter().take(3).collect(), Some(state)),
            Err(_) => {
                let intact = next_intact_offset(disk, Path::new(DIR), test_partition(), wanted.start)
                    .expect("readable");
                log.skip_hole_to(intact.unwrap_or(Offset::MAX));
            }
        }
    }
}

fn fetched_bytes(events: &[RepairEvent]) -> u64 {
    events
        .iter()
        .map(|event| if let RepairEvent::Repaired { fetched_bytes, .. } = event { *fetched_bytes } else { 0 })
        .sum()
}

fn offsets(frame: &ModelFrame) -> Range<Offset> {
    frame.header.base_offset..frame.header.next_offset()
}

/// Closes the log and opens it again.
fn reopen(harness: &mut Harness, between: impl FnOnce(&Harness)) {
    let placeholder = open(&SimDisk::new(0), &options()).expect("an empty disk").0;
    let _ = std::mem::replace(&mut harness.log, placeholder).close();
    between(harness);
    harness.log = open(&harness.disk, &options()).expect("it opens").0;
}

/// Checks records, lookups by time and leader epochs against the model, and that no file of the repair is left.
fn check_whole(harness: &Harness) {
    harness.check();
    let (log, reader) = (&harness.log, harness.log.reader());
    assert!(!log.has_damaged_segments() && !log.is_corrupt() && !log.suspicion().is_suspect());
    let records = Vec::from_iter(harness.frames.iter().flat_map(ModelFrame::records));
    for (_, time) in &records {
        let expected = records.iter().find(|(_, other)| other >= time).copied();
        assert_eq!(reader.offset_at_time(*time, log.end_offset()).expect("intact"), expected);
    }
    assert_eq!(reader.max_timestamp().max(Some(Timestamp(0))), records.iter().map(|(_, time)| *time).max());
    for pair in
        harness.frames.windows(2).filter(|pair| pair[0].header.leader_epoch < pair[1].header.leader_epoch)
    {
        let end = log.epochs().end_offset_for(pair[0].header.leader_epoch, log.end_offset());
        assert_eq!(end, Some((pair[0].header.leader_epoch, pair[1].header.base_offset)));
    }
    assert_eq!([".tmp", "holes"].map(|suffix| files_with_suffix(&harness.disk, suffix).len()), [0, 0]);
    assert!(inspect::verify(&harness.disk, Path::new(DIR), None).expect("readable").is_intact());
}

/// Repairs what a scrub finds, and opens the log again whenever the damage had hidden its state.
fn repair_all(harness: &mut Harness) {
    for _ in 0..3 {
        scrub(&mut harness.log);
        repair(&mut harness.log, &harness.frames);
        if !harness.log.awaits_repair() {
            return;
        }
        reopen(harness, |_| {});
    }
    panic!("the log is still corrupt: {:?}", harness.log.corruption());
}

#[test]
fn a_flipped_bit_costs_one_frame_and_the_log_goes_on_meanwhile() {
    let mut harness = filled_log(1, 1);
    damage_frame(&harness, Damage::Flip, 5, 300);
    scrub(&mut harness.log);
    repair(&mut harness.log, &[]);
    assert_eq!(harness.log.holes(), [offsets(&harness.frames[5])]);
    let read = |frame: usize| {
        harness.log.reader().read(harness.frames[frame].header.base_offset, 1, Offset::MAX, Residency::Any)
    };
    assert!(read(4).is_ok() && read(6).is_ok() && matches!(read(5), Err(ReadError::Corrupt { .. })));
    harness.commit_batch(new_batch(1, 10, 9, Timestamp(5)));

    // A restart remembers the hole without a reader.
    reopen(&mut harness, |_| {});
    harness.log.run_jobs(SYNC);
    assert_eq!(
        (harness.log.holes(), harness.log.suspicion().is_suspect()),
        (vec![offsets(&harness.frames[5])], false)
    );
    let events = repair(&mut harness.log, &harness.frames);
    assert_eq!(fetched_bytes(&events), harness.frames[5].bytes.len() as u64);
    harness.log.request_checkpoint();
    harness.commit_batch(new_batch(1, 10, 9, Timestamp(5)));
    check_whole(&harness);
}

/// The other history has the same offsets, sizes and epochs, and the same frames up to the hole.
#[test]
fn frames_of_another_history_are_rejected() {
    for (frame, damage) in
        [(5, Damage::Flip), (5, Damage::Zero), (7, Damage::Shorten), (FRAMES - 1, Damage::Shorten)]
    {
        let mut harness = filled_log(2, 1);
        let mut other = Harness::new(SimDisk::new(3), options());
        for (number, own) in harness.frames.iter().enumerate() {
            other.epoch = own.header.leader_epoch;
            other.commit_batch(new_batch(2, 400, if number < frame { 1 } else { 2 }, own.records()[0].1));
        }
        assert_eq!(other.frames[..frame], harness.frames[..frame]);
        damage_frame(&harness, damage, frame, 0);
        scrub(&mut harness.log);
        let events = repair(&mut harness.log, &other.frames);
        assert!(
            events.contains(&RepairEvent::Mismatch) && fetched_bytes(&events) == 0,
            "{damage:?}: {events:?}"
        );
        repair(&mut harness.log, &harness.frames);
        check_whole(&harness);
    }
}

#[test]
fn a_hole_that_cannot_be_filled_does_not_hold_up_the_others() {
    let mut harness = filled_log(4, 1);
    [4, 6, 13].into_iter().for_each(|frame| damage_frame(&harness, Damage::Flip, frame, 200));
    scrub(&mut harness.log);
    let mut source = harness.frames.clone();
    source.remove(4);
    repair(&mut harness.log, &source);
    assert_eq!(harness.log.holes(), [offsets(&harness.frames[4])]);
    // No lookup by time passes over the hole.
    let latest =
        Timestamp(harness.frames[..8].iter().map(|it| it.header.max_timestamp.0).max().expect("frames") + 1);
    assert!(harness.log.reader().offset_at_time(latest, Offset::MAX).is_err());
    repair(&mut harness.log, &harness.frames);
    check_whole(&harness);
}

#[test]
fn frames_that_are_lost_everywhere_cost_only_their_own_offsets() {
    for lost in [&[4][..], &[5], &[7], &[8], &[4, 6], &[5, 7, 10]] {
        let (mut harness, source) = (filled_log(4, 1), filled_log(4, 1));
        [4, 8].into_iter().for_each(|frame| damage_frame(&harness, Damage::Remove, frame, 0));
        lost.iter().for_each(|frame| damage_frame(&source, Damage::Flip, *frame, 200));
        scrub(&mut harness.log);
        repair_from_log(&mut harness.log, &source.log, &source.disk);
        let expected = Vec::from_iter(lost.iter().map(|frame| offsets(&harness.frames[*frame])));
        assert_eq!(harness.log.holes(), expected);
        let mut elected = open(&harness.disk.fork(1), &options()).expect("it opens").0;
        assert_eq!(elected.salvage().expect("room"), expected);

        // A replica with those frames returns.
        reopen(&mut harness, |_| {});
        repair_all(&mut harness);
        harness.commit_batch(new_batch(1, 10, 9, Timestamp(5)));
        check_whole(&harness);
    }
}

#[test]
fn a_part_of_a_hole_is_not_filled_with_frames_that_are_uncommitted_or_of_another_epoch() {
    for (epoch, high_watermark) in [(0, 12), (1, 10)] {
        let mut harness = filled_log(2, 1);
        let mut other = Harness::new(SimDisk::new(3), options());
        for (number, own) in harness.frames[..6].iter().enumerate() {
            other.epoch = LeaderEpoch(if number < 5 { 0 } else { epoch });
            other.commit_batch(new_batch(2, 400, if number < 5 { 1 } else { 2 }, own.records()[0].1));
        }
        damage_frame(&harness, Damage::Shorten, 5, 0);
        scrub(&mut harness.log);
        harness.log.run_jobs(SYNC);
        let hole = harness.log.wanted_frames().expect("a hole");
        let (frames, mut state) = other.log.reader().read_for_hole(hole.clone()).expect("intact");
        state.high_watermark = Offset(high_watermark);
        harness.log.fill_hole(frames, Some(state));
        repair(&mut harness.log, &[]);
        assert_eq!(harness.log.holes(), [hole]);
    }
}

/// Other replicas cut their segments elsewhere, and may have deleted the frames before the log start.
#[test]
fn damage_before_the_log_start_needs_no_copy() {
    for damage in [Damage::Flip, Damage::Zero, Damage::Remove] {
        let mut harness = filled_log(5, 1);
        let (path, position) = locate(&harness.disk, &harness.frames[4]).expect("intact");
        harness.is_trimmed = true;
        harness.log.advance_log_start(harness.frames[6].header.base_offset);
        harness.run_all_jobs(SYNC);
        damage_at(&harness.disk, damage, &path, position + 10);
        repair_all(&mut harness);
        check_whole(&harness);
        harness.restart(|disk| disk.crash(&CrashOptions::default()));
    }
}

/// The replacement was discarded because no checkpoint could reach it yet, and the replica fetched its whole log.
#[test]
fn a_shortened_replacement_waits_for_the_sync_of_its_frames() {
    let mut harness = Harness::new(SimDisk::new(1), options());
    let batch = || new_batch(2, 100, 1, Timestamp(5));
    harness.commit_batch(batch());
    harness.commit_batch(batch());
    let (path, _) = locate(&harness.disk, &harness.frames[0]).expect("intact");
    harness.is_trimmed = true;
    harness.log.advance_log_start(Offset(2));
    harness.run_all_jobs(SYNC);
    harness.append(vec![batch()]).expect("room");
    damage_at(&harness.disk, Damage::Remove, &path, 0);
    scrub(&mut harness.log);
    harness.log.run_jobs(NO_SYNC);
    assert_eq!(harness.log.wanted_frames(), Some(Offset(2)..Offset(6)));
    let frames = harness.frames.iter().filter(|it| it.header.base_offset >= Offset(2));
    harness.log.fill_hole(frames.map(|it| Bytes::from(it.bytes.clone())).collect(), None);
    harness.log.run_jobs(NO_SYNC);
    assert!(!harness.log.is_repair_round_over());
    harness.log.run_jobs(SYNC);
    assert!(!harness.log.has_damaged_segments());
}

#[test]
fn the_frame_that_holds_the_log_start_is_filled_whole() {
    for (damage, frame) in [(Damage::Flip, 6), (Damage::Zero, 5), (Damage::Remove, 6)] {
        let mut harness = filled_log(5, 1);
        let (path, position) = locate(&harness.disk, &harness.frames[frame]).expect("intact");
        harness.is_trimmed = true;
        harness.log.delete_before(Offset(13));
        harness.run_all_jobs(SYNC);
        damage_at(&harness.disk, damage, &path, position + 300);
        repair_all(&mut harness);
        assert!(!harness.log.has_damaged_segments(), "{damage:?}");
        harness.restart(|disk| disk.crash(&CrashOptions::default()));
        assert_eq!(harness.log.start_offset(), Offset(13));
    }
}

#[test]
fn a_truncation_to_the_log_end_keeps_a_hole_there() {
    for damage in [Damage::Flip, Damage::Shorten, Damage::Remove] {
        let mut harness = filled_log(1, 1);
        harness.log.start_epoch(LeaderEpoch(9));
        reopen(&mut harness, |_| {});
        damage_frame(&harness, damage, FRAMES - 1, 300);
        harness.log.truncate(harness.log.end_offset());
        harness.log.run_jobs(SYNC);
        assert_eq!(harness.log.epochs().latest().map(|it| it.epoch), Some(harness.epoch), "{damage:?}");
        repair_all(&mut harness);
        harness.commit_batch(new_batch(1, 10, 9, Timestamp(5)));
        check_whole(&harness);
    }
}

#[test]
fn an_active_segment_that_is_deleted_does_not_fail_the_log_when_it_grows() {
    let options = LogOptions { segment_bytes: 64 << 20, ..options() };
    let mut harness = Harness::new(SimDisk::new(1), options);
    harness.commit_batch(new_batch(1, 400, 1, Timestamp(5)));
    damage_frame(&harness, Damage::Remove, 0, 0);
    while !harness.log.has_damaged_segments() {
        harness.commit_batch(new_batch(1, 20_000, 1, Timestamp(5)));
        assert!(harness.frames.len() < 200, "the segment has not grown");
    }
    repair_all(&mut harness);
    check_whole(&harness);
}

#[test]
fn a_file_that_lost_only_zeros_is_repaired() {
    let mut harness = filled_log(1, 1);
    let frame = &harness.frames[3].bytes;
    assert_eq!(frame.last(), Some(&0));
    damage_frame(&harness, Damage::Shorten, 3, frame.len() as u64 - 1);
    repair_all(&mut harness);
    check_whole(&harness);
}

#[test]
fn a_truncation_removes_a_damaged_frame_behind_it() {
    let mut harness = filled_log(6, 1);
    damage_frame(&harness, Damage::Flip, 23, 300);
    let to = harness.frames.pop().expect("there are frames").header.base_offset;
    harness.log.truncate(to);
    assert_eq!(harness.log.run_jobs(SYNC).cut, Some(to));
    check_whole(&harness);
}

#[test]
fn a_truncation_keeps_a_hole_before_it() {
    let mut harness = filled_log(6, 1);
    damage_frame(&harness, Damage::Flip, 20, 300);
    harness.log.truncate(harness.frames[23].header.base_offset);
    assert_eq!(harness.log.run_jobs(SYNC).cut, Some(harness.frames[23].header.base_offset));
    harness.frames.pop();
    repair_all(&mut harness);
    check_whole(&harness);
}

#[test]
fn damage_that_recovery_finds_is_no_suspicion_unless_it_reaches_the_end() {
    let harness = filled_log(7, 1);
    let checkpoint = files_with_suffix(&harness.disk, "checkpoint").pop().expect("there is one");
    harness.disk.remove(&checkpoint).expect("it exists");
    for (frame, damage, is_suspect) in
        [(2, Damage::Flip, false), (9, Damage::Remove, false), (22, Damage::Remove, true)]
    {
        let disk = harness.disk.fork(1);
        let (path, position) = locate(&disk, &harness.frames[frame]).expect("intact");
        damage_at(&disk, damage, &path, position);
        let (log, report) = open(&disk, &options()).expect("it opens");
        assert_eq!(
            (log.is_corrupt(), log.awaits_repair(), report.is_suspect),
            (true, !is_suspect, is_suspect),
            "{frame}"
        );
    }
}

/// A missing first segment looked deleted by retention, which failed the load of the producers' state and poisoned the log.
#[test]
fn every_offset_of_a_hole_that_recovery_finds_reads_as_damaged() {
    let harness = filled_log(7, 1);
    let checkpoint = files_with_suffix(&harness.disk, "checkpoint").pop().expect("there is one");
    harness.disk.remove(&checkpoint).expect("it exists");
    for frame in [0, 3, 4, 6] {
        for damage in [Damage::Remove, Damage::Shorten, Damage::Zero] {
            let disk = harness.disk.fork(1);
            let (path, position) = locate(&disk, &harness.frames[frame]).expect("intact");
            damage_at(&disk, damage, &path, position);
            let (log, _) = open(&disk, &options()).expect("it opens");
            let read =
                log.reader().read(harness.frames[frame].header.base_offset, 1, Offset::MAX, Residency::Any);
            assert_matches!(read, Err(ReadError::Corrupt { .. }), "{damage:?} in frame {frame}: {read:?}");
            assert_eq!(log.size_bytes(), harness.log.size_bytes(), "{damage:?} in frame {frame}");
        }
    }
}

#[test]
fn a_manifest_is_restored_from_its_copy_unless_the_log_went_on_without_that() {
    let (manifest, copy) = (Path::new(DIR).join("manifest"), Path::new(DIR).join("manifest.copy"));
    for damage in [Damage::Flip, Damage::Zero, Damage::Shorten, Damage::Remove] {
        let mut harness = filled_log(8, 1);
        harness.is_trimmed = true;
        harness.log.advance_log_start(harness.frames[2].header.base_offset);
        harness.run_all_jobs(SYNC);
        for path in [&manifest, &copy, &manifest] {
            reopen(&mut harness, |harness| damage_at(&harness.disk, damage, path, 30));
            assert_eq!(harness.log.start_offset(), harness.log_start);
            harness.check();
        }
    }
    // An older release leaves the copy as it is.
    let mut harness = filled_log(8, 1);
    let outdated = read_file(&harness.disk, &copy);
    (0..4).for_each(|_| harness.commit_batch(new_batch(2, 400, 1, Timestamp(5))));
    harness.disk.remove(&copy).expect("it exists");
    harness
        .disk
        .open(&copy, OpenMode::CreateNew)
        .and_then(|it| it.write_at(0, &[IoSlice::new(&outdated)]))
        .expect("room");
    damage_at(&harness.disk, Damage::Flip, &manifest, 30);
    assert_matches!(open(&harness.disk, &options()), Err(OpenError::ManifestDamaged { .. }));
}

#[test]
fn a_repair_can_be_interrupted_anywhere() {
    for operations in 0.. {
        let mut harness = filled_log(operations, 1);
        damage_frame(&harness, Damage::Zero, 21, 40);
        damage_frame(&harness, Damage::Remove, 9, 0);
        harness.log.request_checkpoint();
        harness.run_all_jobs(SYNC);
        scrub(&mut harness.log);
        harness.disk.inject(Fault::StopsAfter { operations: operations * 3 });
        repair(&mut harness.log, &harness.frames);
        let was_interrupted = harness.disk.is_stopped();
        harness.disk.crash(&CrashOptions::default());
        harness.disk.heal();
        harness.log = open(&harness.disk, &options()).expect("it opens").0;
        repair_all(&mut harness);
        harness.check();
        assert!(!harness.log.has_damaged_segments() && files_with_suffix(&harness.disk, ".tmp").is_empty());
        if !was_interrupted {
            return assert!(operations > 10, "a repair has many steps");
        }
    }
}

fn any_damage() -> impl Strategy<Value = (Damage, usize, u64)> {
    let kinds = [Damage::Flip, Damage::Zero, Damage::Shorten, Damage::Remove, Damage::Unreadable];
    (proptest::sample::select(kinds.to_vec()), 0..FRAMES, 0..900u64)
}

proptest! {
    #![proptest_config(proptest_cases(300))]

    /// The damage happens to a running log or a closed one, which may also lose the files that are derived from the frames.
    #[test]
    fn any_damage_to_a_log_is_repaired(
        seed: u64,
        damages in proptest::collection::vec(any_damage(), 1..5),
        is_closed: bool,
        lost in proptest::sample::subsequence(vec!["index", "epochs", "manifest"], 0..=3),
    ) {
        let mut harness = filled_log(seed, 1);
        let places = Vec::from_iter(harness.frames.iter().map(|frame| locate(&harness.disk, frame).expect("intact")));
        let apply = |harness: &Harness| {
            let mut used = Vec::new();
            for (damage, frame, byte) in &damages {
                let (path, position) = &places[*frame];
                // Recovery and a roll report an unreadable block as a failed disk.
                let is_old = *frame < FRAMES - 4 && !is_closed;
                let damage = if matches!(damage, Damage::Unreadable) && !is_old { Damage::Flip } else { *damage };
                if !used.contains(&path) {
                    damage_at(&harness.disk, damage, path, position + byte);
                    used.push(path);
                }
            }
            for path in lost.iter().filter(|_| is_closed).flat_map(|suffix| files_with_suffix(&harness.disk, suffix)) {
                harness.disk.remove(&path).expect("listed");
            }
        };
        if is_closed { reopen(&mut harness, apply) } else { apply(&harness) }
        repair_all(&mut harness);
        harness.log.set_high_watermark(harness.log.end_offset());
        harness.commit_batch(new_batch(1, 10, 9, Timestamp(5)));
        check_whole(&harness);
    }
}
