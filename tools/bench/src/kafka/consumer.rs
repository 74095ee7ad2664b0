//! A consumer of fixed partitions over Kafka's protocol. It fetches as Java's consumer does with its defaults.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{self, BoxStream, StreamExt};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest, ListOffsetsRequest};
use quire_kafka::ResponseLimits;
use quire_protocol::batch::{self, BatchHeader, RecordView, Records};
use quire_protocol::sync::lock;
use tokio::sync::mpsc;

use super::{KafkaCluster, KafkaError, Leader, Retries, by_topic, check, index_of, retry};
use crate::load::layout::Topics;

/// The timestamps with which ListOffsets asks for the ends of a log.
pub(super) const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// Later versions name topics by their ids.
const FETCH_VERSION_MAX: i16 = 12;
const FETCH_WAIT: Duration = Duration::from_millis(500);
const PARTITION_BYTES_MAX: i32 = 1024 * 1024;
const RESPONSE_BYTES_MAX: i32 = 16 * 1024 * 1024;
/// This many partitions' batches may wait for the reader, while the next fetches are under way.
const FETCHED_AHEAD_MAX: usize = 16;
/// A batch begins with its base offset and its length, which counts the bytes after both.
const LENGTH_FIELD: Range<usize> = 8..12;

/// The records of a consumer, each with the number of its partition.
pub type KafkaRecords = BoxStream<'static, Result<(u32, RecordView), KafkaError>>;

/// The part of its partitions that a consumer reads.
#[derive(Debug, Clone, Copy)]
pub struct ReadRange {
    /// Whether it starts at the end, and not at the beginning.
    pub skips_existing: bool,
    /// Whether it waits for new records, and does not stop at the present end.
    pub follows: bool,
}

struct Fetcher {
    cluster: Arc<KafkaCluster>,
    topics: Topics,
    numbers: BTreeMap<Arc<str>, u32>,
    /// The offsets that each partition has yet to fetch.
    remaining: Mutex<BTreeMap<u32, Range<i64>>>,
    fetched: mpsc::Sender<Result<Fetched, KafkaError>>,
}

/// The whole batches that one partition had in one response.
struct Fetched {
    lane: u32,
    from: i64,
    batches: Vec<(BatchHeader, Bytes)>,
}

/// Starts to read the partitions with these numbers. Dropping the stream stops the fetches.
///
/// # Errors
/// If the partitions' offsets cannot be listed.
pub async fn open(
    cluster: Arc<KafkaCluster>,
    topics: Topics,
    lanes: &[u32],
    range: ReadRange,
) -> Result<KafkaRecords, KafkaError> {
    let (leaders, remaining) = retry(|| find_offsets(&cluster, &topics, lanes, range)).await?;
    let (fetched, mut arriving) = mpsc::channel(FETCHED_AHEAD_MAX);
    let numbers = topic_numbers(&topics);
    let fetcher = Fetcher { cluster, topics, numbers, remaining: Mutex::new(remaining), fetched };
    tokio::spawn(async move {
        let outcome = tokio::select! {
            outcome = fetcher.run(leaders) => outcome,
            () = fetcher.fetched.closed() => return,
        };
        if let Err(error) = outcome {
            let _ = fetcher.fetched.send(Err(error)).await;
        }
    });

    let arrivals = stream::poll_fn(move |context| arriving.poll_recv(context));
    let records = arrivals.flat_map(|fetched| match fetched.and_then(Fetched::decode) {
        Ok((lane, records)) => {
            stream::iter(records.into_iter().map(move |record| Ok((lane, record)))).left_stream()
        }
        Err(error) => stream::iter([Err(error)]).right_stream(),
    });
    Ok(records.boxed())
}

async fn find_offsets(
    cluster: &KafkaCluster,
    topics: &Topics,
    lanes: &[u32],
    range: ReadRange,
) -> Result<(Vec<Leader>, BTreeMap<u32, Range<i64>>), KafkaError> {
    let mut leaders = cluster.connect_to_leaders(topics, lanes).await?;
    let mut remaining = BTreeMap::new();
    for leader in &mut leaders {
        let starts =
            list_offsets(leader, topics, if range.skips_existing { LATEST } else { EARLIEST }).await?;
        let ends = if range.follows { BTreeMap::new() } else { list_offsets(leader, topics, LATEST).await? };
        remaining.extend(
            starts
                .into_iter()
                .map(|(lane, start)| (lane, start..ends.get(&lane).copied().unwrap_or(i64::MAX))),
        );
    }
    Ok((leaders, remaining))
}

/// Returns the offset at `timestamp` for each partition of the leader.
pub(super) async fn list_offsets(
    leader: &mut Leader,
    topics: &Topics,
    timestamp: i64,
) -> Result<BTreeMap<u32, i64>, KafkaError> {
    let partition = |&lane: &u32| {
        (
            lane,
            ListOffsetsPartition::default()
                .with_partition_index(index_of(topics, lane))
                .with_timestamp(timestamp),
        )
    };
    let listed = by_topic(topics, leader.lanes.iter().map(partition), |name, partitions| {
        ListOffsetsTopic::default().with_name(name).with_partitions(partitions)
    });
    let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(listed);

    let numbers = topic_numbers(topics);
    let mut offsets = BTreeMap::new();
    for topic in leader.client.call(request).await?.topics {
        for partition in &topic.partitions {
            check(partition.error_code, &topic.name)?;
            offsets
                .insert(lane_of(topics, &numbers, &topic.name, partition.partition_index)?, partition.offset);
        }
    }
    Ok(offsets)
}

fn topic_numbers(topics: &Topics) -> BTreeMap<Arc<str>, u32> {
    quire_protocol::CollectBTree::collect_map(topics.names.iter().cloned().zip(0..))
}

fn lane_of(
    topics: &Topics,
    numbers: &BTreeMap<Arc<str>, u32>,
    name: &str,
    index: i32,
) -> Result<u32, KafkaError> {
    let index = u32::try_from(index).ok().filter(|index| *index < topics.partitions);
    let lane = numbers
        .get(name)
        .zip(index)
        .map(|(topic, index)| topics.lane(*topic, quire_client::PartitionIndex(index)));
    lane.ok_or_else(|| KafkaError::fatal("a response names a partition that was not requested"))
}

impl Fetcher {
    async fn run(&self, leaders: Vec<Leader>) -> Result<(), KafkaError> {
        let mut leaders = leaders;
        let mut retries = Retries::default();
        loop {
            let before = lock(&self.remaining).clone();
            let Err(error) = try_join_all(leaders.into_iter().map(|leader| self.fetch_from(leader))).await
            else {
                return Ok(());
            };
            if *lock(&self.remaining) != before {
                retries = Retries::default();
            }
            retries.pause_after(error).await?;

            let lanes = Vec::from_iter(before.into_keys());
            leaders = retry(|| self.cluster.connect_to_leaders(&self.topics, &lanes)).await?;
        }
    }

    /// Fetches until the leader's partitions are read to their ends.
    async fn fetch_from(&self, mut leader: Leader) -> Result<(), KafkaError> {
        let version = leader.client.version::<FetchRequest>()?.min(FETCH_VERSION_MAX);
        let limits = ResponseLimits { wait: FETCH_WAIT, has_batches: true, ..ResponseLimits::DEFAULT };
        while let Some(request) = self.next_request(&leader.lanes) {
            let response = leader.client.call_with(&request, version, limits).await?;
            self.cluster.note_throttle_time(response.throttle_time_ms);
            check(response.error_code, "Fetch")?;
            for topic in response.responses {
                for partition in topic.partitions {
                    check(partition.error_code, &topic.topic)?;
                    let lane = lane_of(&self.topics, &self.numbers, &topic.topic, partition.partition_index)?;
                    self.deliver(lane, whole_batches(partition.records.unwrap_or_default())?).await;
                }
            }
            // A full response leaves out the last partitions, so they take turns.
            leader.lanes.rotate_left(1);
        }
        Ok(())
    }

    fn next_request(&self, lanes: &[u32]) -> Option<FetchRequest> {
        let remaining = lock(&self.remaining);
        let partition = |&lane: &u32| {
            let offsets = remaining.get(&lane).filter(|offsets| !offsets.is_empty())?;
            let partition = FetchPartition::default().with_partition(index_of(&self.topics, lane));
            Some((
                lane,
                partition.with_fetch_offset(offsets.start).with_partition_max_bytes(PARTITION_BYTES_MAX),
            ))
        };
        let topics = by_topic(&self.topics, lanes.iter().filter_map(partition), |name, partitions| {
            FetchTopic::default().with_topic(name).with_partitions(partitions)
        });

        let request =
            FetchRequest::default().with_max_wait_ms(FETCH_WAIT.as_millis() as i32).with_min_bytes(1);
        (!topics.is_empty()).then(|| request.with_max_bytes(RESPONSE_BYTES_MAX).with_topics(topics))
    }

    async fn deliver(&self, lane: u32, batches: Vec<(BatchHeader, Bytes)>) {
        let Some(next) = batches.last().map(|(header, _)| header.last_offset().0 as i64 + 1) else { return };
        // The position moves only with the delivery, because another leader's error cancels this wait.
        let Ok(place) = self.fetched.reserve().await else { return };
        if let Some(offsets) = lock(&self.remaining).get_mut(&lane) {
            place.send(Ok(Fetched { lane, from: std::mem::replace(&mut offsets.start, next), batches }));
        }
    }
}

impl Fetched {
    fn decode(self) -> Result<(u32, Vec<RecordView>), KafkaError> {
        let mut records = Vec::new();
        for (header, bytes) in self.batches.iter().filter(|(_, bytes)| !batch::is_control(bytes)) {
            for record in Records::open(header, bytes).map_err(KafkaError::fatal)? {
                let record = record.map_err(KafkaError::fatal)?;
                if record.offset.0 as i64 >= self.from {
                    records.push(record);
                }
            }
        }
        Ok((self.lane, records))
    }
}

/// Splits a partition's bytes into batches, and checks their checksums. Kafka cuts the last batch off at the limit of the request.
fn whole_batches(mut bytes: Bytes) -> Result<Vec<(BatchHeader, Bytes)>, KafkaError> {
    let mut batches = Vec::new();
    while let Some(length) = bytes.get(LENGTH_FIELD).and_then(<[u8]>::first_chunk)
        && let len = LENGTH_FIELD.end + u32::from_be_bytes(*length) as usize
        && len <= bytes.len()
    {
        let batch = bytes.split_to(len);
        batches.push((BatchHeader::check_stored(&batch).map_err(KafkaError::fatal)?, batch));
    }
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use quire_client::{Compression, Record};
    use quire_protocol::Timestamp;
    use quire_protocol::batch::BatchBuilder;

    use super::*;

    #[test]
    fn a_cut_batch_and_the_records_before_the_position_are_left_out() {
        let mut builder = BatchBuilder::new(Compression::Lz4);
        for value in ["zero", "one", "two"] {
            builder.push(&Record::from_value(value), Timestamp(1)).expect("it is small");
        }
        let batch = builder.finish().expect("it is small");

        for cut in [0, 5, LENGTH_FIELD.end, batch.len() - 1] {
            let batches =
                whole_batches([&batch[..], &batch[..cut]].concat().into()).expect("the first is intact");
            let (_, records) = Fetched { lane: 0, from: 1, batches }.decode().expect("they are intact");
            assert_eq!(
                Vec::from_iter(records.iter().filter_map(|record| record.value.clone())),
                ["one", "two"]
            );
        }
    }
}
