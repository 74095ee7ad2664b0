//! Mutation testing: the simulator must fail when any one safety rule is disabled.

use quire_engine::mutant::{self, Mutant};

use super::world::{Options, outcome};

/// A detected mutant.
#[derive(Debug)]
pub struct Killed {
    /// The number of seeds that ran.
    pub seeds: u64,
    /// The seed that failed.
    pub seed: u64,
    /// The violation or failed assertion.
    pub how: String,
}

/// Disables a rule and runs seeds until one fails; `None` if `seeds_max` seeds pass.
pub fn kill(mutant: Mutant, seeds_max: u64) -> Option<Killed> {
    leave_out(Some(mutant));
    // Witnesses matter only where a disk may be rolled back unnoticed.
    let seeds = (0..).filter(|seed| mutant != Mutant::WitnessFirst || Options::of(*seed).may_hide_a_copy());
    let killed = (1..=seeds_max)
        .zip(seeds)
        .find_map(|(seeds, seed)| outcome(seed).err().map(|how| Killed { seeds, seed, how }));
    leave_out(None);
    killed
}

fn leave_out(mutant: Option<Mutant>) {
    mutant::set(mutant);
    quire_storage::mutant::forget_synced_end(mutant == Some(Mutant::SyncedEndNoted));
    quire_storage::mutant::delete_before_refetch(mutant == Some(Mutant::KeepUntilReplaced));
    quire_storage::mutant::treat_records_as_damage(mutant == Some(Mutant::RecordsAreNotDamage));
}
