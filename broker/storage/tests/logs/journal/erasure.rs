//! The ring keeps no frames of a deleted topic, and other logs lose nothing by that.

use quire_storage::WriteBack;
use quire_storage::disk::{Fault, OpenMode};

use super::cases::{after_power_loss, commit, started};
use super::*;
use crate::harness::append_to;

const DELETED: TopicPartition = TopicPartition { topic: TopicId([4; 16]), partition: PartitionIndex(0) };
const TAG: u8 = 0xd7;

/// Returns a broker whose ring has live entries of two logs, and between them an entry of a deleted topic.
fn with_deleted_topic() -> Broker {
    let mut broker = started(2);
    commit(&mut broker, 0, 100);
    let dir = log_dir(&Path::new(DATA_DIR).join("topics"), DELETED);
    let (mut log, _) =
        Log::open(Arc::new(broker.disk.clone()), &dir, DELETED, broker.options.clone()).expect("a new log");
    for _ in 0..2 {
        let context = context(&log, LeaderEpoch(0), Timestamp(5));
        append_to(&mut log, vec![new_batch(1, 100, TAG, Timestamp(5))], context);
        log.run_jobs(SYNC);
    }
    drop(log);
    quire_storage::remove_log(&broker.disk, &dir).expect("a healthy disk");
    broker.journal.maintain().into_iter().for_each(WriteBack::run);
    commit(&mut broker, 1, 100);
    assert!(has_deleted_frames(&broker.disk));
    broker
}

fn has_deleted_frames(disk: &SimDisk) -> bool {
    let Some(path) = ring_file(disk) else { return false };
    let file = disk.open(&path, OpenMode::Read).expect("it exists");
    let mut bytes = vec![0; file.len().expect("it exists") as usize];
    file.read_exact_at(0, &mut bytes).expect("it is readable");
    bytes.windows(32).any(|window| window == [TAG; 32])
}

#[test]
fn the_ring_is_replaced_once_the_other_logs_have_synced_their_segments() {
    let mut broker = with_deleted_topic();
    assert!(!broker.journal.erase(DELETED.topic).expect("a healthy disk"), "two logs need the ring");
    broker.sync();
    assert!(broker.journal.erase(DELETED.topic).expect("a healthy disk"));

    commit(&mut broker, 0, 100);
    assert!(broker.journal.used_bytes() > 0, "a new ring takes frames");
    let reopened = after_power_loss(&broker);
    assert_eq!(reopened.ends(), [Offset(3), Offset(2)]);
    assert!(!has_deleted_frames(&reopened.disk));
}

#[test]
fn a_power_loss_at_any_step_loses_no_record_and_the_next_process_finishes_the_erasure() {
    for operations in 0.. {
        let mut broker = with_deleted_topic();
        broker.disk.inject(Fault::StopsAfter { operations });
        drop(broker.journal.erase(DELETED.topic));
        broker.sync();
        drop(broker.journal.erase(DELETED.topic));
        let was_interrupted = broker.disk.is_stopped();
        broker.disk.heal();

        let reopened = after_power_loss(&broker);
        assert_eq!(reopened.ends(), [Offset(2); 2], "after {operations}");
        assert!(reopened.reports.iter().all(|report| !report.is_suspect), "after {operations}");
        reopened.journal.maintain().into_iter().for_each(WriteBack::run);
        assert!(reopened.journal.erase(DELETED.topic).expect("a healthy disk"));
        assert!(!has_deleted_frames(&reopened.disk), "after {operations}");
        if !was_interrupted {
            break;
        }
    }
}

#[test]
fn a_ring_stays_if_it_never_had_the_topic_or_has_overwritten_it() {
    let mut broker = with_deleted_topic();
    let ring = ring_file(&broker.disk);
    assert!(broker.journal.erase(TopicId([5; 16])).expect("a healthy disk"));

    while has_deleted_frames(&broker.disk) {
        commit(&mut broker, 0, 20_000);
    }
    commit(&mut broker, 0, 20_000);
    assert!(broker.journal.maintain().is_empty());
    assert!(broker.journal.erase(DELETED.topic).expect("a healthy disk"));
    assert_eq!(ring_file(&broker.disk), ring);
}
