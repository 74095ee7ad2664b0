//! The schedule of faults. It depends only on the seed, so a seed reproduces it.

use std::time::Duration;

use quire_command::random::hash;

use super::damage::Round;

/// Bounds of the time between two faults.
const INTERVAL_MAX: Duration = Duration::from_secs(10);
const INTERVAL_MIN: Duration = Duration::from_secs(3);

/// The kind of fault that a drill injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Leaders are killed.
    KillLeader,
    /// Leaders are suspended, and resume with stale leadership.
    PauseLeader,
    /// All brokers are killed at once.
    KillAll,
    /// A network partition separates clients from a leader.
    Partition,
    /// Each broker in turn is stopped cleanly and restarted.
    RollingRestart,
    /// Old segments of all replicas of a partition are damaged at once.
    Damage,
    /// One broker's syncs become slow.
    SlowDisk,
}

impl Scenario {
    /// Returns the flag that selects this scenario.
    pub fn flag(self) -> &'static str {
        match self {
            Scenario::KillLeader => "--kill-leader",
            Scenario::PauseLeader => "--pause-leader",
            Scenario::KillAll => "--kill-all",
            Scenario::Partition => "--partition",
            Scenario::RollingRestart => "--rolling-restart",
            Scenario::Damage => "--damage",
            Scenario::SlowDisk => "--slow-disk",
        }
    }
}

/// One fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL to a partition's leader, which is restarted later.
    KillLeader {
        partition: u32,
        /// How long the broker stays down.
        downtime: Duration,
    },
    /// SIGSTOP to a partition's leader.
    PauseLeader {
        partition: u32,
        /// How long the broker stays suspended.
        downtime: Duration,
    },
    /// All traffic between clients and a partition's leader is dropped.
    Partition {
        partition: u32,
        /// How long the link stays cut.
        downtime: Duration,
    },
    /// SIGKILL to every broker.
    KillAll {
        /// How long the brokers stay down.
        downtime: Duration,
    },
    /// SIGTERM and a restart for each broker in turn.
    RollingRestart,
    /// Damage to a different segment in each replica of a partition.
    Damage(Round),
    /// Slow syncs on the controller's broker, until the cluster has relieved it.
    SlowDisk,
}

/// A scheduled fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// When the fault is injected, counted from the start of the drill.
    pub at: Duration,
    pub fault: Fault,
}

/// Returns the faults of a drill of this duration, in order. The last can end before the drill does.
pub fn plan(scenario: Scenario, duration: Duration, partitions: u32, seed: u64) -> Vec<Step> {
    let interval = (duration / 4).clamp(INTERVAL_MIN, INTERVAL_MAX);
    let mut drawn = 0;
    let mut draw = |below: u64| {
        drawn += 1;
        hash(seed, drawn) % below.max(1)
    };
    let mut steps = Vec::new();
    let mut next = interval / 2;
    while next + interval / 2 <= duration {
        let jitter = Duration::from_millis(draw((interval / 5).as_millis() as u64));
        let partition = draw(u64::from(partitions)) as u32;
        let downtime = Duration::from_millis(200 + draw(interval.as_millis() as u64 / 4));
        let fault = match scenario {
            Scenario::KillLeader => Fault::KillLeader { partition, downtime },
            // Long enough for the other brokers to time it out.
            Scenario::PauseLeader => Fault::PauseLeader { partition, downtime: downtime + interval / 4 },
            Scenario::Partition => Fault::Partition { partition, downtime: downtime + interval / 4 },
            Scenario::KillAll => Fault::KillAll { downtime },
            Scenario::RollingRestart => Fault::RollingRestart,
            // Once is enough, and a broker that is slow again and again stays out for minutes.
            Scenario::SlowDisk => return vec![Step { at: next + jitter, fault: Fault::SlowDisk }],
            Scenario::Damage => {
                Fault::Damage(Round { number: steps.len() as u32, partition, seed: draw(u64::MAX) })
            }
        };
        steps.push(Step { at: next + jitter, fault });
        next += interval;
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCENARIOS: [Scenario; 7] = [
        Scenario::KillLeader,
        Scenario::PauseLeader,
        Scenario::Partition,
        Scenario::KillAll,
        Scenario::RollingRestart,
        Scenario::Damage,
        Scenario::SlowDisk,
    ];

    #[test]
    fn same_seed_gives_the_same_plan() {
        for scenario in SCENARIOS {
            let plan = |seed| super::plan(scenario, Duration::from_secs(45), 8, seed);
            assert_eq!(plan(7), plan(7));
            assert_ne!(plan(7), plan(8), "{scenario:?}");
        }
    }

    #[test]
    fn every_drill_has_a_fault_that_has_time_to_end() {
        for seconds in [4, 10, 45, 600] {
            let duration = Duration::from_secs(seconds);
            for scenario in SCENARIOS {
                let steps = plan(scenario, duration, 8, 1);
                assert!(!steps.is_empty(), "{seconds} s");
                assert!(
                    steps.is_sorted_by_key(|step| step.at) && steps.iter().all(|step| step.at < duration)
                );
            }
        }
        assert_eq!(plan(Scenario::KillLeader, Duration::from_secs(45), 8, 1).len(), 4);
    }
}
