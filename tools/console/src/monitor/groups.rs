//! Turns the samples of a group into its figures and its diagnosis.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quire_client::{GroupDescription, GroupProgress, GroupState, Offset, ProgressLog};
use quire_command::group::explain::{
    Finding, Severity, Snapshot, explain, is_beyond_end, retention_findings, waits_for_transaction,
};
use quire_protocol::CollectBTree;

use super::elapsed;
use super::history::{Step, Timeline, Track};
use super::rate::{Position, Rate};
use super::trend::Trend;

/// Records wait up to this long between the commits of a group that keeps up.
const BEHIND_MIN: Duration = Duration::from_secs(10);
/// The diagnosis compares snapshots that are one to two times this far apart, so that it does not depend on the moment of a commit.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(15);

/// The figures of a group.
#[derive(Debug)]
pub struct GroupRow {
    pub name: String,
    pub state: GroupState,
    pub is_share_group: bool,
    pub members: u32,
    pub topics: Vec<String>,
    /// The lag in records, if it is known for all partitions.
    pub lag: Option<u64>,
    /// Whether the lag is an upper bound, because a topic is compacted.
    pub is_lag_inexact: bool,
    /// How long the oldest waiting record has been in the log. Zero without lag.
    pub behind: Option<Duration>,
    pub recent_lags: Vec<f64>,
    /// The history of `lag` and of `behind`, with which the page of the group starts.
    pub lags: Track,
    pub seconds_behind: Track,
    pub trend: Option<Trend>,
    /// Whether the group has reached an open transaction in one of its partitions.
    pub waits_for_transaction: bool,
    /// Whether its consumers run at a mirror's source.
    pub is_mirrored: bool,
    /// The producer ids of the open transactions that hold the group up.
    pub blocking_producers: Vec<u64>,
    pub paused_by: Option<String>,
    /// The worst finding that needs a person.
    pub finding: Option<Finding>,
}

#[derive(Default)]
pub struct GroupHistory {
    rate: Rate,
    had_members: bool,
    /// At most two snapshots, the older first.
    earlier: VecDeque<Snapshot>,
    pub rates: Track,
    pub lags: Track,
    pub seconds_behind: Track,
}

impl GroupRow {
    /// Whether records wait longer than commits explain.
    pub fn is_behind(&self) -> bool {
        self.behind.is_some_and(|behind| behind >= BEHIND_MIN)
    }

    pub fn needs_attention(&self) -> bool {
        !self.is_mirrored && (self.is_behind() || self.finding.is_some() || self.paused_by.is_some())
    }

    pub fn is_stuck(&self) -> bool {
        self.finding.as_ref().is_some_and(|finding| finding.weight == Severity::Stuck)
    }

    /// Orders groups by their need for attention. An abandoned group is furthest behind, but a running one matters more.
    pub fn urgency(&self) -> (bool, bool, Option<Duration>) {
        (self.members > 0, self.is_stuck(), self.behind)
    }
}

/// Returns the findings of `quire group explain`, worst first. People often stop consumers on purpose, so a group without members
/// is stuck only if it loses records.
pub fn findings_of(earlier: &Snapshot, now: &Snapshot) -> Vec<Finding> {
    let mut findings = explain(earlier, now);
    if now.group.members.is_empty() {
        let losses = retention_findings(now);
        for finding in &mut findings {
            finding.weight =
                if losses.contains(finding) { Severity::Stuck } else { finding.weight.max(Severity::Slow) };
        }
        findings.sort_by_key(|finding| finding.weight);
    }
    findings
}

/// Returns the topics that a group reads or has committed.
pub fn topics_of(group: &GroupDescription) -> BTreeSet<&String> {
    group.summary.topics.iter().chain(group.offsets.iter().map(|offset| &offset.topic)).collect_set()
}

impl GroupHistory {
    /// `is_measured` is false if the snapshot's progress was left out.
    pub fn update(&mut self, timeline: &Timeline, step: Step, now: Snapshot, is_measured: bool) -> GroupRow {
        let logs: Option<Vec<ProgressLog>> =
            now.progress.iter().map(|it| it.log.clone().ok().filter(|_| !is_beyond_end(it))).collect();
        let logs = logs.filter(|logs| !logs.is_empty());
        let lag = logs.as_ref().map(|logs| logs.iter().map(|log| log.lag).sum::<u64>());
        let behind = logs.as_ref().and_then(|logs| {
            let mut waiting = logs.iter().filter(|log| log.lag > 0);
            waiting.try_fold(Duration::ZERO, |longest, log| Some(longest.max(log.behind?)))
        });
        let rate = self.update_rate(step, &now, logs.is_some());
        self.rates.push(step, rate);
        self.lags.push(step, lag.map(|lag| lag as f64));
        self.seconds_behind.push(step, behind.map(|behind| behind.as_secs_f64()));
        let trend = Trend::of(&timeline.unbroken(&self.lags)).map(|trend| match trend {
            // Retention lowers the lag of a group that processes nothing.
            Trend::Falling if rate.is_none_or(|rate| rate == 0.0) => Trend::Steady,
            trend => trend,
        });
        let summary = now.group.summary.clone();
        GroupRow {
            is_mirrored: now.is_mirrored,
            is_share_group: now.share.is_some(),
            paused_by: now.pause.as_ref().map(|pause| pause.by.clone()),
            topics: topics_of(&now.group).into_iter().cloned().collect(),
            name: summary.name,
            state: summary.state,
            members: summary.members,
            lag,
            is_lag_inexact: false,
            behind,
            recent_lags: self.lags.recent(),
            lags: self.lags.clone(),
            seconds_behind: self.seconds_behind.clone(),
            trend,
            waits_for_transaction: now.progress.iter().any(|progress| waits_for_transaction(&now, progress)),
            blocking_producers: now.transactions.iter().map(|transaction| transaction.producer_id).collect(),
            finding: is_measured.then(|| self.diagnose(step, now)).flatten(),
        }
    }

    /// Records that the group was not reported in this step.
    pub fn skip(&mut self, step: Step) {
        self.rate.update(step, None);
        self.earlier.clear();
        for track in [&mut self.rates, &mut self.lags, &mut self.seconds_behind] {
            track.push(step, None);
        }
    }

    fn update_rate(&mut self, step: Step, now: &Snapshot, is_known: bool) -> Option<f64> {
        let position = |progress: &GroupProgress| {
            Some(Position {
                id: progress.id,
                offset: Offset(progress.committed?.0 + now.in_flight(progress).map_or(0, |it| it.finished)),
                counts_from: progress.log.as_ref().ok()?.log_start,
            })
        };
        let positions = is_known.then(|| now.progress.iter().filter_map(position).collect());
        let has_members = !now.group.members.is_empty();
        // Only an empty group can be reset, and a reset looks like a commit.
        if std::mem::replace(&mut self.had_members, has_members) != has_members {
            self.rate = Rate::default();
        }
        self.rate.update(step, positions).filter(|rate| has_members || *rate == 0.0)
    }

    fn diagnose(&mut self, step: Step, mut now: Snapshot) -> Option<Finding> {
        // Retention is ignored where the group keeps up, or a short retention would cause a warning between any two commits.
        for log in now.progress.iter_mut().flat_map(|progress| &mut progress.log) {
            log.retention_in =
                log.retention_in.filter(|_| log.behind.is_some_and(|behind| behind >= BEHIND_MIN));
        }
        let is_behind = now.progress.iter().flat_map(|it| &it.log).any(|log| log.behind >= Some(BEHIND_MIN));
        let is_compared = is_behind && !now.group.members.is_empty();
        if step.follows_gap || !is_compared {
            self.earlier.clear();
        }
        let progress = std::mem::take(&mut now.progress);
        let without_progress = now.clone();
        now.progress = progress;
        let earlier = self.earlier.front().filter(|_| self.earlier.len() == 2).unwrap_or(&without_progress);
        let finding = findings_of(earlier, &now).into_iter().find(|finding| finding.weight != Severity::Note);
        if is_compared
            && self.earlier.back().is_none_or(|last| elapsed(last.at, now.at) >= COMPARISON_INTERVAL)
        {
            self.earlier.push_back(now);
            self.earlier.drain(..self.earlier.len().saturating_sub(2));
        }
        finding
    }
}

#[cfg(test)]
mod tests {
    use quire_client::{Error, PartitionIndex, Timestamp};
    use quire_command::group::sample::{member, progress, snapshot};

    use super::*;

    /// Samples a group every 2 s for 40 s. Returns its last row, and its highest rate.
    fn watch(has_member: bool, partition_at: impl Fn(u64) -> GroupProgress) -> (GroupRow, f64) {
        let (mut timeline, mut history, mut rows, mut highest) =
            (Timeline::default(), GroupHistory::default(), Vec::new(), 0.0);
        for second in (0..=40).step_by(2) {
            let members = Vec::from_iter(has_member.then(|| member("a", &[0])));
            let mut now = snapshot(members, vec![partition_at(second)]);
            now.at = Timestamp(960_000 + second as i64 * 1000);
            let step = timeline.advance(now.at, true);
            rows.push(history.update(&timeline, step, now, true));
            highest = history.rates.recent().into_iter().fold(highest, f64::max);
        }
        (rows.pop().expect("it was sampled"), highest)
    }

    fn with_log(mut progress: GroupProgress, change: impl Fn(&mut ProgressLog)) -> GroupProgress {
        progress.log.iter_mut().for_each(change);
        progress
    }

    #[test]
    fn a_slow_group_falls_behind_and_is_diagnosed() {
        let behind = Some(Duration::from_secs(240));
        let (row, rate) = watch(true, |s| {
            with_log(progress(0, 9000 + 100 * s, 40 * s, 0, Some(0)), |log| log.behind = behind)
        });
        assert_eq!((row.lag, row.behind, row.trend, rate), (Some(11_400), behind, Some(Trend::Rising), 40.0));
        assert!(row.finding.is_some_and(|it| it.what.contains("100 records/s come in and 40/s")));
    }

    #[test]
    fn a_group_without_members_is_stuck_only_if_it_loses_records() {
        let worst = |lost, retention_hours: u64| {
            let times = (Some(Duration::from_secs(60)), Some(Duration::from_secs(3600 * retention_hours)));
            let change = |log: &mut ProgressLog| (log.lost, (log.behind, log.retention_in)) = (lost, times);
            let (row, _) = watch(false, |_| with_log(progress(0, 9000, 0, 0, None), change));
            row.finding.map(|finding| (finding.weight, finding.what.contains("retention")))
        };
        assert_eq!(worst(0, 100), Some((Severity::Slow, false)));
        assert_eq!([worst(0, 1), worst(5, 100)], [Some((Severity::Stuck, true)); 2]);
    }

    #[test]
    fn a_reset_is_no_rate() {
        let (row, rate) = watch(false, |s| progress(0, 9000, if s < 20 { 0 } else { 9000 }, 0, None));
        assert_eq!((row.lag, row.behind, rate), (Some(0), Some(Duration::ZERO), 0.0));
    }

    #[test]
    fn retention_does_not_count_as_catching_up() {
        let trimmed = |s| {
            with_log(progress(0, 9000, 0, 0, None), |log| {
                (log.log_start, log.lag) = (Offset(100 * s), 9000 - 100 * s)
            })
        };
        assert_eq!(watch(false, trimmed).0.trend, Some(Trend::Steady));
    }

    #[test]
    fn a_partition_without_a_leader_makes_the_lag_unknown() {
        let log =
            Err(Error::NoLeader { topic: "flights".into(), partition: PartitionIndex(0), leader: None });
        let (row, _) = watch(true, |_| GroupProgress { log: log.clone(), ..progress(0, 9, 0, 0, Some(0)) });
        assert_eq!((row.lag, row.behind, row.trend), (None, None, None));
        assert_eq!(row.finding.map(|finding| finding.weight), Some(Severity::Stuck));
    }

    #[test]
    fn a_short_retention_does_not_endanger_a_group_that_keeps_up() {
        let times = (Some(Duration::from_secs(1)), Some(Duration::from_secs(600)));
        let (row, _) = watch(true, |s| {
            with_log(progress(0, s + 1, s, 0, Some(0)), |log| (log.behind, log.retention_in) = times)
        });
        assert_eq!((row.is_behind(), row.finding), (false, None));
    }
}
