//! Looks up where newly assigned partitions start: at the committed offset, or else the configured position.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{
    CollectBTree, ErrorCode, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, retry,
};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::consumer::{PartitionToRead, ReadPosition};
use crate::error::Error;
use crate::lookup::offsets::{self, FoundOffset, OffsetError, RetryLimits};
use crate::lookup::position::Position;
use crate::metadata::TopicMetadata;
use crate::time::moment;

use super::coordinator::{Coordinator, wrong_response_error};
use super::membership::{self, Incarnation, Partitions};

/// How long partitions wait for unavailable partitions of the same topic.
const UNAVAILABLE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The start offsets of assigned partitions. Partitions that are missing from `found` cannot be read yet.
#[derive(Debug)]
pub(super) struct StartOffsets {
    pub incarnation: Incarnation,
    pub partitions: Partitions,
    pub found: Result<Vec<PartitionToRead>, LookupError>,
}

/// Why a start offset could not be determined.
#[derive(Debug)]
pub(super) enum LookupError {
    /// A later attempt may succeed.
    Retriable(Error),
    /// The configured start offset is out of range, and looks like a timestamp.
    Fatal(Error),
}

impl From<Error> for LookupError {
    fn from(error: Error) -> LookupError {
        LookupError::Retriable(error)
    }
}

#[derive(Debug, Clone)]
pub(super) struct StartOffsetLookup {
    /// The program's runtime. Lookups run there with the program's client, so that the heartbeat thread connects to no partition leader.
    pub runtime: Handle,
    pub client: Client,
    pub coordinator: Arc<Coordinator>,
    /// Where the group starts in partitions without a committed offset.
    pub from: Position,
    /// The starts of the member's range, which replace `from`.
    pub range_starts: Arc<BTreeMap<TopicPartition, Offset>>,
    pub isolation: IsolationLevel,
    /// The timeout of each request, including retries.
    pub time_max: Duration,
}

pub(super) type CommittedOffsets = BTreeMap<TopicPartition, CommittedOffset>;

#[derive(Debug, Clone, Copy)]
pub(super) struct CommittedOffset {
    pub reached: ReadPosition,
    pub committed_at: Timestamp,
    /// Kafka's tools commit any number, also one that was copied from another cluster.
    pub is_by_kafka_client: bool,
    /// A Kafka client has reset the group to the log start, without naming its offset.
    pub is_log_start: bool,
}

impl CommittedOffset {
    /// Returns the position to look up at the partition's leader. A Kafka client's offset is compared with
    /// the log end, and a new leader waits for a confirmed high watermark only when the end is requested.
    fn position_to_list(&self) -> Position {
        if self.is_by_kafka_client { Position::End } else { Position::Beginning }
    }
}

impl StartOffsetLookup {
    /// Starts the lookup after `pause`. Each topic has its own result, so a leaderless one delays no other.
    pub(super) fn start(
        self,
        pause: Duration,
        incarnation: Incarnation,
        partitions: Partitions,
    ) -> BoxStream<'static, StartOffsets> {
        let runtime = self.runtime.clone();
        let found = async move {
            tokio::time::sleep(pause).await;
            match self.committed_offsets(&partitions).await {
                Ok(committed) => {
                    let committed = Arc::new(committed);
                    let find = |topic, of_it: &Partitions| -> BoxFuture<'static, _> {
                        let (preparation, committed, of_it) =
                            (self.clone(), Arc::clone(&committed), of_it.clone());
                        Box::pin(async move { preparation.find(topic, of_it, committed).await })
                    };
                    look_up_per_topic(incarnation, partitions, find).left_stream()
                }
                Err(error) => {
                    stream::iter([StartOffsets { incarnation, partitions, found: Err(error.into()) }])
                        .right_stream()
                }
            }
        };

        let (sender, mut receiver) = mpsc::unbounded_channel();
        let mut task = JoinSet::new();
        let forward = async move {
            let mut results = pin!(found.await);
            while let Some(result) = results.next().await {
                let _ = sender.send(result);
            }
        };
        task.spawn_on(forward, &runtime);
        let results = stream::poll_fn(move |context| {
            // Dropping the stream cancels the lookup.
            let _task = &task;
            receiver.poll_recv(context)
        });
        results.boxed()
    }

    async fn committed_offsets(&self, partitions: &Partitions) -> Result<CommittedOffsets, Error> {
        let ids = partitions.keys().copied().collect();
        let mut committed = fetch_committed(&self.coordinator, self.time_max, ids).await?;
        self.ignore_resets_before_range(&mut committed);
        Ok(committed)
    }

    /// Removes the resets to the log start, because the log may start before the member's range.
    fn ignore_resets_before_range(&self, committed: &mut CommittedOffsets) {
        committed.retain(|id, stored| !(stored.is_log_start && self.range_starts.contains_key(id)));
    }

    /// Returns the position to look up at the partition's leader.
    fn position_to_list(&self, id: TopicPartition, committed: &CommittedOffsets) -> Position {
        match committed.get(&id) {
            Some(stored) => stored.position_to_list(),
            None => self.range_starts.get(&id).copied().map_or(self.from, Position::Offset),
        }
    }

    /// Looks up the start offsets for the partitions of one topic.
    async fn find(
        mut self,
        topic: TopicId,
        partitions: Partitions,
        committed: Arc<CommittedOffsets>,
    ) -> Result<Vec<PartitionToRead>, LookupError> {
        let Some(name) = partitions.values().next() else { return Ok(Vec::new()) };
        if **name == retry::topic_of(self.coordinator.group()) {
            self.from = Position::Beginning;
        }
        let position = |id: &TopicPartition| (id.partition, self.position_to_list(*id, &committed));
        let asked: Vec<_> = partitions.keys().map(position).collect();
        // A partition without a leader delays no other.
        let waiting = RetryLimits { time_max: self.time_max, partial_after: Some(UNAVAILABLE_WAIT_MAX) };
        let (known, answers) =
            offsets::list_with_warnings(waiting, &self.client, name, &asked, self.isolation).await?;
        if known.id != topic {
            // The cache may be the stale side: a topic that an undeletion has renamed still responds to its id.
            self.client.metadata().forget(name);
            let message = format!("\"{name}\" was deleted and created again; a new assignment follows");
            return Err(LookupError::Retriable(Error::broker(ErrorCode::UnknownTopic, message)));
        }
        let is_beyond = |response: &Result<_, OffsetError>| match response {
            Err(OffsetError::OutOfRange { offset, high_watermark, .. }) => offset > high_watermark,
            _ => false,
        };
        if let Position::Offset(from) = self.from
            && let Some(time) = moment::meant_by(from.0)
            && answers.iter().any(is_beyond)
        {
            let ends: Vec<_> =
                (0..known.partitions()).map(|index| (PartitionIndex(index), Position::End)).collect();
            let (_, ends) =
                offsets::list_with_warnings(waiting, &self.client, name, &ends, self.isolation).await?;
            if !may_contain_offset(from, &ends) {
                return Err(LookupError::Fatal(time_as_offset_error(name, from, time)));
            }
        }
        let group = self.coordinator.group();
        Ok(answers
            .into_iter()
            .filter_map(|response| resolve_start(group, &known, response, &committed))
            .collect())
    }
}

/// Returns the group's offsets in these partitions, or all its offsets if none is named.
pub(super) async fn fetch_committed(
    coordinator: &Coordinator,
    time_max: Duration,
    partitions: Vec<TopicPartition>,
) -> Result<CommittedOffsets, Error> {
    let body = request::Body::FetchOffsets(control::FetchOffsetsRequest {
        group: coordinator.group().to_owned(),
        partitions: membership::encode_partitions(partitions),
    });
    let response = coordinator.send_with_retries(time_max, "fetch offsets", body).await?;
    let response::Body::FetchOffsets(response) = response else {
        return Err(wrong_response_error("fetch offsets"));
    };
    Ok(response.offsets.iter().filter_map(decode_committed).collect_map())
}

/// Returns whether some partition has reached this offset, or may have because its leader did not respond.
fn may_contain_offset(offset: Offset, ends: &[Result<FoundOffset, OffsetError>]) -> bool {
    ends.iter().any(|end| !matches!(end, Ok(end) if end.high_watermark < offset))
}

fn time_as_offset_error(topic: &str, offset: Offset, time: Timestamp) -> Error {
    let message = format!(
        "no partition of \"{topic}\" has an offset {offset}; if it is a time, write it as one: {}",
        moment::show(time)
    );
    Error::broker(ErrorCode::OffsetOutOfRange, message)
}

/// Runs `find` concurrently for the partitions of each topic.
fn look_up_per_topic(
    incarnation: Incarnation,
    partitions: Partitions,
    find: impl Fn(TopicId, &Partitions) -> BoxFuture<'static, Result<Vec<PartitionToRead>, LookupError>>,
) -> FuturesUnordered<BoxFuture<'static, StartOffsets>> {
    let mut by_topic: BTreeMap<TopicId, Partitions> = BTreeMap::new();
    for (id, name) in partitions {
        by_topic.entry(id.topic).or_default().insert(id, name);
    }
    let prepared = |(topic, partitions)| -> BoxFuture<'static, StartOffsets> {
        let finding = find(topic, &partitions);
        Box::pin(async move { StartOffsets { incarnation, partitions, found: finding.await } })
    };
    by_topic.into_iter().map(prepared).collect()
}

/// Returns a partition's start offset, which is at most its end; `None` if it is not known yet.
fn resolve_start(
    group: &str,
    topic: &Arc<TopicMetadata>,
    response: Result<FoundOffset, OffsetError>,
    committed: &CommittedOffsets,
) -> Option<PartitionToRead> {
    let readable_end = response.as_ref().ok().map(|response| response.readable_end);
    let (partition, mut offset, log_start, high_watermark) = match response {
        Ok(response) => (response.partition, response.offset, response.log_start, response.high_watermark),
        // The first read then returns the error that says which records are gone.
        Err(OffsetError::OutOfRange { partition, offset, log_start, high_watermark })
            if offset < log_start =>
        {
            (partition, offset, log_start, high_watermark)
        }
        Err(OffsetError::OutOfRange { partition, offset, log_start, high_watermark }) => {
            tracing::warn!(
                group, topic = %topic.name, %partition,
                "the group starts at offset {high_watermark}, where the log ends, and not at {offset}"
            );
            (partition, high_watermark, log_start, high_watermark)
        }
        Err(refused) => {
            let error = refused.into_error(topic);
            tracing::info!(group, %error, "a partition cannot be read yet");
            return None;
        }
    };
    let mut committed = committed.get(&topic.partition(partition)).copied();
    if committed.take_if(|stored| stored.is_log_start).is_some() {
        offset = log_start;
    }
    // An offset beyond the log end does not show which records the group has processed.
    let is_foreign =
        |stored: &mut CommittedOffset| stored.is_by_kafka_client && stored.reached.offset > high_watermark;
    if let Some(stored) = committed.take_if(is_foreign) {
        offset = log_start;
        tracing::warn!(
            group, topic = %topic.name, %partition,
            "a Kafka client committed offset {}, but the log ends at {high_watermark}: the group continues at the log start, \
             offset {offset}", stored.reached.offset
        );
    }
    Some(PartitionToRead {
        topic: Arc::clone(topic),
        partition,
        reached: committed.map_or(offset.into(), |stored| stored.reached),
        high_watermark: readable_end.unwrap_or(high_watermark),
        is_new: committed.is_none(),
        is_chosen: false,
    })
}

fn decode_committed(committed: &control::CommittedOffset) -> Option<(TopicPartition, CommittedOffset)> {
    let topic = TopicId::from_slice(&committed.topic_id)?;
    let partition = PartitionIndex(committed.partition);
    let last_epoch = committed.leader_epoch.map(LeaderEpoch);
    let stored = CommittedOffset {
        reached: ReadPosition { offset: Offset(committed.offset), last_epoch },
        committed_at: Timestamp(committed.committed_at),
        is_by_kafka_client: committed.is_by_kafka_client,
        is_log_start: committed.is_log_start,
    };
    Some((TopicPartition { topic, partition }, stored))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::metadata::tests::led_by;

    fn by_kafka_client(offset: u64) -> CommittedOffset {
        let reached = Offset(offset).into();
        CommittedOffset { reached, committed_at: Timestamp(0), is_by_kafka_client: true, is_log_start: false }
    }

    fn test_partition(topic: u8) -> TopicPartition {
        TopicPartition { topic: TopicId([topic; 16]), partition: PartitionIndex(0) }
    }

    #[tokio::test]
    async fn partition_of_a_range_starts_where_the_range_was_resolved() {
        let client = Client::unconnected();
        let lookup = StartOffsetLookup {
            runtime: Handle::current(),
            coordinator: Arc::new(Coordinator::new(client.clone(), "g".into())),
            client,
            from: Position::BeforeEnd(100),
            range_starts: Arc::new([1, 2, 3].map(|topic| (test_partition(topic), Offset(40))).into()),
            isolation: IsolationLevel::ReadCommitted,
            time_max: Duration::ZERO,
        };
        let reset = CommittedOffset { is_log_start: true, ..by_kafka_client(0) };
        let mut committed = [
            (test_partition(2), reset),
            (test_partition(3), by_kafka_client(45)),
            (test_partition(4), reset),
        ]
        .into();

        lookup.ignore_resets_before_range(&mut committed);
        let positions =
            [1, 2, 3, 4, 5].map(|topic| lookup.position_to_list(test_partition(topic), &committed));
        let start = Position::Offset(Offset(40));
        assert_eq!(positions, [start, start, Position::End, Position::End, lookup.from]);
    }

    /// The leaders of the first topic may be unavailable for a minute.
    #[test]
    fn leaderless_topic_delays_no_other() {
        let partitions: Partitions = [1, 2, 3].map(|topic| (test_partition(topic), "t".into())).into();
        let find = |topic, _: &Partitions| -> BoxFuture<'static, Result<Vec<PartitionToRead>, LookupError>> {
            match topic == TopicId([1; 16]) {
                true => Box::pin(std::future::pending()),
                false => Box::pin(std::future::ready(Ok(Vec::new()))),
            }
        };
        let mut preparing = look_up_per_topic(4, partitions, find);
        let mut came = Vec::new();
        while let Some(Some(prepared)) = preparing.next().now_or_never() {
            assert!(prepared.incarnation == 4 && prepared.found.is_ok());
            came.extend(prepared.partitions.into_keys());
        }
        came.sort();
        assert_eq!((came, preparing.len()), (vec![test_partition(2), test_partition(3)], 1));
    }

    #[test]
    fn timestamp_like_offset_is_rejected_unless_a_partition_reaches_it() {
        let partition = PartitionIndex(0);
        let end = |end| {
            let (offset, log_start) = (Offset(end), Offset(0));
            Ok(FoundOffset {
                details: Default::default(),
                partition,
                offset,
                timestamp: None,
                log_start,
                readable_end: offset,
                high_watermark: offset,
            })
        };
        let time = Offset(20_130_613);
        assert!(!may_contain_offset(time, &[end(7), end(100)]));
        assert!(may_contain_offset(time, &[end(7), end(30_000_000)]));
        assert!(
            may_contain_offset(time, &[end(7), Err(OffsetError::UnknownPartition(partition))]),
            "the end is unknown"
        );
    }

    /// With an unconfirmed high watermark from a new leader, the group would treat its offset as foreign and
    /// go back to the log start.
    #[test]
    fn the_offset_of_a_kafka_client_is_compared_with_the_confirmed_end() {
        let topic = Arc::new(led_by(7, &[None]));
        let (partition, log_start, end) = (PartitionIndex(0), Offset(10), Offset(20));
        let start = |offset| {
            let stored = by_kafka_client(offset);
            // A new leader reports the log start at once, but the end only with a confirmed high watermark.
            let (offset, high_watermark) = match stored.position_to_list() {
                Position::Beginning => (log_start, Offset(12)),
                _ => (end, end),
            };
            // An open transaction does not make an offset foreign.
            let response = FoundOffset {
                details: Default::default(),
                partition,
                offset,
                timestamp: None,
                log_start,
                readable_end: log_start,
                high_watermark,
            };
            resolve_start("g", &topic, Ok(response), &[(test_partition(7), stored)].into())
                .map(|new| (new.reached.offset.0, new.is_new))
        };
        assert_eq!([15, 20, 21].map(start), [Some((15, false)), Some((20, false)), Some((10, true))]);
    }

    /// Otherwise the lookup would be retried forever, without a warning.
    #[test]
    fn a_deleted_start_offset_is_kept_and_one_beyond_the_end_becomes_the_end() {
        let topic = Arc::new(led_by(7, &[None]));
        let (partition, log_start, high_watermark) = (PartitionIndex(0), Offset(10), Offset(20));
        let started = |offset, committed: &BTreeMap<_, _>| {
            let refused =
                OffsetError::OutOfRange { partition, offset: Offset(offset), log_start, high_watermark };
            resolve_start("g", &topic, Err(refused), committed)
                .map(|started| (started.reached.offset.0, started.high_watermark.0, started.is_new))
        };
        assert_eq!(started(3, &BTreeMap::new()), Some((3, 20, true)), "the first read reports the gap");
        assert_eq!(started(70, &BTreeMap::new()), Some((20, 20, true)));
        let unknown = Err(OffsetError::UnknownPartition(partition));
        assert!(resolve_start("g", &topic, unknown, &BTreeMap::new()).is_none(), "it may come");
        // A committed offset takes precedence.
        let response = FoundOffset {
            details: Default::default(),
            partition,
            offset: log_start,
            timestamp: None,
            log_start,
            readable_end: high_watermark,
            high_watermark,
        };
        let stored = by_kafka_client(15);
        let committed = BTreeMap::from([(test_partition(7), stored)]);
        let started = resolve_start("g", &topic, Ok(response), &committed).expect("it can be read");
        assert_eq!((started.reached, started.is_new), (Offset(15).into(), false));
    }
}
