//! Runs the simulator.
//!
//! - `sweep FROM COUNT` runs seeds, and prints failures and the total coverage.
//! - `sweep SEED` runs one seed, and prints the end of its trace if it fails.
//! - `sweep mutants [RULE]...` prints how many seeds it takes to detect each disabled rule.
//! - `sweep mutant RULE SEED` is like `sweep SEED`, with that rule disabled.
//! - `sweep copies FROM COUNT` runs only seeds that may roll a disk back unnoticed.
//! - `sweep writers FROM COUNT` runs only seeds with conditional appends.
//! - `sweep mixed FROM COUNT` runs only seeds whose groups have classic and native members.
//! - `sweep transactions FROM COUNT` runs only seeds with transactions.
//! - `sweep moves FROM COUNT` runs only seeds whose new replicas copy a compacted topic from several leaders.
//! - `sweep days COUNT` simulates days, and prints resource use and failover costs.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use quire_engine::mutant::Mutant;
use quire_simulator::mutants;
use quire_simulator::world::{Coverage, FIRST_COPIES_SEED, Options, World, try_seed, years};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A deliberately disabled safety rule (a mutant) must be detected within this many seeds.
const SEEDS_TO_KILL_MAX: u64 = 500;

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some("mutants") {
        return check_mutants(&std::env::args().skip(2).collect::<Vec<_>>());
    }
    let numbers: Vec<u64> = std::env::args().skip(1).filter_map(|word| parse_number(&word)).collect();
    match numbers[..] {
        [from, count] if std::env::args().nth(1).as_deref() == Some("mixed") => {
            sweep_seeds(from, count, |seed| Options::from_seed(*seed).mixes_protocols())
        }
        [from, count] if std::env::args().nth(1).as_deref() == Some("copies") => {
            sweep_seeds(from, count, |seed| Options::from_seed(*seed).allows_hidden_rollback())
        }
        [from, count] if std::env::args().nth(1).as_deref() == Some("writers") => {
            sweep_seeds(from, count, |seed| Options::from_seed(*seed).has_writers())
        }
        [from, count] if std::env::args().nth(1).as_deref() == Some("transactions") => {
            sweep_seeds(from, count, |seed| Options::from_seed(*seed).has_transactions())
        }
        [from, count] if std::env::args().nth(1).as_deref() == Some("moves") => {
            sweep_seeds(from.max(FIRST_COPIES_SEED), count, |seed| {
                Options::from_seed(*seed).has_first_copies()
            })
        }
        [from, count] => sweep_seeds(from, count, |_| true),
        [days] if std::env::args().nth(1).as_deref() == Some("days") => print_long_run_report(days as usize),
        [seed] if std::env::args().nth(1).as_deref() == Some("mutant") => {
            let Some(mutant) = all_mutants().find(|it| Some(format!("{it:?}")) == std::env::args().nth(2))
            else {
                eprintln!("no rule has this name; `sweep mutants` lists them");
                return ExitCode::from(2);
            };
            mutants::set_mutant(Some(mutant));
            run_one_seed(mutants::options_for(mutant, seed))
        }
        [seed] => run_one_seed(Options::from_seed(seed)),
        _ => {
            eprintln!(
                "usage: sweep [copies|writers|mixed|transactions|moves] FROM COUNT, or: sweep SEED \
                 (decimal, or hexadecimal after 0x), or: sweep days COUNT, or: sweep mutants [RULE]..., or: sweep mutant RULE SEED"
            );
            ExitCode::from(2)
        }
    }
}

fn parse_number(word: &str) -> Option<u64> {
    match word.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => word.parse().ok(),
    }
}

fn run_one_seed(options: Options) -> ExitCode {
    println!("{options:?}");
    match World::new(options).run() {
        Ok((coverage, digest)) => {
            println!("clean: {coverage:?}\ntrace {digest}");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            println!("{failure}");
            ExitCode::FAILURE
        }
    }
}

fn print_long_run_report(days: usize) -> ExitCode {
    match years::run(days, 0) {
        Ok(measurements) => {
            measurements.footprint.iter().for_each(|(day, footprint)| println!("day {day}: {footprint:?}"));
            measurements.failovers.iter().for_each(|(day, cost)| println!("day {day}: {cost:?}"));
            println!("{:?}", measurements.coverage);
            ExitCode::SUCCESS
        }
        Err(what) => {
            println!("{what}");
            ExitCode::FAILURE
        }
    }
}

fn all_mutants() -> impl Iterator<Item = Mutant> {
    let others =
        [Mutant::ALL, Mutant::GROUP_MUTANTS, Mutant::MIXED_GROUP_MUTANTS, Mutant::COMPACTED_COPY_MUTANTS]
            .concat();
    others
        .into_iter()
        .chain(mutants::transaction_mutants())
        .chain(Mutant::REPAIR_MUTANTS.iter().copied())
        .chain(mutants::mirror_mutants())
        .chain(Mutant::STANDBY_MUTANTS.iter().copied())
        .chain(Mutant::ARCHIVE_MUTANTS.iter().copied())
}

fn check_mutants(names: &[String]) -> ExitCode {
    std::panic::set_hook(Box::new(|_| {}));
    let mut code = ExitCode::SUCCESS;
    println!("| rule left out | seeds | noticed by |\n|---|---|---|");
    // The engine's group simulation finds these two fast. This one rarely does with its few partitions.
    let is_wanted = |mutant: &Mutant| match names {
        [] => !matches!(
            *mutant,
            Mutant::ConfirmBeforeAnswer
                | Mutant::ReadableAssignment
                | Mutant::OpenTransactionNeedsMarker
                | Mutant::NoStateAcrossHole
        ),
        names => names.contains(&format!("{mutant:?}")),
    };
    for mutant in all_mutants().filter(is_wanted) {
        match mutants::find_killing_seed(mutant, SEEDS_TO_KILL_MAX) {
            Some(killed) => println!(
                "| {mutant:?} | {} | seed {:#x}: {} |",
                killed.seeds,
                killed.seed,
                killed.how.replace('|', "/")
            ),
            None => {
                println!("| {mutant:?} | more than {SEEDS_TO_KILL_MAX} | **nothing** |");
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

/// Runs `count` of the wanted seeds, and prints a line for each that fails.
fn sweep_seeds(from: u64, count: u64, is_wanted: fn(&u64) -> bool) -> ExitCode {
    std::panic::set_hook(Box::new(|_| {}));
    let (mut sum, mut failed) = (Coverage::default(), 0);
    for (done, seed) in (1..=count).zip((from..=u64::MAX).filter(is_wanted)) {
        match try_seed(seed) {
            Ok(coverage) => sum.add(&coverage),
            Err(what) => {
                println!("sweep {seed:#x}: {what}");
                failed += 1;
            }
        }
        if done.is_multiple_of(100) {
            println!("{done} seeds, {failed} failed");
        }
    }
    println!("{count} seeds from {from:#x}: {failed} failed\n{sum:?}");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
