//! Mutation testing: the simulator must fail when any one safety rule is disabled.

use quire_engine::mutant::Mutant;

use super::world::{
    COLD_READS_SEED_BIT, FIRST_ARCHIVE_SEED, FIRST_COPIES_SEED, FIRST_EXTENDED_SEED, FIRST_MIRROR_SEED,
    Options, STANDBY_SEED_BIT, try_options,
};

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
    let first = match mutant {
        Mutant::EnlistedSinceLoad => FIRST_EXTENDED_SEED,
        // One seed in several hundred detects these rules, so the search begins at a known one.
        Mutant::PointAfterRemovals => (FIRST_MIRROR_SEED | STANDBY_SEED_BIT) + 0x224,
        Mutant::ServeWaitingReads => COLD_READS_SEED_BIT + 0x162,
        _ if Mutant::REPAIR_MUTANTS.contains(&mutant) => FIRST_COPIES_SEED,
        _ if Mutant::COMPACTED_COPY_MUTANTS.contains(&mutant) => FIRST_COPIES_SEED,
        _ if Mutant::STANDBY_MUTANTS.contains(&mutant) => FIRST_MIRROR_SEED | STANDBY_SEED_BIT,
        _ if mirror_mutants().any(|other| other == mutant) => FIRST_MIRROR_SEED,
        _ if Mutant::ARCHIVE_MUTANTS.contains(&mutant) => FIRST_ARCHIVE_SEED,
        _ => 0,
    };
    find_killing_seed_from(mutant, first, seeds_max)
}

/// Like [`find_killing_seed`], but begins at the seed `first`.
pub fn find_killing_seed_from(mutant: Mutant, first: u64, seeds_max: u64) -> Option<KilledMutant> {
    set_mutant(Some(mutant));
    let seeds = (first..).filter(|seed| can_matter(mutant, &Options::from_seed(*seed).with_refetches(*seed)));
    let killed = (1..=seeds_max).zip(seeds).find_map(|(seeds, seed)| {
        try_options(options_for(mutant, seed)).err().map(|how| KilledMutant { seeds, seed, how })
    });
    set_mutant(None);
    killed
}

/// Returns the options of a seed. Transactions only slow down the search for other rules, and repairs hide some faults.
pub fn options_for(mutant: Mutant, seed: u64) -> Options {
    let options = Options::from_seed(seed).with_refetches(seed);
    if is_about_transactions(mutant) || seed >= FIRST_ARCHIVE_SEED {
        options
    } else {
        options.without_transactions()
    }
}

/// Returns the rules of transactions.
pub fn transaction_mutants() -> impl Iterator<Item = Mutant> {
    let lists = [
        Mutant::TRANSACTION_COORDINATOR_MUTANTS,
        Mutant::TRANSACTIONAL_LOG_MUTANTS,
        Mutant::TRANSACTIONAL_OFFSET_MUTANTS,
    ];
    lists.into_iter().flatten().copied()
}

/// Returns the rules of mirrors.
pub fn mirror_mutants() -> impl Iterator<Item = Mutant> {
    Mutant::MIRROR_LOG_MUTANTS.iter().copied().chain([Mutant::PromotionRaisesEpoch])
}

fn is_about_transactions(mutant: Mutant) -> bool {
    // Only the runs with transactions compare the producer state with a replay.
    mutant == Mutant::NoStateAcrossHole || transaction_mutants().any(|other| other == mutant)
}

/// Returns whether a run has what the rule is about. Other runs are skipped.
fn can_matter(mutant: Mutant, options: &Options) -> bool {
    match mutant {
        Mutant::WitnessFirst => options.allows_hidden_rollback(),
        Mutant::LeaderContinuesArchive => options.has_disasters(),
        Mutant::AbortedInFooter | Mutant::CommitsHeldForCut | Mutant::LinkedTopicsCutTogether => {
            options.has_transactions()
        }
        Mutant::ConvertWithOwners => options.mixes_protocols(),
        Mutant::RepairFromAnyReplica => options.repairs_holes(),
        Mutant::NoStateAcrossHole => options.repairs_holes() && options.has_transactions(),
        Mutant::SubstituteBeyondRemovals | Mutant::TombstonesAwaitCompaction => {
            options.has_first_copies() && options.repairs_holes()
        }
        // With repairs, tombstones wait for the in-sync replicas, so that far fewer runs need this rule.
        Mutant::RemovalsInherited => options.has_first_copies() && !options.repairs_holes(),
        Mutant::ResetForNewChain => options.has_short_retention(),
        Mutant::ConditionOnWholeLog
        | Mutant::ConflictWhenCommitted
        | Mutant::SequenceBeforeCondition
        | Mutant::LookupAtLogEnd => options.has_writers(),
        _ if Mutant::COMPACTED_COPY_MUTANTS.contains(&mutant) => options.has_first_copies(),
        _ => options.has_transactions() || !is_about_transactions(mutant),
    }
}

/// Disables this rule, or none, in the runs of this thread.
pub fn set_mutant(_mutant: Option<Mutant>) {
    if !cfg!(feature = "mutants") {
        panic!("this needs `--features mutants`");
    }
    #[cfg(feature = "mutants")]
    set_in_every_crate(_mutant);
}

#[cfg(feature = "mutants")]
fn set_in_every_crate(mutant: Option<Mutant>) {
    quire_engine::mutant::set(mutant);
    quire_archive::mutant::omit_aborted(mutant == Some(Mutant::AbortedInFooter));
    quire_archive::mutant::keep_orphans(mutant == Some(Mutant::OrphansRemoved));
    quire_storage::mutant::forget_synced_end(mutant == Some(Mutant::SyncedEndNoted));
    quire_storage::mutant::delete_before_refetch(mutant == Some(Mutant::KeepUntilReplaced));
    quire_storage::mutant::treat_records_as_damage(mutant == Some(Mutant::RecordsAreNotDamage));
    quire_storage::mutant::make_stable_at_append(mutant == Some(Mutant::StableWhenCommitted));
    quire_storage::mutant::delete_open_transactions(mutant == Some(Mutant::RetainOpenTransactions));
    quire_storage::mutant::keep_cut_markers(mutant == Some(Mutant::TruncationReopensTransaction));
    quire_storage::mutant::drop_markers_early(mutant == Some(Mutant::KeepMarkerUntilReplicated));
    quire_storage::mutant::map_aborted_keys(mutant == Some(Mutant::AbortedReplacesNothing));
    quire_storage::mutant::ignore_copied_markers(mutant == Some(Mutant::CopiedMarkersApplied));
    quire_storage::mutant::flag_copies_as_compacted(mutant == Some(Mutant::CopiesNotCompacted));
}
