//! Scheduling of compaction, and handling of the damage that it finds.

use std::assert_matches;

use quire_protocol::topic_config::CleanupPolicy;
use quire_storage::disk::Fault;

use super::*;

/// Another partition of the same shard.
const OTHER_PARTITION: TopicPartition = TopicPartition { partition: PartitionIndex(1), ..PARTITION };

impl Rig {
    fn keyed_produce(&self, stream: &Stream, key: &str, len: usize) -> Event {
        self.keyed_produce_to(PARTITION, stream, key, len)
    }

    fn keyed_produce_to(&self, id: TopicPartition, stream: &Stream, key: &str, len: usize) -> Event {
        let Event::Produce(_, mut request) = self.produce_event(stream, "v") else { unreachable!() };
        let mut builder = BatchBuilder::new(Compression::None);
        let key = Some(key.to_owned().into());
        let value = Some(vec![b'x'; len].into());
        builder.push(&Record { key, value, ..Record::default() }, Timestamp(1)).expect("a small record fits");
        request.batch = builder.finish().expect("nothing to compress")[..].into();
        request.header = BatchHeader::check(&request.batch).expect("just built");
        Event::Produce(id, request)
    }

    /// Produces 100 records with two keys, over several segments.
    pub(super) fn fill_log(&mut self) {
        self.fill_partition(PARTITION);
    }

    fn fill_partition(&mut self, id: TopicPartition) {
        let mut stream = Stream::new(Acks::All);
        for number in 0..100 {
            self.apply_and_run(self.keyed_produce_to(id, &stream, ["a", "b"][number % 2], 3_000));
            assert_matches!(stream.take_offsets()[..], [Ok(_)]);
        }
    }

    /// Opens and fills a second partition.
    fn fill_other_partition(&mut self, config: TopicConfig) -> Arc<SharedPartition> {
        let (queue, _) = mpsc::channel(1);
        let shared = Arc::new(SharedPartition::new(
            OTHER_PARTITION,
            false,
            queue,
            single_replica(LeaderEpoch(1)),
            Arc::new(config),
        ));
        self.apply_and_run(Event::Open(shared.clone()));
        self.fill_partition(OTHER_PARTITION);
        shared
    }

    fn compacting_partitions(&self) -> Vec<TopicPartition> {
        let is_part = |task: &Task| matches!(task, Task::Job(job) if job.kind() == JobKind::Compact);
        self.tasks.iter().filter(|(_, task)| is_part(task)).map(|(id, _)| *id).collect()
    }

    /// Runs tasks until a compaction job is next, and returns its partition.
    fn run_to_compaction(&mut self) -> TopicPartition {
        loop {
            match self.compacting_partitions()[..] {
                [] => self.run_task(0),
                [id] => {
                    let (at, _) = self
                        .tasks
                        .iter()
                        .enumerate()
                        .find(
                            |(_, (_, task))| matches!(task, Task::Job(job) if job.kind() == JobKind::Compact),
                        )
                        .expect("it is there");
                    self.tasks.swap(0, at);
                    return id;
                }
                ref more => panic!("parts of {more:?} at once"),
            }
        }
    }

    pub(super) fn next_round(&mut self) {
        self.advance(RETENTION_INTERVAL);
        self.run_round([]);
    }
}

pub(super) fn cleanup_config(cleanup: CleanupPolicy) -> TopicConfig {
    TopicConfig { segment_bytes: 64 * 1024, cleanup, ..TopicConfig::default() }
}

#[test]
fn compaction_runs_alongside_appends() {
    for cleanup in [CleanupPolicy::Compact, CleanupPolicy::CompactAndDelete] {
        let mut rig = Rig::with_first_record(cleanup_config(cleanup));
        rig.fill_log();
        let before = rig.read_offsets().len();
        rig.next_round();
        let mut taken = 0;
        while !rig.tasks.is_empty() {
            let steps = rig.job_kinds().iter().filter(|kind| **kind == JobKind::Compact).count();
            assert!(steps <= 1, "one part at a time");
            let mut stream = Stream::new(Acks::All);
            rig.apply(rig.keyed_produce(&stream, "c", 10));
            rig.run_task(0);
            while stream.take_offsets().is_empty() {
                rig.run_task(0);
            }
            taken += 1;
        }
        let after = rig.read_offsets();
        // The active segment is not compacted.
        assert!(taken > 2 && after.len() < before / 3 + taken, "{} of {before}, {taken} taken", after.len());
        assert_eq!(after[..1], [0], "a record without a key stays");
        rig.next_round();
        assert!(!rig.job_kinds().contains(&JobKind::Compact), "nothing that is sealed is dirty");
    }
}

#[test]
fn without_the_policy_nothing_is_compacted_and_with_it_nothing_is_deleted() {
    let mut rig = Rig::with_first_record(cleanup_config(CleanupPolicy::Delete));
    rig.fill_log();
    rig.next_round();
    assert_eq!(rig.job_kinds(), []);
    let config =
        TopicConfig { retention: Some(Duration::from_millis(1)), ..cleanup_config(CleanupPolicy::Compact) };
    rig.apply(configure(config.clone()));
    rig.next_round();
    assert!(rig.job_kinds().iter().any(|kind| [JobKind::Compact, JobKind::Checkpoint].contains(kind)));
    rig.run_task(0);
    // Compaction is switched off while it runs.
    let before = rig.read_offsets();
    rig.apply(configure(TopicConfig { cleanup: CleanupPolicy::Delete, retention: None, ..config.clone() }));
    rig.run_all();
    assert_eq!(rig.read_offsets(), before);
    rig.apply(configure(config));
    rig.next_round();
    rig.run_all();
    assert!(rig.read_offsets().len() < before.len());
    assert_eq!(rig.handle().reader().log_start(), Offset::ZERO);
}

#[test]
fn damage_found_by_compaction_marks_the_log_corrupt() {
    let mut rig = Rig::with_first_record(cleanup_config(CleanupPolicy::Compact));
    rig.fill_log();
    let dir = test_store(&rig.disk).partition_dir(PARTITION);
    let names = rig.disk.list(&dir).expect("there");
    let segment = names.iter().filter(|name| name.ends_with(".log")).nth(2).expect("many segments");
    rig.disk.flip_bit(&dir.join(segment), 30_000, 1);
    rig.next_round();
    rig.run_all();
    let PartitionState::Corrupt { what, .. } = (*rig.handle().state()).clone() else { panic!("it is found") };
    assert!(what.starts_with("found by compacting or indexing it: ") && what.contains(segment), "{what}");
    let mut refused = Stream::new(Acks::All);
    rig.produce(&refused, "one more");
    assert_eq!(refused.take_offsets(), [Err(ErrorCode::CorruptLog)]);
    assert_eq!(rig.disk.list(&dir).expect("there").iter().filter(|name| name.ends_with(".log")).count(), {
        names.iter().filter(|name| name.ends_with(".log")).count()
    });
}

#[test]
fn closing_cancels_compaction() {
    for parts in 0..8 {
        let mut rig = Rig::with_first_record(cleanup_config(CleanupPolicy::Compact));
        rig.fill_log();
        rig.next_round();
        for _ in 0..parts {
            if !rig.tasks.is_empty() {
                rig.run_task(0);
            }
        }
        assert_eq!(rig.close(), Closed { partitions: 1, clean: 1 });
        let dir = test_store(&rig.disk).partition_dir(PARTITION);
        let report = quire_storage::inspect::inspect(&rig.disk, &dir).expect("a log");
        assert_eq!(report.unlisted, Vec::<String>::new(), "after {parts} parts");
    }
}

#[test]
fn one_log_of_a_shard_is_compacted_at_a_time() {
    let config = cleanup_config(CleanupPolicy::Compact);
    let mut rig = Rig::with_first_record(config.clone());
    rig.fill_log();
    let other = PartitionHandle::of(rig.fill_other_partition(config));
    let sizes = |rig: &Rig| [rig.handle().reader().size_bytes(), other.reader().size_bytes()];
    let before = sizes(&rig);
    rig.next_round();
    let mut turns = Vec::new();
    while !rig.tasks.is_empty() {
        let compacted = rig.compacting_partitions();
        assert!(compacted.len() <= 1, "parts of {compacted:?} at once");
        turns.extend(compacted.into_iter().filter(|id| turns.last() != Some(id)).collect::<Vec<_>>());
        rig.run_task(0);
    }
    turns.sort();
    assert_eq!(turns, [PARTITION, OTHER_PARTITION], "each had one turn");
    assert!(sizes(&rig).iter().zip(before).all(|(after, before)| *after < before / 2));
}

/// A failed log's compaction must end, or the shard would never compact another.
#[test]
fn a_log_that_failed_while_it_was_compacted_does_not_hold_up_the_others() {
    let config = cleanup_config(CleanupPolicy::Compact);
    for is_part_out in [false, true] {
        let mut rig = Rig::with_first_record(config.clone());
        rig.fill_log();
        let other = PartitionHandle::of(rig.fill_other_partition(config.clone()));
        rig.next_round();
        let failing = rig.run_to_compaction();
        if !is_part_out {
            rig.run_task(0);
        }
        let parts = VecDeque::from_iter(rig.tasks.drain(..));
        let mut stream = Stream::new(Acks::All);
        rig.disk.inject(Fault::SyncFails { nth: 1 });
        rig.apply(rig.keyed_produce_to(failing, &stream, "c", 10));
        while stream.take_offsets().is_empty() {
            rig.run_task(0);
        }
        rig.tasks.extend(parts);
        rig.run_all();
        let kept = if failing == PARTITION { other } else { rig.handle() };
        for _ in 0..2 {
            rig.next_round();
            rig.run_all();
        }
        assert!(kept.reader().size_bytes() < 200_000, "{} bytes", kept.reader().size_bytes());
        let dir = test_store(&rig.disk).partition_dir(failing);
        let report = quire_storage::inspect::inspect(&rig.disk, &dir).expect("a log");
        assert_eq!(report.unlisted, Vec::<String>::new(), "the compaction's output is removed");
    }
}

#[test]
fn a_log_that_is_kept_forever_is_merged_long_before_one_under_retention() {
    for (retention_bytes, is_merged) in [(None, true), (Some(u64::MAX), false)] {
        let config =
            TopicConfig { retention: None, retention_bytes, ..cleanup_config(CleanupPolicy::Delete) };
        let mut rig = Rig::with_first_record(config.clone());
        let merging = &mut rig.shard.limits.merging;
        (merging.segments_min, merging.growth, merging.precision) = (3, 2, 0);
        let reader = PartitionHandle::of(rig.fill_other_partition(config)).reader().clone();
        let segments = reader.segment_count();
        let bytes = reader.size_bytes();
        rig.next_round();
        rig.run_all();
        assert!(segments > 3);
        assert_eq!(
            (reader.segment_count(), reader.size_bytes()),
            (if is_merged { 2 } else { segments }, bytes)
        );
    }
}
