//! Runs the group simulation of [`World`] over many seeds, and checks that it detects every mutant.

use crate::groups::world::{Coverage, World};
use crate::groups::{holds, transactions};

const SEED_COUNT: u64 = 300;

/// Returns `all` if `QUIRE_CHAOS` is set, as in CI; otherwise a tenth.
fn scaled_rounds(all: u64) -> u64 {
    if std::env::var_os("QUIRE_CHAOS").is_some() { all } else { all.div_ceil(10) }
}

fn run_seeds<T>(run: fn(u64) -> Result<T, String>) -> Vec<T> {
    (0..scaled_rounds(SEED_COUNT))
        .map(|seed| run(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}")))
        .collect()
}

/// Checks that each of these events occurs at least once per run, on average.
#[track_caller]
fn assert_frequent<const N: usize>(runs: &[Coverage], events: impl Fn(&Coverage) -> [u64; N]) {
    let sums: [u64; N] = std::array::from_fn(|at| runs.iter().map(|run| events(run)[at]).sum());
    println!("{} seeds: {sums:?}", runs.len());
    assert!(sums.iter().all(|sum| *sum >= runs.len() as u64), "an event is too rare: {sums:?}");
}

#[test]
fn native_members_survive_every_fault() {
    let runs = run_seeds(World::run);
    assert_frequent(&runs, |it| [it.moves, it.short, it.taken_late, it.unknown, it.not_confirmed]);
    assert_frequent(&runs, |it| [it.taken_over, it.removed, it.fenced * 10]);
    assert_frequent(&runs, |it| [it.committed, it.stale, it.behind, it.read]);
}

#[test]
fn members_with_a_grace_survive_every_fault() {
    let runs = run_seeds(World::run_with_graces);
    assert_frequent(&runs, |it| [it.moves, it.taken_over, it.removed, it.disconnected * 2, it.committed]);
}

#[test]
fn classic_members_survive_every_fault() {
    let runs = run_seeds(World::run_classic);
    assert_frequent(&runs, |it| [it.moves, it.unknown, it.removed, it.fenced]);
    assert_frequent(&runs, |it| [it.committed, it.stale * 10, it.taken_over]);
}

#[test]
fn transactional_offsets_survive_every_fault() {
    let runs = run_seeds(transactions::simulation::run);
    assert_frequent(&runs, |it| {
        [it.committed, it.stale, it.fenced, it.not_confirmed, it.unknown, it.behind, it.read]
    });
}

#[test]
fn no_commit_and_no_failover_undoes_a_live_reset() {
    let successes = run_seeds(holds::simulation::run);
    assert!(
        successes.iter().sum::<u32>() as usize > 3 * successes.len(),
        "too few changes have succeeded: {successes:?}"
    );
}

#[test]
fn a_seed_replays_a_run_exactly() {
    for seed in 0..scaled_rounds(5) {
        assert_eq!(World::run(seed), World::run(seed));
        assert_eq!(World::run_classic(seed), World::run_classic(seed));
    }
    assert_ne!(World::run(0), World::run(1));
}

#[cfg(feature = "mutants")]
#[test]
fn simulation_detects_every_mutant() {
    use quire_engine::mutant::Mutant;

    check_mutants(Mutant::GROUP_MUTANTS, World::run);
    check_mutants(Mutant::CLASSIC_GROUP_MUTANTS, World::run_classic);
    // These runs are short, so every mutant is checked without `QUIRE_CHAOS` too.
    for mutant in Mutant::TRANSACTIONAL_OFFSET_MUTANTS {
        check_mutants(&[*mutant], transactions::simulation::run);
    }
    for mutant in Mutant::HOLD_MUTANTS {
        check_mutants(&[*mutant], holds::simulation::run);
    }
}

/// Enables each mutant in turn, and looks for a seed that fails.
#[cfg(feature = "mutants")]
fn check_mutants<T>(mutants: &[quire_engine::mutant::Mutant], run: fn(u64) -> Result<T, String>) {
    use std::panic;

    let mut survivors = Vec::new();
    for mutant in &mutants[..scaled_rounds(mutants.len() as u64) as usize] {
        quire_engine::mutant::set(Some(*mutant));
        let killed = (0..SEED_COUNT).find_map(|seed| match panic::catch_unwind(|| run(seed)) {
            Ok(Ok(_)) => None,
            Ok(Err(what)) => Some((seed + 1, what)),
            Err(panic) => {
                let what = panic.downcast_ref::<String>().cloned();
                Some((seed + 1, what.unwrap_or_else(|| "an assertion".to_owned())))
            }
        });
        quire_engine::mutant::set(None);
        match killed {
            Some((seeds, what)) => println!("{mutant:?}: seed {seeds}: {what}"),
            None => survivors.push(mutant),
        }
    }
    assert!(survivors.is_empty(), "undetected mutants: {survivors:?}");
}
