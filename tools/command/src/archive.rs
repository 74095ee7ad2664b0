//! Describes the archive's status, for the command line and the console.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_client::archive::{ArchiveStatus, ArchivedPartition, ArchivedTopic};
use quire_client::{Admin, TopicDescription};
use quire_protocol::topic_config::archive::{ENABLE, is_on};
use serde::Serialize;

use crate::advice;
use crate::output::{self, counted};
use crate::time;

/// The broker waits 2 s for the others.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);

/// The totals of some partitions.
#[derive(Debug, Serialize)]
pub struct ArchiveTotals {
    /// Their size in the bucket.
    pub bytes: u64,
    /// The committed offsets that are not archived; `None` if a leader did not report.
    pub lag_records: Option<u64>,
    /// The age of the oldest of them.
    pub waiting_ms: Option<u64>,
}

impl ArchiveTotals {
    /// Adds up partitions.
    pub fn of<'a>(partitions: impl IntoIterator<Item = &'a ArchivedPartition>) -> ArchiveTotals {
        let none = ArchiveTotals { bytes: 0, lag_records: Some(0), waiting_ms: None };
        partitions.into_iter().fold(none, |sum, it| ArchiveTotals {
            bytes: sum.bytes.saturating_add(it.bytes),
            lag_records: sum.lag_records.zip(it.lag_records).map(|(sum, lag)| sum.saturating_add(lag)),
            waiting_ms: sum.waiting_ms.max(it.waiting.map(|time| time.as_millis() as u64)),
        })
    }

    /// Adds up all partitions of a status.
    pub fn of_status(status: &ArchiveStatus) -> ArchiveTotals {
        ArchiveTotals::of(status.topics.iter().flat_map(|topic| &topic.partitions))
    }

    fn text(&self) -> String {
        let lag = match self.lag_records {
            None => "lag unknown".to_owned(),
            Some(0) => "up to date".to_owned(),
            Some(lag) => format!("{} not uploaded", counted(lag, "offset")),
        };
        format!("{}, {lag}", output::bytes(self.bytes))
    }
}

/// Returns the status of an enabled archive. It only adds to another report, so errors give `None`.
pub async fn find_enabled(admin: &Admin) -> Option<ArchiveStatus> {
    find(admin, &[]).await.filter(|status| status.is_enabled)
}

/// Returns the status of a topic with `remote.storage.enable`. Errors give `None`, and other topics cost no request.
pub async fn find_topic(admin: &Admin, topic: &TopicDescription) -> Option<ArchiveStatus> {
    is_on(&topic.config, ENABLE).then_some(())?;
    find(admin, &[&topic.name]).await.filter(|status| status.is_enabled && !status.topics.is_empty())
}

/// Whether the topic has `remote.storage.enable` while the archive is off. The topic of a dry run does not exist.
pub async fn is_wanted_but_off(admin: &Admin, topic: &TopicDescription, exists: bool) -> bool {
    let name = exists.then_some(topic.name.as_str());
    is_on(&topic.config, ENABLE) && find(admin, name.as_slice()).await.is_some_and(|it| !it.is_enabled)
}

/// Warns if the archive [is wanted but off](is_wanted_but_off).
pub async fn warn_if_off(admin: &Admin, topic: &TopicDescription, exists: bool) {
    if is_wanted_but_off(admin, topic, exists).await {
        output::note(&format!(
            "{} is not archived, because the cluster's archive is off   next: {}",
            topic.name,
            advice!("archive enable")
        ));
    }
}

/// Describes an enabled archive in a line.
pub fn cluster_text(status: &ArchiveStatus) -> String {
    let restore = match status.cut_time {
        Some(time) => format!("a restore leads to {}", time::show(time)),
        None => "no checkpoint to restore yet".to_owned(),
    };
    format!(
        "{}, {}; {restore}",
        counted(status.topics.len() as u64, "topic"),
        ArchiveTotals::of_status(status).text()
    )
}

/// Describes a topic's archive in a line.
pub fn topic_text(topic: &ArchivedTopic) -> String {
    format!("{}; on disk: {}", ArchiveTotals::of(&topic.partitions).text(), local_text(topic))
}

/// Says how much of a topic the disks keep.
pub fn local_text(topic: &ArchivedTopic) -> String {
    let size = topic.local_retention_bytes.map(|size| format!("{} of each partition", output::bytes(size)));
    match (topic.local_retention.map(time::format_exact), size) {
        (Some(time), Some(size)) => format!("the last {time}, up to {size}"),
        (Some(limit), None) | (None, Some(limit)) => format!("the last {limit}"),
        (None, None) if topic.is_copying => "no local limit".to_owned(),
        (None, None) => "all new records, because uploads are off".to_owned(),
    }
}

/// Lists the problems of brokers, then those of partitions. Partitions with the same problem share a line.
pub fn list_problems(status: &ArchiveStatus) -> Vec<String> {
    let mut partitions = BTreeMap::<_, Vec<_>>::new();
    for topic in &status.topics {
        for (problem, index) in
            topic.partitions.iter().filter_map(|it| Some((it.problem.as_ref()?, it.partition)))
        {
            partitions.entry(problem).or_default().push(format!("{}-{index}", topic.name));
        }
    }
    let lines = partitions.iter().map(|(problem, names)| match names.len() {
        1 => format!("{}: {problem}", names[0]),
        count => format!("{} and {} more: {problem}", names[0], count - 1),
    });
    status.problems.iter().cloned().chain(lines).collect()
}

async fn find(admin: &Admin, topics: &[&str]) -> Option<ArchiveStatus> {
    tokio::time::timeout(LOOKUP_TIME_MAX, admin.describe_archive(topics)).await.ok()?.ok()
}
