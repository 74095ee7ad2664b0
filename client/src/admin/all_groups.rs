//! Describes all groups and their lag with few requests, for programs that monitor a cluster.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quire_protocol::rpc::control::{self, position, request, response};
use quire_protocol::{BrokerId, CollectBTree, ErrorCode, Offset, TopicId, TopicPartition};
use tokio::time::timeout;

use super::each_broker::PER_BROKER_TIMEOUT;
use super::groups::{
    committed_or_assigned, decode_progress_log, decode_report, no_log_error, retention, unknown_progress,
};
use super::{Admin, GroupDescription, GroupProgress, GroupReport, TopicDescription};
use crate::error::Error;
use crate::group::coordinator::wrong_response_error;

const REQUESTS_AT_ONCE: usize = 8;
/// Each position costs the broker a read of the log.
const POSITIONS_PER_REQUEST: usize = 256;

/// The reports of all groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupReports {
    /// The reports, ordered by the groups' names.
    pub reports: Vec<GroupReport>,
    /// Why groups may be missing.
    pub unknown: Vec<String>,
}

/// The ages that [`Admin::progress_of_groups`] found last. With them, a group that has not moved costs no read of a log.
#[derive(Debug, Default)]
pub struct RecordAges(HashMap<RecordId, (Duration, SystemTime)>);

type RecordId = (TopicPartition, Offset);
type Lookups = HashMap<RecordId, Result<control::PartitionOffset, Error>>;

impl Admin {
    /// As [`Admin::group_report`] for all groups, with one request for each and without retries.
    ///
    /// # Errors
    /// If no broker is reachable.
    pub async fn all_group_reports(&self) -> Result<GroupReports, Error> {
        let mut all = GroupReports::default();
        let listed = self.list_groups_by_coordinator(&mut all.unknown).await?;
        let asked: Vec<_> =
            listed.into_iter().map(|(broker, groups)| self.fetch_reports(broker, groups)).collect();
        for GroupReports { reports, unknown } in join_all(asked).await {
            all.reports.extend(reports);
            all.unknown.extend(unknown);
        }
        all.reports.sort_by(|a, b| a.description.summary.name.cmp(&b.description.summary.name));
        // Two brokers may report a group while its coordinator changes.
        all.reports.dedup_by(|a, b| a.description.summary.name == b.description.summary.name);
        Ok(all)
    }

    /// As [`Admin::group_progress`] for each of `groups`. Takes the ends of the logs from `topics`, which
    /// [`Admin::describe_all_topics`] returned after the groups were described. Sends requests only for the ages of waiting records.
    pub async fn progress_of_groups(
        &self,
        groups: &[GroupReport],
        topics: &[TopicDescription],
        ages: &mut RecordAges,
    ) -> Vec<Vec<GroupProgress>> {
        let ids: HashMap<_, _> = topics.iter().map(|topic| (topic.name.as_str(), topic.id)).collect();
        let topics: HashMap<_, _> = topics.iter().map(|topic| (topic.id, topic)).collect();
        let known_ages = std::mem::take(&mut ages.0);
        let mut lookups = Lookups::new();
        let mut wanted: BTreeMap<BrokerId, BTreeSet<RecordId>> = BTreeMap::new();
        let mut all = Vec::with_capacity(groups.len());
        for group in groups {
            let mut partitions = Vec::new();
            for mut progress in all_partitions(&group.description, &topics, &ids) {
                let record = locate(&progress, &topics).map(|(leader, mut log)| {
                    let record = (progress.id, Offset(log.offset));
                    let age = known_ages.get(&record).filter(|_| log.offset < log.high_watermark);
                    ages.0.extend(age.map(|age| (record, *age)));
                    // Records also age while this machine sleeps, which only the wall clock counts.
                    log.age_ms =
                        age.map(|(age, at)| (*age + at.elapsed().unwrap_or_default()).as_millis() as u64);
                    // The leader also confirms an offset beyond the end, because a new leader's high watermark may be too low.
                    if age.is_some() || log.offset == log.high_watermark {
                        lookups.insert(record, Ok(log));
                    } else {
                        wanted.entry(leader).or_default().insert(record);
                    }
                    record
                });
                let record = record.map_err(|error| progress.log = Err(error)).ok();
                partitions.push((progress, record));
            }
            all.push(partitions);
            tokio::task::coop::consume_budget().await;
        }
        let asked: Vec<_> =
            wanted.into_iter().map(|(leader, records)| self.fetch_ages(leader, records)).collect();
        for (record, found) in join_all(asked).await.into_iter().flatten() {
            let age = found.as_ref().ok().and_then(|found| found.age_ms);
            ages.0.extend(age.map(|age| (record, (Duration::from_millis(age), SystemTime::now()))));
            lookups.insert(record, found);
        }
        let retentions: HashMap<_, _> = topics.iter().map(|(id, topic)| (*id, retention(topic))).collect();
        let finish = |(mut progress, record): (GroupProgress, Option<RecordId>)| {
            if let Some(found) = record.and_then(|record| lookups.get(&record)) {
                let retention = retentions.get(&progress.id.topic).copied().flatten();
                progress.log =
                    found.clone().and_then(|log| decode_progress_log(&log, progress.committed, retention));
            }
            progress
        };
        all.into_iter().map(|partitions| partitions.into_iter().map(&finish).collect()).collect()
    }

    async fn fetch_reports(&self, broker: BrokerId, groups: Vec<control::GroupSummary>) -> GroupReports {
        let bodies = groups
            .into_iter()
            .map(|group| request::Body::DescribeGroup(control::DescribeGroupRequest { group: group.group }));
        let mut all = GroupReports::default();
        for answer in self.send_all(broker, "describe group", bodies.collect()).await {
            let report = answer.and_then(|answer| match answer {
                response::Body::DescribeGroup(answer) => decode_report(answer),
                _ => Err(wrong_response_error("describe group")),
            });
            match report {
                Ok(report) => all.reports.push(report),
                Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => {}
                Err(error) => all.unknown = vec![format!("broker {broker}: {error}")],
            }
        }
        all
    }

    pub(super) async fn fetch_ages(&self, leader: BrokerId, records: BTreeSet<RecordId>) -> Lookups {
        let records = Vec::from_iter(records);
        let by_topic = records.chunk_by(|a, b| a.0.topic == b.0.topic);
        let chunks: Vec<_> = by_topic.flat_map(|records| records.chunks(POSITIONS_PER_REQUEST)).collect();
        let bodies = chunks.iter().map(|records| ages_request(records)).collect();
        let answers = self.send_all(leader, "list offsets", bodies).await;
        let mut lookups = Lookups::new();
        for (records, answer) in chunks.into_iter().zip(answers) {
            let records = records.iter().copied();
            match answer {
                Ok(response::Body::ListOffsets(answer)) => {
                    lookups.extend(records.zip(answer.partitions.into_iter().map(Ok)))
                }
                Ok(_) => lookups.extend(records.zip(std::iter::repeat(Err(no_log_error())))),
                Err(error) => lookups.extend(records.zip(std::iter::repeat(Err(error)))),
            }
        }
        lookups
    }

    /// Returns the responses in the order of `bodies`. Ends with the first request to which the broker does not respond.
    fn send_all(
        &self,
        broker: BrokerId,
        what: &'static str,
        bodies: Vec<request::Body>,
    ) -> BoxFuture<'_, Vec<Result<response::Body, Error>>> {
        Box::pin(async move {
            self.client.metadata().wait_for_lookup(broker).await;
            let send = |body| async move {
                let answer = async { self.client.metadata().broker(broker).await?.rpc(what, body).await };
                let timed_out = |_| Error::TimedOut {
                    address: format!("broker {broker}"),
                    what,
                    after: PER_BROKER_TIMEOUT,
                };
                timeout(PER_BROKER_TIMEOUT, answer).await.map_err(timed_out)?
            };
            let mut pending = stream::iter(bodies).map(send).buffered(REQUESTS_AT_ONCE);
            let mut answers = Vec::new();
            while let Some(answer) = pending.next().await {
                let is_silent = answer.as_ref().is_err_and(|error| error.code().is_none());
                answers.push(answer);
                if is_silent {
                    break;
                }
            }
            answers
        })
    }
}

/// Returns all partitions of the topics that the group has committed or subscribes to, ordered by topic and partition.
fn all_partitions(
    group: &GroupDescription,
    topics: &HashMap<TopicId, &TopicDescription>,
    ids_by_name: &HashMap<&str, TopicId>,
) -> Vec<GroupProgress> {
    let mut progress = committed_or_assigned(group);
    let subscribed = group.summary.topics.iter().filter_map(|name| ids_by_name.get(name.as_str()).copied());
    let ids = progress.keys().map(|id| id.topic).chain(subscribed).collect_set();
    for topic in ids.iter().filter_map(|id| topics.get(id)) {
        for partition in &topic.partitions {
            let id = TopicPartition { topic: topic.id, partition: partition.partition };
            progress.entry(id).or_insert_with(|| unknown_progress(&topic.name, id));
        }
    }
    let mut progress: Vec<_> = progress.into_values().collect();
    progress.sort_by(|a, b| (&a.topic, a.id).cmp(&(&b.topic, b.id)));
    progress
}

/// Returns the partition's leader, and the state of its log with the offset of the group's next record.
fn locate(
    progress: &GroupProgress,
    topics: &HashMap<TopicId, &TopicDescription>,
) -> Result<(BrokerId, control::PartitionOffset), Error> {
    let name = &progress.topic;
    let partition = progress.id.partition;
    let Some(log) =
        topics.get(&progress.id.topic).and_then(|topic| topic.partitions.get(partition.0 as usize))
    else {
        let message = format!("topic \"{name}\" was deleted, or this user has no permission on it");
        return Err(Error::broker(ErrorCode::UnknownTopic, message));
    };
    let leader =
        log.leader.ok_or_else(|| Error::NoLeader { topic: name.clone(), partition, leader: None })?;
    if let Some(error) = &log.error {
        return Err(error.clone());
    }
    let state = control::PartitionOffset {
        offset: progress.committed.unwrap_or(log.log_start).max(log.log_start).0,
        log_start_offset: log.log_start.0,
        high_watermark: log.high_watermark.0,
        ..control::PartitionOffset::default()
    };
    Ok((leader, state))
}

/// Asks for the ages of `records`, which belong to one topic.
fn ages_request(records: &[RecordId]) -> request::Body {
    let position = |(id, offset): &RecordId| control::PartitionPosition {
        partition: id.partition.0,
        position: Some(control::Position { at: Some(position::At::Offset(offset.0)), ..Default::default() }),
    };
    request::Body::ListOffsets(control::ListOffsetsRequest {
        topic_id: records.first().map(|(id, _)| id.topic.as_bytes().to_vec()).unwrap_or_default(),
        partitions: records.iter().map(position).collect(),
        with_ages: true,
        read_committed: false,
    })
}
