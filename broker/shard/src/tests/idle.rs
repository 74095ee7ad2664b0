//! Logs that become idle together write their checkpoints in turn.

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

fn open_log(rig: &mut Rig, index: u32) -> PartitionHandle {
    let id = TopicPartition { partition: PartitionIndex(index), ..PARTITION };
    let shared =
        SharedPartition::new(id, false, mpsc::channel(1).0, single_replica(LeaderEpoch(1)), Arc::default());
    let shared = Arc::new(shared);
    rig.apply_and_run(Event::Open(shared.clone()));
    PartitionHandle::of(shared)
}

fn append(rig: &mut Rig, log: &PartitionHandle) {
    let mut stream = Stream::new(Acks::All);
    let permit = rig.budget.clone().try_acquire_owned().expect("a large budget");
    let request = produce_request(log, &test_batch("one"), stream.acks, permit, stream.reply.clone());
    rig.apply_and_run(Event::Produce(log.id(), request));
    assert!(matches!(stream.take_offsets()[..], [Ok(_)]));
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
    rig.shard.idle = IdleLogs::new(PAUSE);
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
