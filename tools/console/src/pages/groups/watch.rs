//! Samples one group for one page.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quire_client::Client;
use quire_command::failure::Failure;
use quire_command::group::explain::{self, Finding, Snapshot};
use quire_command::group::{self, TotalLag};
use quire_command::time;

use super::history::{History, Sample, Trend};

/// The findings measure rates across this many snapshots, so that the span includes a periodic commit.
const SNAPSHOTS_MAX: usize = 5;

/// The state that a page keeps between samples.
#[derive(Default)]
pub struct Watch {
    pub history: History,
    snapshots: VecDeque<Snapshot>,
    /// The group's topics when `compacted` was looked up.
    topics: BTreeSet<String>,
    compacted: BTreeSet<String>,
}

/// A group at one time, with the conclusions from its samples.
pub struct Status {
    pub snapshot: Snapshot,
    pub topics: BTreeSet<String>,
    /// The total lag, or the reason why it is unknown.
    pub lag: Result<TotalLag, String>,
    pub trend: Trend,
    pub findings: Vec<Finding>,
}

impl Watch {
    /// Takes a sample. A failure leaves a gap in the history.
    pub async fn sample(&mut self, client: &Client, name: &str) -> Result<Status, Failure> {
        let snapshot = group::snapshot(client, name).await.inspect_err(|_| {
            self.history.push(Sample { at: time::now(), lag: None });
            self.snapshots.clear();
        })?;
        let topics: BTreeSet<_> = snapshot.progress.iter().map(|progress| progress.topic.clone()).collect();
        if topics != self.topics {
            self.compacted = group::compacted_topics(client, &snapshot).await;
            self.topics = topics;
        }
        Ok(self.add(snapshot))
    }

    fn add(&mut self, snapshot: Snapshot) -> Status {
        let lag = TotalLag::of(&snapshot, &self.compacted);
        // A sum that lacks partitions would look like progress.
        let complete =
            lag.as_ref().ok().filter(|_| snapshot.progress.iter().all(|progress| progress.log.is_ok()));
        self.history.push(Sample {
            at: snapshot.at,
            lag: complete.map(|lag| (lag.records, lag.behind.unwrap_or(Duration::ZERO))),
        });
        let findings = explain::explain(self.snapshots.front().unwrap_or(&snapshot), &snapshot);
        if self.snapshots.len() == SNAPSHOTS_MAX {
            self.snapshots.pop_front();
        }
        self.snapshots.push_back(snapshot.clone());
        let trend = self.history.trend(!snapshot.group.members.is_empty());
        Status { snapshot, topics: self.topics.clone(), lag, trend, findings }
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
    fn a_partition_without_a_response_leaves_a_gap_in_the_charts() {
        let (mut watch, mut partial) = (Watch::default(), snapshot_at(2, 30, 10));
        partial.progress[1].log = Err(Error::InvalidRequest("no leader".into()));
        watch.add(snapshot_at(0, 30, 10));
        let status = watch.add(partial);
        assert_eq!((status.lag.map(|lag| lag.bound), status.trend), (Ok("at least "), Trend::Unknown));
        assert_eq!(watch.history.charts()[0].series[0].values, [Some(40.0), None]);
    }
}
