//! The rate and interval of scrubbing, and handling of the damage that it finds.

use std::assert_matches;

use super::*;

const OPTIONS: ScrubOptions =
    ScrubOptions { bytes_per_second: 1_000_000, interval: Duration::from_secs(100) };

impl Rig {
    /// Runs the step that is due. Returns whether there was one.
    fn scrub_step(&mut self) -> bool {
        let Some(step) = self.shard.take_scrub(self.now) else { return false };
        assert!(self.shard.take_scrub(self.now).is_none(), "one piece at a time");
        self.apply(Event::Scrubbed(step.run()));
        true
    }

    /// Runs steps when they are due until the pass ends. Returns its duration.
    fn scrub_round(&mut self) -> Duration {
        let began = self.now.time;
        while self.scrub_step() {
            let due = self.shard.scrubbing.as_ref().and_then(|scrubbing| scrubbing.next_step_time());
            let due = due.expect("none is under way");
            self.advance(due.since(self.now.time));
        }
        self.now.time.since(began)
    }
}

fn filled_rig() -> Rig {
    let config = TopicConfig { segment_bytes: 64 * 1024, ..TopicConfig::default() };
    let mut rig = Rig::with_first_record(config);
    let mut stream = Stream::new(Acks::All);
    for number in 1..=200 {
        rig.produce_and_run(&stream, &"x".repeat(3_000));
        assert_eq!(stream.take_offsets(), [Ok(number)]);
    }
    rig
}

#[test]
fn scrubbing_is_off_unless_enabled() {
    let mut rig = filled_rig();
    assert!(!rig.scrub_step());
    rig.shard.scrub(rig.now, ScrubOptions { bytes_per_second: 0, ..OPTIONS });
    assert!(!rig.scrub_step());
}

#[test]
fn scrubbing_obeys_its_rate_and_interval() {
    let mut rig = filled_rig();
    rig.shard.scrub(rig.now, OPTIONS);
    let bytes = rig.handle().reader().size_bytes() as f64;
    let took = rig.scrub_round();
    let least = bytes / OPTIONS.bytes_per_second as f64;
    assert!((least..least + 0.2).contains(&took.as_secs_f64()), "{bytes} bytes took {took:?}");
    let due = rig.shard.deadline().expect("there is always one");
    assert!(due > rig.now.time, "the shard may sleep");
    rig.advance(OPTIONS.interval - took - Duration::from_millis(1));
    assert!(!rig.scrub_step(), "a round begins at most so often");
    rig.advance(Duration::from_millis(1));
    assert!(rig.scrub_step(), "from when the last one began");
}

#[test]
fn damage_found_by_scrubbing_blocks_writes() {
    let mut rig = filled_rig();
    let dir = test_store(&rig.disk).partition_dir(PARTITION);
    let names = rig.disk.list(&dir).expect("there");
    let segment = names.iter().filter(|name| name.ends_with(".log")).nth(2).expect("many segments");
    rig.disk.flip_bit(&dir.join(segment), 30_000, 1);
    rig.shard.scrub(rig.now, OPTIONS);
    rig.scrub_round();
    let PartitionState::Corrupt { what, .. } = (*rig.handle().state()).clone() else { panic!("it is found") };
    assert!(what.starts_with("found by reading it again: ") && what.contains(segment), "{what}");
    let mut refused = Stream::new(Acks::All);
    rig.produce(&refused, "one more");
    assert_eq!(refused.take_offsets(), [Err(ErrorCode::CorruptLog)]);
    // A log that is known to be damaged is not scrubbed again.
    rig.advance(OPTIONS.interval);
    assert!(!rig.scrub_step());
}

#[test]
fn read_error_is_damage_only_if_replicated() {
    let mut rig = filled_rig();
    rig.shard.scrub(rig.now, OPTIONS);
    rig.disk.inject(quire_storage::disk::Fault::FewDescriptors { count: 0 });
    assert!(rig.scrub_step());
    rig.disk.heal();
    let dir = test_store(&rig.disk).partition_dir(PARTITION);
    let names = rig.disk.list(&dir).expect("there");
    let path = dir.join(names.iter().find(|name| name.ends_with(".log")).expect("many segments"));
    rig.disk.inject(quire_storage::disk::Fault::ReadFails { path, range: 4_096..8_192 });
    for is_replicated in [false, true] {
        assert_eq!(*rig.handle().state(), PartitionState::Online);
        if is_replicated {
            let mut assignment = Assignment::clone(&single_replica(LeaderEpoch(1)));
            let other =
                quire_engine::replication::Replica { broker_epoch: 1, is_eligible: true, is_slow: false };
            assignment.membership.replicas.insert(BrokerId(1), other);
            let assignment = Arc::new(assignment);
            let config = rig.handle().config();
            rig.apply(Event::Configure { partition: PARTITION, assignment, config });
        }
        // Let the pause after the previous step pass.
        rig.advance(Duration::from_secs(2));
        rig.scrub_round();
        rig.advance(OPTIONS.interval);
        rig.scrub_round();
    }
    assert_matches!(*rig.handle().state(), PartitionState::Corrupt { .. });
    assert_matches!(rig.shard.take_outgoing()[..], [Outgoing::ReportSuspect { partition: PARTITION, .. }]);
    let mut refused = Stream::new(Acks::All);
    rig.produce(&refused, "one more");
    assert_eq!(refused.take_offsets(), [Err(ErrorCode::NotLeader)], "another may take it");
}
