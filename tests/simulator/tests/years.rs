//! Simulates years, and checks that a broker's disk use and memory stay bounded.
//!
//! This is a program of its own, because `allocation_counter` replaces the allocator.

use std::collections::BTreeMap;

use quire_protocol::limits;
use quire_simulator::world::years;

/// The most that a broker may keep, however old the cluster is.
const FOOTPRINT_MAX: [(&str, u64); 9] = [
    ("bytes in files", 1 << 20),
    ("files and directories", 73),
    ("segments of a log", 4),
    ("bytes of a log with retention", 8 << 10),
    ("leader epochs of a log with retention", 10),
    ("records of a compacted log", 400),
    ("tombstones of a compacted log", 250),
    ("links to leaders", 2),
    ("former names of topics", limits::FORMER_NAMES_MAX as u64),
];
/// The heap memory of a broker's shard, coordinators and metadata, without the parts that grow (bytes).
const MEMORY_BYTES_MAX: u64 = 256 << 10;
/// The memory of a remembered topic name, in both of its maps, with an allowance for the leader epochs of that day (bytes).
const FORMER_NAME_BYTES: u64 = 500;
/// A compacted log keeps the first frame of each leadership, without its records (bytes).
const EMPTY_FRAME_BYTES: u64 = 200;

/// Simulates `days` days, and checks the bounds on resource use.
fn run_within_bounds(days: usize) -> years::Measurements {
    let mut measurements = years::run(days, 0).unwrap_or_else(|what| panic!("{what}"));
    let years::Measurements { ref footprint, ref coverage, replaced, removals_retried, .. } = measurements;
    assert!(coverage.unknown == 0 && coverage.ended_offline == 0 && removals_retried > 0, "{coverage:?}");
    for (what, bound) in FOOTPRINT_MAX {
        let most = footprint.iter().filter_map(|(_, footprint)| footprint.get(what)).max();
        println!("{what}: at most {}, of {bound}", most.unwrap_or(&0));
    }
    for (day, footprint) in footprint {
        // Three things grow with what happens to brokers. These have at most two events a week.
        let growing = [
            ("ids of removed brokers", replaced),
            ("leader epochs of a compacted log", 5 + 2 * *day as u64 / 7),
            ("empty frames of a compacted log", footprint["leader epochs of a compacted log"] + 1),
        ];
        let bounds: BTreeMap<_, _> = FOOTPRINT_MAX.into_iter().chain(growing).collect();
        for (what, count) in footprint {
            assert!(*count <= bounds[what], "day {day}: {count} {what}, of at most {}", bounds[what]);
        }
    }

    // The rest of the cluster is gone, so the process owns everything that it refers to, except its disk.
    let process = measurements.oldest_process.take().expect("it runs to the end");
    let memory = allocation_counter::measure(|| drop(process)).bytes_current.unsigned_abs();
    let bound = MEMORY_BYTES_MAX + FORMER_NAME_BYTES * days.min(limits::FORMER_NAMES_MAX) as u64;
    println!("after {days} days, a broker keeps {memory} bytes");
    assert!((bound / 4..=bound).contains(&memory), "a broker keeps {memory} bytes, of at most {bound}");
    measurements
}

#[test]
fn a_cluster_lives_for_nine_days() {
    run_within_bounds(9);
}

#[test]
#[ignore = "slow"]
fn a_cluster_lives_for_ten_years() {
    const YEAR_DAYS: usize = 365;
    let days = 10 * YEAR_DAYS;
    let years::Measurements { footprint, failovers, coverage, replaced, .. } = run_within_bounds(days);
    assert!(replaced > 60 && coverage.tombstone_releases > 100, "{replaced} replaced, {coverage:?}");
    let epochs = footprint[footprint.len() - 1].1["leader epochs of a compacted log"];
    let compare = |what: &str, cost: fn(&years::FailoverCost) -> u64, allowance: u64| {
        let mean = |from: usize| {
            let year = failovers.iter().filter(|(day, _)| (from..from + YEAR_DAYS).contains(day));
            year.clone().map(|(_, failover)| cost(failover)).sum::<u64>() / year.count() as u64
        };
        let first = mean(0);
        let last = mean(days - YEAR_DAYS);
        println!("a failover costs {first} {what} in the first year, and {last} in the last");
        assert!(
            last <= first + first / 4 + allowance,
            "{what}: {first} in the first year, {last} in the last"
        );
    };
    compare("ms", |it| it.time.as_millis() as u64, 0);
    compare("steps", |it| it.steps, 0);
    compare("records loaded", |it| it.records_loaded, 0);
    // The groups have two logs.
    compare("bytes loaded", |it| it.bytes_loaded, 2 * epochs * EMPTY_FRAME_BYTES);
    compare("bytes written", |it| it.bytes_written, 2 * epochs * EMPTY_FRAME_BYTES);
}
