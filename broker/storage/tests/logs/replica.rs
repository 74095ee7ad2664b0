//! A follower's log: byte-for-byte replication, and cuts that survive a stop at any operation.

use std::assert_matches;
use std::path::Path;

use crate::harness::*;
use bytes::Bytes;
use proptest::prelude::*;
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Disk, Fault, SimDisk};
use quire_storage::epochs::EpochCache;
use quire_storage::{AppendErrorKind, AppendFramesErrorKind, JobKind, Log, LogOptions};

/// Frames of a leader in epochs 0, 1, 2 …, one batch each; as many as there are lengths.
pub fn leader_log(lens: &[usize]) -> Harness {
    let mut leader = Harness::new(SimDisk::new(1), small_options());
    for (number, len) in lens.iter().enumerate() {
        leader.epoch = LeaderEpoch(number as u32 / 3);
        leader.append(vec![new_batch(1 + number % 3, *len, number as u8, Timestamp(5))]).expect("room");
    }
    leader.commit();
    leader
}

/// With an odd seed, the follower leaves its larger appends to its syncs.
fn empty_follower(seed: u64) -> Harness {
    let direct_bytes_min = if seed % 2 == 1 { 300 } else { u64::MAX };
    Harness::new(SimDisk::new(seed), LogOptions { direct_bytes_min, ..small_options() })
}

/// Appends frames unchanged, allocating space as needed.
pub fn append_frames(log: &mut Log, frames: &[ModelFrame]) -> Result<(), AppendFramesErrorKind> {
    let mut frames: Vec<Bytes> = frames.iter().map(|frame| frame.bytes.clone().into()).collect();
    if frames.first().is_some_and(|first| log.starts_inside(first)) {
        log.restart_with(frames.remove(0));
        assert!(log.run_jobs(NO_SYNC).is_reset);
    }
    for _ in 0..6 {
        match log.append_frames(frames) {
            Ok(_) => return Ok(()),
            Err(error) if error.kind == AppendErrorKind::NoSpaceYet.into() => frames = error.frames,
            Err(error) => return Err(error.kind),
        }
        let job = log.next_job(NO_SYNC).expect("something makes space");
        let _ = log.complete(job.run());
    }
    panic!("the log makes no progress towards space");
}

fn replicate_frames(follower: &mut Harness, frames: &[ModelFrame]) {
    for frame in frames {
        append_frames(&mut follower.log, std::slice::from_ref(frame)).expect("they continue the log");
        follower.frames.push(frame.clone());
        follower.durable_end = follower.log.durable_end();
    }
}

fn run_truncation(follower: &mut Harness) -> Option<Offset> {
    follower.log.run_jobs(NO_SYNC).cut
}

/// The end of the last frame that ends at `to` or before.
fn frame_boundary(frames: &[ModelFrame], to: Offset) -> Offset {
    let mut ends = frames.iter().map(|frame| frame.header.next_offset());
    ends.rfind(|end| *end <= to).unwrap_or(Offset::ZERO)
}

#[test]
fn a_follower_has_its_leaders_bytes() {
    let leader = leader_log(&[300, 1500, 40, 2500, 700, 900, 100]);
    let mut follower = empty_follower(2);
    replicate_frames(&mut follower, &leader.frames);
    follower.commit();
    assert_eq!(follower.log.chain(), leader.log.chain());
    assert_eq!(follower.log.epochs(), leader.log.epochs());
    follower.check();
    let report = follower.restart(|disk| disk.crash(&CrashOptions::default()));
    assert_eq!(report.corruption, None);
    assert_eq!(follower.log.epochs(), leader.log.epochs());
}

#[test]
fn frames_that_do_not_continue_the_log_are_rejected() {
    let leader = leader_log(&[100, 100, 100, 100]);
    let mut other = Harness::new(SimDisk::new(3), small_options());
    for number in 0..4 {
        other.append(vec![new_batch(1 + number % 3, 100, 0x77, Timestamp(5))]).expect("room");
    }
    let mut follower = empty_follower(2);
    let refusal =
        |log: &mut Log, frames: &[ModelFrame]| append_frames(log, frames).expect_err("it does not fit");
    assert_matches!(
        refusal(&mut follower.log, &leader.frames[1..]),
        AppendFramesErrorKind::Unfitting { what: "another offset than the one that follows", .. }
    );
    replicate_frames(&mut follower, &leader.frames[..1]);
    assert_matches!(
        refusal(&mut follower.log, &other.frames[1..2]),
        AppendFramesErrorKind::Unfitting {
            what: "a chain that does not continue that of the frame before",
            ..
        }
    );
    let mut damaged = leader.frames[1].clone();
    *damaged.bytes.last_mut().expect("not empty") ^= 1;
    assert_matches!(refusal(&mut follower.log, &[damaged]), AppendFramesErrorKind::Frame(_));
    let end = follower.log.end_offset();
    assert_eq!(end, leader.frames[0].header.next_offset(), "nothing of it was appended");
    replicate_frames(&mut follower, &leader.frames[1..]);
}

/// The checkpoint that a lagging follower needs before it appends also hits the full disk. The append must
/// fail, and retention must get to run.
#[test]
fn lagging_follower_gets_disk_full_until_retention_frees_space() {
    let mut leader = leader_log(&[3000, 3000, 3000, 3000, 40]);
    for _ in 0..2 {
        leader.commit_batch(new_batch(1, 40, 9, Timestamp(5)));
    }
    let (old, new) = leader.frames.split_at(5);
    let mut follower = empty_follower(2);
    for frame in old {
        replicate_frames(&mut follower, std::slice::from_ref(frame));
        follower.commit();
    }
    let size = 1 << 40;
    follower.disk.set_capacity(Some(size));
    let used = size - follower.disk.free_bytes(Path::new(DIR)).expect("healthy");
    follower.disk.set_capacity(Some(used));
    for _ in 0..3 {
        let refused = append_frames(&mut follower.log, new).expect_err("it is full");
        assert_eq!(refused, AppendErrorKind::DiskFull.into());
    }
    follower.log.retain(follower.now, None, Some(0));
    let completed = follower.log.run_jobs(NO_SYNC);
    assert!(completed.log_start.is_some(), "the oldest segments went: {completed:?}");
    append_frames(&mut follower.log, new).expect("there is room again");
    assert_eq!(follower.log.end_offset(), leader.log.end_offset());
}

/// Frames from behind arrived while a checkpoint without `is_behind` was being written. After a power loss,
/// recovery would have treated their torn remains as corruption.
#[test]
fn frames_from_behind_wait_while_a_caught_up_checkpoint_is_written() {
    let mut leader = leader_log(&[40]);
    for len in [40, 40, 3000, 3000, 40, 40] {
        leader.commit_batch(new_batch(1, len, 9, Timestamp(5)));
    }
    let pairs: Vec<_> = leader.frames[1..].chunks(2).collect();
    let mut follower = empty_follower(2);
    replicate_frames(&mut follower, &leader.frames[..1]);
    follower.commit();
    // The follower falls behind, records that once, and catches up until another checkpoint is due.
    replicate_frames(&mut follower, pairs[0]);
    replicate_frames(&mut follower, pairs[1]);
    let sync = follower.log.next_job(SYNC).expect("there is something to sync");
    assert_eq!(sync.kind(), JobKind::Sync);
    follower.log.complete(sync.run());
    let checkpoint = next_job(&mut follower.log, NO_SYNC, JobKind::Checkpoint);
    let frames = pairs[2].iter().map(|frame| frame.bytes.clone().into()).collect();
    let refused = follower.log.append_frames(frames).expect_err("it needs a new checkpoint");
    assert_eq!(refused.kind, AppendErrorKind::NoSpaceYet.into());
    follower.log.complete(checkpoint.run());
    replicate_frames(&mut follower, pairs[2]);
    let report = follower.restart(|disk| disk.crash(&CrashOptions::default()));
    assert_eq!(report.corruption, None);
}

/// A replica that had once caught up treated all damage since as a torn write, and was suspect after a crash.
#[test]
fn damage_after_a_catch_up_is_repaired_and_not_cut_off() {
    let mut leader = leader_log(&[40]);
    for _ in 0..4 {
        leader.commit_batch(new_batch(1, 40, 9, Timestamp(5)));
    }
    let options = LogOptions { repairs_holes: true, ..small_options() };
    for is_finished in [false, true] {
        let mut follower = Harness::new(SimDisk::new(2), options.clone());
        replicate_frames(&mut follower, &leader.frames);
        follower.commit();
        if is_finished {
            follower.log.finish_catch_up();
            follower.log.run_jobs(SYNC);
        }
        let disk = follower.disk.fork(1);
        disk.flip_bit(&files_with_suffix(&disk, ".log")[0], leader.frames[0].bytes.len() as u64 + 100, 0);
        let (log, report) = open(&disk, &options).expect("it opens");
        assert_eq!((log.end_offset() == leader.end(), report.is_suspect), (is_finished, !is_finished));
    }
}

proptest! {
    #![proptest_config(proptest_cases(200))]

    /// A truncated log ends with the last whole frame before the cut, takes more, and survives power loss.
    #[test]
    fn truncated_log_is_a_prefix_of_the_original(
        lens in prop::collection::vec(prop_oneof![3 => 0usize..400, 1 => 1000usize..3900], 1..14),
        to in 0u64..30,
        is_synced: bool,
        is_closed: bool,
        seed: u64,
    ) {
        let leader = leader_log(&lens);
        let mut follower = empty_follower(seed);
        replicate_frames(&mut follower, &leader.frames);
        if is_synced {
            follower.commit();
        }
        let to = Offset(to.min(follower.end().0));
        let end = frame_boundary(&leader.frames, to);
        follower.log.truncate(to);
        prop_assert_eq!(
            append_frames(&mut follower.log, &leader.frames[..1]).is_err(), true,
            "nothing is appended before it is cut, and then this is not what follows, unless all is gone"
        );
        let cut_at = run_truncation(&mut follower).or(Some(follower.log.end_offset()));
        prop_assert_eq!(cut_at, Some(end));
        follower.frames.retain(|frame| frame.header.next_offset() <= end);
        prop_assert_eq!(follower.log.end_offset(), end);
        let last_len = leader.frames.last().expect("at least one").bytes.len() as u64;
        if to < leader.end() || last_len >= follower.options.direct_bytes_min {
            follower.durable_end = end;
        }
        prop_assert_eq!(follower.log.durable_end(), follower.durable_end);
        prop_assert!(follower.log.high_watermark() <= end);
        let is_in_log = |start: Offset| start < end;
        prop_assert!(follower.log.epochs().entries().iter().all(|entry| is_in_log(entry.start_offset)));
        follower.check();
        if is_closed {
            let Harness { disk, options, log, .. } = follower;
            log.close().expect("no job is running");
            let (log, report) = open(&disk, &options).expect("closed cleanly");
            prop_assert!(report.was_clean);
            follower = Harness { log, ..Harness::new(SimDisk::new(9), options.clone()) };
            follower.disk = disk;
            follower.frames = leader.frames.iter().filter(|f| f.header.next_offset() <= end).cloned().collect();
            follower.durable_end = end;
            follower.check();
        } else {
            follower.restart(|disk| disk.crash(&CrashOptions::default()));
        }
        let kept = follower.frames.len();
        replicate_frames(&mut follower, &leader.frames[kept..]);
        follower.commit();
        prop_assert_eq!(follower.log.chain(), leader.log.chain());
        follower.restart(|disk| disk.crash(&CrashOptions::default()));
    }
}

#[test]
fn a_stop_at_any_operation_of_a_cut_leaves_the_log_whole_or_cut() {
    let lens = [300, 1500, 40, 2500, 700, 900, 100, 3000];
    for to in [0, 2, 6, 9, 14] {
        for operations in 0.. {
            let leader = leader_log(&lens);
            let mut follower = empty_follower(operations);
            replicate_frames(&mut follower, &leader.frames);
            snapshot_producers(&mut follower);
            follower.commit();
            follower.log.request_checkpoint();
            follower.run_all_jobs(SYNC);
            assert!(follower.log.reader().producers().expect("readable").is_some());
            let end = frame_boundary(&leader.frames, Offset(to));
            follower.log.truncate(Offset(to));
            let job = follower.log.next_job(NO_SYNC).expect("the cut");
            follower.disk.inject(Fault::StopsAfter { operations });
            let done = job.run();
            let went_through = !follower.disk.is_stopped();
            drop(done);
            follower.durable_end = end;
            follower.restart(|disk| disk.crash(&CrashOptions::default()));
            let found = follower.log.end_offset();
            assert!(
                found == end || found == leader.end(),
                "cut to {end} after {operations}: ends at {found}"
            );
            check_derived_files(&follower, &leader);
            if went_through {
                assert!(operations > 3, "a cut does {operations} operations");
                break;
            }
        }
    }
}

#[test]
fn stop_at_any_operation_of_a_reset_leaves_the_log_unchanged_or_empty() {
    let leader = leader_log(&[300, 1500, 40, 2500, 700, 900]);
    for (held, from) in [(0, 0), (0, 3), (2, 4), (6, 2), (6, 0)] {
        let at = leader.frames[from].header.base_offset;
        for operations in 0.. {
            let mut follower = empty_follower(operations);
            replicate_frames(&mut follower, &leader.frames[..held]);
            snapshot_producers(&mut follower);
            follower.commit();
            follower.log.request_checkpoint();
            follower.run_all_jobs(SYNC);
            follower.log.mark_corrupt();
            follower.log.restart_at(at);
            let job = follower.log.next_job(NO_SYNC).expect("the cut");
            follower.disk.inject(Fault::StopsAfter { operations });
            drop(job.run());
            let went_through = !follower.disk.is_stopped();
            follower.disk.crash(&CrashOptions::default());
            let (log, report) = open(&follower.disk, &follower.options).expect("nothing is damaged");
            assert_eq!(report.corruption, None);
            let found = (log.start_offset(), log.end_offset());
            let is_whole = found == (Offset::ZERO, follower.end());
            assert!(is_whole || found == (at, at), "from {at} after {operations}: {found:?}");
            assert!(!went_through || found == (at, at));
            follower.frames.truncate(if is_whole { held } else { 0 });
            follower.log = log;
            check_derived_files(&follower, &leader);
            if went_through {
                break;
            }
        }
    }
}

/// Sets a producer snapshot, as a broker does before a checkpoint. Its content is the chain.
fn snapshot_producers(follower: &mut Harness) {
    let chain = follower.log.chain();
    follower.log.set_producer_snapshot(Bytes::copy_from_slice(&chain.0));
}

/// Checks that the leader epochs and the producer snapshot match the frames in the log.
fn check_derived_files(follower: &Harness, leader: &Harness) {
    let mut epochs = EpochCache::new();
    for frame in &follower.frames {
        epochs.assign(frame.header.leader_epoch, frame.header.base_offset).expect("in order");
    }
    assert_eq!(follower.log.epochs(), &epochs);
    let reader = follower.log.reader();
    let known = reader.producers().expect("readable");
    let covers = known.as_ref().map_or(Offset::ZERO, |known| known.covers);
    assert!(covers <= follower.log.end_offset(), "never newer than the log");
    let covered = leader.frames.iter().rfind(|frame| frame.header.next_offset() <= covers);
    if let (Some(known), Some(frame)) = (known, covered) {
        assert_eq!(known.bytes, frame.header.chain.0.as_slice(), "of this history");
    }
    let rest: Result<Vec<_>, _> = reader.frames_since(covers).collect();
    let rest: Vec<_> = rest.expect("intact").into_iter().map(|(header, _)| header).collect();
    let expected = follower.frames.iter().map(|frame| frame.header);
    assert_eq!(rest, expected.filter(|header| header.base_offset >= covers).collect::<Vec<_>>());
}

#[test]
fn reset_log_accepts_frames_from_its_new_start() {
    let leader = leader_log(&[300, 1500, 40, 2500, 700, 900]);
    for (held, from) in [(0, 0), (0, 3), (2, 4), (6, 2), (6, 0)] {
        let mut follower = empty_follower(7);
        replicate_frames(&mut follower, &leader.frames[..held]);
        follower.run_all_jobs(SYNC);
        let at = leader.frames[from].header.base_offset;
        follower.log.restart_at(at);
        assert_eq!(run_truncation(&mut follower), Some(at));
        follower.frames.clear();
        (follower.durable_end, follower.log_start) = (at, at);
        follower.check();
        // Once empty, and once with frames.
        for _ in 0..2 {
            follower.restart(|disk| disk.crash(&CrashOptions::default()));
            assert_eq!((follower.log.start_offset(), follower.log.high_watermark()), (at, at));
            if follower.frames.is_empty() {
                replicate_frames(&mut follower, &leader.frames[from..]);
                follower.run_all_jobs(SYNC);
            }
        }
        assert_eq!(follower.log.chain(), leader.log.chain(), "{held} frames held, from frame {from}");
    }
}

#[derive(Debug, Clone)]
enum Step {
    /// The leader appends a batch, possibly in a new leader epoch.
    Lead {
        bytes: usize,
        is_new_epoch: bool,
    },
    /// The follower replicates at most this many frames.
    Follow {
        frames: usize,
    },
    /// The follower briefly leads in isolation, and appends a record that is never replicated.
    Diverge {
        bytes: usize,
    },
    /// The follower takes a producer snapshot and syncs.
    Commit,
    Checkpoint,
    Crash,
    Close,
    /// The leader deletes this percentage of its log, and the follower does the same.
    Trim {
        percent: u64,
    },
}

fn any_steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0usize..1500, prop::bool::weighted(0.2))
            .prop_map(|(bytes, is_new_epoch)| Step::Lead { bytes, is_new_epoch }),
        5 => (1usize..6).prop_map(|frames| Step::Follow { frames }),
        3 => (0usize..1500).prop_map(|bytes| Step::Diverge { bytes }),
        3 => Just(Step::Commit),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::Crash),
        1 => Just(Step::Close),
        1 => (0u64..100).prop_map(|percent| Step::Trim { percent }),
    ];
    prop::collection::vec(step, 1..60)
}

/// Truncates the follower where it diverges from the leader, or resets it if they have nothing in common.
fn truncate_to_leader(follower: &mut Harness, leader: &Harness) {
    let same = follower.frames.iter().zip(leader.frames.iter().skip_while(|frame| {
        follower.frames.first().is_some_and(|first| frame.header.base_offset < first.header.base_offset)
    }));
    let same =
        same.take_while(|(mine, theirs)| mine == theirs).map(|(mine, _)| mine.header.next_offset()).last();
    if follower.end() < leader.log_start || (same.is_none() && follower.end() > follower.log_start) {
        follower.log.restart_at(leader.log_start);
        assert_eq!(run_truncation(follower), Some(leader.log_start));
        follower.frames.clear();
        (follower.durable_end, follower.log_start) = (leader.log_start, leader.log_start);
        return;
    }
    let to = same.unwrap_or(follower.log_start);
    follower.log.truncate(to);
    assert_eq!(run_truncation(follower), Some(to));
    follower.frames.retain(|frame| frame.header.next_offset() <= to);
    follower.durable_end = follower.log.durable_end();
    assert!(follower.durable_end <= to);
}

fn run_step(follower: &mut Harness, leader: &mut Harness, step: &Step, tag: u8) {
    match step {
        Step::Lead { bytes, is_new_epoch } => {
            leader.epoch.0 += u32::from(*is_new_epoch);
            leader.commit_batch(new_batch(1 + tag as usize % 3, *bytes, tag, Timestamp(5)));
        }
        Step::Follow { frames } => {
            truncate_to_leader(follower, leader);
            let end = follower.end();
            let missing = leader.frames.iter().filter(|frame| frame.header.next_offset() > end).take(*frames);
            let missing: Vec<_> = missing.cloned().collect();
            replicate_frames(follower, &missing);
        }
        Step::Diverge { bytes } => {
            // An epoch has only one leader, so the next leader gets a later one.
            leader.epoch.0 += 2;
            follower.epoch = LeaderEpoch(leader.epoch.0 - 1);
            follower.append(vec![new_batch(1, *bytes, !tag, Timestamp(6))]).expect("room");
        }
        Step::Commit => {
            snapshot_producers(follower);
            follower.run_all_jobs(SYNC);
        }
        Step::Checkpoint => {
            follower.log.request_checkpoint();
            follower.run_all_jobs(NO_SYNC);
        }
        Step::Crash => {
            let report = follower.restart(|disk| disk.crash(&CrashOptions::default()));
            assert!(!report.suspicion.has_lost_writes && !report.suspicion.is_damaged, "{report:?}");
        }
        Step::Close => {
            snapshot_producers(follower);
            let before = follower.log.suspicion();
            let (fresh, _) = open(&SimDisk::new(0), &follower.options).expect("an empty disk");
            std::mem::replace(&mut follower.log, fresh).close().expect("no job is running");
            follower.durable_end = follower.end();
            let report = follower.restart(|_| {});
            assert!(report.was_clean && report.suspicion == before);
        }
        Step::Trim { percent } => {
            let to = Offset(leader.end().0 * percent / 100);
            if to <= leader.log_start {
                return;
            }
            (leader.is_trimmed, follower.is_trimmed) = (true, true);
            leader.log.advance_log_start(to);
            leader.run_all_jobs(SYNC);
            if to <= follower.log.high_watermark() {
                follower.log.advance_log_start(to);
                follower.run_all_jobs(SYNC);
            }
        }
    }
}

proptest! {
    #![proptest_config(proptest_cases(300))]

    /// After any divergence, cuts and stops, a follower that has caught up has its leader's bytes, chain and
    /// leader epochs, and no derived state of another history.
    #[test]
    fn caught_up_follower_equals_its_leader(seed: u64, steps in any_steps()) {
        let (mut leader, mut follower) = (leader_log(&[100]), empty_follower(seed));
        for (tag, each) in steps.iter().enumerate() {
            run_step(&mut follower, &mut leader, each, tag as u8);
            follower.check();
            if let Some(known) = follower.log.reader().producers().expect("readable") {
                let frames = &mut follower.frames.iter();
                let last = frames.rfind(|frame| frame.header.next_offset() == known.covers);
                if let Some(last) = last {
                    prop_assert_eq!(known.bytes, last.header.chain.0.as_slice(), "of this history");
                }
            }
        }
        run_step(&mut follower, &mut leader, &Step::Follow { frames: usize::MAX }, 0);
        prop_assert_eq!(follower.log.chain(), leader.log.chain());
        let start = leader.log_start.max(follower.log_start);
        let of = |harness: &Harness| read_all(&harness.log.reader(), start, harness.end()).expect("intact");
        prop_assert_eq!(of(&follower), of(&leader));
        let (mine, theirs) = (follower.log.epochs(), leader.log.epochs());
        let all = start.0..leader.end().0;
        prop_assert!(all.clone().all(|at| mine.epoch_at(Offset(at)) == theirs.epoch_at(Offset(at))));
        follower.restart(|disk| disk.crash(&CrashOptions::default()));
    }
}

#[test]
fn reset_clears_corruption() {
    let leader = leader_log(&[300, 1500, 40]);
    let mut follower = empty_follower(7);
    replicate_frames(&mut follower, &leader.frames);
    follower.commit();
    follower.log.mark_corrupt();
    let job = follower.log.next_job(SYNC).expect("the damage is noted");
    assert_eq!(job.kind(), JobKind::UpdateSuspicion);
    let _ = follower.log.complete(job.run());
    assert!(follower.log.next_job(SYNC).is_none(), "nothing more is done to what is damaged");
    follower.log.restart_at(Offset::ZERO);
    assert_eq!(run_truncation(&mut follower), Some(Offset::ZERO));
    assert!(!follower.log.is_corrupt());
    replicate_frames(&mut follower, &leader.frames);
}

#[test]
fn a_log_start_moves_without_a_segment_to_delete() {
    let leader = leader_log(&[100, 100, 100]);
    let mut follower = empty_follower(7);
    replicate_frames(&mut follower, &leader.frames);
    follower.commit();
    let start = leader.frames[1].header.base_offset;
    follower.log.advance_log_start(start);
    let completed = follower.log.run_jobs(NO_SYNC);
    assert_eq!(completed.log_start, Some(start));
    follower.disk.crash(&CrashOptions::default());
    let (log, _) = open(&follower.disk, &follower.options).expect("nothing is damaged");
    assert_eq!(log.start_offset(), start);
}

/// Damage was found while a cut waited for a running sync. The log ran no more jobs, and the follower waited
/// for the cut until the broker restarted.
#[test]
fn pending_truncation_completes_although_damage_is_found() {
    let leader = leader_log(&[100, 200, 300]);
    let mut follower = empty_follower(2);
    replicate_frames(&mut follower, &leader.frames);
    let sync = next_job(&mut follower.log, SYNC, JobKind::Sync);
    follower.log.truncate(leader.frames[1].header.next_offset());
    assert!(follower.log.next_job(SYNC).is_none(), "the cut waits for the sync");
    follower.log.mark_corrupt();
    let _ = follower.log.complete(sync.run());
    let mut cut = None;
    while let Some(job) = follower.log.next_job(SYNC) {
        cut = cut.or(follower.log.complete(job.run()).cut);
    }
    assert_eq!(cut, Some(leader.frames[1].header.next_offset()));
}
