//! Slow brokers: the verdicts on their times, and what the controller makes of them.

use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::brokers::clocks::ClockStatus;
use quire_engine::controller::brokers::liveness::{Action, Heartbeat, Input, Liveness};
use quire_engine::controller::brokers::rolling::{RestartBlocker, Voters, find_restart_blocker};
use quire_engine::controller::brokers::slowness::{
    Measure, Pace, SlowBrokers, Slowness, SlownessLimits, TimesReport, sync_delay, sync_load,
};

use super::*;
use crate::fixtures::{TestDriver, seconds};

const HEARTBEATS_PER_SECOND: u64 = 5;

/// A cluster whose brokers send heartbeats to the judge and the sessions.
struct TimedCluster {
    cluster: Cluster,
    judge: SlowBrokers,
    liveness: Liveness,
    now: Time,
    paces: Vec<Pace>,
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn new_judge() -> SlowBrokers {
    SlowBrokers::new(SlownessLimits::for_round_trip(ms(75)))
}

fn syncs(millis: u64) -> TimesReport {
    TimesReport { sync: Some(ms(millis)), load_bytes: 1 << 20, acks: Vec::new() }
}

impl TimedCluster {
    fn new(brokers: u32) -> TimedCluster {
        TimedCluster::of(Cluster::with_brokers(brokers, 1))
    }

    fn of(cluster: Cluster) -> TimedCluster {
        let liveness = Liveness::new(Time::ZERO, Duration::MAX, cluster.controller.image().clone(), None);
        let paces = vec![Pace::Normal; cluster.image().brokers().len()];
        TimedCluster { cluster, judge: new_judge(), liveness, now: Time::ZERO, paces }
    }

    /// Sends one heartbeat of each broker that is not fenced, and commits the proposals.
    fn beat(&mut self, mut times: impl FnMut(u32) -> TimesReport) {
        self.now = self.now + ms(1000 / HEARTBEATS_PER_SECOND);
        for number in 0..self.paces.len() as u32 {
            let (broker, image) = (BrokerId(number), self.cluster.controller.image().clone());
            if !image.is_active(broker) {
                continue;
            }
            let pace = self.judge.judge(self.now, &image, broker, &times(number));
            self.paces[number as usize] = pace;
            let heartbeat = Heartbeat {
                broker,
                epoch: self.cluster.broker_epoch(number),
                is_caught_up: true,
                wants_drain: false,
                cannot_write: false,
                is_unreachable: false,
                is_slow: pace != Pace::Normal,
                clock: ClockStatus::Right,
            };
            self.liveness.on(self.now, Input::Image(image));
            for Action::Propose { request, .. } in self.liveness.on(self.now, Input::Heartbeat(heartbeat)) {
                self.cluster.request(request);
            }
        }
    }

    fn run(&mut self, time: u64, mut times: impl FnMut(u32) -> TimesReport) {
        (0..time * HEARTBEATS_PER_SECOND).for_each(|_| self.beat(&mut times));
    }

    /// Runs until these brokers are marked as slow, and returns the whole seconds that took.
    fn run_until_marked(&mut self, marked: &[u32], sync_ms: &[u64]) -> u64 {
        let began = self.now;
        while self.marked() != marked {
            assert!(self.now.since(began) < seconds(3600), "{:?} are marked", self.marked());
            self.beat(|broker| syncs(sync_ms[broker as usize]));
        }
        self.now.since(began).as_secs()
    }

    fn run_syncs(&mut self, time: u64, sync_ms: &[u64]) {
        self.run(time, |broker| syncs(sync_ms[broker as usize]));
    }

    fn marked(&self) -> Vec<u32> {
        self.cluster.image().brokers().filter(|it| it.is_slow).map(|it| it.id.0).collect()
    }

    fn state(&self, broker: u32) -> Option<BrokerState> {
        self.cluster.image().broker(BrokerId(broker)).map(|it| it.state)
    }

    fn are_all_normal(&self) -> bool {
        self.paces.iter().all(|pace| *pace == Pace::Normal)
    }
}

#[test]
fn a_slow_leader_is_relieved_within_seconds_and_returns() {
    let (cluster, id) = Cluster::with_three_brokers("2");
    let mut timed = TimedCluster::of(cluster);
    timed.run_syncs(10, &[2, 2, 3]);
    assert_eq!(timed.run_until_marked(&[0], &[300, 2, 3]), 4);
    timed.run_syncs(600, &[300, 2, 3]);
    assert_eq!(
        timed.paces[0],
        Pace::Slow(Some(Slowness { measure: Measure::Syncs, time: ms(300), peers: ms(3) }))
    );
    assert_eq!(timed.state(0), Some(BrokerState::Relieved));
    timed.cluster.assert_state_ends(id, " 1,2 ()");
    let blocker = find_restart_blocker(timed.cluster.image(), &Voters::new());
    assert_eq!(blocker, Some(RestartBlocker::Slow(BrokerId(0))));
    assert_eq!(timed.run_until_marked(&[], &[2, 2, 3]), 13);
    timed.run_syncs(1, &[2, 2, 3]);
    assert_eq!(timed.state(0), Some(BrokerState::Unfenced));
}

#[test]
fn only_a_minority_that_is_far_slower_and_above_the_floor_is_slow() {
    let cases: [(&[u64], &[u32]); 8] = [
        (&[100, 1, 1], &[]),
        (&[300, 80, 80], &[]),
        (&[300, 300, 300], &[]),
        (&[300, 300, 2], &[]),
        (&[300, 2], &[]),
        (&[300, 300, 2, 2], &[0]),
        (&[300, 2, 300, 2, 2], &[0, 2]),
        (&[300, 300, 300, 2, 2], &[]),
    ];
    for (sync_ms, marked) in cases {
        let mut timed = TimedCluster::new(sync_ms.len() as u32);
        timed.run_syncs(60, sync_ms);
        assert_eq!(timed.marked(), marked, "{sync_ms:?}");
    }
}

/// A disk that is slow at the start of each period. All times are in heartbeats.
#[derive(Debug, Clone, Copy)]
struct Spell {
    length: u64,
    period: u64,
    sync: u64,
}

impl Spell {
    fn report(self, beat: u64) -> TimesReport {
        match beat % self.period {
            phase if phase >= self.length => syncs(2),
            phase if (phase + 1).is_multiple_of(self.sync) => syncs(self.sync * 1000 / HEARTBEATS_PER_SECOND),
            _ => TimesReport::default(),
        }
    }
}

#[test]
fn a_disk_that_is_slow_in_spells_is_relieved_until_they_end() {
    for (length, period, sync) in [(18, 30, 2), (18, 30, 18), (12, 30, 1), (2, 4, 1), (20, 50, 5)] {
        let spell = Spell { length, period, sync };
        let mut timed = TimedCluster::new(3);
        timed.run_syncs(40, &[2, 2, 2]);
        for beat in 0..150 * HEARTBEATS_PER_SECOND {
            if beat == 60 * HEARTBEATS_PER_SECOND {
                timed.judge = new_judge();
            }
            let is_due = beat >= 30 * HEARTBEATS_PER_SECOND || !timed.marked().is_empty();
            timed.beat(|broker| if broker == 2 { spell.report(beat) } else { syncs(2) });
            assert!(!is_due || timed.marked() == [2], "{spell:?} at heartbeat {beat}");
        }
        let figures = Slowness { measure: Measure::Syncs, time: ms(200 * sync), peers: ms(2) };
        assert_eq!(timed.paces[2], Pace::Slow(Some(figures)));

        assert!(timed.run_until_marked(&[], &[2, 2, 2]) <= 20, "{spell:?}");
        timed.run_syncs(1, &[2, 2, 2]);
        assert!(timed.are_all_normal(), "old spells do not count again");
    }
}

#[test]
fn spells_that_are_rare_or_shared_or_caused_by_load_are_no_slowness() {
    const SPELL: Spell = Spell { length: 18, period: 30, sync: 2 };
    let cases: [fn(u64, u64) -> TimesReport; 6] = [
        |_, beat| SPELL.report(beat),
        |broker, beat| SPELL.report(beat + 10 * broker),
        |broker, beat| Spell { length: 18 - 6 * broker, ..SPELL }.report(beat),
        |broker, beat| syncs(if beat % 30 < 14 { 130 - 40 * broker } else { 2 }),
        |broker, beat| if broker == 0 { Spell { period: 75, ..SPELL }.report(beat) } else { syncs(2) },
        |broker, beat| match (broker, beat) {
            (0, ..300) => TimesReport { load_bytes: 10 << 20, ..SPELL.report(beat) },
            _ => syncs(2),
        },
    ];
    for (case, times) in cases.into_iter().enumerate() {
        let mut timed = TimedCluster::new(3);
        for beat in 0..120 * HEARTBEATS_PER_SECOND {
            timed.beat(|broker| times(broker.into(), beat));
            assert!(timed.are_all_normal(), "case {case} at heartbeat {beat}: {:?}", timed.paces);
        }
    }
}

#[test]
fn the_wait_for_a_return_doubles_while_a_broker_flaps() {
    let mut timed = TimedCluster::new(3);
    let flap = |timed: &mut TimedCluster| {
        timed.run_syncs(10, &[300, 2, 2]);
        // Half of a span passes before the median is quick.
        timed.run_until_marked(&[], &[2, 2, 2]) - 3
    };
    assert_eq!([(); 8].map(|()| flap(&mut timed)), [10, 20, 40, 80, 160, 320, 640, 640]);
    timed.run_syncs(640, &[2, 2, 2]);
    assert_eq!(flap(&mut timed), 10);
}

#[test]
fn a_slow_link_is_blamed_on_the_broker_that_every_leader_waits_for() {
    let waits = |is_slow: fn(u32, u32) -> bool, slow_ms: u64| {
        let mut timed = TimedCluster::new(3);
        timed.run(20, |leader| {
            let wait =
                |follower| (BrokerId(follower), ms(if is_slow(leader, follower) { slow_ms } else { 4 }));
            TimesReport { acks: (0..3).filter(|id| *id != leader).map(wait).collect(), ..syncs(2) }
        });
        timed.paces
    };
    let slow = Pace::Slow(Some(Slowness { measure: Measure::Acks, time: ms(300), peers: ms(4) }));
    assert_eq!(waits(|from, to| from == 2 || to == 2, 300), [Pace::Normal, Pace::Normal, slow]);
    assert_eq!(waits(|from, to| from == 2 || to == 2, 150), [Pace::Normal; 3], "it is only far away");
    assert_eq!(waits(|from, to| from + to == 2, 300), [Pace::Normal; 3], "either end may be the cause");
}

#[test]
fn large_syncs_and_a_higher_load_are_no_slowness() {
    assert_eq!((sync_delay(30_000_000, ms(280)), sync_delay(0, ms(280))), (Duration::ZERO, ms(280)));
    for (peers_load, marked) in [(5 << 20, &[][..]), (10 << 20, &[0])] {
        let mut timed = TimedCluster::new(3);
        timed.run(60, |broker| match broker {
            0 => TimesReport { load_bytes: 10 << 20, ..syncs(400) },
            _ => TimesReport { load_bytes: peers_load, ..syncs(5) },
        });
        assert_eq!(timed.marked(), marked);
    }
}

#[test]
fn rare_writes_are_enough_and_a_burst_after_a_pause_is_not() {
    let mut timed = TimedCluster::new(3);
    timed.run_syncs(10, &[2, 2, 2]);
    timed.run(10, |broker| if broker == 0 { TimesReport::default() } else { syncs(2) });
    timed.run_syncs(2, &[900, 2, 2]);
    assert!(timed.are_all_normal());
    let mut timed = TimedCluster::new(3);
    for _ in 0..4 {
        timed.run(3, |_| TimesReport::default());
        timed.beat(|broker| syncs([2, 2, 3000][broker as usize]));
    }
    assert_eq!(timed.marked(), [2]);
    timed.run(20, |_| TimesReport::default());
    assert!(timed.are_all_normal() && timed.marked().is_empty(), "an idle cluster takes it back");
}

#[test]
fn a_slow_broker_serves_while_the_others_are_no_majority() {
    let mut timed = TimedCluster::new(3);
    timed.run_until_marked(&[0], &[300, 2, 2]);
    timed.cluster.fence(1);
    timed.run_syncs(30, &[300, 2, 2]);
    assert!(timed.marked().is_empty() && timed.paces[0] != Pace::Normal, "it is still named");
    assert_eq!(timed.state(0), Some(BrokerState::Unfenced));
    timed.cluster.unfence(1);
    assert_eq!(timed.run_until_marked(&[0], &[300, 2, 2]), 0);
    timed.cluster.request(Request::MarkSlow { broker: BrokerId(1), epoch: 1, is_slow: true });
    assert_eq!(timed.marked(), [0], "the decision checks the majority again");
}

#[test]
fn the_mark_outlasts_a_new_controller_a_fence_and_a_drain_but_no_restart() {
    let mut timed = TimedCluster::new(3);
    timed.run_until_marked(&[0], &[300, 2, 2]);
    timed.judge = new_judge();
    timed.cluster.fence(0);
    timed.run_syncs(30, &[300, 2, 2]);
    timed.cluster.unfence(0);
    timed.cluster.drain(0);
    for _ in 0..60 {
        timed.run_syncs(1, &[300, 2, 2]);
        assert_eq!((timed.marked(), timed.state(0)), (vec![0], Some(BrokerState::Draining)));
    }
    let image = timed.cluster.image();
    assert_eq!(&Image::decode_snapshot(&image.encode_snapshot()).expect("just written"), image);
    for record in &timed.cluster.log {
        assert_eq!(&Record::decode(&record.encode()).expect("just written"), record);
    }
    timed.cluster.start_broker(0);
    timed.run_syncs(1, &[2, 2, 2]);
    assert!(timed.are_all_normal() && timed.marked().is_empty());
}

/// Equal volumes of 125 MB/s, whose syncs queue as the load nears that. Loads shift, and each broker stalls for up to 3 s at times.
#[test]
#[ignore = "slow"]
fn an_hour_of_uneven_load_on_healthy_brokers_relieves_none() {
    for seed in 0..3 {
        let mut random = SplitMix64::new(seed);
        let brokers = 3 + seed as u32;
        let mut timed = TimedCluster::new(brokers);
        for _ in 0..3600 / 20 {
            let megabytes: Vec<u64> =
                (0..brokers).map(|_| [0, 1, 5, 20, 60, 90, 120, 124][random.below(8) as usize]).collect();
            let (stalled, stall_beats) = (random.below(brokers.into()) as u32, random.below(15));
            for beat in 0..20 * HEARTBEATS_PER_SECOND {
                let mut sync_of = |broker: u32| {
                    let load = megabytes[broker as usize];
                    let bytes = (load * 1_000_000 / HEARTBEATS_PER_SECOND) >> random.below(6);
                    let queued = ms(2 + random.below(8)) * 125 / (125 - load as u32);
                    let is_stalled = broker == stalled && beat < stall_beats || random.below(50) == 0;
                    let stall = if is_stalled { ms(random.below(2000)) } else { Duration::ZERO };
                    (load > 0).then(|| (bytes, Duration::from_nanos(bytes * 8) + queued + stall))
                };
                let all: Vec<_> = (0..brokers).map(&mut sync_of).collect();
                timed.beat(|broker| {
                    let Some((bytes, took)) = all[broker as usize] else { return TimesReport::default() };
                    let wait = |id: u32| Some((BrokerId(id), all[id as usize].filter(|_| id != broker)?.1));
                    TimesReport {
                        sync: Some(sync_delay(bytes, took)),
                        load_bytes: sync_load(megabytes[broker as usize] * 1_000_000 / HEARTBEATS_PER_SECOND),
                        acks: (0..brokers).filter_map(wait).collect(),
                    }
                });
                assert!(
                    timed.are_all_normal(),
                    "seed {seed} at {:?}: {megabytes:?} {:?}",
                    timed.now,
                    timed.paces
                );
            }
        }
    }
}

#[test]
fn whatever_the_times_fewer_than_half_are_marked_and_all_return() {
    let mut beats_with_marks = 0;
    for seed in 0..20 {
        let mut random = SplitMix64::new(seed);
        let brokers = 2 + random.below(6) as usize;
        let mut timed = TimedCluster::new(brokers as u32);
        for _ in 0..8 {
            let sync_ms: Vec<u64> =
                (0..brokers).map(|_| [1, 2, 30, 150, 700, 3000][random.below(6) as usize]).collect();
            if random.below(4) == 0 {
                timed.judge = new_judge();
            }
            for _ in 0..random.below(100) {
                timed.beat(|broker| syncs(sync_ms[broker as usize]));
                assert!(2 * timed.marked().len() < brokers, "seed {seed}");
                beats_with_marks += u32::from(!timed.marked().is_empty());
            }
        }
        timed.run_until_marked(&[], &vec![2; brokers]);
    }
    assert!(beats_with_marks > 0, "{beats_with_marks}");
}
