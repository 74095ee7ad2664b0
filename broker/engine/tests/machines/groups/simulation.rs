//! Runs the group simulation of [`World`] over many seeds, and checks that it detects every mutant.

use crate::groups::world::{Coverage, World};

const SEEDS: u64 = 300;

/// Returns `all` if `QUIRE_CHAOS` is set, as in CI; otherwise a tenth.
fn rounds(all: u64) -> u64 {
    if std::env::var_os("QUIRE_CHAOS").is_some() { all } else { all.div_ceil(10) }
}

#[test]
fn native_members_survive_every_fault() {
    let seeds = rounds(SEEDS);
    let mut sum = Coverage::default();
    for seed in 0..seeds {
        let one = World::run(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        sum.moves += one.moves;
        sum.short += one.short;
        sum.taken_late += one.taken_late;
        sum.unknown += one.unknown;
        sum.not_confirmed += one.not_confirmed;
        sum.taken_over += one.taken_over;
        sum.removed += one.removed;
        sum.fenced += one.fenced;
        sum.committed += one.committed;
        sum.stale += one.stale;
        sum.behind += one.behind;
        sum.read += one.read;
    }
    println!("{seeds} seeds: {sum:?}");
    let often =
        [sum.moves, sum.short, sum.taken_late, sum.unknown, sum.not_confirmed, sum.taken_over, sum.removed];
    assert!(often.iter().all(|count| *count >= seeds), "an event is too rare: {sum:?}");
    let often = [sum.committed, sum.stale, sum.behind, sum.read, sum.fenced * 10];
    assert!(often.iter().all(|count| *count >= seeds), "an event is too rare: {sum:?}");
}

#[test]
fn classic_members_survive_every_fault() {
    let seeds = rounds(SEEDS);
    let mut sum = Coverage::default();
    for seed in 0..seeds {
        let one = World::run_classic(seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        sum.moves += one.moves;
        sum.unknown += one.unknown;
        sum.removed += one.removed;
        sum.fenced += one.fenced;
        sum.committed += one.committed;
        sum.stale += one.stale;
        sum.taken_over += one.taken_over;
    }
    println!("{seeds} seeds: {sum:?}");
    let often =
        [sum.moves, sum.unknown, sum.removed, sum.fenced, sum.committed, sum.stale * 10, sum.taken_over];
    assert!(often.iter().all(|count| *count >= seeds), "an event is too rare: {sum:?}");
}

#[test]
fn a_seed_replays_a_run_exactly() {
    for seed in 0..rounds(5) {
        assert_eq!(World::run(seed), World::run(seed));
        assert_eq!(World::run_classic(seed), World::run_classic(seed));
    }
    assert_ne!(World::run(0), World::run(1));
}

#[cfg(feature = "mutants")]
#[test]
fn simulation_detects_every_mutant() {
    use quire_engine::mutant::Mutant;

    check_mutants(Mutant::OF_GROUPS, World::run);
    check_mutants(Mutant::OF_CLASSIC_GROUPS, World::run_classic);
}

/// Enables each mutant in turn, and looks for a seed that fails.
#[cfg(feature = "mutants")]
fn check_mutants(mutants: &[quire_engine::mutant::Mutant], run: fn(u64) -> Result<Coverage, String>) {
    use std::panic;

    let mut survivors = Vec::new();
    for mutant in &mutants[..rounds(mutants.len() as u64) as usize] {
        quire_engine::mutant::set(Some(*mutant));
        let killed = (0..SEEDS).find_map(|seed| match panic::catch_unwind(|| run(seed)) {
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
