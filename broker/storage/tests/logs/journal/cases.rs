//! The journal's syncs, and its behaviour when it is full, fails, is damaged or is copied.

use quire_storage::disk::{Fault, OpenMode, Operation};
use quire_storage::{WriteBack, inspect};

use super::*;

const CAPACITY: u64 = 512 * 1024;

pub(super) fn start(disk: &SimDisk, logs: usize) -> Broker {
    Broker::start(disk, logs, CAPACITY, &LogOptions::default()).expect("it opens")
}

/// Starts a broker whose logs each have one record in a synced segment.
pub(super) fn started(logs: usize) -> Broker {
    let mut broker = start(&new_disk(1), logs);
    for number in 0..logs {
        broker.append(number, 100, 1).expect("room");
        broker.sync();
        broker.logs[number].request_checkpoint();
        broker.sync();
    }
    broker
}

pub(super) fn commit(broker: &mut Broker, number: usize, len: usize) {
    broker.append(number, len, 7).expect("room");
    broker.sync();
    assert_eq!(broker.logs[number].durable_end(), broker.logs[number].end_offset());
}

/// Returns the files that were synced since the last call.
fn synced_files(disk: &SimDisk) -> Vec<PathBuf> {
    let synced = disk.take_trace().into_iter().filter_map(|event| match event.operation {
        Operation::Sync(path) => Some(path),
        _ => None,
    });
    synced.collect()
}

pub(super) fn segment(number: usize) -> PathBuf {
    dir(number).join("00000000000000000000-00000000.log")
}

pub(super) fn copy_file(from: &SimDisk, to: &SimDisk, path: &Path) {
    let source = from.open(path, OpenMode::Read).expect("it exists");
    let mut bytes = vec![0; source.len().expect("it exists") as usize];
    source.read_exact_at(0, &mut bytes).expect("it is readable");
    let copy = to.open(path, OpenMode::ReadWrite).expect("it exists");
    copy.write_at(0, &[io::IoSlice::new(&bytes)]).expect("room");
}

pub(super) fn after_power_loss(broker: &Broker) -> Broker {
    broker.disk.crash(&LOSE_EVERYTHING);
    start(&broker.disk, broker.logs.len())
}

#[test]
fn one_sync_makes_the_appends_of_all_logs_durable() {
    let mut broker = started(30);
    synced_files(&broker.disk);
    (0..30).for_each(|number| drop(broker.append(number, 100, 2)));
    broker.sync();
    assert_eq!(synced_files(&broker.disk), Vec::from_iter(ring_file(&broker.disk)));
    let recovered = after_power_loss(&broker);
    assert_eq!(recovered.ends(), [Offset(2); 30]);
    assert!(recovered.reports.iter().all(|report| !report.is_suspect && report.torn_tail.is_none()));
}

#[test]
fn the_journal_takes_no_frame_whose_write_has_failed() {
    let mut broker = started(1);
    broker.append(0, 100, 2).expect("room");
    broker.disk.inject(Fault::WriteFindsNoSpace { nth: 1 });
    assert!(broker.append(0, 100, 3).is_none());
    broker.append(0, 100, 4).expect("room");
    let job = broker.logs[0].next_job(SYNC).expect("a sync is due");
    assert!(job.uses_journal());
    broker.logs[0].complete(job.run());

    let frames = broker.frames(0).expect("they are intact");
    assert_eq!((frames.len(), after_power_loss(&broker).frames(0)), (3, Ok(frames)));
}

/// Starts logs of `sync=interval` that have each synced two records.
fn started_with_interval(logs: usize) -> Broker {
    let options = LogOptions { is_synced: false, ..LogOptions::default() };
    let mut broker = Broker::start(&new_disk(1), logs, CAPACITY, &options).expect("it opens");
    for _ in 0..2 {
        (0..logs).for_each(|number| drop(broker.append(number, 100, 1)));
        broker.sync();
    }
    broker
}

#[test]
fn logs_with_a_sync_interval_share_one_sync_too() {
    let mut broker = started_with_interval(30);
    synced_files(&broker.disk);
    (0..30).for_each(|number| drop(broker.append(number, 100, 2)));
    broker.sync();
    assert_eq!(synced_files(&broker.disk), Vec::from_iter(ring_file(&broker.disk)));
    assert_eq!(after_power_loss(&broker).ends(), [Offset(3); 30]);
}

#[test]
fn an_interval_sync_that_the_journal_refuses_goes_to_the_segment_unprompted() {
    let mut broker = started_with_interval(5);
    // The ring has no room for the last of these appends.
    (0..5).for_each(|number| drop(broker.append(number, 100_000, 2)));
    let mut jobs = Vec::new();
    for log in &mut broker.logs {
        log.run_jobs(NO_SYNC);
        jobs.push(log.next_job(SYNC).expect("a sync is due"));
    }
    for (log, done) in broker.logs.iter_mut().zip(Job::run_together(jobs)) {
        log.complete(done);
    }
    assert_eq!(broker.logs[4].durable_end(), Offset(2));

    broker.logs[4].run_jobs(NO_SYNC);
    assert_eq!(broker.logs[4].durable_end(), Offset(3));
}

#[test]
fn an_interval_log_leaves_the_journal_before_its_backlog_needs_a_sync_in_pieces() {
    let mut broker = started_with_interval(1);
    broker.append(0, 100_000, 2).expect("room");
    broker.logs[0].run_jobs(NO_SYNC);
    assert!(broker.logs[0].journal_deadline().is_some());

    broker.append(0, 100_000, 2).expect("room");
    broker.logs[0].run_jobs(NO_SYNC);
    assert_eq!(broker.logs[0].journal_deadline(), None);
}

#[test]
fn a_large_append_is_written_once() {
    let mut broker = Broker::start(&new_disk(1), 1, 1 << 20, &LogOptions::default()).expect("it opens");
    commit(&mut broker, 0, 200_000);
    assert_eq!(ring_file(&broker.disk), None);
}

#[test]
fn an_idle_log_syncs_its_segment_before_the_ring_wraps() {
    let mut broker = started(2);
    commit(&mut broker, 0, 100);
    synced_files(&broker.disk);
    (0..300).for_each(|_| commit(&mut broker, 1, 100));
    let synced = synced_files(&broker.disk);
    let count = |number| synced.iter().filter(|path| **path == segment(number)).count();
    assert_eq!(count(0), 1);
    assert!((2..10).contains(&count(1)), "the busy log syncs once or twice a lap: {}", count(1));
    assert_eq!(after_power_loss(&broker).ends(), [Offset(2), Offset(301)]);
}

#[test]
fn a_full_ring_drops_nothing_and_is_used_again_after_a_write_back() {
    let mut broker = started(2);
    commit(&mut broker, 1, 100);
    broker.logs.pop();
    (0..200).for_each(|_| commit(&mut broker, 0, 100));
    assert_eq!(broker.logs[0].journal_deadline(), None, "the closed log holds the ring");
    let copy = broker.disk.fork(2);
    copy.crash(&LOSE_EVERYTHING);
    assert_eq!(start(&copy, 2).ends(), [Offset(201), Offset(2)]);

    broker.journal.maintain().into_iter().for_each(WriteBack::run);
    (0..2).for_each(|_| commit(&mut broker, 0, 100));
    assert!(broker.logs[0].journal_deadline().is_some());
    broker.disk.crash(&LOSE_EVERYTHING);
    assert_eq!(start(&broker.disk, 2).ends(), [Offset(203), Offset(2)]);
}

#[test]
fn a_failed_ring_costs_no_append_and_is_replaced() {
    for fault in
        [Fault::SyncFails { nth: 1 }, Fault::WriteFails { nth: 1 }, Fault::WriteFindsNoSpace { nth: 1 }]
    {
        let mut broker = started(2);
        commit(&mut broker, 0, 100);
        let failed = ring_file(&broker.disk);
        broker.append(1, 100, 2).expect("room");
        broker.disk.inject(fault);
        broker.sync();
        broker.sync();
        assert!(
            broker.logs.iter().all(|log| log.durable_end() == Offset(2) && log.journal_deadline().is_none())
        );
        assert!(broker.journal.maintain().is_empty());
        commit(&mut broker, 0, 100);
        assert!(broker.logs[0].journal_deadline().is_some() && ring_file(&broker.disk) != failed);
        assert_eq!(after_power_loss(&broker).ends(), [Offset(3), Offset(2)]);
    }
}

#[test]
fn a_failed_sync_of_a_segment_loses_no_acknowledged_record() {
    for seed in 0..10 {
        let mut broker = start(&new_disk(seed), 1);
        (0..5).for_each(|_| commit(&mut broker, 0, 1000));
        broker.logs[0].request_checkpoint();
        broker.disk.inject(Fault::SyncFails { nth: 1 });
        broker.sync();
        broker.disk.drop_caches();
        assert!(broker.logs.remove(0).close().is_err());
        assert!(!broker.journal.close().expect("a healthy disk"), "the ring has the only copy");
        broker.disk.kill();
        let recovered = start(&broker.disk, 1);
        assert_eq!(recovered.ends(), [Offset(5)]);
        assert_eq!(after_power_loss(&recovered).frames(0).map(|frames| frames.len()), Ok(5));
    }
}

#[test]
fn a_clean_stop_leaves_no_ring() {
    let mut broker = started(2);
    (0..2).for_each(|number| commit(&mut broker, number, 100));
    broker.logs.remove(0).close().expect("a healthy disk");
    broker.logs.clear();
    assert!(broker.journal.close().expect("a healthy disk"));
    broker.disk.crash(&LOSE_EVERYTHING);
    assert_eq!(ring_file(&broker.disk), None);
    assert_eq!(start(&broker.disk, 2).ends(), [Offset(2); 2]);
}

#[test]
fn a_journal_that_is_turned_off_still_replays_its_ring() {
    let mut broker = started(1);
    commit(&mut broker, 0, 100);
    broker.disk.crash(&LOSE_EVERYTHING);
    let mut broker = Broker::start(&broker.disk, 1, 0, &LogOptions::default()).expect("it opens");
    commit(&mut broker, 0, 100);
    assert_eq!((broker.ends(), broker.logs[0].journal_deadline()), (vec![Offset(3)], None));
}

/// Until the marker covers it, damage to the last commit looks like a torn write, as it does at the end of a segment.
#[test]
fn a_log_that_loses_records_to_damage_before_the_last_commit_is_suspect() {
    let mut broker = started(3);
    let first = broker.journal.position();
    [0, 1, 0, 1].into_iter().for_each(|number| commit(&mut broker, number, 100));
    let last = broker.journal.position();
    commit(&mut broker, 2, 100);
    let ring = ring_file(&broker.disk).expect("it was written");
    let mut losses = 0;
    for position in (first..last).step_by(23).filter(|position| position % 4096 < 512) {
        let disk = broker.disk.fork(position);
        disk.crash(&LOSE_EVERYTHING);
        match position % 2 {
            0 => disk.flip_bit(&ring, position, 0),
            _ => disk.inject(Fault::ReadFails { path: ring.clone(), range: position..position + 1 }),
        }
        // The evidence outlives the ring.
        start(&disk, 3);
        disk.kill();
        let recovered = start(&disk, 3);
        for number in 0..3 {
            let frames = recovered.frames(number).expect("nothing damaged is replayed");
            let has_lost = (frames.len() as u64) < broker.ends()[number].0;
            assert!(!has_lost || recovered.reports[number].is_suspect, "byte {position}, log {number}");
            losses += u32::from(has_lost);
        }
        assert!(position % 2 == 1 || !recovered.reports[2].is_suspect, "its entries all follow the damage");
    }
    assert!(losses > 20, "{losses}");
}

/// Zeros across the start of an entry look like an older copy of the segment. That made a log suspect although it only had a hole, and left
/// its partition offline if it was the last in-sync replica (simulator seed 0x27a53eb76).
#[test]
fn a_log_with_a_left_out_entry_is_suspect_only_if_it_lacks_its_end() {
    let options = LogOptions { repairs_holes: true, ..LogOptions::default() };
    for (is_checkpointed, zeroed_frames, end) in [(true, 2, 5), (false, 2, 5), (false, 5, 1)] {
        let mut broker = started(1);
        (0..4).for_each(|_| commit(&mut broker, 0, 100));
        if is_checkpointed {
            broker.logs[0].request_checkpoint();
            broker.sync();
        }
        let frames = read_all(&broker.logs[0].reader(), Offset(0), Offset(5)).expect("it is intact");
        let zeros = vec![0; frames.len() / 5 * zeroed_frames];

        broker.disk.kill();
        let file = broker.disk.open(&segment(0), OpenMode::ReadWrite).expect("it exists");
        file.write_at(0, &[io::IoSlice::new(&zeros)]).expect("room");

        // The second start no longer has the entries.
        for _ in 0..2 {
            let recovered = Broker::start(&broker.disk, 1, CAPACITY, &options).expect("it opens");
            let report = &recovered.reports[0];
            assert_eq!((recovered.ends(), report.is_suspect), (vec![Offset(end)], end < 5), "{report:?}");
            broker.disk.kill();
        }
    }
}

#[test]
fn a_log_that_lacks_its_end_opens_on_a_full_disk_and_stays_suspect() {
    let options = LogOptions { repairs_holes: true, ..LogOptions::default() };
    let mut broker = started(1);
    (0..4).for_each(|_| commit(&mut broker, 0, 100));
    let frames = read_all(&broker.logs[0].reader(), Offset(0), Offset(5)).expect("it is intact");
    broker.disk.kill();
    let file = broker.disk.open(&segment(0), OpenMode::ReadWrite).expect("it exists");
    file.write_at(0, &[io::IoSlice::new(&vec![0; frames.len()])]).expect("room");

    for capacity in [Some(0), None, None] {
        broker.disk.set_capacity(capacity);
        let recovered = Broker::start(&broker.disk, 1, CAPACITY, &options).expect("it opens");
        assert!(recovered.reports[0].is_suspect, "{capacity:?}: {:?}", recovered.reports[0]);
        broker.disk.kill();
    }
}

/// `tar` copies each file at another moment.
#[test]
fn a_backup_opens_whether_its_ring_is_older_or_newer_than_its_segments() {
    let mut broker = started(1);
    commit(&mut broker, 0, 100);
    let older = broker.disk.fork(2);
    commit(&mut broker, 0, 100);
    broker.logs[0].request_checkpoint();
    broker.sync();
    commit(&mut broker, 0, 100);
    let ring = ring_file(&broker.disk).expect("it was written");
    for (segments, ring_source, end) in [(&older, &broker.disk, 2), (&broker.disk, &older, 4)] {
        let backup = segments.fork(3);
        copy_file(ring_source, &backup, &ring);
        let mut restored = start(&backup, 1);
        assert_eq!((restored.ends(), &restored.reports[0].corruption), (vec![Offset(end)], &None));
        commit(&mut restored, 0, 100);
        assert_eq!(after_power_loss(&restored).ends(), [Offset(end + 1)], "the left-out entry stays out");
    }
}

#[test]
fn a_void_entry_that_could_not_be_written_is_written_by_the_next_open() {
    let mut broker = started(2);
    commit(&mut broker, 1, 100);
    let before = broker.disk.fork(2);
    (0..2).for_each(|_| commit(&mut broker, 0, 100));
    let ring = ring_file(&broker.disk).expect("it was written");
    broker.logs[0].request_checkpoint();
    broker.sync();
    commit(&mut broker, 0, 100);
    copy_file(&broker.disk, &before, &ring);
    for nth in 1..40 {
        let disk = before.fork(nth);
        let mut restored = start(&disk, 0);
        disk.inject(Fault::WriteFails { nth });
        let failed = restored.open(0).err().map(|error| error.to_string());
        disk.heal();
        if failed.is_some_and(|error| error.contains("journal")) {
            assert!(
                restored.open(0).is_err(),
                "the ring still has the entry, and the other log needs the ring"
            );
            restored.open(1).expect("it opens");
            restored.logs.push(restored.open(0).expect("no log needs the ring").0);
            assert_eq!(ring_file(&disk), None);
            return;
        }
    }
    panic!("no write is the void entry");
}

#[test]
fn a_view_shows_the_journals_records_and_changes_nothing() {
    let mut broker = started(1);
    commit(&mut broker, 0, 100);
    broker.disk.crash(&LOSE_EVERYTHING);
    let writes = broker.disk.counters().writes;
    let view = Journal::view(Arc::new(broker.disk.clone()), Path::new(DATA_DIR), |_| Some(dir(0)))
        .expect("it is readable");
    let batches = |disk: &dyn Disk| {
        let mut batches = 0;
        inspect::each_batch(disk, &dir(0), partition(0), |_| batches += 1).expect("it is readable");
        batches
    };
    assert_eq!((batches(&broker.disk), batches(&*view.disk), view.is_damaged), (1, 2, false));
    assert_eq!(broker.disk.counters().writes, writes);
}
