//! A shard whose logs use the broker's journal.

use std::assert_matches;
use std::path::Path;

use quire_protocol::topic_config::Sync;
use quire_storage::disk::{CrashOptions, Survival};
use quire_storage::{Journal, JournalOptions, ReadError};

use super::*;

/// Returns a rig whose last record is durable only in the journal.
fn with_journaled_record() -> (Rig, Journal) {
    let mut rig = Rig::unopened(SimDisk::new(1), TopicConfig::default(), LeaderEpoch(1));
    let options = JournalOptions::new(Arc::new(rig.disk.clone()), Path::new("/data"), 1 << 20);
    let journal = Journal::open(options).expect("an empty directory");
    rig.shard.use_journal(journal.clone());
    rig.open();
    assert_eq!([rig.produce_once("first"), rig.produce_once("second")], [[Ok(0)], [Ok(1)]]);
    assert!(journal.used_bytes() > 0);
    (rig, journal)
}

#[test]
fn a_log_without_appends_leaves_the_ring_when_other_shards_have_moved_it() {
    let (mut rig, journal) = with_journaled_record();
    let other = TopicPartition { partition: PartitionIndex(1), ..PARTITION };
    let options = quire_storage::LogOptions { journal: Some(journal.clone()), ..Default::default() };
    let dir = test_store(&rig.disk).partition_dir(other);
    let (mut log, _) = Log::open(Arc::new(rig.disk.clone()), &dir, other, options).expect("a new log");
    while journal.position() < 800 * 1024 {
        let bytes = test_batch(&"x".repeat(20_000));
        let header = BatchHeader::check(&bytes).expect("just built");
        // An append that finds no space schedules the job that makes it.
        drop(log.append(vec![quire_storage::NewBatch { header, bytes: bytes[..].into() }], CONTEXT));
        log.run_jobs(quire_storage::JobOptions { sync: true });
    }
    log.close().expect("a healthy disk");
    let wait = rig.shard.deadline().expect("it has one").since(rig.now.time);
    assert!(wait < Duration::from_secs(1) && journal.used_bytes() > 0);
    rig.advance_and_run(wait);
    assert_eq!(journal.used_bytes(), 0);
    assert_eq!(rig.shard.deadline(), Some(Time::ZERO + RETENTION_INTERVAL), "the shard sleeps again");
}

#[test]
fn a_quiet_log_writes_no_marker_for_a_batch_that_the_journal_has() {
    let (mut rig, _journal) = with_journaled_record();
    rig.shard.idle = IdleLogs::new(Duration::ZERO, 1);
    // The log's first record has bypassed the journal, and gets a marker.
    (0..2).for_each(|_| rig.advance_and_run(RETENTION_INTERVAL));
    assert_eq!(rig.produce_once("third"), [Ok(2)]);

    let before = rig.disk.counters();
    (0..4).for_each(|_| rig.advance_and_run(RETENTION_INTERVAL));
    let after = rig.disk.counters();
    assert_eq!((after.syncs, after.dir_syncs), (before.syncs, before.dir_syncs));
}

#[test]
fn damage_to_a_last_batch_that_bypassed_the_journal_is_not_a_torn_write() {
    let (mut rig, _journal) = with_journaled_record();
    rig.shard.idle = IdleLogs::new(Duration::ZERO, 1);
    assert_eq!(rig.produce_once(&"x".repeat(150_000)), [Ok(2)]);
    (0..2).for_each(|_| rig.advance_and_run(RETENTION_INTERVAL));

    let dir = test_store(&rig.disk).partition_dir(PARTITION);
    rig.disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Nothing });
    rig.disk.flip_bit(&dir.join("00000000000000000000-00000000.log"), 100_000, 0);
    let options = quire_storage::LogOptions::default();
    let (_, report) = Log::open(Arc::new(rig.disk.fork(2)), &dir, PARTITION, options).expect("it opens");
    assert_eq!(report.corruption.map(|damage| damage.offset), Some(Offset(2)));
    assert!(report.torn_tail.is_none());
}

#[test]
fn a_removed_log_keeps_its_records_and_leaves_the_ring() {
    let (mut rig, journal) = with_journaled_record();
    rig.apply_and_run(Event::Remove { partition: PARTITION, done: oneshot::channel().0 });
    assert_eq!(journal.used_bytes(), 0);
    rig.disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Nothing });
    let reopened = Rig::on_disk(rig.disk.fork(2), TopicConfig::default());
    assert_eq!(reopened.read_offsets(), [0, 1]);
}

#[test]
fn records_that_a_failed_sync_lost_come_back_from_the_journal_and_are_not_damage() {
    let (mut rig, _journal) = with_journaled_record();
    rig.disk.set_full_when_synced(true);
    assert!(rig.produce_once("third")[0].is_err());
    rig.disk.drop_caches();
    let error = ReadError::Corrupt {
        offset: Offset(1),
        segment: "0.log".to_owned(),
        position: 200,
        what: "zeros".to_owned(),
    };
    rig.apply_and_run(Event::ReadFailed { partition: PARTITION, error });
    assert_matches!(*rig.handle().state(), PartitionState::Failed { .. });
    rig.disk.set_full_when_synced(false);
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(*rig.handle().state(), PartitionState::Online);
    assert_eq!(rig.read_offsets()[..2], [0, 1]);
}

#[test]
fn appends_at_nearby_times_get_the_same_time_for_their_interval_sync() {
    let due_after_append_at = |millis| {
        let mut rig = Rig::new(TopicConfig { sync: Sync::Interval, ..TopicConfig::default() });
        rig.advance_and_run(Duration::from_millis(millis));
        assert_eq!(rig.produce_once("record"), [Ok(0)]);
        rig.shard.deadline().expect("a sync is due").since(Time::ZERO).as_millis()
    };
    assert_eq!([0, 10, 124, 130].map(due_after_append_at), [1000, 1000, 1000, 1125]);
}

/// Damages the last record, which is durable only in the journal, as a failed write-back does. A reader then finds it.
fn lose_journaled_record(rig: &mut Rig) {
    let dir = test_store(&rig.disk).partition_dir(PARTITION);
    let name = rig.disk.list(&dir).expect("the log").into_iter().find(|name| name.ends_with(".log"));
    rig.disk.flip_bit(&dir.join(name.expect("a segment")), rig.handle().reader().size_bytes() - 1, 0);
    let error =
        rig.handle().reader().read(Offset(1), 1, Offset(2), Residency::Any).expect_err("it is damaged");
    rig.apply_and_run(Event::ReadFailed { partition: PARTITION, error });
}

#[test]
fn a_lost_write_that_a_reader_finds_before_the_sync_comes_back_from_the_journal() {
    let (mut rig, _journal) = with_journaled_record();
    rig.disk.set_full_when_synced(true);
    lose_journaled_record(&mut rig);
    assert_matches!(*rig.handle().state(), PartitionState::Failed { .. });

    rig.disk.set_full_when_synced(false);
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(rig.produce_once("third"), [Ok(2)]);
    assert_eq!(rig.read_offsets(), [0, 1, 2]);
}

#[test]
fn the_journal_keeps_a_lost_write_that_no_sync_reports() {
    let (mut rig, journal) = with_journaled_record();
    lose_journaled_record(&mut rig);
    assert_matches!(*rig.handle().state(), PartitionState::Failed { .. });
    assert!(journal.used_bytes() > 0);

    rig.disk.kill();
    let mut rig = Rig::unopened(rig.disk.clone(), TopicConfig::default(), LeaderEpoch(1));
    let options = JournalOptions::new(Arc::new(rig.disk.clone()), Path::new("/data"), 1 << 20);
    rig.shard.use_journal(Journal::open(options).expect("it is intact"));
    rig.open();
    assert_eq!(rig.produce_once("third"), [Ok(2)]);
    assert_eq!(rig.read_offsets(), [0, 1, 2]);
}
