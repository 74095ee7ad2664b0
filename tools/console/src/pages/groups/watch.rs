//! Samples one group for one page.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quire_client::{Client, RecordAges};
use quire_command::failure::Failure;
use quire_command::group::explain::{Finding, Snapshot};
use quire_command::group::stuck::StuckRecords;
use quire_command::group::{self, TotalLag};
use quire_command::time;
use quire_command::topic::settings::is_compacted;
use quire_protocol::CollectBTree;

use super::history::{History, Outlook};
use crate::context::Context;
use crate::monitor::findings_of;

/// The findings measure rates across this many snapshots, so that the span includes a periodic commit.
const SNAPSHOTS_MAX: usize = 5;
/// Each topic costs several requests. For more topics, one description of all topics is faster.
const SEPARATE_TOPICS_MAX: usize = 8;

/// The state that a page keeps between samples.
#[derive(Default)]
pub struct Watch {
    pub history: History,
    snapshots: VecDeque<Snapshot>,
    topics: BTreeSet<String>,
    compacted: BTreeSet<String>,
    ages: RecordAges,
    stuck_records: StuckRecords,
    has_reset_to_undo: bool,
}

/// A group at one time, with the conclusions from its samples.
pub struct Status {
    pub snapshot: Snapshot,
    pub topics: BTreeSet<String>,
    /// The total lag, or the reason why it is unknown.
    pub lag: Result<TotalLag, String>,
    pub outlook: Outlook,
    pub findings: Vec<Finding>,
    /// Whether the group has lag and only one sample, which cannot show that the lag grows.
    pub is_measuring: bool,
    pub has_reset_to_undo: bool,
}

impl Watch {
    pub fn new(context: &Context, name: &str) -> Watch {
        let traffic = context.monitor.traffic.last();
        let history = traffic.and_then(|traffic| History::from_monitor(&traffic, name, time::now()));
        Watch { history: history.unwrap_or_default(), ..Watch::default() }
    }

    /// Takes a sample. A failure leaves a gap in the history.
    pub async fn sample(&mut self, client: &Client, name: &str) -> Result<Status, Failure> {
        let mut snapshot = self.take_snapshot(client, name).await.inspect_err(|_| {
            self.history.push(time::now(), None);
            self.snapshots.clear();
            self.topics.clear();
        })?;
        group::dead_letters::check(&client.admin(), &mut snapshot).await;
        group::outstanding::check(&client.admin(), &mut snapshot).await;
        group::mirrored::mark(&client.admin(), &mut snapshot).await;
        group::share_starts::subtract_older(&client.admin(), std::slice::from_mut(&mut snapshot)).await;
        group::blocking::add_transactions(&client.admin(), std::slice::from_mut(&mut snapshot)).await;
        let mut status = self.add(snapshot);
        status.findings.extend(self.stuck_records.find(client, &status.snapshot).await);
        Ok(status)
    }

    /// Also updates `topics`, `compacted` and `has_reset_to_undo`.
    async fn take_snapshot(&mut self, client: &Client, name: &str) -> Result<Snapshot, Failure> {
        let admin = client.admin();
        let report = admin.group_report(name).await.map_err(|error| group::group_failure(name, error))?;
        self.has_reset_to_undo = report.last_reset.as_ref().is_some_and(|reset| !reset.previous.is_empty());
        let (description, at) = (&report.description, time::now());
        let committed = description.offsets.iter().map(|offset| &offset.topic);
        let topics = committed.chain(&description.summary.topics).cloned().collect_set();
        let is_changed = std::mem::replace(&mut self.topics, topics) != self.topics;
        if self.topics.len() > SEPARATE_TOPICS_MAX {
            let all = admin.describe_all_topics().await?;
            self.compacted =
                all.iter().filter(|topic| is_compacted(topic)).map(|topic| topic.name.clone()).collect_set();
            let progress =
                admin.progress_of_groups(std::slice::from_ref(&report), &all, &mut self.ages).await;
            return Ok(Snapshot::new(report, progress.concat(), at));
        }
        let progress = admin.group_progress(description).await?;
        let snapshot = Snapshot::new(report, progress, at);
        if is_changed {
            self.compacted = group::compacted_topics(client, &snapshot).await;
        }
        Ok(snapshot)
    }

    fn add(&mut self, snapshot: Snapshot) -> Status {
        let lag = TotalLag::of(&snapshot, &self.compacted);
        // A sum that lacks partitions would look like progress.
        let complete =
            lag.as_ref().ok().filter(|_| snapshot.progress.iter().all(|progress| progress.log.is_ok()));
        self.history.push(
            snapshot.at,
            complete.map(|lag| (lag.records, lag.behind.or((lag.records == 0).then_some(Duration::ZERO)))),
        );
        let findings = findings_of(self.snapshots.front().unwrap_or(&snapshot), &snapshot);
        let is_measuring = self.snapshots.is_empty() && !lag.as_ref().is_ok_and(|lag| lag.records == 0);
        if self.snapshots.len() == SNAPSHOTS_MAX {
            self.snapshots.pop_front();
        }
        self.snapshots.push_back(snapshot.clone());
        let outlook = self.history.outlook(!snapshot.group.members.is_empty());
        Status {
            snapshot,
            topics: self.topics.clone(),
            lag,
            outlook,
            findings,
            is_measuring,
            has_reset_to_undo: self.has_reset_to_undo,
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_client::{Error, Timestamp};
    use quire_command::group::sample::{member, progress, snapshot};

    use super::*;

    fn snapshot_at(seconds: i64, end: u64, committed: u64) -> Snapshot {
        let partitions = (0..2).map(|partition| progress(partition, end, committed, -seconds, Some(0)));
        let mut snapshot = snapshot(vec![member("a", &[0, 1])], partitions.collect());
        snapshot.at = Timestamp(snapshot.at.0 + 1000 * seconds);
        snapshot
    }

    #[test]
    fn findings_compare_with_an_earlier_sample() {
        let mut watch = Watch::default();
        assert_eq!(watch.add(snapshot_at(0, 1000, 100)).findings, []);
        let findings = watch.add(snapshot_at(2, 1100, 110)).findings;
        assert!(findings[0].what.contains("100 records/s come in and 10/s are processed"), "{findings:?}");
    }

    #[test]
    fn one_sample_with_lag_does_not_say_that_the_group_is_well() {
        let show = |status: Status| super::super::findings::render_list(&status).into_string();
        let mut watch = Watch::default();
        assert!(show(watch.add(snapshot_at(0, 1000, 100))).contains("Measuring"));
        assert!(show(watch.add(snapshot_at(2, 1000, 900))).contains("nothing is wrong"));
        assert!(show(Watch::default().add(snapshot_at(0, 100, 100))).contains("nothing is wrong"));
    }

    #[test]
    fn a_partition_without_a_response_leaves_a_gap_in_the_charts() {
        let (mut watch, mut partial) = (Watch::default(), snapshot_at(2, 30, 10));
        partial.progress[1].log = Err(Error::InvalidRequest("no leader".into()));
        watch.add(snapshot_at(0, 30, 10));
        let status = watch.add(partial);
        assert_eq!((status.lag.map(|lag| lag.bound), status.outlook), (Ok("at least "), Outlook::Unknown));
        assert_eq!(watch.history.charts()[0].series[0].values, [Some(40.0), None]);
    }

    #[test]
    fn an_unknown_age_is_not_drawn_as_zero() {
        let mut watch = Watch::default();
        for mut snapshot in [snapshot_at(0, 10, 10), snapshot_at(2, 30, 10)] {
            snapshot
                .progress
                .iter_mut()
                .flat_map(|progress| &mut progress.log)
                .for_each(|log| log.behind = None);
            watch.add(snapshot);
        }
        assert_eq!(watch.history.charts()[1].series[0].values, [Some(0.0), None]);
    }
}
