//! Reports the progress of uploads: the whole cluster's to clients, and this broker's as findings and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::archive::{UploadCause, UploadProgress};
use quire_engine::controller::Image;
use quire_host::catalog_writer::outdated_advice;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_node::findings::{Finding, Reporter};
use quire_node::health_checks::Check;
use quire_node::shutdown::Stopping;
use quire_peers::peers::{failure, request_kind};
use quire_protocol::advice::{Advice, Sentence};
use quire_protocol::rpc::peer::{
    ArchiveProgress, ArchiveStatusRequest, ArchiveStatusResponse, request, response,
};
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, PartitionIndex, Timestamp, TopicId, TopicPartition, command, limits,
    sentence,
};
use tokio::time::{sleep, timeout};

use super::Archive;
use super::watched::BucketState;

/// The partitions of one request. Each adds at most one error text to the response.
pub const PARTITIONS_AT_ONCE: usize = 1024;
const _: () = assert!(2 * PARTITIONS_AT_ONCE * limits::ERROR_TEXT_BYTES_MAX <= limits::RPC_BYTES_MAX);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);
const MONITOR_INTERVAL: Duration = Duration::from_secs(2);
/// A record that waits this much longer than its topic's interval is a finding.
const LATE_AFTER: Duration = Duration::from_secs(300);
/// In a problem, these words precede the bucket's own error, which can name its address and its key.
const BUCKET_FAILED: &str = "cannot use the bucket";

/// The responses of the brokers that are not fenced.
#[derive(Default)]
pub struct BrokerReports {
    pub partitions: BTreeMap<TopicPartition, ArchiveProgress>,
    pub problems: Vec<Sentence>,
    /// Whether a broker runs on a copied data directory, and changes nothing in the bucket.
    pub is_read_only: bool,
    /// From the controller: the time of the restore point's oldest topic.
    pub restore_time: Option<Timestamp>,
}

/// This broker's bucket, and the archived partitions that it leads.
#[derive(Default)]
pub struct ArchiveSummary {
    pub bucket: BucketState,
    pub bytes: u64,
    pub lag_records: u64,
    /// The longest wait of a record beyond its topic's interval.
    pub overdue: Duration,
    /// The partitions whose archive does not advance, by cause.
    pub blocked: BTreeMap<&'static str, usize>,
    /// On the controller: the age of the restore point's oldest topic, and the most by which an age exceeds its topic's interval.
    pub point_age: Option<(Duration, Duration)>,
    /// On the controller: the other clusters that use this cluster's folder.
    pub other_users: usize,
}

pub(super) fn start(archive: &Arc<Archive>, mut stopping: Stopping) {
    archive.cluster.peers.register(
        request_kind!(ArchiveStatus),
        Arc::downgrade(archive),
        |archive, _, request| async move {
            match archive.upgrade() {
                Some(archive) => response::Body::ArchiveStatus(archive.own_status(&request)),
                None => failure(ErrorCode::ShuttingDown, "the broker is stopping"),
            }
        },
    );
    let archive = archive.clone();
    quire_base::threads::spawn_task("archive monitor", async move {
        tokio::select! {
            () = archive.monitor() => {}
            () = stopping.wait_for_stop() => {}
        }
    });
}

impl Archive {
    /// Asks every broker about its bucket, and about those of the partitions that it leads.
    pub async fn collect_reports(&self, image: &Image, partitions: &[TopicPartition]) -> BrokerReports {
        let mut led = image.brokers().filter(|it| it.is_active()).map(|it| (it.id, Vec::new())).collect_map();
        let mut reports = BrokerReports::default();
        reports.problems.extend(image.is_behind_archive().then(outdated_advice));
        for id in partitions {
            match image.partition(*id).and_then(|it| it.leader) {
                Some(leader) => led.entry(leader).or_default().push(*id),
                None => {
                    reports.partitions.entry(*id).or_default().problem =
                        Some("the partition has no leader".to_owned())
                }
            }
        }
        let responses = join_all(led.iter().map(|(broker, led)| self.ask_for_status(*broker, led))).await;
        for (led, response) in led.into_values().zip(responses) {
            reports.is_read_only |= response.is_read_only();
            reports.partitions.extend(led.into_iter().zip(response.partitions));
            reports
                .problems
                .extend(response.problem.map(|text| Sentence::decode(text, response.advice.as_ref())));
            reports.restore_time = reports.restore_time.or(response.restore_time.map(Timestamp));
        }
        reports
    }

    /// Returns `None` until the archive is enabled.
    pub fn summarize(&self, image: &Image) -> Option<ArchiveSummary> {
        image.archive()?;
        let mut summary = ArchiveSummary {
            bucket: self.bucket_state(),
            point_age: self.restore_point_age(image),
            other_users: self.presence.other_users(),
            ..ArchiveSummary::default()
        };
        for (id, progress) in self.uploads.progress() {
            let Some(policy) = image.topic(id.topic).and_then(|topic| image.archive_policy(topic)) else {
                continue;
            };
            summary.bytes += image.archive_head(id).map_or(0, |head| head.bytes);
            if policy.is_copying {
                summary.lag_records = summary.lag_records.saturating_add(progress.lag);
                let waiting = Duration::from_millis(self.waiting_ms(&progress).unwrap_or(0));
                summary.overdue = summary.overdue.max(waiting.saturating_sub(policy.interval));
            }
            if let Some(cause) = &progress.cause {
                *summary.blocked.entry(cause.label()).or_default() += 1;
            }
        }
        Some(summary)
    }

    async fn monitor(&self) {
        if self.cluster.metadata.changes().wait_for(|image| image.archive().is_some()).await.is_err() {
            return;
        }
        loop {
            if let Ok(bucket) = &self.watched {
                // The bucket records the outcome. Without this request, a failure would stay reported while nothing else uses the bucket.
                let _ = timeout(limits::MESSAGE_TIME_MAX, bucket.verify()).await;
            }
            let finding =
                self.summarize(&self.cluster.metadata.image()).and_then(|it| it.finding(self.cluster.broker));
            self.cluster
                .findings
                .report(Reporter::ArchiveUploads, finding.into_iter().chain(self.damage_finding()).collect());
            sleep(MONITOR_INTERVAL).await;
        }
    }

    async fn ask_for_status(&self, broker: BrokerId, led: &[TopicPartition]) -> ArchiveStatusResponse {
        let request = request::Body::ArchiveStatus(ArchiveStatusRequest {
            topic_ids: led.iter().map(|id| id.topic.0.to_vec().into()).collect(),
            partitions: led.iter().map(|id| id.partition.0).collect(),
        });
        let problem = match self.cluster.peers.call_for_clients(broker, request, RESPONSE_TIME_MAX).await {
            Ok(response::Body::ArchiveStatus(response)) => return response,
            Ok(_) => format!("broker {broker} sent an unexpected response"),
            Err(error) => error.to_string(),
        };
        ArchiveStatusResponse {
            problem: Some(problem),
            advice: Some(Advice::default()),
            ..ArchiveStatusResponse::default()
        }
    }

    fn own_status(&self, request: &ArchiveStatusRequest) -> ArchiveStatusResponse {
        let all = self.uploads.progress();
        let partitions = request.topic_ids.iter().zip(&request.partitions).take(PARTITIONS_AT_ONCE).map(
            |(topic, index)| {
                let id =
                    TopicPartition { topic: TopicId::from_slice(topic)?, partition: PartitionIndex(*index) };
                // The uploader reports a new partition only after its first round, but the log already has a start.
                let progress = all.get(&id);
                Some(ArchiveProgress {
                    local_start: self.partitions.leader_replica(id).ok().map(|it| it.reader().log_start().0),
                    lag: progress.map(|it| it.lag),
                    waiting_ms: progress.and_then(|it| self.waiting_ms(it)),
                    problem: progress.and_then(|it| it.cause.as_ref()).map(|cause| match cause {
                        UploadCause::Bucket(why) => shortened(&format!("the leader {BUCKET_FAILED}: {why}")),
                        _ => shortened(&cause.to_string()),
                    }),
                })
            },
        );
        let problem = |why| {
            sentence!("broker {} {BUCKET_FAILED}: {why}", self.cluster.broker)
                .truncated(limits::ERROR_TEXT_BYTES_MAX)
        };
        let mut advice = Advice::default();
        let findings =
            [Reporter::ArchiveUsers, Reporter::RestorePoints].map(|check| self.cluster.findings.of(check));
        let finding = findings.into_iter().flatten().chain(self.damage_finding()).next();
        let describe = |finding: Finding| sentence!("{}: {}", finding.summary, finding.detail);
        ArchiveStatusResponse {
            partitions: partitions.map(Option::unwrap_or_default).collect(),
            is_read_only: Some(self.copy_finding().is_some()),
            has_bucket_failed: self.bucket_state().failure.is_some(),
            problem: self
                .copy_finding()
                .map(describe)
                .or(self.bucket_state().failure.map(problem))
                .or(finding.map(describe))
                .map(|problem| advice.add(problem)),
            advice: Some(advice),
            restore_time: self.catalog_state.restore_time().map(|time| time.0),
        }
    }

    fn damage_finding(&self) -> Option<Finding> {
        self.reader.has_met_damage().then(|| Finding {
            summary: format!(
                "broker {} recently read a missing or altered object of the archive",
                self.cluster.broker
            ),
            detail: sentence!("'{}' lists all damage", command!("archive verify")),
            check: Check::ArchiveObjectUnreadable,
        })
    }

    fn bucket_state(&self) -> BucketState {
        match &self.watched {
            Ok(bucket) => bucket.state().clone(),
            Err(why) => BucketState { failure: Some(why.clone()), ..BucketState::default() },
        }
    }

    fn waiting_ms(&self, progress: &UploadProgress) -> Option<u64> {
        Some(self.clock.now().wall.0.saturating_sub(progress.oldest_waiting?.0).max(0) as u64)
    }
}

impl BrokerReports {
    /// Removes the bucket's own errors, for a caller who is not an administrator.
    pub fn redact(&mut self) {
        let redacted = |problem: &str| {
            let (before, _) = problem.split_once(BUCKET_FAILED)?;
            Some(format!("{before}{BUCKET_FAILED}; administrators see the cause"))
        };
        for problem in &mut self.problems {
            *problem = redacted(problem).map_or_else(|| problem.clone(), Sentence::from);
        }
        for problem in self.partitions.values_mut().filter_map(|it| it.problem.as_mut()) {
            *problem = redacted(problem).unwrap_or_else(|| problem.clone());
        }
    }
}

impl ArchiveSummary {
    /// A finding names neither a topic nor the bucket, because users who are not administrators can read it.
    fn finding(&self, broker: BrokerId) -> Option<Finding> {
        let is_late = self.overdue >= LATE_AFTER;
        let is_damaged = self.blocked.contains_key(UploadCause::Damaged(String::new()).label());
        let lag = self.lag_records;
        let causes = String::from_iter(
            self.blocked.iter().map(|(cause, count)| format!("; {cause}: {count} of its partitions")),
        );
        let (summary, detail) = match &self.bucket.failure {
            Some(_) => (
                format!("broker {broker} cannot use the archive's bucket"),
                "uploads or reads of older records fail".to_owned(),
            ),
            None if is_late => (
                format!("the archive lags on broker {broker}"),
                format!("{lag} offsets wait on its disk{causes}"),
            ),
            None if is_damaged => (
                format!("the bucket lacks objects of partitions that broker {broker} leads"),
                "the broker cannot upload them again, and keeps those partitions' records on its disk"
                    .to_owned(),
            ),
            None => return None,
        };
        Some(Finding {
            summary,
            detail: sentence!("{detail}; see '{}'", command!("archive status")),
            check: match is_damaged {
                true => Check::ArchiveDamaged,
                false if is_late && !causes.is_empty() => Check::ArchiveStalled,
                false => Check::ArchiveLagging,
            },
        })
    }
}

fn shortened(text: &str) -> String {
    text.char_indices()
        .take_while(|(at, it)| at + it.len_utf8() <= limits::ERROR_TEXT_BYTES_MAX)
        .map(|(_, it)| it)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_reported_at_once_and_needs_action_once_records_are_late() {
        let found = |summary: &ArchiveSummary| {
            summary.finding(BrokerId(1)).map(|it| (it.summary, it.check.severity().needs_action()))
        };
        let mut summary = ArchiveSummary {
            overdue: LATE_AFTER / 2,
            blocked: [("bucket", 2)].into(),
            ..ArchiveSummary::default()
        };
        assert_eq!(found(&summary), None);
        summary.bucket.failure = Some("no route".into());
        assert_eq!(found(&summary), Some(("broker 1 cannot use the archive's bucket".into(), false)));
        assert!(summary.finding(BrokerId(1)).is_some_and(|it| !it.detail.contains("no route")));
        (summary.overdue, summary.bucket.failure) = (LATE_AFTER, None);
        assert_eq!(found(&summary), Some(("the archive lags on broker 1".into(), true)));
    }
}
