//! Proves the simulator: with any one rule of the machines left out, it must find that something is wrong.

use quire_engine::mutant::{self, Mutant};

use super::world::outcome;

/// A rule's absence that was noticed.
#[derive(Debug)]
pub struct Killed {
    /// How many seeds that took.
    pub seeds: u64,
    /// What was noticed: a violation, or an assertion of the machines.
    pub how: String,
}

/// Leaves out a rule and runs seeds until that is noticed; `None` if it is not within so many.
pub fn kill(mutant: Mutant, seeds_max: u64) -> Option<Killed> {
    leave_out(Some(mutant));
    let killed =
        (0..seeds_max).find_map(|seed| outcome(seed).err().map(|how| Killed { seeds: seed + 1, how }));
    leave_out(None);
    killed
}

fn leave_out(mutant: Option<Mutant>) {
    mutant::set(mutant);
    quire_storage::mutant::forget_synced_end(mutant == Some(Mutant::SyncedEndNoted));
}
