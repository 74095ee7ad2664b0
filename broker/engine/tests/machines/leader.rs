//! A leader without followers: the exact actions for given inputs, and a comparison with a simple model.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quire_engine::Time;
use quire_engine::replication::{
    Leader, LeaderAction as Action, LeaderInput as Input, LeaderStart, Membership, Progress, Replica,
    ResignReason,
};
use quire_protocol::topic_config::{Sync, TopicConfig};
use quire_protocol::{BrokerId, LeaderEpoch, Offset, limits};

use crate::fixtures::TestDriver;

const BROKER: BrokerId = BrokerId(0);

/// Two replicas, of which only the leader is in sync.
fn two_replicas() -> Membership {
    let replica = Replica { broker_epoch: 1, is_eligible: true, is_slow: false };
    Membership {
        partition_epoch: 0,
        replicas: BTreeMap::from([(BROKER, replica), (BrokerId(1), replica)]),
        in_sync: BTreeSet::from([BROKER]),
    }
}

fn config_input(sync: Sync, min_insync_replicas: u32) -> Input {
    Input::Reconfigured { membership: two_replicas(), sync, min_insync_replicas }
}

fn start_leader(
    sync: Sync,
    min_insync_replicas: u32,
    log_end: u64,
    high_watermark: u64,
) -> (Leader, Vec<Action>) {
    let config = TopicConfig { sync, min_insync_replicas, ..TopicConfig::default() };
    let mut actions = Vec::new();
    let start = LeaderStart {
        broker: BROKER,
        leader_epoch: LeaderEpoch(1),
        membership: two_replicas(),
        config: &config,
        replica_lag: limits::REPLICA_LAG_DEFAULT,
        log_start: Offset::ZERO,
        high_watermark: Offset(high_watermark),
        local: Progress { log_end: Offset(log_end), durable_end: Offset(log_end) },
    };
    (Leader::start(Time::ZERO, start, &mut actions), actions)
}

fn handle(leader: &mut Leader, inputs: &[Input]) -> Vec<Action> {
    inputs.iter().flat_map(|input| leader.on(Time::ZERO, input.clone())).collect()
}

fn appended_input(end: u64) -> Input {
    Input::Appended { end: Offset(end) }
}

fn durable_input(end: u64) -> Input {
    Input::LocalDurable { end: Offset(end) }
}

fn high_watermark_action(to: u64) -> Action {
    Action::AdvanceHighWatermark { to: Offset(to) }
}

#[test]
fn records_on_disk_commit_when_leadership_starts() {
    assert_eq!(start_leader(Sync::Always, 1, 7, 4).1, [high_watermark_action(7)]);
    assert_eq!(start_leader(Sync::Always, 1, 7, 7).1, []);
}

#[test]
fn nothing_is_committed_before_the_sync_that_covers_it() {
    let (mut leader, _) = start_leader(Sync::Always, 1, 0, 0);
    assert_eq!(handle(&mut leader, &[appended_input(3), appended_input(5)]), []);
    assert_eq!(handle(&mut leader, &[durable_input(3)]), [high_watermark_action(3)]);
    assert_eq!((leader.safe_end(), leader.high_watermark()), (Offset(3), Offset(3)));
    assert_eq!(handle(&mut leader, &[durable_input(5), durable_input(5)]), [high_watermark_action(5)]);
}

#[test]
fn appended_records_commit_at_once_with_interval_sync() {
    let (mut leader, _) = start_leader(Sync::Interval, 1, 0, 0);
    let actions = handle(&mut leader, &[appended_input(3), durable_input(3), appended_input(4)]);
    assert_eq!(actions, [high_watermark_action(3), high_watermark_action(4)]);
    assert_eq!(leader.replicas_on_disk(Offset(3)), 1);
    assert_eq!(leader.replicas_on_disk(Offset(4)), 0);
}

#[test]
fn too_few_in_sync_replicas_commit_nothing() {
    let (mut leader, actions) = start_leader(Sync::Always, 2, 4, 1);
    assert_eq!(actions, []);
    assert_eq!(handle(&mut leader, &[appended_input(9), durable_input(9)]), []);
    let lowered = config_input(Sync::Always, 1);
    assert_eq!(handle(&mut leader, &[lowered]), [high_watermark_action(9)]);
}

#[test]
fn failed_sync_resigns_once_and_permanently() {
    let (mut leader, _) = start_leader(Sync::Always, 1, 0, 0);
    let resign = Action::Resign { why: ResignReason::SyncFailed };
    assert_eq!(handle(&mut leader, &[appended_input(3), Input::SyncFailed, Input::SyncFailed]), [resign]);
    let actions = handle(&mut leader, &[durable_input(3)]);
    assert_eq!(actions, [], "a sync that failed once proves nothing any more");
}

#[test]
fn stricter_sync_mode_does_not_lower_the_high_watermark() {
    let (mut leader, _) = start_leader(Sync::Interval, 1, 0, 0);
    assert_eq!(handle(&mut leader, &[appended_input(6)]), [high_watermark_action(6)]);
    let stricter = config_input(Sync::Always, 1);
    assert_eq!(handle(&mut leader, &[stricter, appended_input(8), durable_input(6)]), []);
    assert_eq!(handle(&mut leader, &[durable_input(8)]), [high_watermark_action(8)]);
}

#[test]
#[should_panic(expected = "log only grows")]
fn shrinking_log_panics() {
    let (mut leader, _) = start_leader(Sync::Always, 1, 5, 5);
    handle(&mut leader, &[appended_input(4)]);
}

/// A random step, relative to the current state so that every sequence is valid.
#[derive(Debug, Clone)]
enum Step {
    Append(u64),
    /// Syncs this many thousandths of the unsynced records.
    Sync(u64),
    Fail,
    Reconfigure(Sync, u32),
    /// Deletes this many thousandths of the committed records.
    Trim(u64),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1..100u64).prop_map(Step::Append),
        6 => (0..=1000u64).prop_map(Step::Sync),
        1 => Just(Step::Fail),
        1 => (prop_oneof![Just(Sync::Always), Just(Sync::Interval)], 1..3u32)
            .prop_map(|(sync, min)| Step::Reconfigure(sync, min)),
        1 => (0..=1000u64).prop_map(Step::Trim),
    ]
}

/// The model: the high watermark is the largest end that was ever safe while enough replicas were in sync.
#[derive(Debug)]
struct WatermarkModel {
    end: u64,
    durable: u64,
    start: u64,
    committed: u64,
    sync: Sync,
    min_insync_replicas: u32,
    failed: bool,
}

impl WatermarkModel {
    fn step(&mut self, step: &Step) -> Input {
        let input = match step {
            Step::Append(count) => {
                self.end += count;
                appended_input(self.end)
            }
            Step::Sync(part) => {
                self.durable += (self.end - self.durable) * part / 1000;
                durable_input(self.durable)
            }
            Step::Fail => {
                self.failed = true;
                Input::SyncFailed
            }
            Step::Reconfigure(sync, min_insync_replicas) => {
                (self.sync, self.min_insync_replicas) = (*sync, *min_insync_replicas);
                config_input(*sync, *min_insync_replicas)
            }
            Step::Trim(part) => {
                self.start += (self.committed - self.start) * part / 1000;
                Input::Trimmed { start: Offset(self.start) }
            }
        };
        let safe = if self.sync == Sync::Always { self.durable } else { self.end };
        if !self.failed && self.min_insync_replicas <= 1 {
            self.committed = self.committed.max(safe);
        }
        input
    }
}

proptest! {
    #[test]
    fn the_leader_agrees_with_the_model(steps in prop::collection::vec(any_step(), 0..60)) {
        let (mut leader, _) = start_leader(Sync::Always, 1, 0, 0);
        let mut model = WatermarkModel {
            end: 0, durable: 0, start: 0, committed: 0, sync: Sync::Always, min_insync_replicas: 1, failed: false,
        };
        let (mut published, mut resignations) = (0, 0);
        for step in &steps {
            let input = model.step(step);
            for action in handle(&mut leader, &[input]) {
                match action {
                    Action::AdvanceHighWatermark { to } => {
                        prop_assert!(to.0 > published, "the high watermark only advances");
                        published = to.0;
                    }
                    Action::Resign { .. } => resignations += 1,
                    other => prop_assert!(false, "unexpected without followers: {other:?}"),
                }
            }
            prop_assert_eq!(published, model.committed, "after {:?}", step);
            prop_assert_eq!(leader.high_watermark(), Offset(model.committed));
        }
        prop_assert_eq!(resignations, u32::from(model.failed));
        prop_assume!(published > 0);
    }
}
