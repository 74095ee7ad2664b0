//! Translates the requests that enable and describe the archive.

use quire_handlers::archive::{self, ArchivePage};
use quire_handlers::caller::Caller;
use quire_protocol::advice::Advice;
use quire_protocol::rpc::control as sent;
use quire_protocol::{CollectBTree, PartitionIndex, TopicPartition};
use quire_shard::error::Result;

pub(super) async fn enable(caller: &Caller) -> Result<sent::EnableArchiveResponse> {
    archive::enable(caller).await.map(|()| sent::EnableArchiveResponse {})
}

pub(super) async fn checkpoint(
    caller: &Caller,
    request: sent::CheckpointArchiveRequest,
) -> Result<sent::CheckpointArchiveResponse> {
    let state = archive::checkpoint(caller, request.ticket).await?;
    Ok(sent::CheckpointArchiveResponse {
        ticket: state.ticket,
        delay: state.delay,
        time_ms: state.time_ms,
        catalog: state.catalog,
        topics: state.topics,
        partitions: state.partitions,
        groups: state.groups,
        open_transactions: state.open_transactions,
        unarchived_topics: state.unarchived_topics,
    })
}

pub(super) async fn describe(
    caller: &Caller,
    request: sent::DescribeArchiveRequest,
) -> Result<sent::DescribeArchiveResponse> {
    let first = (request.first_topic.as_str(), PartitionIndex(request.first_partition));
    let page = archive::describe(caller, request.topics.into_iter().collect_set(), first).await?;
    let topics =
        page.partitions.chunk_by(|a, b| a.topic == b.topic).filter_map(|ids| encode_topic(&page, ids));
    let mut advice = Advice::default();
    Ok(sent::DescribeArchiveResponse {
        topics: topics.collect(),
        is_enabled: page.image.archive().is_some(),
        cut_time: page
            .image
            .archive()
            .and_then(|state| state.cut_time)
            .map(|newest| page.reports.restore_time.unwrap_or(newest))
            .filter(|_| !page.image.is_behind_archive())
            .map(|time| time.0),
        next_topic: page.next.and_then(|id| page.image.topic(id.topic)).map(|topic| topic.name.to_string()),
        next_partition: page.next.map_or(0, |id| id.partition.0),
        url: page.url,
        is_read_only: Some(page.reports.is_read_only),
        problems: advice.add_all(page.reports.problems),
        advice: Some(advice),
    })
}

fn encode_topic(page: &ArchivePage, ids: &[TopicPartition]) -> Option<sent::ArchivedTopic> {
    let topic = page.image.topic(ids.first()?.topic)?;
    let policy = topic.requested_archive_policy()?;
    let partitions = ids.iter().map(|id| {
        let head = page.image.archive_head(*id).cloned().unwrap_or_default();
        let progress = page.reports.partitions.get(id).cloned().unwrap_or_default();
        sent::ArchivedPartition {
            partition: id.partition.0,
            start: head.start.0,
            end: head.end.0,
            bytes: head.bytes,
            local_start: progress.local_start,
            lag: progress.lag,
            waiting_ms: progress.waiting_ms,
            problem: progress.problem,
        }
    });
    Some(sent::ArchivedTopic {
        name: topic.name.to_string(),
        is_copying: policy.is_copying,
        local_retention_ms: policy
            .local_retention
            .filter(|it| Some(*it) != topic.config.retention)
            .map(|it| it.as_millis() as u64),
        local_retention_bytes: policy
            .local_retention_bytes
            .filter(|it| Some(*it) != topic.config.retention_bytes),
        partitions: partitions.collect(),
    })
}
