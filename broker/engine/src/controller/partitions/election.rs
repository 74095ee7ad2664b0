//! Plans an unclean election from the intact records in each replica's log.
//!
//! A record counts unless a later leader replaced it. The replica with the most such records wins. The plan
//! lists the offsets that would be lost, so that an operator can decide.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quire_protocol::contents::{LogContents, Run, union};
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, Offset, TopicPartition};

use crate::controller::image::{Image, Partition};
use crate::mutant::{self, Mutant};

/// The outcome that an unclean election would have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UncleanElectionPlan {
    /// The replica that leads.
    pub leader: BrokerId,
    /// Offsets that the new leader lacks, and that another replica holds or knows to be committed.
    pub lost: Vec<Range<Offset>>,
}

impl UncleanElectionPlan {
    /// Leaves out the offsets that the partition's archive has, because readers still get them.
    #[must_use]
    pub fn without_archived(self, archived: Range<Offset>) -> UncleanElectionPlan {
        let lost =
            self.lost.into_iter().flat_map(|lost| subtract_ranges(lost, std::slice::from_ref(&archived)));
        UncleanElectionPlan { lost: lost.collect(), ..self }
    }

    /// How many offsets are lost.
    pub fn lost_offsets(&self) -> u64 {
        self.lost.iter().map(|lost| lost.end.since(lost.start)).sum()
    }
}

/// Plans the election among the replicas whose logs were read; `None` if there is none.
pub fn plan_unclean_election(
    partition: &Partition,
    logs: &BTreeMap<BrokerId, LogContents>,
) -> Option<UncleanElectionPlan> {
    let start = logs.values().map(|log| log.start).max()?;
    // An earlier unclean election invalidates a replica's high watermark, unless it has fetched since.
    let committed = |log: &LogContents| match log.runs.last() {
        Some(last) if Some(last.leader_epoch) < partition.unclean_epoch => start,
        _ => log.high_watermark,
    };
    let committed_end = logs.values().map(committed).max()?;
    let runs = logs.values().flat_map(|log| &log.runs);
    let most_committed = logs.values().filter(|log| committed(log) == committed_end && committed_end > start);
    let abandoned = abandoned_epochs(runs.clone(), most_committed);
    let epoch_starts = epoch_starts(runs.clone().filter(|run| !abandoned.contains(&run.leader_epoch)));

    let counted = |log: &LogContents| -> Vec<Run> {
        let count = |run: &Run| {
            let later = epoch_starts.range(run.leader_epoch..).find(|(epoch, _)| **epoch > run.leader_epoch);
            let end =
                later.map_or(run.offsets.end, |(_, from)| run.offsets.end.min(committed(log).max(*from)));
            Run { leader_epoch: run.leader_epoch, offsets: run.offsets.start.max(start)..end }
        };
        log.runs.iter().map(count).filter(|run| !run.offsets.is_empty()).collect()
    };
    let candidates = partition.replicas.iter().filter_map(|id| Some((*id, logs.get(id)?)));
    let (leader, log) = candidates.min_by_key(|(id, log)| {
        let records: u64 = counted(log).iter().map(|run| run.offsets.end.since(run.offsets.start)).sum();
        let records = if mutant::is_on(Mutant::ElectByContents) { 0 } else { records };
        (Reverse(records), log.is_damaged, partition.suspects.contains(id))
    })?;

    // Losing the last leader takes one epoch, so a larger distance means a leadership of which no log has a record.
    let last_epoch = runs.map(|run| run.leader_epoch).max();
    let has_unseen_leader =
        last_epoch.is_some_and(|last| partition.leader_epoch.0.saturating_sub(last.0) > 1);
    // That leader may have committed the replaced records, unless their replacements are known to be committed.
    let maybe_committed = |log: &LogContents| -> Vec<Run> {
        let runs = counted(log);
        let replaced_from = runs.last().map_or(start, |last| last.offsets.end);
        let is_given_up = log.runs.last().map(|last| last.leader_epoch) < partition.unclean_epoch;
        if !has_unseen_leader || is_given_up || replaced_from < committed_end {
            return runs;
        }
        let mut whole = log.clone();
        whole.keep_only(start..Offset::MAX);
        whole.runs
    };
    let mut lost = subtract_ranges(start..committed_end, &log.ranges());
    for run in logs.values().flat_map(maybe_committed) {
        let first = log.runs.partition_point(|own| own.leader_epoch < run.leader_epoch);
        let same_epoch = log.runs[first..].iter().take_while(|own| own.leader_epoch == run.leader_epoch);
        lost.extend(subtract_ranges(run.offsets, &Vec::from_iter(same_epoch.map(|own| own.offsets.clone()))));
    }
    Some(UncleanElectionPlan { leader, lost: union(lost) })
}

/// Plans the election by which a partition with a leader gives up the offsets of its holes. `None` unless every in-sync replica was read
/// as damaged, because an intact one repairs the others.
pub fn plan_giving_up_holes(
    partition: &Partition,
    logs: &BTreeMap<BrokerId, LogContents>,
) -> Option<UncleanElectionPlan> {
    let damaged = |id: &BrokerId| Some((*id, logs.get(id).filter(|log| log.is_damaged)?.clone()));
    let mut logs = partition.in_sync.iter().map(damaged).collect::<Option<BTreeMap<_, _>>>()?;
    // The logs are read at different times while appends continue, so records beyond the shortest log must not count as lost.
    let end = |log: &LogContents| {
        log.runs.last().map_or(log.start, |last| last.offsets.end).max(log.high_watermark)
    };
    let common_end = logs.values().map(end).min()?;
    logs.values_mut().for_each(|log| log.keep_only(Offset::ZERO..common_end));
    plan_unclean_election(partition, &logs)
}

/// Returns the leaderless partitions that allow unclean elections and have a live replica. The controller has
/// not elected one because all live replicas are suspect or new, or because the other replicas may be about to return.
pub fn partitions_to_elect(image: &Image) -> Vec<TopicPartition> {
    let topics =
        image.topics_with_displaced_leaders().filter(|topic| topic.config.is_unclean_election_enabled);
    let partitions = topics.flat_map(|topic| topic.partitions.iter().map(|partition| (topic.id, partition)));
    partitions
        .filter(|(_, it)| it.leader.is_none() && it.replicas.iter().any(|id| image.is_active(*id)))
        .map(|(topic, it)| TopicPartition { topic, partition: it.index })
        .collect()
}

/// Returns the epochs that have replaced nothing, because records of an earlier epoch are committed in their place. Their leaders ran on
/// older copies of their disks. `most_committed` has the logs with the highest high watermark.
fn abandoned_epochs<'a>(
    runs: impl Iterator<Item = &'a Run>,
    most_committed: impl Iterator<Item = &'a LogContents>,
) -> BTreeSet<LeaderEpoch> {
    let last_commit = |log: &LogContents| {
        let run = log.runs.iter().rfind(|run| run.offsets.start < log.high_watermark)?;
        Some((run.leader_epoch, run.offsets.end.min(log.high_watermark)))
    };
    let Some((epoch, end)) = most_committed.filter_map(last_commit).max() else { return BTreeSet::new() };

    runs.filter(|run| run.leader_epoch > epoch && run.offsets.start < end)
        .map(|run| run.leader_epoch)
        .collect_set()
}

/// For each leader epoch, the lowest offset of a run of that epoch or a later one.
fn epoch_starts<'a>(runs: impl Iterator<Item = &'a Run>) -> BTreeMap<LeaderEpoch, Offset> {
    let mut runs = Vec::from_iter(runs);
    runs.sort_by_key(|run| Reverse(run.leader_epoch));
    let (mut starts, mut lowest) = (BTreeMap::new(), Offset(u64::MAX));
    for run in runs {
        lowest = lowest.min(run.offsets.start);
        starts.insert(run.leader_epoch, lowest);
    }
    starts
}

/// The parts of `range` that lie outside the sorted ranges `held`.
fn subtract_ranges(range: Range<Offset>, held: &[Range<Offset>]) -> Vec<Range<Offset>> {
    let starts = [range.start].into_iter().chain(held.iter().map(|held| held.end.max(range.start)));
    let ends = held.iter().map(|held| held.start.min(range.end)).chain([range.end]);
    starts.zip(ends).map(|(start, end)| start..end).filter(|part| !part.is_empty()).collect()
}
