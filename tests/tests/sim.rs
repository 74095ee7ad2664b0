//! The cluster's decisions under every fault that the simulator knows; see `tests/src/sim`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quire_engine::mutant::Mutant;
use quire_tests::chaos::{is_left_out, rounds};
use quire_tests::sim::mutants;
use quire_tests::sim::world::membership::{self, Change};
use quire_tests::sim::world::{Coverage, Options, World, outcome, years};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Seeds that the gate goes through, and that every run of the tests does.
const SEEDS: u64 = 200;
const SEEDS_MIN: u64 = 40;
/// Where the sweep begins, unless the environment says otherwise.
const SWEEP_FROM: u64 = 100_000;
/// How long it lasts, unless the environment says otherwise (seconds).
const SWEEP_SECONDS: u64 = 5;

fn run(seed: u64) -> Coverage {
    outcome(seed).unwrap_or_else(|what| panic!("{what}\n`sweep {seed:#x}` prints the trace"))
}

#[test]
fn nothing_acknowledged_is_lost_whatever_fails() {
    let mut sum = Coverage::default();
    let mut with_election_under_way = 0;
    let seeds = if is_left_out("the seeds of nothing_acknowledged_is_lost_whatever_fails from 40 on") {
        SEEDS_MIN
    } else {
        SEEDS
    };
    for seed in 0..seeds {
        let coverage = run(seed);
        with_election_under_way += u64::from(coverage.elections_under_way > 0);
        sum.add(&coverage);
    }
    println!(
        "{seeds} seeds, {with_election_under_way} with an election while writes were unanswered: {sum:?}"
    );
    assert!(with_election_under_way * 5 >= seeds, "a simulation of nothing: {with_election_under_way}");
    assert!(sum.acknowledged > 500 * seeds, "a simulation of nothing: {sum:?}");
    let rare = [
        sum.power_losses,
        sum.wipes,
        sum.rolls,
        sum.disk_faults,
        sum.flips,
        sum.cuts,
        sum.put_back,
        sum.second_processes,
        sum.disk_troubles,
        sum.clock_jumps,
        sum.resent,
        sum.snapshots,
        sum.topic_changes,
        sum.reassignments,
        sum.in_sync_changes,
        sum.truncations,
        sum.id_blocks,
        sum.members_fenced,
        sum.members_removed,
        sum.stale_commits,
        sum.classic_assignments,
    ];
    assert!(rare.iter().all(|count| *count >= seeds / 10), "something hardly ever happens: {sum:?}");
    assert!(sum.with_groups * 3 >= seeds, "too few groups: {sum:?}");
    // A member looks at its clock, and is rarely told by others that it is none any more.
    let hard = [sum.with_coordinator_move, sum.with_fenced_member * 4, sum.with_rebalance];
    assert!(hard.iter().all(|runs| *runs * 10 >= seeds), "groups that have an easy life: {sum:?}");
    assert!(sum.ended_offline * 2 < seeds, "a world so hostile that nothing is left to be checked: {sum:?}");
}

/// As many more seeds as fit into a time. `QUIRE_SIM_FROM` says where they begin, and `QUIRE_SIM_SECONDS` how long it lasts.
#[test]
fn nothing_is_lost_in_as_many_seeds_as_there_is_time_for() {
    let number = |name: &str, default: u64| match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} = {text}: expected a number")),
        Err(_) => default,
    };
    let from = number("QUIRE_SIM_FROM", SWEEP_FROM);
    let end = Instant::now() + Duration::from_secs(number("QUIRE_SIM_SECONDS", SWEEP_SECONDS));
    let mut seed = from;
    while Instant::now() < end {
        run(seed);
        seed += 1;
    }
    println!("{} seeds from {from}: clean", seed - from);
    assert!(seed > from);
}

/// Seeds that failed once, each with its story. Their runs change with the world; the causes have tests of their own where the
/// product was wrong.
#[test]
fn seeds_that_failed_once_are_clean() {
    let seeds = [
        // A follower copied at a pace, and was taken for one that never gets in sync.
        0xf_45e9,
        // A broker stopped while its log was cut, and remembered the batches that went: sent again, they were acknowledged as
        // duplicates of what was not there (`shard/tests/producers.rs`).
        0xf_5071,
        // A process ended while the simulator carried out what it wanted, and the next one was given the rest.
        0x1e_8a38,
        // A disk was wiped while a leader from an older copy was unnoticed, and the empty replica confirmed that leader: the loss
        // that README.md names among the limits. The simulator holds back its faults for that time, and had forgotten one.
        0x2300_0088,
        // A broker started with a clock that was days behind, and stamped records by it (`machines/clocks.rs` of the engine).
        0x2300_02ee,
    ];
    for seed in seeds {
        run(seed);
    }
}

#[test]
fn a_seed_repeats_its_run() {
    let digests: BTreeMap<u64, _> =
        (0..5).map(|seed| (seed, World::new(Options::of(seed)).run().expect("clean").1)).collect();
    for (seed, digest) in digests {
        assert_eq!(World::new(Options::of(seed)).run().expect("clean").1, digest, "seed {seed}");
    }
}

/// Four of the rules; `sweep mutants` goes through all of them.
#[test]
fn a_rule_left_out_is_noticed() {
    let rules =
        [Mutant::MaximalIsr, Mutant::DedupeWindow, Mutant::DecideOnPending, Mutant::MemberEpochOnCommit];
    for mutant in rules {
        assert!(mutants::kill(mutant, 500).is_some(), "{mutant:?} was not noticed in 500 seeds");
    }
}

#[test]
fn membership_changes_lose_nothing_and_pause_no_producer_for_two_seconds() {
    let seeds = if is_left_out("membership changes with more than one seed") { 1 } else { rounds(10, 200) };
    for change in [Change::ControllerIsReplaced, Change::ShrinksToOne, Change::VotersDieInTurn] {
        let mut longest = Duration::ZERO;
        for seed in 0..seeds.into() {
            let (coverage, pause) =
                membership::run(change, seed).unwrap_or_else(|what| panic!("{change:?}, {what}"));
            let Coverage {
                acknowledged, unknown, reassignments, controller_elections, ended_offline, ..
            } = coverage;
            assert!(unknown == 0 && ended_offline == 0, "{change:?}, seed {seed}: {coverage:?}");
            assert!(
                acknowledged > 50 && reassignments > 0 && controller_elections > 1,
                "{change:?}: {coverage:?}"
            );
            assert!(pause < Duration::from_secs(2), "{change:?}, seed {seed}: a record waited for {pause:?}");
            longest = longest.max(pause);
        }
        println!("{change:?}: the longest pause in {seeds} runs was {longest:?}");
    }
}

/// The model of the quorum is not kinder than Raft.
#[test]
fn voters_are_not_replaced_without_a_majority() {
    let what = membership::run(Change::VotersDieTogether, 0).expect_err("one voter of three is left");
    assert!(what.contains("too few run"), "{what}");
}

#[test]
fn ten_years_pass() {
    let days = std::env::var("DAYS").map_or(60, |d| d.parse().unwrap());
    let chronicle = years::run(days, 0).unwrap_or_else(|what| panic!("{what}"));
    for what in chronicle.kept[0].1.keys() {
        println!(
            "{what}: {:?}",
            chronicle
                .kept
                .chunks(days / 70 + 1)
                .map(|c| c.iter().map(|k| k.1[what]).max().unwrap())
                .collect::<Vec<_>>()
        );
    }
    println!("{:?}\n{:?}", chronicle.failovers, chronicle.coverage);
}
