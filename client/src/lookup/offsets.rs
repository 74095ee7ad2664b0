//! Resolves positions to offsets with one request to each leader, for admins and consumers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::sync::{read_lock, write_lock};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{BrokerId, ErrorCode, Offset, PartitionIndex, TimeRange, Timestamp};
use tokio::time::{sleep_until, timeout};

use crate::client::Client;
use crate::connection::broker_error;
use crate::error::Error;
use crate::lookup::leadership;
use crate::lookup::position::Position;
use crate::metadata::TopicMetadata;
use crate::retry::{Jitter, Retry};
use crate::telemetry::slow_warning::{self, LastError};

/// The offset of a position in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionOffset {
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset of the position.
    pub offset: Offset,
    /// The timestamp of the record, if the position was a time and a record was found.
    pub timestamp: Option<Timestamp>,
    /// The log start offset.
    pub log_start: Offset,
    /// The high watermark: the first uncommitted offset.
    pub high_watermark: Offset,
}

/// A [`PartitionOffset`], with the end for the isolation level that was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FoundOffset {
    pub partition: PartitionIndex,
    pub offset: Offset,
    pub timestamp: Option<Timestamp>,
    pub log_start: Offset,
    /// The last stable offset for committed reads, or else the high watermark.
    pub readable_end: Offset,
    pub high_watermark: Offset,
    pub details: LookupDetails,
}

/// The offsets between which one partition has the records of a time range. Records of other times can lie between them too.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimeRangeOffsets {
    /// The partition.
    pub partition: PartitionIndex,
    /// No readable record outside these offsets is in the range.
    pub offsets: Range<Offset>,
    /// Whether retention or a trim has deleted records that were not older than the range's start.
    pub has_deleted_records: bool,
}

/// A position to resolve, with further questions for the partition's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lookup {
    pub position: Position,
    pub times: Option<TimeRange>,
    /// An offset before the log start resolves to the log start, and not to an error.
    pub accepts_deleted: bool,
}

/// The responses to the further questions of a [`Lookup`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LookupDetails {
    /// No record from here on is in the time range; `None` if such a record can be anywhere.
    pub times_end: Option<Offset>,
    pub has_deleted_times: bool,
}

impl From<Position> for Lookup {
    fn from(position: Position) -> Lookup {
        Lookup { position, times: None, accepts_deleted: false }
    }
}

impl Lookup {
    fn to_wire(self) -> control::Position {
        let millis = |time: Option<Timestamp>| time.map(|time| time.0);
        let times = self
            .times
            .map(|times| control::TimeRange { from: millis(times.from), until: millis(times.until) });
        control::Position { times, ..self.position.to_wire() }
    }
}

impl FoundOffset {
    /// Returns the offset after the last record that can be in the time range of the lookup.
    pub(crate) fn times_end(&self) -> Offset {
        self.details.times_end.map_or(self.readable_end, |end| end.min(self.readable_end))
    }
}

impl From<FoundOffset> for PartitionOffset {
    fn from(found: FoundOffset) -> PartitionOffset {
        let FoundOffset { partition, offset, timestamp, log_start, high_watermark, .. } = found;
        PartitionOffset { partition, offset, timestamp, log_start, high_watermark }
    }
}

pub(crate) const PARTITIONS_PER_REQUEST: usize = 2048;
/// How long a lookup retries unavailable leaders: about twice the time that a cluster takes to replace its controller.
const CONFIRMATION_TIME_MAX: Duration = Duration::from_secs(3);
/// Lookups within this time share one check of the topic's name, as the many steps of a search do.
const NAME_AGE_MAX: Duration = Duration::from_secs(1);
/// The pause after a check that got no response, because each delays the client's search for new leaders.
const NAME_CHECK_PAUSE: Duration = Duration::from_secs(10);
const NAME_CHECK_TIME_MAX: Duration = Duration::from_secs(1);

/// Why a position has no offset.
#[derive(Debug)]
pub(crate) enum OffsetError {
    UnknownPartition(PartitionIndex),
    OutOfRange { partition: PartitionIndex, offset: Offset, log_start: Offset, high_watermark: Offset },
    Other(Error),
}

impl OffsetError {
    /// Whether asking again cannot help.
    pub(crate) fn is_final(&self) -> bool {
        !matches!(self, OffsetError::Other(error) if error.is_retriable())
    }

    /// Whether the topic may have changed since it was looked up.
    fn is_metadata_stale(&self) -> bool {
        use ErrorCode::{FencedLeaderEpoch, NotLeader, Unavailable, UnknownPartition, UnknownTopic};
        let codes = [UnknownTopic, UnknownPartition, NotLeader, FencedLeaderEpoch, Unavailable];
        match self {
            OffsetError::UnknownPartition(_) | OffsetError::Other(Error::NoLeader { .. }) => true,
            OffsetError::OutOfRange { .. } => false,
            // A leader that cannot be reached may lead no more.
            OffsetError::Other(error) => {
                error.is_unreachable() || error.code().is_some_and(|code| codes.contains(&code))
            }
        }
    }

    pub(crate) fn into_error(self, topic: &TopicMetadata) -> Error {
        let (code, message) = match self {
            OffsetError::UnknownPartition(partition) => (
                ErrorCode::UnknownPartition,
                format!("\"{}\" has partitions 0 to {}, not {partition}", topic.name, topic.partitions() - 1),
            ),
            OffsetError::OutOfRange { partition, offset, log_start, high_watermark } => (
                ErrorCode::OffsetOutOfRange,
                format!(
                    "offset {offset} of partition {partition} of \"{}\" is out of range: it holds {log_start} up \
                     to, but not including, {high_watermark}",
                    topic.name
                ),
            ),
            OffsetError::Other(error) => return error,
        };
        Error::broker(code, message)
    }
}

/// The topic's metadata, and one independent result for each position, in the order given.
pub(crate) type ListedOffsets = (Arc<TopicMetadata>, Vec<OffsetResult>);

type OffsetResult = Result<FoundOffset, OffsetError>;

/// Resolves the positions at their leaders, and retries once if the metadata was stale.
///
/// # Errors
/// If the topic does not exist, or no broker is reachable.
pub(crate) async fn list_by_topic_name(
    client: &Client,
    topic: &str,
    positions: &[(PartitionIndex, impl Into<Lookup> + Copy)],
    isolation: IsolationLevel,
) -> Result<ListedOffsets, Error> {
    let known = Box::pin(recent_topic(client, topic)).await?;
    let mut answers = list_at_leaders(client, &known, positions, isolation).await;
    if !answers.iter().any(|answer| answer.as_ref().is_err_and(OffsetError::is_metadata_stale)) {
        return Ok((known, answers));
    }
    // A leader without current metadata is unavailable, and would name itself again.
    let refreshed = match answers.iter().position(is_unavailable) {
        Some(index) => {
            client.metadata().refresh_from_others(&known, known.leadership(positions[index].0)).await
        }
        None => client.metadata().refresh(&known).await,
    };
    let refreshed = match refreshed {
        // No newer metadata is available.
        Err(error) if error.is_retriable() => return Ok((known, answers)),
        refreshed => refreshed?,
    };
    let is_another = refreshed.id != known.id;
    let is_open =
        |answer: &OffsetResult| is_another || answer.as_ref().is_err_and(OffsetError::is_metadata_stale);
    let open: Vec<_> = (0..answers.len()).filter(|index| is_open(&answers[*index])).collect();
    let asked: Vec<_> = open.iter().map(|index| positions[*index]).collect();
    for (index, answer) in open.into_iter().zip(list_at_leaders(client, &refreshed, &asked, isolation).await)
    {
        answers[index] = answer;
    }
    Ok((refreshed, answers))
}

/// Checks that the cached topic still has this name. One that an undeletion has set aside responds to its id without an error.
async fn recent_topic(client: &Client, name: &str) -> Result<Arc<TopicMetadata>, Error> {
    let known = client.metadata().topic(name).await?;
    let failed_at = &client.metadata().name_check_failed_at;
    if known.age() < NAME_AGE_MAX || read_lock(failed_at).is_some_and(|at| at.elapsed() < NAME_CHECK_PAUSE) {
        return Ok(known);
    }
    match timeout(NAME_CHECK_TIME_MAX, client.metadata().refresh(&known)).await {
        Ok(Ok(current)) => Ok(current),
        Ok(Err(error)) if !error.is_retriable() => Err(error),
        // The leaders may respond although this broker does not.
        _ => {
            *write_lock(failed_at) = Some(Instant::now());
            Ok(known)
        }
    }
}

/// As [`list_by_topic_name`], but waits a moment for leaders that cannot confirm their end offsets, as while the controller is replaced. A
/// partition without a reachable leader fails at once.
///
/// # Errors
/// As [`list_by_topic_name`].
pub(crate) async fn list_when_confirmed(
    client: &Client,
    topic: &str,
    positions: &[(PartitionIndex, impl Into<Lookup> + Copy)],
    isolation: IsolationLevel,
) -> Result<ListedOffsets, Error> {
    let begun = Instant::now();
    let mut retry = Retry::new(client.brokers().config().backoff, Jitter::from_entropy());
    loop {
        let listed = list_by_topic_name(client, topic, positions, isolation).await?;
        let is_unconfirmed =
            listed.1.iter().any(is_unavailable) && listed.1.iter().all(|it| it.is_ok() || is_unavailable(it));
        let due = retry.failed(Instant::now());
        if !is_unconfirmed || due - begun > CONFIRMATION_TIME_MAX {
            return Ok(listed);
        }
        sleep_until(due.into()).await;
    }
}

fn is_unavailable(answer: &OffsetResult) -> bool {
    matches!(answer, Err(OffsetError::Other(error)) if error.code() == Some(ErrorCode::Unavailable))
}

/// How long failed lookups are retried.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetryLimits {
    pub time_max: Duration,
    /// If set, a partial result is returned after this time.
    pub partial_after: Option<Duration>,
}

/// As [`list_by_topic_name`], but retries retriable errors, such as during an election, and logs what it waits for.
/// Stops at the first final error.
///
/// # Errors
/// As [`list_by_topic_name`].
pub(crate) async fn list_with_warnings(
    waiting: RetryLimits,
    client: &Client,
    topic: &str,
    positions: &[(PartitionIndex, impl Into<Lookup> + Copy)],
    isolation: IsolationLevel,
) -> Result<ListedOffsets, Error> {
    let last_error = LastError::default();
    let what = describe_wait(topic, waiting.time_max);
    let lookups = Vec::from_iter(positions.iter().map(|(partition, lookup)| (*partition, (*lookup).into())));
    let listed = list_with_retries(waiting, client, topic, &lookups, isolation, &last_error);
    slow_warning::with_warnings(&what, &last_error, listed).await
}

/// Returns the topic with the partitions that it has now; the cache may lack those of the last minutes. Retries as
/// [`list_with_warnings`] does.
///
/// # Errors
/// As [`list_by_topic_name`].
pub(crate) async fn current_topic(
    client: &Client,
    topic: &str,
    time_max: Duration,
) -> Result<Arc<TopicMetadata>, Error> {
    let last_error = LastError::default();
    let retried = async {
        let begun = Instant::now();
        let mut retry = Retry::new(client.brokers().config().backoff, Jitter::from_entropy());
        loop {
            let failure = match client.metadata().topic_since(topic, begun).await {
                Err(error) if error.is_retriable() => error,
                result => return result,
            };
            last_error.set(&failure);
            let due = retry.failed(Instant::now());
            if due.duration_since(begun) > time_max {
                return Err(failure);
            }
            sleep_until(due.into()).await;
        }
    };
    slow_warning::with_warnings(&describe_wait(topic, time_max), &last_error, Box::pin(retried)).await
}

fn describe_wait(topic: &str, time_max: Duration) -> String {
    format!("\"{topic}\" cannot be read yet; retrying for up to {time_max:.0?}")
}

fn list_with_retries<'a>(
    waiting: RetryLimits,
    client: &'a Client,
    topic: &'a str,
    positions: &'a [(PartitionIndex, Lookup)],
    isolation: IsolationLevel,
    last_error: &'a LastError,
) -> BoxFuture<'a, Result<ListedOffsets, Error>> {
    Box::pin(async move {
        let begun = Instant::now();
        let mut retry = Retry::new(client.brokers().config().backoff, Jitter::from_entropy());
        let mut listed: Option<ListedOffsets> = None;
        loop {
            let open = unresolved_indexes(listed.as_ref(), positions.len());
            let asked: Vec<_> = open.iter().map(|index| positions[*index]).collect();
            let failure = match list_by_topic_name(client, topic, &asked, isolation).await {
                Ok(more) => {
                    let all = merge_results(listed.take(), more, &open, positions.len());
                    let Some(error) = retriable_error(&all.1) else { return Ok(all) };
                    let error = error.clone();
                    let has_any = all.1.iter().any(Result::is_ok);
                    if has_any && waiting.partial_after.is_some_and(|time| begun.elapsed() >= time) {
                        return Ok(all);
                    }
                    listed = Some(all);
                    error
                }
                Err(error) if error.is_retriable() => error,
                Err(error) => return Err(error),
            };
            last_error.set(&failure);
            let due = retry.failed(Instant::now());
            if due.duration_since(begun) > waiting.time_max {
                return listed.ok_or(failure);
            }
            tracing::debug!(topic, error = %failure, "looking for positions again");
            sleep_until(due.into()).await;
        }
    })
}

fn unresolved_indexes(listed: Option<&ListedOffsets>, count: usize) -> Vec<usize> {
    let is_open = |index: &usize| listed.is_none_or(|(_, answers)| answers[*index].is_err());
    (0..count).filter(is_open).collect()
}

/// Merges the results for the indexes `open` into the earlier ones, which a re-created topic discards.
fn merge_results(
    earlier: Option<ListedOffsets>,
    (topic, more): ListedOffsets,
    open: &[usize],
    count: usize,
) -> ListedOffsets {
    let changed = || Err(OffsetError::Other(topic_changed_error(&topic)));
    let mut answers = match earlier {
        Some((known, answers)) if known.id == topic.id => answers,
        _ => std::iter::repeat_with(changed).take(count).collect(),
    };
    for (index, answer) in open.iter().zip(more) {
        answers[*index] = answer;
    }
    (topic, answers)
}

/// Returns a retriable error to wait for; `None` if there is none, or any error is final.
fn retriable_error(answers: &[OffsetResult]) -> Option<&Error> {
    if answers.iter().any(|answer| answer.as_ref().is_err_and(OffsetError::is_final)) {
        return None;
    }
    answers.iter().find_map(|answer| match answer {
        Err(OffsetError::Other(error)) => Some(error),
        _ => None,
    })
}

fn topic_changed_error(topic: &TopicMetadata) -> Error {
    let message = format!("\"{}\" was created again meanwhile", topic.name);
    Error::broker(ErrorCode::Unavailable, message)
}

/// Queries the leaders concurrently. Returns one result for each position, in the order given.
async fn list_at_leaders(
    client: &Client,
    topic: &Arc<TopicMetadata>,
    positions: &[(PartitionIndex, impl Into<Lookup> + Copy)],
    isolation: IsolationLevel,
) -> Vec<OffsetResult> {
    let mut by_leader: BTreeMap<Option<BrokerId>, Vec<usize>> = BTreeMap::new();
    let mut answers: Vec<OffsetResult> =
        positions.iter().map(|(partition, _)| Err(OffsetError::UnknownPartition(*partition))).collect();
    for (index, (partition, _)) in positions.iter().enumerate() {
        if let Some(leadership) = topic.leadership(*partition) {
            by_leader.entry(leadership.leader).or_default().push(index);
        }
    }
    let chunks = by_leader.values().flat_map(|indexes| indexes.chunks(PARTITIONS_PER_REQUEST));
    let asked = join_all(chunks.map(async |chunk| {
        let asked: Vec<_> =
            chunk.iter().map(|index| (positions[*index].0, positions[*index].1.into())).collect();
        (chunk, request_while_leader(client, topic, &asked, isolation).await)
    }));
    for (chunk, answered) in asked.await {
        chunk.iter().zip(answered).for_each(|(index, answer)| answers[*index] = answer);
    }
    answers
}

/// Sends one request to the leader of `asked`, and gives up if it loses all those leaderships.
async fn request_while_leader(
    client: &Client,
    topic: &Arc<TopicMetadata>,
    asked: &[(PartitionIndex, Lookup)],
    isolation: IsolationLevel,
) -> Vec<OffsetResult> {
    let partitions: Vec<_> = asked.iter().map(|(partition, _)| *partition).collect();
    let Some(first) = partitions.first() else { return Vec::new() };
    let failure = tokio::select! {
        answered = request_offsets(client, topic, *first, asked, isolation) => match answered {
            Ok(answers) => return answers,
            Err(error) => error,
        },
        () = leadership::wait_until_all_moved(client.clone(), Arc::clone(topic), &partitions) => no_leader_error(topic, *first),
    };
    let failed = |partition: &PartitionIndex| match &failure {
        Error::NoLeader { .. } => Err(OffsetError::Other(no_leader_error(topic, *partition))),
        other => Err(OffsetError::Other(other.clone())),
    };
    partitions.iter().map(failed).collect()
}

fn no_leader_error(topic: &TopicMetadata, partition: PartitionIndex) -> Error {
    let leader = topic.leadership(partition).and_then(|leadership| leadership.leader);
    Error::NoLeader { topic: topic.name.to_string(), partition, leader }
}

async fn request_offsets(
    client: &Client,
    topic: &TopicMetadata,
    first: PartitionIndex,
    asked: &[(PartitionIndex, Lookup)],
    isolation: IsolationLevel,
) -> Result<Vec<Result<FoundOffset, OffsetError>>, Error> {
    let connection = client.metadata().leader(topic, first).await?;
    let partitions = asked.iter().map(|(partition, position)| control::PartitionPosition {
        partition: partition.0,
        position: Some(position.to_wire()),
    });
    let body = request::Body::ListOffsets(control::ListOffsetsRequest {
        topic_id: topic.id.as_bytes().to_vec(),
        partitions: partitions.collect(),
        with_ages: false,
        read_committed: isolation == IsolationLevel::ReadCommitted,
    });
    let response::Body::ListOffsets(answer) = connection.rpc("list offsets", body).await? else {
        return Err(connection.protocol_error("unexpected response to list offsets"));
    };
    let matches = answer.partitions.len() == asked.len()
        && answer
            .partitions
            .iter()
            .zip(asked)
            .all(|(answer, (partition, _))| answer.partition == partition.0);
    if !matches {
        return Err(connection.protocol_error("its response names other partitions than the request"));
    }
    if answer.may_be_outdated {
        // On a busy machine, the broker's delay can end before the check that runs beside the request.
        if Box::pin(client.metadata().has_successor(topic, first)).await {
            return Err(no_leader_error(topic, first));
        }
        tracing::warn!(
            "the end offsets of \"{}\" may be outdated: their broker is cut off from the controller",
            topic.name
        );
    }
    Ok(answer
        .partitions
        .into_iter()
        .zip(asked)
        .map(|(answer, (_, position))| decode_offset(answer, *position, isolation))
        .collect())
}

fn decode_offset(
    answer: control::PartitionOffset,
    lookup: Lookup,
    isolation: IsolationLevel,
) -> Result<FoundOffset, OffsetError> {
    let partition = PartitionIndex(answer.partition);
    let log_start = Offset(answer.log_start_offset);
    let high_watermark = Offset(answer.high_watermark);
    let offset = match answer.error.filter(|error| error.code != 0) {
        None => Offset(answer.offset),
        Some(error) => match (error.error_code(), lookup.position) {
            (ErrorCode::OffsetOutOfRange, Position::Offset(offset))
                if offset < log_start && lookup.accepts_deleted =>
            {
                log_start
            }
            (ErrorCode::OffsetOutOfRange, Position::Offset(offset)) => {
                return Err(OffsetError::OutOfRange { partition, offset, log_start, high_watermark });
            }
            (ErrorCode::UnknownPartition, _) => return Err(OffsetError::UnknownPartition(partition)),
            _ => return Err(OffsetError::Other(broker_error(&error, ""))),
        },
    };

    let details = LookupDetails {
        times_end: answer.times_end.map(Offset),
        has_deleted_times: answer.has_deleted_times,
    };
    let timestamp = (answer.timestamp != Timestamp::NONE.0).then_some(Timestamp(answer.timestamp));
    let stable = answer.last_stable_offset.filter(|_| isolation == IsolationLevel::ReadCommitted);
    let readable_end = stable.map_or(high_watermark, Offset);
    Ok(FoundOffset { partition, offset, timestamp, log_start, readable_end, high_watermark, details })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::tests::led_by;

    fn resolved_offset(partition: u32) -> OffsetResult {
        let offset = Offset(1);
        let log_start = Offset(0);
        let high_watermark = Offset(1);
        let partition = PartitionIndex(partition);
        Ok(FoundOffset {
            partition,
            offset,
            timestamp: None,
            log_start,
            readable_end: high_watermark,
            details: LookupDetails::default(),
            high_watermark,
        })
    }

    fn retriable_failure(partition: u32) -> OffsetResult {
        Err(OffsetError::Other(no_leader_error(&led_by(7, &[None]), PartitionIndex(partition))))
    }

    #[test]
    fn final_error_ends_the_retries() {
        let unknown = || Err(OffsetError::UnknownPartition(PartitionIndex(9)));
        assert!(retriable_error(&[resolved_offset(0), retriable_failure(1)]).is_some());
        assert!(retriable_error(&[resolved_offset(0)]).is_none());
        assert!(retriable_error(&[retriable_failure(1), unknown()]).is_none());
        let refused = Error::broker(ErrorCode::NotAuthorized, "no");
        assert!(retriable_error(&[retriable_failure(1), Err(OffsetError::Other(refused))]).is_none());
    }

    /// Otherwise a consumer would retry a dead leader until its timeout.
    #[test]
    fn unreachable_leader_triggers_a_refresh() {
        let address = "a:1".to_owned();
        let why = "nothing listens there".to_owned();
        assert!(OffsetError::Other(Error::Unreachable { address, why }).is_metadata_stale());
        let full = Error::broker(ErrorCode::MemoryFull, "no");
        assert!(!OffsetError::Other(full).is_metadata_stale(), "it leads, and says so");
    }

    #[test]
    fn only_failed_lookups_are_retried() {
        let topic = |id| Arc::new(led_by(id, &[None, None, None]));
        assert_eq!(unresolved_indexes(None, 3), [0, 1, 2]);
        let results = vec![resolved_offset(0), retriable_failure(1), retriable_failure(2)];
        let first = merge_results(None, (topic(7), results), &[0, 1, 2], 3);
        assert_eq!(unresolved_indexes(Some(&first), 3), [1, 2]);
        let results = vec![retriable_failure(1), resolved_offset(2)];
        let second = merge_results(Some(first), (topic(7), results), &[1, 2], 3);
        assert_eq!(unresolved_indexes(Some(&second), 3), [1]);
        let another = merge_results(Some(second), (topic(8), vec![resolved_offset(1)]), &[1], 3);
        assert_eq!(unresolved_indexes(Some(&another), 3), [0, 2], "another topic has other offsets");
        assert!(retriable_error(&another.1).is_some_and(Error::is_retriable));
    }
}
