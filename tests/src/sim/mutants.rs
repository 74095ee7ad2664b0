//! Proves the simulator: with any one rule of the machines left out, it must find that something is wrong.

use quire_engine::mutant::{self, Mutant};

use super::world::{Options, outcome};

/// A rule's absence that was noticed.
#[derive(Debug)]
pub struct Killed {
    /// How many seeds that took.
    pub seeds: u64,
    /// The last of them.
    pub seed: u64,
    /// What was noticed: a violation, or an assertion of the machines.
    pub how: String,
}

/// Leaves out a rule and runs seeds until that is noticed; `None` if it is not within so many.
pub fn kill(mutant: Mutant, seeds_max: u64) -> Option<Killed> {
    leave_out(Some(mutant));
    // Witnesses matter only where a disk may be put back unnoticed.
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
