//! Runs the cluster simulation over fixed seeds.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quire_engine::mutant::Mutant;
use quire_simulator::mutants;
use quire_simulator::world::handovers::count_duplicates;
use quire_simulator::world::membership::{self, Change};
use quire_simulator::world::{
    COLD_READS_SEED_BIT, Coverage, FIRST_ARCHIVE_SEED, FIRST_COPIES_SEED, FIRST_DELETION_SEED,
    FIRST_EXTENDED_SEED, FIRST_MIRROR_SEED, JOURNAL_SEED_BIT, LAST_RECORDS_SEED_BIT, Options,
    STANDBY_SEED_BIT, World, try_options, try_seed,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SWEEP_FIRST_SEED: u64 = FIRST_EXTENDED_SEED + JOURNAL_SEED_BIT + COLD_READS_SEED_BIT + 100_000;
const SWEEP_SECONDS: u64 = 5;

/// Returns `all` with `QUIRE_CHAOS=full`, and `few` otherwise.
fn rounds(few: u32, all: u32) -> u32 {
    if std::env::var_os("QUIRE_CHAOS").is_some_and(|value| value == "full") { all } else { few }
}

/// Returns `usual` if `QUIRE_CHAOS` is set, as in the gate, and `quick` otherwise.
fn quick_or_chaos_rounds(quick: u32, usual: u32) -> u32 {
    if std::env::var_os("QUIRE_CHAOS").is_some() { usual } else { quick }
}

fn run_seed(seed: u64) -> Coverage {
    try_seed(seed).unwrap_or_else(|what| panic!("{what}\n`sweep {seed:#x}` prints the trace"))
}

#[test]
#[ignore = "slow"]
fn nothing_acknowledged_is_lost_whatever_fails() {
    let mut sum = Coverage::default();
    let mut with_election_under_way = 0;
    let seeds = 200;
    for seed in 0..seeds {
        let coverage = run_seed(seed);
        with_election_under_way += u64::from(coverage.elections_under_way > 0);
        sum.add(&coverage);
    }
    println!(
        "{seeds} seeds, {with_election_under_way} with an election while writes were unanswered: {sum:?}"
    );
    assert!(with_election_under_way * 5 >= seeds, "a simulation of nothing: {with_election_under_way}");
    assert!(sum.acknowledged > 500 * seeds, "a simulation of nothing: {sum:?}");

    // Few seeds truncate a transactional log, so more of those with transactions run until it has happened often enough.
    let mut transactional_cuts = sum.transactional_cuts;
    for seed in (seeds..).filter(|seed| Options::from_seed(*seed).has_transactions()).take(100) {
        if transactional_cuts >= seeds / 10 {
            break;
        }
        transactional_cuts += run_seed(seed).transactional_cuts;
    }
    let rare = [
        sum.power_losses,
        sum.wipes,
        sum.rolls,
        sum.disk_faults,
        sum.flips,
        sum.replicas_damaged,
        sum.malformed_found,
        sum.unclean_elections,
        sum.cuts,
        sum.put_back,
        sum.second_processes,
        sum.disk_troubles,
        sum.clock_jumps,
        sum.resent,
        sum.conditions_met,
        sum.conflicts,
        sum.abandoned_attempts,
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
        sum.conversions,
        sum.with_transactions,
        sum.transactions_committed,
        sum.transactions_aborted,
        sum.transaction_timeouts,
        sum.transactions_fenced,
        sum.transaction_coordinator_moves,
        sum.epoch_overflows,
        sum.late_requests_refused,
        sum.markers_repeated,
        transactional_cuts,
        sum.aborted_records_skipped,
        sum.compacted_records_skipped,
        sum.inputs_copied,
    ];
    assert!(rare.iter().all(|count| *count >= seeds / 10), "something hardly ever happens: {sum:?}");
    assert!(sum.with_groups * 3 >= seeds, "too few groups: {sum:?}");
    // Members time out by their own clocks, so fencing is rare.
    let hard = [sum.with_coordinator_move, sum.with_fenced_member * 4, sum.with_rebalance];
    assert!(hard.iter().all(|runs| *runs * 10 >= seeds), "groups that have an easy life: {sum:?}");
    assert!(sum.beyond_promise * 30 < seeds, "too many runs end early: {sum:?}");
    assert!(sum.ended_offline * 2 < seeds, "a world so hostile that nothing is left to be checked: {sum:?}");
}

/// Runs seeds until each scenario has occurred, which takes a few.
#[test]
#[ignore = "slow"]
fn every_extended_scenario_of_transactions_occurs() {
    let mut sum = Coverage::default();
    let seeds = (FIRST_EXTENDED_SEED..).filter(|seed| Options::from_seed(*seed).has_transactions());
    let is_covered = seeds.take(30).any(|seed| {
        sum.add(&run_seed(seed));
        let counts = [
            sum.batches_behind_enlistment,
            sum.pipelines_postponed,
            sum.commits_stalled_over_load,
            sum.trims_beyond_stable_offset,
            sum.trims_inside_batch,
            sum.open_at_topic_deletion,
            sum.ending_at_topic_deletion,
        ];
        !counts.contains(&0)
    });
    assert!(is_covered, "a scenario never occurs: {sum:?}");
}

#[test]
#[ignore = "slow; needs mutants"]
fn damage_that_leaves_a_copy_of_each_frame_is_repaired() {
    let mut sum = Coverage::default();
    (FIRST_COPIES_SEED..).take(30).for_each(|seed| sum.add(&run_seed(seed)));
    assert!(sum.compacted_damaged > 5, "few compacted logs were damaged: {sum:?}");
    assert!(sum.segments_damaged > 50 && sum.segments_repaired > 30, "little was repaired: {sum:?}");
    let killed = mutants::find_killing_seed_from(Mutant::RepairFromAnyReplica, 0x2_0000_0013, 500);
    assert!(killed.is_some(), "a repair that asks only one replica was not noticed in 500 seeds");
}

#[test]
#[ignore = "slow"]
fn replicas_that_copy_a_compacted_log_from_several_leaders_say_the_same() {
    let mut sum = Coverage::default();
    let seeds = (FIRST_COPIES_SEED..).filter(|seed| Options::from_seed(*seed).has_first_copies());
    seeds.take(20).for_each(|seed| sum.add(&run_seed(seed)));
    let counts = [sum.compacted_moves, sum.leader_changes_during_copies, sum.follows_after_removals];
    assert!(counts.iter().all(|count| *count >= 20), "something hardly ever happens: {sum:?}");
}

/// Runs seeds until that has occurred. About one seed in 40 with trims shows it, so the search starts at a known one.
#[test]
#[ignore = "slow"]
fn a_replica_copies_a_log_that_starts_inside_a_batch() {
    let seeds = (FIRST_EXTENDED_SEED + 0x1e6..).filter(|seed| Options::from_seed(*seed).has_trims());
    assert!(seeds.take(200).any(|seed| run_seed(seed).trimmed_batches_copied > 0));
}

/// Takes seeds of every kind in turn, because the journal lies under all of them.
#[test]
#[ignore = "slow"]
fn the_journal_keeps_acknowledged_records_whatever_fails() {
    let kinds = [0, FIRST_EXTENDED_SEED, FIRST_COPIES_SEED, FIRST_MIRROR_SEED, FIRST_ARCHIVE_SEED];
    let mut sum = Coverage::default();
    for index in 0..u64::from(rounds(8, 40)) {
        kinds.iter().for_each(|first| sum.add(&run_seed(first + JOURNAL_SEED_BIT + index)));
    }
    let counts =
        [sum.journal_commits, sum.write_backs, sum.power_losses, sum.disk_faults, sum.cuts, sum.slow_reliefs];
    assert!(!counts.contains(&0), "a scenario never occurs: {sum:?}");
}

#[test]
#[ignore = "slow"]
fn a_mirror_equals_its_source_whatever_fails() {
    let mut sum = Coverage::default();
    let seeds = u64::from(rounds(12, 100));
    // A dozen seeds do not always have a promotion that aborts a transaction.
    for index in 0..100 {
        if index >= seeds && sum.aborted_by_promotion > 0 {
            break;
        }
        sum.add(&run_seed(FIRST_MIRROR_SEED + index));
    }
    assert!(sum.forced_promotions > 0 && sum.aborted_by_promotion > 0, "a simulation of nothing: {sum:?}");
    let rare = [sum.trimmed_gaps, sum.compacted_gaps, sum.diverged_copies, sum.planned_promotions];
    assert!(rare.iter().all(|count| *count >= seeds / 100), "a scenario never occurs: {sum:?}");
}

#[test]
#[ignore = "slow; needs mutants"]
fn a_rule_of_mirrors_left_out_is_noticed() {
    for mutant in mutants::mirror_mutants() {
        // Each search begins at a seed that detected the rule.
        let first = FIRST_MIRROR_SEED + if mutant == Mutant::CopiesNotCompacted { 9 } else { 0 };
        assert!(
            mutants::find_killing_seed_from(mutant, first, 500).is_some(),
            "{mutant:?} was not noticed in 500 seeds"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_forced_promotion_keeps_transactions_whole_whatever_fails() {
    let mut sum = Coverage::default();
    (0..u64::from(rounds(12, 100)))
        .for_each(|index| sum.add(&run_seed((FIRST_MIRROR_SEED | STANDBY_SEED_BIT) + index)));
    assert!(
        sum.truncated_by_promotion > 0 && sum.aborted_by_promotion > 0,
        "a simulation of nothing: {sum:?}"
    );
}

#[test]
#[ignore = "slow; needs mutants"]
fn a_rule_of_standbys_left_out_is_noticed() {
    for mutant in Mutant::STANDBY_MUTANTS {
        assert!(
            mutants::find_killing_seed(*mutant, 500).is_some(),
            "{mutant:?} was not noticed in 500 seeds"
        );
    }
}

/// Runs at least a fixed number of seeds, and more until each scenario has occurred. The first seed has a refill.
#[test]
#[ignore = "slow"]
fn the_archive_equals_the_committed_records_and_restores_whatever_fails() {
    let mut sum = Coverage::default();
    let is_covered = (1..=100).zip(FIRST_ARCHIVE_SEED + 0xc..).any(|(runs, seed)| {
        sum.add(&run_seed(seed));
        let counts = [
            sum.archives_expired,
            sum.archives_replaced,
            sum.objects_removed,
            sum.leaders_restarted,
            sum.refills,
            sum.aborted_by_restore,
        ];
        runs >= rounds(8, 50) && !counts.contains(&0)
    });
    assert!(is_covered, "a scenario never occurs: {sum:?}");
}

/// Each search begins at a seed that detected the rule, so it usually takes one run.
#[test]
#[ignore = "slow; needs mutants"]
fn a_rule_of_the_archive_left_out_is_noticed() {
    let rules = [
        (Mutant::LeaderContinuesArchive, 0x2),
        (Mutant::DeleteOnlyArchived, 0x2),
        (Mutant::HeadFromLeader, 0x6),
        (Mutant::AbortedInFooter, 0x0),
        (Mutant::AppendWithoutBucket, 0x0),
        (Mutant::OrphansRemoved, 0x0),
        (Mutant::RemoveAfterCatalog, 0x7),
        (Mutant::CommitsHeldForCut, 0x10),
        (Mutant::LinkedTopicsCutTogether, 0x0),
        (Mutant::CompactBelowCut, 0x6),
    ];
    for (mutant, first) in rules {
        let killed = mutants::find_killing_seed_from(mutant, FIRST_ARCHIVE_SEED + first, 500);
        assert!(killed.is_some(), "{mutant:?} was not noticed in 500 seeds");
    }
}

/// Runs seeds from `QUIRE_SIM_FROM` for `QUIRE_SIM_SECONDS`.
#[test]
#[ignore = "slow"]
fn nothing_is_lost_in_as_many_seeds_as_there_is_time_for() {
    let number = |name: &str, default: u64| match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} = {text}: expected a number")),
        Err(_) => default,
    };
    let from = number("QUIRE_SIM_FROM", SWEEP_FIRST_SEED);
    let end = Instant::now() + Duration::from_secs(number("QUIRE_SIM_SECONDS", SWEEP_SECONDS));
    let mut seed = from;
    while Instant::now() < end {
        run_seed(seed);
        seed += 1;
    }
    println!("{} seeds from {from}: clean", seed - from);
    assert!(seed > from);
}

/// Regression seeds. Their runs change with the simulator, so product bugs have their own tests too.
#[test]
#[ignore = "slow"]
fn seeds_that_failed_once_are_clean() {
    let seeds = [
        // A throttled follower was treated as one that never catches up.
        0xf_45e9,
        // A broker stopped during a truncation and kept the removed batches' sequences. Retries were
        // acknowledged as duplicates (`shard/src/tests/producers.rs`).
        0xf_5071,
        // A process ended while its effects were executed, and the next process received the rest.
        0x1e_8a38,
        // A disk was wiped while a leader from an older copy was unnoticed, and the empty replica confirmed that leader
        // (`cluster/copies.rs` of the engine).
        0x2300_0088,
        // A broker started with a clock that was days behind, and stamped records by it (`machines/clocks.rs` of the engine).
        0x2300_02ee,
        // A session expired just as a request about another broker failed. The simulator treated the fencing
        // as a retry.
        0x2700_0199,
        // A log failed while its partition had no leader, and nothing reported it (`shard/src/tests/suspects.rs`).
        0x2810_0123,
        // A suspect log was opened again after a failed sync and came back shorter. The simulator treated that as a clean truncation.
        0x2810_0191,
        // A broker stopped on a full disk, and its damaged last frame was cut as a torn tail (`logs/faults.rs` of the storage).
        0x2810_1884,
        // A broker whose clock was behind led before its first verdict arrived (`shard/src/tests/acknowledgements.rs`).
        0x3200_0acc,
        0x3210_1971,
        // A registration arrived after the next process of its broker had served (`cluster/copies.rs` of the engine).
        0x3200_15c0,
        // A broker learned the time from heartbeats that were 3.7 s late. The check allowed less than the network's longest delay.
        0x3500_00c3,
        // A leader with an empty log began a new chain, and intact replicas became suspect (`machines/replication` of the engine).
        0x3520_00e2,
        // All brokers were stopping, and drained forever: the simulator lacked the product's time limit.
        0x3540_0077,
        // A broker that was stopping committed a record after its topic was deleted. The checks no longer watched that log.
        0x3560_02a0,
        // Frames of a failed write appeared with the next start. The check of retention counted their age from then.
        0x3590_0239,
        // A log start passed the synced end on a full disk, and recovery panicked (`logs/log_start.rs` of the storage).
        0x3580_046e,
        // A replica needed another report while one was in flight. The simulator did not repeat it.
        0x3590_05eb,
        // A replica lost power just after it had caught up, and its log still said that it was suspect.
        0x3610_0333,
        // The only witness of a rolled-back leader had been reset, and was suspect. No guarantee covers that.
        0x3610_14c4,
        // A broker started with metadata older than its log. The checks counted its high watermark for the earlier leadership.
        0x3710_16cb,
        // A leader appended behind damage that it had not found. The check of retention counted those frames' age from their first copy.
        0x4c_665d,
        // A file was cut before its latest append, and a read of that append returned no frame and no error.
        0x2_200e_0064,
        // A log was damaged from its first frame on, and an I/O error in it was reported as an offset out of range.
        0x1_200f_0051,
        // A leader never declined the offer of a follower with an unrelated log (`replication/offers.rs` of the engine).
        0x4_200d_0184,
        // A mirror stored the age that a wrong clock had given its backlog, and missed a tombstone (`mirror/tests.rs` of the engine).
        0x3_300d_00d4,
        // A replica's report of its damage arrived after its unclean election, and undid it (`cluster/election.rs` of the engine).
        0x6b_00f9,
        0x6c_058c,
        // A static member changed its protocol during a rebalance, and partitions stayed unassigned
        // (`groups/classic/conversion.rs` of the engine).
        0x2788,
        // A rolled-back leader had appended past the committed end when its last witness became suspect. No guarantee covers that.
        0x1_024b,
        // Damage ended the replay of the producer state, and the replica went on with that state (`shard/src/tests/producers.rs`).
        0x740_070c,
        0x750_12f0,
        // A rolled-back leader had appended as many records as it lacked. The simulator treated it as caught up when it was deposed.
        0x740_0b6b,
        // A delayed proposal added a rolled-back replica to the ISR. The simulator had stopped tracking it, because it was not electable.
        0x1_0010_4586,
        // A producer returned to a deposed leader, which rightly found a gap in its sequence. The transaction aborts.
        0x750_1f7a,
        // A trim overtook an upload, and a sweep then removed a manifest that the newest catalog needed.
        0x4_0000_003a,
        // Catalogs that were further apart than the restore window held back the removal of objects forever.
        0x4_2004_93e6,
        // A mirror began again at a later log start before its first report, and aborted an open transaction. The check allowed no marker.
        0x3_2004_93f3,
        // A new controller kept the heads of a catalog that a stale list showed, although their objects were being removed.
        0x4_2004_948c,
        // A deposed controller's late put replaced its successor's catalog, which had the same index.
        0x4_2004_94d3,
        // After a stale list, a new controller stored the old cut with heads that had lost its records.
        0x4_2004_94f5,
        // The model of a cut took an end from a broker whose metadata lacked the archive. The broker refuses that.
        0x4_2004_949b,
        // A replica gave up the repair of a marker, and then described its incomplete producer state (`shard/src/tests/producers.rs`).
        0x2_207e_00a8,
        // The preferred replica took over 7 ms after an unclean election. The check polled, and missed the elected replica's leadership.
        0x1_207e_0114,
        // A new coordinator moved a mixed group to the start of a recent topic (`groups/undeleted.rs` of the engine).
        0x1_0050_0170,
        0x2_0050_01ec,
        // The checks counted a recovered high watermark for an earlier leadership than the one that had exposed it.
        0x1_2051_00e0,
        // A coordinator's broker did not know a topic yet. The model of TxnOffsetCommit lacked the handler's retriable error.
        0x2_2051_0180,
        // The source's producers started again while a planned promotion was under way.
        0x3_0050_042e,
        // A deposed leader kept its role while its log could not be reopened (`shard/src/tests/failures.rs`).
        0x4_2051_011a,
        // A rolled-back leader waited for the bucket, and refused the complete replica (`shard/src/tests/archived.rs`).
        0x4_2051_01bd,
        // An unclean election gave up an archived record inside a compacted log.
        0x4_0050_0224,
        // A repair rejected the intact replica for another one's stale frame (`machines/repair.rs` of the engine).
        0x2_200e_01d5,
        // A restored leader's epoch made an election discount committed records (`cluster/election.rs` of the engine).
        0x3_1050_0333,
        // The check of elections counted stale bytes behind the end of a segment.
        0x3_3051_0366,
        // No remaining log showed which of two histories the lost leader had committed.
        0x2_0050_03d6,
        0x1_2004_9541,
        // Replicas without committed records were reset, which the check took for the refetch of a hole.
        0x2_2051_0407,
        // A hole beside a journal entry made the last in-sync replica suspect (`logs/journal/cases.rs` of the storage).
        0x2_7a53_eb76,
        // A replica led although its truncation had found damage (`shard/src/tests/copying.rs`).
        0x3_9c9a_4a49,
        // A committed read stood still before a restore point inside a bridge (`logs/transactions/cases.rs` of the storage).
        0x3_51ac_47dd,
        // A leader lost an uncommitted frame that no other replica had, and rightly refetched its log.
        0x3_5826_04c7,
        // Only one replica had applied a trim, and the others had holes there. The simulator's operator did not repeat it.
        0x3_dfde_987e,
        // A leader was rolled back to an empty log, and its followers reset theirs (`replication/offers.rs` of the engine).
        0xe008_5ecf,
        0x2_f9a5_f0dc,
        0x4_9227_4ad1,
    ];
    for seed in seeds {
        run_seed(seed);
    }
}

#[test]
fn a_seed_repeats_its_run() {
    let seeds = u64::from(quick_or_chaos_rounds(1, 5));
    let digests: BTreeMap<u64, _> =
        (0..seeds).map(|seed| (seed, World::new(Options::from_seed(seed)).run().expect("clean").1)).collect();
    for (seed, digest) in digests {
        assert_eq!(World::new(Options::from_seed(seed)).run().expect("clean").1, digest, "seed {seed}");
    }
}

/// Eight of the rules; `sweep mutants` goes through all of them.
#[test]
#[ignore = "slow; needs mutants"]
fn a_rule_left_out_is_noticed() {
    let rules = [
        Mutant::MaximalIsr,
        Mutant::DedupeWindow,
        Mutant::ConditionOnWholeLog,
        Mutant::DecideOnPending,
        Mutant::MemberEpochOnCommit,
        Mutant::RecordsAreNotDamage,
        Mutant::KeepUntilReplaced,
        Mutant::ElectByContents,
    ];
    for mutant in rules {
        assert!(mutants::find_killing_seed(mutant, 500).is_some(), "{mutant:?} was not noticed in 500 seeds");
    }
}

/// Each search begins at a seed that detected the rule, so it usually takes one run.
#[test]
#[ignore = "slow; needs mutants"]
fn a_rule_of_transactions_left_out_is_noticed() {
    let rules = [
        (Mutant::MarkerAfterDecision, 0x1),
        (Mutant::RepeatedEndByIdentity, 0xc),
        (Mutant::StableWhenCommitted, 0x1),
        (Mutant::RetainOpenTransactions, 0x3b),
        (Mutant::EnlistBeforeAppend, 0x1),
        (Mutant::ParticipantsVerified, 0xc),
        (Mutant::TransactionNumberCompared, 0xc),
        (Mutant::OffsetsAfterMarker, 0x31),
        (Mutant::EnlistedSinceLoad, 0x1_0000_000c),
        (Mutant::EpochRaisedAtEnd, 0x1),
        (Mutant::TruncationUndoesMarker, 0x1a),
        (Mutant::TruncationReopensTransaction, 0x1a),
        (Mutant::KeepMarkerUntilReplicated, 0x16),
        (Mutant::AbortedReplacesNothing, 0xc),
        (Mutant::RequireStable, 0xc),
        (Mutant::MarkersAfterLoad, 0x1),
    ];
    for (mutant, first) in rules {
        let killed = mutants::find_killing_seed_from(mutant, first, 500);
        assert!(killed.is_some(), "{mutant:?} was not noticed in 500 seeds");
    }
}

/// Each search begins at a seed that detected the rule, so it usually takes one run.
#[test]
#[ignore = "slow; needs mutants"]
fn a_rule_of_compacted_copies_left_out_is_noticed() {
    let rules = [
        (Mutant::OneHistoryBelowRemovals, 0x2_0000_002d),
        (Mutant::RemovalsInherited, 0x2_0000_05b5),
        (Mutant::TombstonesAwaitCompaction, 0x2_0000_001f),
        (Mutant::SubstituteBeyondRemovals, 0x2_0000_000d),
    ];
    for (mutant, first) in rules {
        let killed = mutants::find_killing_seed_from(mutant, first, 500)
            .unwrap_or_else(|| panic!("{mutant:?} was not noticed in 500 seeds"));
        try_options(mutants::options_for(mutant, killed.seed)).expect("with the rule the run is clean");
    }
}

#[test]
fn membership_changes_lose_nothing_and_pause_no_producer_for_two_seconds() {
    let seeds = quick_or_chaos_rounds(1, rounds(5, 200));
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

/// The quorum model needs a majority, like Raft.
#[test]
fn voters_are_not_replaced_without_a_majority() {
    let what = membership::run(Change::VotersDieTogether, 0).expect_err("one voter of three is left");
    assert!(what.contains("too few run"), "{what}");
}

#[test]
fn planned_changes_of_leader_duplicate_no_record_without_a_producer_id() {
    let duplicates = |names_partitions| {
        (0..4).map(|seed| count_duplicates(seed, names_partitions)).sum::<Result<u64, String>>()
    };
    assert_eq!(duplicates(true), Ok(0));
    assert!(duplicates(false).expect("the runs end") > 0, "no change meets an uncommitted batch");
}

/// A leader came back from an older copy of its disk. An empty replica copied it before an intact one could object, and the two
/// committed other records at acknowledged offsets.
#[test]
#[ignore = "slow; needs mutants"]
fn a_leader_that_was_put_back_needs_a_witness() {
    let killed = mutants::find_killing_seed(Mutant::WitnessFirst, 500)
        .expect("without witnesses some run loses records");
    try_options(mutants::options_for(Mutant::WitnessFirst, killed.seed)).expect("with witnesses it is clean");
}

/// All brokers stopped before the followers learned of a commit, and the leader came back from an older copy. They truncated
/// acknowledged records.
#[test]
#[ignore = "slow"]
fn a_leader_that_was_put_back_hands_over_to_a_longer_log() {
    let mut sum = Coverage::default();
    let seeds = (LAST_RECORDS_SEED_BIT..).filter(|seed| Options::from_seed(*seed).allows_hidden_rollback());
    seeds.take(20).for_each(|seed| sum.add(&run_seed(seed)));
    assert!(sum.put_back_unnoticed > 0 && sum.handovers > 0, "the scenario never occurs: {sum:?}");
}

#[test]
#[ignore = "slow"]
fn nothing_is_lost_while_topics_are_deleted_undeleted_and_purged() {
    let mut sum = Coverage::default();
    (FIRST_DELETION_SEED..).take(rounds(12, 200) as usize).for_each(|seed| sum.add(&run_seed(seed)));
    let rare = [sum.soft_deletions, sum.undeletions, sum.renames, sum.purges, sum.commits];
    assert!(!rare.contains(&0), "the scenario never occurs: {sum:?}");
}
