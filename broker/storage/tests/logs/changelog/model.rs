//! Every replica and every reader has each key's committed value, whenever logs are compacted, restarted and copied.

use proptest::prelude::*;

use super::*;
use crate::harness::proptest_cases;

#[derive(Debug, Clone)]
pub(super) enum Step {
    Write(Option<u64>, Vec<(u8, bool)>),
    End(u64, TransactionOutcome),
    Roll {
        is_leader: bool,
    },
    /// Starts a compaction if one is due, and runs some jobs.
    Compact {
        is_leader: bool,
        keys_max: usize,
        jobs: usize,
    },
    Restart {
        is_leader: bool,
    },
    Copy {
        frames: usize,
    },
    NewFollower,
    Fetch {
        max_bytes: usize,
    },
    Tick {
        ms: i64,
    },
    Epoch,
    /// Switches between copied and produced batches.
    Mirror,
    Bridge {
        offsets: u64,
    },
    /// A mirror copies a control batch of this producer that is no marker.
    OtherControl(u64),
}

pub(super) fn any_step() -> impl Strategy<Value = Step> {
    let records = prop::collection::vec((0..KEYS, prop::bool::weighted(0.8)), 1..4);
    let is_leader = || prop::bool::weighted(0.65);
    let compact = (is_leader(), prop_oneof![Just(2usize), Just(1000)], prop_oneof![1usize..8, Just(1000)]);
    prop_oneof![
        14 => (prop::option::weighted(0.85, 0u64..2), records).prop_map(|(id, records)| Step::Write(id, records)),
        16 => (0u64..2, prop_oneof![Just(Commit), Just(Abort)]).prop_map(|(id, outcome)| Step::End(id, outcome)),
        6 => is_leader().prop_map(|is_leader| Step::Roll { is_leader }),
        10 => compact.prop_map(|(is_leader, keys_max, jobs)| Step::Compact { is_leader, keys_max, jobs }),
        2 => is_leader().prop_map(|is_leader| Step::Restart { is_leader }),
        6 => prop_oneof![1usize..5, Just(1000)].prop_map(|frames| Step::Copy { frames }),
        1 => Just(Step::NewFollower),
        4 => (1usize..900).prop_map(|max_bytes| Step::Fetch { max_bytes }),
        4 => prop_oneof![4 => 0..3000i64, 1 => Just(DAY_MS)].prop_map(|ms| Step::Tick { ms }),
        1 => Just(Step::Epoch),
        1 => Just(Step::Mirror),
        2 => prop_oneof![1u64..5, Just(1 << 32)].prop_map(|offsets| Step::Bridge { offsets }),
        1 => (0u64..2).prop_map(Step::OtherControl),
    ]
}

impl Changelog {
    pub(super) fn replica(&mut self, is_leader: bool) -> &mut Replica {
        if is_leader { &mut self.leader } else { &mut self.follower }
    }

    pub(super) fn run_step(&mut self, step: &Step, consumer: &mut Consumer) {
        let now = self.now;
        self.release_tombstones();
        match *step {
            Step::Write(producer, ref records) => self.write(producer, records),
            Step::End(producer, outcome) => self.end(producer, outcome),
            Step::Roll { is_leader } => self.replica(is_leader).roll(now),
            Step::Compact { is_leader, keys_max, jobs } => {
                let log = &mut self.replica(is_leader).log;
                log.compact(
                    now,
                    &CompactionSettings { keys_max, delete_retention_ms: 1000, ..eager_compaction() },
                );
                for _ in 0..jobs {
                    let Some(job) = log.next_job(NO_SYNC) else { break };
                    log.complete(job.run());
                }
                assert!(log.take_compaction_error().is_none());
            }
            Step::Restart { is_leader } => {
                self.replica(is_leader).restart();
                self.replica(is_leader).commit();
            }
            Step::Copy { frames } => self.copy(frames),
            Step::NewFollower => self.follower = Replica::new(),
            Step::Fetch { max_bytes } => consumer.fetch(&self.leader, max_bytes),
            Step::Mirror => self.is_mirror = !self.is_mirror,
            Step::Bridge { offsets } => self.bridge(offsets),
            Step::OtherControl(producer) => {
                self.append_copied(&copied::control_batch(producer, &[0, 0, 0, 9], None))
            }
            Step::Tick { ms } => self.now.0 += ms,
            Step::Epoch => self.epoch = LeaderEpoch(self.epoch.0 + 1),
        }
    }
}

proptest! {
    #![proptest_config(proptest_cases(600))]

    #[test]
    fn replicas_and_readers_agree_on_each_keys_committed_value(steps in prop::collection::vec(any_step(), 20..120)) {
        let (mut log, mut consumer) = (Changelog::new(), Consumer::default());
        for step in &steps {
            log.run_step(step, &mut consumer);
            log.check(&log.leader);
            if log.follower.log.end_offset() == log.leader.log.end_offset() {
                log.check(&log.follower);
            }
        }
        log.copy(usize::MAX);
        for _ in 0..3 {
            log.leader.log.run_jobs(NO_SYNC);
            log.follower.log.run_jobs(NO_SYNC);
            for replica in [&log.leader, &log.follower] {
                log.check(replica);
                log.check_other_readers(replica);
            }
            log.compact();
            log.now.0 += DAY_MS;
        }
        // A slow consumer may miss tombstones, but no value.
        consumer.read_to_end(&log.leader);
        log.check_only_committed(&consumer.seen);
        for (key, offset) in log.committed_table() {
            prop_assert_eq!(consumer.table.get(&key), Some(&offset));
        }
        log.follower = Replica::new();
        log.copy(usize::MAX);
        log.check(&log.follower);
    }
}
