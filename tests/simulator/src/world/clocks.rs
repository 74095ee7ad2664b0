//! Wall clock faults: all clocks drift, and one broker's jumps.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::brokers::clocks::ClockStatus;
use quire_engine::wall_clock::TimestampFloor;
use quire_host::clock::Now;
use quire_protocol::{BrokerId, Timestamp};

use super::super::invariants::Violation;
use super::super::rng::Rng;
use super::extra_faults::{ExtraFault, REQUEST_DELAY_MAX};
use super::{Options, Process, SimEvent, World};

/// The tolerated clock skew. Late heartbeats exceed it, so correct clocks are sometimes judged wrong.
pub(super) const CLOCK_OFFSET_MAX: Duration = Duration::from_secs(3);
/// The error of a time that a broker learns from the others' heartbeats: their delay, and the drift of their clocks.
const LEARNED_TIME_ERROR_MAX: Duration = REQUEST_DELAY_MAX.saturating_add(Duration::from_millis(500));
/// In a healthy cluster, a broker with a wrong clock loses its leaderships within this time.
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(2);
pub(super) const START_TIMESTAMP: i64 = 1_700_000_000_000;
const DAY_MS: u64 = 24 * 3600 * 1000;

#[derive(Debug)]
pub(super) struct WallClocks {
    rng: Rng,
    drifts: bool,
    /// The broker whose clock is wrong, and how far it is ahead (ms).
    wrong: Option<(BrokerId, i64)>,
    /// The broker whose clock jumps again after recovery, when other brokers can certainly lead.
    jumps_in_the_end: Option<BrokerId>,
    /// Processes that have trusted their clock while it was right.
    were_right: BTreeSet<Process>,
    /// Processes that had no other clock to compare theirs with.
    were_alone: BTreeSet<Process>,
}

impl WallClocks {
    pub(super) fn new(options: &Options) -> WallClocks {
        let jumping = |fault: &ExtraFault| match fault {
            ExtraFault::ClockJumps(id) => Some(*id),
            _ => None,
        };
        // With only two clocks, the wrong one cannot be identified.
        let jumps_in_the_end = options.extra_faults.iter().find_map(jumping).filter(|_| options.brokers > 2);
        WallClocks {
            rng: Rng::new(options.seed ^ 0xc10c_c10d),
            drifts: options.drifts,
            wrong: None,
            jumps_in_the_end,
            were_right: BTreeSet::new(),
            were_alone: BTreeSet::new(),
        }
    }

    fn wall_time(&self, id: BrokerId, time: Time) -> Timestamp {
        let elapsed_ms = time.since(Time::ZERO).as_millis() as i64;
        // Up to 10 ms in a second, to either side.
        let drift_ms = if self.drifts { elapsed_ms * (i64::from(id.0 % 3) - 1) / 100 } else { 0 };
        let ahead_ms = self.wrong.filter(|(wrong, _)| *wrong == id).map_or(0, |(_, ahead_ms)| ahead_ms);
        Timestamp(START_TIMESTAMP + elapsed_ms + i64::from(id.0 % 8) * 40 + drift_ms + ahead_ms)
    }
}

impl World {
    pub(super) fn first_clock_jump(&mut self) -> Duration {
        self.clocks.rng.latency(Duration::from_millis(1), Duration::from_secs(3))
    }

    pub(super) fn read_clocks(&mut self, id: BrokerId) -> Now {
        let time = self.schedule.now();
        let wall = self.clocks.wall_time(id, time);
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        let (is_trusted, lead, awaits_verdict) =
            running.map_or((false, TimestampFloor::NONE, true), |running| {
                running.wall.detect_jump(time, wall);
                (
                    running.wall.is_trusted(time),
                    running.wall.timestamp_floor(time),
                    running.wall.awaits_first_check(),
                )
            });
        Now { time, timestamp: lead.next_timestamp(time, wall), wall, is_trusted, awaits_verdict }
    }

    /// Checks that timestamps are not old, if the process once had the right time or could compare its clock.
    pub(super) fn check_timestamp(&mut self, broker: BrokerId, now: Now) -> Result<(), Violation> {
        let behind_ms = START_TIMESTAMP + now.time.since(Time::ZERO).as_millis() as i64 - now.timestamp.0;
        let (process, offset_ms_max) = (self.process_id(broker), CLOCK_OFFSET_MAX.as_millis() as i64);
        if behind_ms > offset_ms_max && self.clocks.were_right.contains(&process) {
            return Err(Violation::StampedOld { broker, behind_ms });
        }
        let must_wait = !self.clocks.were_alone.contains(&process);
        if behind_ms > LEARNED_TIME_ERROR_MAX.as_millis() as i64 && must_wait && !now.awaits_verdict {
            return Err(Violation::StampedUnjudged { broker, behind_ms });
        }
        if now.is_trusted && behind_ms.abs() <= offset_ms_max {
            self.clocks.were_right.insert(process);
        }
        Ok(())
    }

    /// Sets a broker's clock to a wrong time, or back to the right one.
    pub(super) fn jump_clock(&mut self, id: BrokerId) {
        if self.is_healing {
            return;
        }
        let WallClocks { rng, wrong, .. } = &mut self.clocks;
        *wrong = match wrong {
            None => {
                let distance_ms = rng.between(11_000, 10 * DAY_MS) as i64;
                Some((id, if rng.chance(300) { -distance_ms } else { distance_ms }))
            }
            Some(_) => None,
        };
        let delay = match rng.chance(500) {
            true => rng.latency(Duration::from_millis(1), Duration::from_millis(300)),
            false => rng.latency(Duration::from_millis(300), Duration::from_secs(4)),
        };
        let ahead_ms = wrong.map_or(0, |(_, ahead_ms)| ahead_ms);
        self.coverage.clock_jumps += 1;
        self.log(format_args!("broker {id}: its clock is {ahead_ms} ms ahead"));
        self.schedule.after(delay, SimEvent::ClockJumps(id));
    }

    pub(super) fn set_clocks_right(&mut self) {
        self.clocks.wrong = None;
    }

    /// Tests a clock jump in the recovered cluster. Returns `true` if no such test was left.
    pub(super) fn test_clock_handover(&mut self) -> Result<bool, Violation> {
        let Some(id) = self.clocks.jumps_in_the_end.take() else { return Ok(true) };
        self.log(format_args!("broker {id}: its clock is wrong, and everything else is well"));
        self.clocks.wrong = Some((id, 10 * DAY_MS as i64));
        self.run_until(self.schedule.now() + HANDOVER_TIME_MAX)?;
        self.check_handed_over(id, "has a wrong clock")?;
        self.set_clocks_right();
        Ok(false)
    }

    /// Delivers the controller's result of comparing a broker's clock with the other brokers' clocks.
    pub(super) fn on_clock_status(&mut self, process: Process, looked_at: Time, verdict: ClockStatus) {
        let known = self.running_broker(process.0).map(|running| running.wall.status());
        if matches!(verdict, ClockStatus::Alone | ClockStatus::Uncompared) {
            self.clocks.were_alone.insert(process);
        }
        if known != Some(verdict) {
            self.log(format_args!("broker {}: the verdict on its clock is {verdict:?}", process.0));
        }
        if let Some(running) = self.brokers.get_mut(&process.0).and_then(|broker| broker.running.as_mut()) {
            running.wall.on_clock_status(looked_at, verdict);
        }
    }
}
