//! Mutation testing: the simulator must fail when any one safety rule is disabled.

use quire_engine::mutant::{self, Mutant};

use super::world::{Options, try_seed};

/// A deliberately disabled safety rule (a mutant) that the simulation detected.
#[derive(Debug)]
pub struct KilledMutant {
    /// The number of seeds that ran.
    pub seeds: u64,
    /// The seed that failed.
    pub seed: u64,
    /// The violation or failed assertion.
    pub how: String,
}

/// Disables a rule and runs seeds until one fails; `None` if `seeds_max` seeds pass.
pub fn find_killing_seed(mutant: Mutant, seeds_max: u64) -> Option<KilledMutant> {
    set_mutant(Some(mutant));
    let seeds = (0..).filter(|seed| can_matter(mutant, &Options::from_seed(*seed)));
    let killed = (1..=seeds_max)
        .zip(seeds)
        .find_map(|(seeds, seed)| try_seed(seed).err().map(|how| KilledMutant { seeds, seed, how }));
    set_mutant(None);
    killed
}

/// Returns whether a run has what the rule is about. Other runs are skipped.
fn can_matter(mutant: Mutant, options: &Options) -> bool {
    match mutant {
        Mutant::WitnessFirst => options.allows_hidden_rollback(),
        Mutant::ConvertWithOwners => options.mixes_protocols(),
        Mutant::ResetForNewChain => options.has_short_retention(),
        Mutant::ConditionOnWholeLog
        | Mutant::ConflictWhenCommitted
        | Mutant::SequenceBeforeCondition
        | Mutant::LookupAtLogEnd => options.has_writers(),
        _ => true,
    }
}

fn set_mutant(mutant: Option<Mutant>) {
    mutant::set(mutant);
    quire_storage::mutant::forget_synced_end(mutant == Some(Mutant::SyncedEndNoted));
    quire_storage::mutant::delete_before_refetch(mutant == Some(Mutant::KeepUntilReplaced));
    quire_storage::mutant::treat_records_as_damage(mutant == Some(Mutant::RecordsAreNotDamage));
}
