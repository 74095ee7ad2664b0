//! Idle logs write a checkpoint only if it is needed. Logs take turns for that, also when they exceed the recovery budget.

use std::assert_matches;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

/// Opens a log that other replicas can repair, so that it writes no marker.
fn open_log(rig: &mut Rig, index: u32) -> PartitionHandle {
    open_with(
        rig,
        index,
        Assignment { repairs_holes: true, ..Assignment::alone(BrokerId(0), LeaderEpoch(1)) },
    )
}

fn open_with(rig: &mut Rig, index: u32, assignment: Assignment) -> PartitionHandle {
    let id = TopicPartition { partition: PartitionIndex(index), ..PARTITION };
    let shared = SharedPartition::new(id, false, mpsc::channel(1).0, Arc::new(assignment), Arc::default());
    let shared = Arc::new(shared);
    rig.apply_and_run(Event::Open(shared.clone()));
    PartitionHandle::of(shared)
}

fn append(rig: &mut Rig, log: &PartitionHandle) {
    append_value(rig, log, "one");
}

fn append_value(rig: &mut Rig, log: &PartitionHandle, value: &str) {
    let mut stream = Stream::new(Acks::All);
    let permit = rig.budget.clone().try_acquire_owned().expect("a large budget");
    let request = produce_request(log, &test_batch(value), stream.acks, permit, stream.reply.clone());
    rig.apply_and_run(Event::Produce(log.id(), request));
    assert_matches!(stream.take_offsets()[..], [Ok(_)]);
}

/// Returns the wait until the shard's next round, and the partitions that start a job in it.
fn next_round(rig: &mut Rig) -> (Duration, Vec<u32>) {
    let wait = rig.shard.deadline().expect("it has one").since(rig.now.time);
    rig.advance(wait);
    rig.run_round([]);
    let partitions = rig.tasks.iter().map(|(id, _)| id.partition.0).collect();
    rig.run_all();
    (wait, partitions)
}

#[test]
fn idle_logs_take_turns_and_one_that_is_written_again_gives_up_its_turn() {
    let mut rig = Rig::unopened(SimDisk::new(1), TopicConfig::default(), LeaderEpoch(1));
    rig.shard.idle = IdleLogs::new(PAUSE, 0);
    let logs = Vec::from_iter((0..5).map(|index| open_log(&mut rig, index)));
    logs[..4].iter().for_each(|log| append(&mut rig, log));
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![]));
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![0]));
    append(&mut rig, &logs[2]);
    assert_eq!(next_round(&mut rig), (PAUSE, vec![1]));
    assert_eq!(next_round(&mut rig), (PAUSE, vec![3]));
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL - 2 * PAUSE, vec![]), "an empty log needs no turn");
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![2]));
}

/// Returns a shard whose logs each have a record after their checkpoint. The next retention check finds them idle.
fn rig_with_quiet_logs(count: u32, open_logs_max: usize) -> (Rig, Vec<PartitionHandle>) {
    let mut rig = Rig::unopened(SimDisk::new(1), TopicConfig::default(), LeaderEpoch(1));
    rig.shard.idle = IdleLogs::new(Duration::ZERO, open_logs_max);
    let logs = Vec::from_iter((0..count).map(|index| open_log(&mut rig, index)));
    logs.iter().chain(&logs).for_each(|log| append(&mut rig, log));
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![]));
    (rig, logs)
}

#[test]
fn a_record_of_a_quiet_log_costs_one_sync() {
    let (mut rig, logs) = rig_with_quiet_logs(1, 1);
    let syncs_before = rig.disk.counters().syncs;
    for _ in 0..5 {
        (0..3).for_each(|_| assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![])));
        append(&mut rig, &logs[0]);
    }
    assert_eq!(rig.disk.counters().syncs - syncs_before, 5);
}

#[test]
fn idle_logs_with_one_replica_take_turns_for_one_marker_each() {
    let mut rig = Rig::unopened(SimDisk::new(1), TopicConfig::default(), LeaderEpoch(1));
    rig.shard.idle = IdleLogs::new(9 * PAUSE, 2);
    let logs = [0, 1].map(|index| open_with(&mut rig, index, Assignment::alone(BrokerId(0), LeaderEpoch(1))));
    logs.iter().chain(&logs).for_each(|log| append(&mut rig, log));

    let before = rig.disk.counters();
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![]));
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![0]));
    assert_eq!(next_round(&mut rig), (PAUSE, vec![1]));
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL - PAUSE, vec![]));
    let after = rig.disk.counters();
    assert_eq!((after.syncs - before.syncs, after.dir_syncs - before.dir_syncs), (0, 2));
}

#[test]
fn only_as_many_idle_logs_close_as_exceed_the_share_of_descriptors() {
    let (mut rig, _logs) = rig_with_quiet_logs(5, 3);
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![0, 1]));
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![]));
}

#[test]
fn an_idle_log_writes_its_checkpoint_for_many_bytes_or_after_an_hour() {
    let (mut rig, logs) = rig_with_quiet_logs(2, 2);
    append_value(&mut rig, &logs[1], &"x".repeat(crate::maintenance::recovery_budget::UNIT_BYTES as usize));
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![]));
    assert_eq!(next_round(&mut rig), (RETENTION_INTERVAL, vec![1]));
    rig.advance(crate::maintenance::idle::IDLE_TIME_MAX);
    assert_eq!(next_round(&mut rig).1, [0]);
}

#[test]
fn busy_logs_share_one_budget_for_their_recovery() {
    let mut rig = Rig::unopened(SimDisk::new(1), TopicConfig::default(), LeaderEpoch(1));
    let logs = Vec::from_iter((0..3).map(|index| open_log(&mut rig, index)));
    let value = "x".repeat(1_000_000);
    for (log, megabytes) in logs.iter().zip([20, 30, 20]) {
        // The checkpoint of the new leader epoch covers the first append.
        append(&mut rig, log);
        (0..megabytes).for_each(|_| append_value(&mut rig, log, &value));
    }
    assert_eq!(next_round(&mut rig), (Duration::from_secs(1), vec![1]));

    let recovered_megabytes = logs.iter().map(|log| {
        let dir = test_store(&rig.disk).partition_dir(log.id());
        let opened =
            Log::open(Arc::new(rig.disk.fork(2)), &dir, log.id(), quire_storage::LogOptions::default());
        opened.expect("a healthy disk").1.bytes_scanned / 1_000_000
    });
    assert_eq!(Vec::from_iter(recovered_megabytes), [20, 0, 20]);
}
