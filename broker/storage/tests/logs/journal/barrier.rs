//! Many logs share the syncs of their first write and of their close, and need none at a clean start.

use quire_storage::JobKind;
use quire_storage::disk::Fault;

use super::*;
use crate::harness::scaled_rounds;

const RING_BYTES: u64 = 1024 * 1024;

fn options(repairs_holes: bool) -> LogOptions {
    LogOptions { repairs_holes, ..LogOptions::default() }
}

fn syncs(disk: &SimDisk) -> u64 {
    disk.counters().syncs + disk.counters().dir_syncs
}

fn has_file(disk: &SimDisk, number: usize, name: &str) -> bool {
    disk.list(&dir(number)).expect("the directory").iter().any(|other| other.starts_with(name))
}

impl Broker {
    fn start_leading(&mut self, epoch: u32) {
        self.logs.iter_mut().for_each(|log| log.start_epoch(LeaderEpoch(epoch)));
        self.sync();
    }

    /// Creates the first segment of every log, with one barrier.
    fn roll_together(&mut self) {
        let roll = |log: &mut Log| {
            let context = context(log, log.leader_epoch(), Timestamp(5));
            log.append(vec![new_batch(1, 10, 1, Timestamp(5))], context)
                .expect_err("there is no segment yet");
            log.next_job(NO_SYNC).filter(Job::can_share_barrier).expect("the first roll")
        };
        let jobs = self.logs.iter_mut().map(roll).collect();
        let results = Job::run_with_barrier(jobs).expect("the simulated disk has a barrier");
        self.logs.iter_mut().zip(results).for_each(|(log, done)| drop(log.complete(done)));
    }

    /// Appends a record to every log that accepts one, and returns the durable ends.
    fn write_to_all(&mut self) -> Vec<Offset> {
        for log in &mut self.logs {
            let context = context(log, log.leader_epoch(), Timestamp(5));
            drop(log.append(vec![new_batch(1, 10, 1, Timestamp(5))], context));
            log.set_producer_snapshot(bytes::Bytes::from_static(b"producers"));
        }
        self.sync();
        self.logs.iter().map(Log::durable_end).collect()
    }

    /// Returns for each log whether it was closed cleanly.
    fn close_together(&mut self) -> Vec<bool> {
        match Log::close_with_barrier(std::mem::take(&mut self.logs)) {
            Ok(results) => results.iter().map(Result::is_ok).collect(),
            Err(logs) => vec![false; logs.len()],
        }
    }
}

#[test]
fn many_logs_have_few_syncs_of_their_own() {
    const LOGS: usize = 40;
    for repairs_holes in [false, true] {
        let disk = new_disk(1);
        let mut broker = Broker::start(&disk, LOGS, RING_BYTES, &options(repairs_holes)).expect("a new disk");
        let created = syncs(&disk);
        broker.start_leading(1);
        broker.roll_together();
        assert_eq!(syncs(&disk) - created, 3, "the new files, the manifests, and the markers");
        assert_eq!(broker.write_to_all(), [Offset(1); LOGS]);
        let written = syncs(&disk);
        assert!(written - created < 10, "only the journal adds syncs: {}", written - created);
        assert!((0..LOGS).all(|number| has_file(&disk, number, "manifest.copy") == repairs_holes));

        assert_eq!(broker.close_together(), [true; LOGS]);
        assert_eq!(syncs(&disk) - written, LOGS as u64 + 5, "each segment, and five barriers");
        disk.crash(&LOSE_EVERYTHING);

        let closed = syncs(&disk);
        let mut broker =
            Broker::start(&disk, LOGS, RING_BYTES, &options(repairs_holes)).expect("it was closed");
        assert!(broker.reports.iter().all(|report| report.was_clean && report.rebuilt.is_empty()));
        // A follower finds nothing to truncate, and is elected later.
        broker.logs[..LOGS / 2].iter_mut().for_each(|log| log.truncate(Offset(1)));
        broker.sync();
        broker.start_leading(2);
        let started = syncs(&disk);
        assert!(started - closed < 10, "only the journal syncs: {}", started - closed);
        assert!((0..LOGS).all(|number| has_file(&disk, number, "clean")));

        assert_eq!(broker.close_together(), [true; LOGS]);
        assert_eq!(syncs(&disk) - started, LOGS as u64 + 5, "each clean marker's removal, and five barriers");
    }
}

#[test]
fn logs_that_share_a_barrier_survive_a_stop_at_any_operation() {
    const LOGS: usize = 3;
    let (mut unwritten, mut recovered, mut clean) = (0, 0, 0);
    for operations in 0.. {
        let disk = new_disk(operations);
        let mut broker = Broker::start(&disk, LOGS, 128 * 1024, &options(true)).expect("a new disk");
        broker.start_leading(1);
        disk.inject(Fault::StopsAfter { operations });
        broker.roll_together();
        let acknowledged = broker.write_to_all();
        let closed = broker.close_together();

        for seed in 0..u64::from(scaled_rounds(100)) {
            let disk = disk.fork(seed);
            disk.crash(&CrashOptions::default());
            let context = format!("after {operations} operations, seed {seed}");
            for number in 0..LOGS {
                let has = |name| disk.list(&dir(number)).expect("there").iter().any(|other| other == name);
                assert!(has("manifest") || has_file(&disk, number, "unwritten"), "{context}");
                assert!(!has("checkpoint") || has("epochs") && has("producers"), "{context}");
                assert!(!has("clean") || has("checkpoint"), "{context}");
            }
            let broker = Broker::start(&disk, LOGS, 128 * 1024, &options(true)).expect(&context);
            for (number, report) in broker.reports.iter().enumerate() {
                assert!(report.corruption.is_none() && !report.is_suspect, "{context}: {report:?}");
                assert!(broker.ends()[number] >= acknowledged[number], "{context}");
                assert_eq!(broker.frames(number).expect(&context).len() as u64, broker.ends()[number].0);
                assert!(
                    report.was_clean && report.rebuilt.is_empty() || !closed[number],
                    "{context}: {report:?}"
                );
                match (has_file(&disk, number, "unwritten"), report.was_clean) {
                    (true, _) => unwritten += 1,
                    (false, false) => recovered += 1,
                    (false, true) => clean += 1,
                }
            }
        }
        if !disk.is_stopped() {
            assert_eq!(closed, [true; LOGS]);
            assert!(unwritten > 0 && recovered > 0 && clean > 0, "{unwritten} {recovered} {clean}");
            return;
        }
    }
}

#[test]
fn logs_start_again_alone_if_the_barrier_fails_before_any_change() {
    let disk = new_disk(2);
    let mut broker = Broker::start(&disk, 3, RING_BYTES, &options(true)).expect("a new disk");
    let unrelated = Path::new(DATA_DIR).join("unrelated");
    drop(disk.open(&unrelated, quire_storage::disk::OpenMode::CreateNew).expect("a new file"));
    disk.inject(Fault::WriteBackFails { path: unrelated });
    broker.roll_together();
    assert_eq!(broker.write_to_all(), [Offset(1); 3]);

    // The three segments come first.
    disk.inject(Fault::SyncFails { nth: 4 });
    assert_eq!(broker.close_together(), [true; 3]);
    disk.crash(&LOSE_EVERYTHING);
    let broker = Broker::start(&disk, 3, RING_BYTES, &options(true)).expect("it was closed");
    assert!(broker.reports.iter().all(|report| report.was_clean && report.rebuilt.is_empty()));
    assert_eq!(broker.ends(), [Offset(1); 3]);
}

#[test]
fn a_barrier_that_fails_after_a_change_poisons_its_logs() {
    for nth in [2, 3] {
        let disk = new_disk(nth);
        let mut broker = Broker::start(&disk, 3, RING_BYTES, &options(false)).expect("a new disk");
        disk.inject(Fault::SyncFails { nth });
        broker.roll_together();
        assert!(broker.logs.iter().all(Log::is_poisoned));
    }
}

#[test]
fn a_log_that_fails_leaves_the_others_of_its_group_alone() {
    let disk = new_disk(3);
    let mut broker = Broker::start(&disk, 3, RING_BYTES, &options(false)).expect("a new disk");
    disk.inject(Fault::WriteFindsNoSpace { nth: 2 });
    broker.roll_together();
    assert_eq!([0, 1, 2].map(|number| has_file(&disk, number, "manifest")), [true, false, true]);
    assert!(!broker.logs.iter().any(Log::is_poisoned));

    broker.logs[0].mark_corrupt();
    assert_eq!(broker.close_together(), [false, true, true]);
    assert_eq!([0, 1, 2].map(|number| has_file(&disk, number, "clean")), [false, false, true]);
}

#[test]
fn a_clean_log_writes_a_checkpoint_if_it_opens_with_another_sync_setting() {
    let disk = new_disk(4);
    let mut broker = Broker::start(&disk, 1, RING_BYTES, &options(false)).expect("a new disk");
    broker.roll_together();
    broker.write_to_all();
    assert_eq!(broker.close_together(), [true]);
    disk.kill();
    let unsynced = LogOptions { is_synced: false, ..options(false) };
    let mut broker = Broker::start(&disk, 1, RING_BYTES, &unsynced).expect("it was closed");
    assert_eq!(broker.logs[0].next_job(NO_SYNC).map(|job| job.kind()), Some(JobKind::Checkpoint));
}
