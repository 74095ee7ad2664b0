//! `--into`: produces replayed records to a topic, with headers that record their origin.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use clap::ValueEnum;
use futures_util::{StreamExt, TryStreamExt, stream};
use quire_client::{
    Client, Compression, ConsumedRecord, Delivery, Header, KeyHash, Offset, PartitionIndex, Partitioner,
    Record, SendError,
};
use quire_protocol::batch::{self, BatchBuilder};
use quire_protocol::limits;
use tokio::sync::oneshot;

use super::conditional::{Arrival, ConditionalWriter, Outcome, is_too_large};
use super::copied::{CopiedRecords, Origin};
use super::destination::{Destination, TopicDestination};
use crate::failure::Failure;
use crate::interface::Interface;
use crate::output::{counted, thousands};
use crate::topic::settings::{has_append_times, is_compacted};
use crate::{connect, partitioner};

/// The source topic. These four headers are appended to a record's own each time it is replayed.
pub const TOPIC_HEADER: &str = "quire.replay.topic";
/// The source partition (decimal).
pub const PARTITION_HEADER: &str = "quire.replay.partition";
/// The source offset (decimal).
pub const OFFSET_HEADER: &str = "quire.replay.offset";
/// The original timestamp (milliseconds since 1970 UTC, decimal).
pub const TIMESTAMP_HEADER: &str = "quire.replay.timestamp";
const ORIGIN_HEADERS: usize = 4;
/// In a conditional copy, records without a key change their partition after so many offsets of the source.
const KEYLESS_RUN_OFFSETS: u64 = 256;
/// The partitions whose leaders are asked for the partition count at the same time.
const CONCURRENT_CONFIRMATIONS: usize = 16;

/// How a copy chooses each record's partition in the destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CopyPartitioner {
    /// By the key, as Java's and Quire's producers do
    Murmur2,
    /// By the key, as librdkafka does
    Crc32,
    /// By the key, as Sarama does
    Fnv1a,
    /// The partition that the record has in the source
    Keep,
}

/// Produces replayed records and counts the outcomes.
pub struct Copy {
    client: Client,
    topic: String,
    /// The destination's partition count at the start.
    partitions: u32,
    batch_bytes_max: usize,
    has_append_times: bool,
    is_compacted: bool,
    /// `None` keeps each record's partition.
    hash: Option<KeyHash>,
    keeps_timestamps: bool,
    interface: Interface,
    /// That of the first compressed batch in the source. It stays, because each change must wait for the records in flight.
    compression: Compression,
    destinations: Vec<(Compression, Arc<TopicDestination>)>,
    /// `None` sends every record, whatever the destination has.
    conditional: Option<ConditionalWriter>,
    has_announced_hash: bool,
    outstanding: VecDeque<PendingRecord>,
    progress: CopyProgress,
    /// Whether a delivery has failed, which stops the progress.
    has_gap: bool,
    skipped: u64,
    /// The skipped records whose keys have newer values in the destination.
    outdated: u64,
    /// The copies that another run has made too.
    repeats: u64,
    /// The copies that fit the destination only without the headers of their origin.
    unlabelled: BTreeSet<(PartitionIndex, Offset)>,
    /// Records acknowledged.
    pub acknowledged: u64,
    /// Records that were rejected, or not acknowledged in time.
    pub failed: u64,
}

/// The records before the first one that failed or is still in flight. The destination has all of them.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct CopyProgress {
    /// Their number.
    pub records: u64,
    /// The offset after the last of them, in each source partition that had one.
    pub source_ends: BTreeMap<PartitionIndex, Offset>,
    /// The offset after the last of their copies, in each destination partition that got one.
    pub destination_ends: BTreeMap<PartitionIndex, Offset>,
}

struct PendingRecord {
    partition: PartitionIndex,
    offset: Offset,
    /// `None` for a skipped record.
    delivery: Option<PendingCopy>,
}

enum PendingCopy {
    Plain(Delivery),
    Conditional(oneshot::Receiver<Outcome>),
}

impl PendingCopy {
    /// Cancel safe.
    async fn outcome(&mut self) -> Outcome {
        match self {
            PendingCopy::Plain(delivery) => delivery.await.map(|copy| Arrival::Appended {
                partition: copy.partition,
                offset: copy.offset,
                follows_other_copies: false,
                is_repeat: false,
            }),
            PendingCopy::Conditional(outcome) => outcome.await.unwrap_or(Err(SendError::Closed)),
        }
    }
}

/// The original of a copy, and the copy's partition. `None` leaves that choice to the producer.
#[derive(Clone, Copy)]
struct Route {
    origin: Origin,
    partition: Option<PartitionIndex>,
}

impl Copy {
    /// Starts a copy into an existing topic.
    ///
    /// # Errors
    /// If the topic does not exist or cannot be described.
    pub async fn start(client: &Client, topic: &str) -> Result<Copy, Failure> {
        let described = client.admin().describe_topic_metadata(topic).await;
        let described = described.map_err(|error| connect::topic_failure(topic, error))?;
        let batch_bytes_max = described.config.get("max.message.bytes").and_then(|bytes| bytes.parse().ok());
        Ok(Copy {
            client: client.clone(),
            has_append_times: has_append_times(&described),
            is_compacted: is_compacted(&described),
            topic: described.name,
            partitions: described.partitions.len() as u32,
            batch_bytes_max: batch_bytes_max.unwrap_or(limits::MESSAGE_BYTES_DEFAULT),
            hash: Some(KeyHash::Murmur2),
            keeps_timestamps: false,
            interface: Interface::CommandLine,
            compression: Compression::None,
            destinations: Vec::new(),
            conditional: None,
            has_announced_hash: false,
            outstanding: VecDeque::new(),
            progress: CopyProgress::default(),
            has_gap: false,
            skipped: 0,
            outdated: 0,
            repeats: 0,
            unlabelled: BTreeSet::new(),
            acknowledged: 0,
            failed: 0,
        })
    }

    /// Uses the chosen partitioner, or else the one that the destination and the source agree on. `client` reads the source.
    ///
    /// # Errors
    /// If a topic cannot be looked up, or nothing shows where the destination's keys belong.
    pub async fn partitioned(
        self,
        client: &Client,
        source: &str,
        chosen: Option<CopyPartitioner>,
    ) -> Result<Copy, Failure> {
        if chosen.is_some() || self.partitions == 1 {
            return Ok(Copy { hash: chosen.unwrap_or(CopyPartitioner::Murmur2).hash(), ..self });
        }
        let destination = partitioner::find(&self.client, &self.topic).await?;
        if let Some(hash) = destination.configured_hash() {
            return Ok(Copy { hash: Some(hash), ..self });
        }

        let origin = partitioner::find(client, source).await?;
        let [from, to] = [&origin, &destination].map(|found| found.hash().filter(|_| found.has_keys()));
        let advice = format!("choose a partitioner for this copy with {}", self.partitioner_option());
        let hash = match (from, to) {
            (Some(from), Some(to)) if from != to => {
                let what = format!(
                    "the keys of \"{source}\" follow the partitioner {}, and those of \"{}\" follow {}",
                    from.name(),
                    self.topic,
                    to.name()
                );
                return Err(Failure::usage(what).hint(advice));
            }
            (None, Some(_)) if !origin.is_checked() => {
                return Err(partitioner::unknown_failure(source, &origin, &advice));
            }
            (_, Some(hash)) => Some(hash),
            (Some(hash), None) if destination.fitting_hashes().contains(&hash) => Some(hash),
            _ if !origin.has_keys() && !destination.has_keys() => Some(KeyHash::Murmur2),
            _ if origin.partitions() == self.partitions => None,
            // No producer of either topic follows a hash that the copy could break.
            _ if !destination.has_keys() && origin.is_checked() && origin.fitting_hashes().is_empty() => {
                Some(KeyHash::Murmur2)
            }
            _ if destination.has_keys() => {
                return Err(partitioner::unknown_failure(&self.topic, &destination, &advice));
            }
            _ => return Err(partitioner::unknown_failure(source, &origin, &advice)),
        };
        Ok(Copy { hash, ..self })
    }

    /// Waits until every copy that was sent under an earlier partition count is committed. The leaders accept no further ones.
    /// Call it before the search for [`Copy::continue_search`], which would otherwise miss such a copy.
    ///
    /// # Errors
    /// If a partition accepts no writes, or the destination has grown since [`Copy::start`].
    pub async fn wait_for_earlier_copies(&mut self) -> Result<(), SendError> {
        if self.partitions == 1 {
            return Ok(());
        }
        let destination = self.destination(Compression::None);
        let confirm = |partition| destination.confirm_partition_count(PartitionIndex(partition));
        stream::iter(0..self.partitions)
            .map(confirm)
            .buffer_unordered(CONCURRENT_CONFIRMATIONS)
            .try_collect()
            .await
    }

    /// If `copied` comes from a search, also skips the records that another run copies after that search.
    pub fn continue_search(&mut self, copied: &CopiedRecords) {
        self.conditional =
            copied.search().map(|search| ConditionalWriter::new(search.clone(), self.batch_bytes_max));
    }

    /// Sets the interface whose flags or fields the advice names.
    #[must_use]
    pub fn made_in(self, interface: Interface) -> Copy {
        Copy { interface, ..self }
    }

    fn partitioner_option(&self) -> &'static str {
        match self.interface {
            Interface::CommandLine => "--partitioner",
            Interface::Console => "the field “Partitions”",
        }
    }

    /// Gives the copies their originals' timestamps, in place of the time of the replay.
    ///
    /// # Errors
    /// If the destination would replace them.
    pub fn keeping_timestamps(self, keeps_timestamps: bool) -> Result<Copy, Failure> {
        if keeps_timestamps && self.has_append_times {
            return Err(Failure::usage(format!(
                "\"{}\" replaces every timestamp with the time of the append",
                self.topic
            ))
            .hint("set its message.timestamp.type to CreateTime, or leave out --keep-timestamps"));
        }
        Ok(Copy { keeps_timestamps, ..self })
    }

    /// Returns whether records were left out for a newer value, although the destination keeps every record of a key.
    pub fn lacks_history(&self) -> bool {
        self.outdated > 0 && !self.is_compacted
    }

    /// Describes the records that the destination has twice, although this run has searched for copies.
    pub fn describe_repeats(&self) -> Option<String> {
        let repeats = counted(self.repeats, "record");
        (self.repeats > 0).then(|| {
            format!("\"{}\" has {repeats} twice, because another replay ran at the same moment", self.topic)
        })
    }

    /// Returns the partitioner in use.
    pub fn partitioner(&self) -> CopyPartitioner {
        match self.hash {
            Some(KeyHash::Murmur2) => CopyPartitioner::Murmur2,
            Some(KeyHash::Crc32) => CopyPartitioner::Crc32,
            Some(KeyHash::Fnv1a) => CopyPartitioner::Fnv1a,
            None => CopyPartitioner::Keep,
        }
    }

    /// Checks that the destination can take the records of this source partition.
    ///
    /// # Errors
    /// If the copy keeps partitions, and the destination lacks this one.
    pub fn check_source_partition(&self, partition: PartitionIndex) -> Result<(), Failure> {
        if self.hash.is_some() || partition.0 < self.partitions {
            return Ok(());
        }
        let what = format!(
            "the copies cannot keep their partitions: \"{}\" has no partition {partition}",
            self.topic
        );
        let option = self.partitioner_option();
        Err(Failure::usage(what)
            .hint(format!("choose partitions by the key instead: set {option} to murmur2 or crc32")))
    }

    /// Enqueues the record once there is room. `compression` is that of its batch. If cancelled, the record may or may not be sent.
    ///
    /// # Errors
    /// If this record or an earlier one is not delivered.
    pub async fn enqueue(
        &mut self,
        record: ConsumedRecord,
        compression: Compression,
    ) -> Result<(), SendError> {
        self.wait_for_room().await?;
        let ConsumedRecord { partition, offset, .. } = record;
        let route = Route { origin: Origin::of(&record), partition: self.choose_partition(&record) };
        let record = replayed_record(record, self.keeps_timestamps);

        // Two producers keep no order between their records.
        let is_large = batch::HEADER_LEN + BatchBuilder::record_len_max(&record) > self.batch_bytes_max
            || record.headers.len() > limits::RECORD_HEADERS_MAX;
        if is_large || (self.compression == Compression::None && compression != Compression::None) {
            self.finish().await?;
        }
        if is_large {
            let arrived = self.send_large(route, record, compression).await;
            self.on_delivery(arrived)?;
            self.advance_progress(partition, offset);
            return Ok(());
        }

        if self.compression == Compression::None {
            self.compression = compression;
        }
        let enqueued = self.enqueue_with(self.compression, route, record).await;
        match enqueued {
            Ok(delivery) => {
                self.outstanding.push_back(PendingRecord { partition, offset, delivery: Some(delivery) });
                Ok(())
            }
            Err(error) => {
                self.failed += 1;
                Err(error)
            }
        }
    }

    /// Passes over a record that the destination has already. Cancel safe.
    ///
    /// # Errors
    /// If an earlier record is not delivered.
    pub async fn skip(&mut self, record: &ConsumedRecord) -> Result<(), SendError> {
        self.wait_for_room().await?;
        self.outstanding.push_back(PendingRecord {
            partition: record.partition,
            offset: record.offset,
            delivery: None,
        });
        self.skipped += 1;
        Ok(())
    }

    /// Like [`Copy::skip`], for a record whose key has a newer value in the destination.
    ///
    /// # Errors
    /// As [`Copy::skip`].
    pub async fn skip_outdated(&mut self, record: &ConsumedRecord) -> Result<(), SendError> {
        self.skip(record).await?;
        self.outdated += 1;
        Ok(())
    }

    /// Waits for the next acknowledgement, or forever if no record is in flight. Cancel safe.
    ///
    /// # Errors
    /// If the record is not delivered.
    pub async fn next_ack(&mut self) -> Result<(), SendError> {
        let Some(pending) = self.outstanding.front_mut() else { return std::future::pending().await };
        let arrived = match &mut pending.delivery {
            Some(delivery) => Some(delivery.outcome().await),
            None => None,
        };
        let PendingRecord { partition, offset, .. } = *pending;
        self.outstanding.pop_front();

        if let Some(arrived) = arrived {
            self.on_delivery(arrived)?;
        }
        self.advance_progress(partition, offset);
        Ok(())
    }

    /// Waits for all in-flight records, even after a failure. Cancel safe.
    ///
    /// # Errors
    /// The first failure.
    pub async fn finish(&mut self) -> Result<(), SendError> {
        let mut first_failure = Ok(());
        while !self.outstanding.is_empty() {
            first_failure = first_failure.and(self.next_ack().await);
        }
        first_failure
    }

    /// Returns where the copies are that lack the headers of their origin.
    pub(super) fn unlabelled(&self) -> &BTreeSet<(PartitionIndex, Offset)> {
        &self.unlabelled
    }

    /// Returns the number of in-flight records.
    pub fn outstanding(&self) -> u64 {
        self.outstanding.iter().filter(|pending| pending.delivery.is_some()).count() as u64
    }

    /// Returns how far the copy is complete.
    pub fn progress(&self) -> &CopyProgress {
        &self.progress
    }

    /// Returns how many records after [`Copy::progress`] the destination may have.
    pub fn records_after_gap(&self) -> u64 {
        let failed = if self.has_gap { self.failed } else { 0 };
        self.acknowledged + self.skipped + failed + self.outstanding() - self.progress.records
    }

    /// Says how many records were acknowledged, failed, or are still in flight.
    pub fn summary(&self) -> String {
        let (into, acknowledged, failed, on_the_way) =
            (&self.topic, self.acknowledged, self.failed, self.outstanding());
        let mut summary = format!("{} acknowledged by \"{into}\"", counted(acknowledged, "record"));
        if !self.unlabelled.is_empty() {
            summary += &format!(
                " ({} too large for the quire.replay headers)",
                thousands(self.unlabelled.len() as u64)
            );
        }
        if self.skipped > self.outdated {
            summary += &format!(", {} copied before", thousands(self.skipped - self.outdated));
        }
        if self.outdated > 0 {
            summary += &format!(", {} left out for a newer value", thousands(self.outdated));
        }
        if failed > 0 {
            summary += &format!(", {} failed", thousands(failed));
        }
        if on_the_way > 0 {
            summary += &format!(", {} in flight, with unknown outcome", thousands(on_the_way));
        }
        summary
    }

    /// Returns `None` to leave the choice to the producer, which uses murmur2 with the topic's current partition count.
    fn choose_partition(&self, record: &ConsumedRecord) -> Option<PartitionIndex> {
        match (self.hash, &record.key, self.conditional.is_some()) {
            (None, ..) => Some(record.partition),
            (Some(KeyHash::Murmur2), _, false) | (_, None, false) => None,
            (Some(hash), Some(key), _) => Some(hash.partition(key, self.partitions)),
            // Every run must choose the same partition, because a condition holds for one partition.
            (Some(_), None, true) => {
                let turn = u64::from(record.partition.0) + record.offset.0 / KEYLESS_RUN_OFFSETS;
                Some(PartitionIndex((turn % u64::from(self.partitions)) as u32))
            }
        }
    }

    fn destination(&mut self, compression: Compression) -> Arc<TopicDestination> {
        if let Some((_, known)) = self.destinations.iter().find(|(own, _)| *own == compression) {
            return Arc::clone(known);
        }
        let producer = self.client.producer().partitioner(Partitioner::Hash(self.hash.unwrap_or_default()));
        let destination = Arc::new(TopicDestination {
            client: self.client.clone(),
            topic: self.topic.clone(),
            partitions: self.partitions,
            producer: producer.compression(compression).build(),
        });
        self.destinations.push((compression, Arc::clone(&destination)));
        destination
    }

    async fn enqueue_with(
        &mut self,
        compression: Compression,
        route: Route,
        record: Record,
    ) -> Result<PendingCopy, SendError> {
        let destination = self.destination(compression);
        let producer = &destination.producer;
        match (route.partition, &mut self.conditional) {
            (Some(partition), Some(writer)) => {
                if !self.has_announced_hash && self.hash.is_some() && record.key.is_some() {
                    producer.announce_key_hash(&self.topic).await?;
                    self.has_announced_hash = true;
                }
                let outcome = writer.enqueue(destination, partition, route.origin, record).await;
                Ok(PendingCopy::Conditional(outcome))
            }
            (Some(partition), None) => {
                producer.enqueue_to(&self.topic, partition, record).await.map(PendingCopy::Plain)
            }
            (None, _) => producer.enqueue(&self.topic, record).await.map(PendingCopy::Plain),
        }
    }

    /// Sends a record that fits only if it is compressed, or only without the headers of its origin. No other record may be in flight.
    async fn send_large(&mut self, route: Route, mut record: Record, compression: Compression) -> Outcome {
        let labelled = self.send_compressed(route, &record, compression).await;
        if !labelled.as_ref().is_err_and(is_too_large) {
            return labelled;
        }

        record.headers.truncate(record.headers.len() - ORIGIN_HEADERS);
        let arrival = self.send_compressed(route, &record, compression).await?;
        if let Arrival::Appended { partition, offset, .. } = arrival {
            self.unlabelled.insert((partition, offset));
        }
        Ok(arrival)
    }

    /// Tries the source's compression. Its producer may have used a higher level, so the strongest compression follows.
    async fn send_compressed(&mut self, route: Route, record: &Record, compression: Compression) -> Outcome {
        match async { self.enqueue_with(compression, route, record.clone()).await?.outcome().await }.await {
            Err(error)
                if is_too_large(&error) && !matches!(compression, Compression::None | Compression::Zstd) =>
            {
                self.enqueue_with(Compression::Zstd, route, record.clone()).await?.outcome().await
            }
            sent => sent,
        }
    }

    fn advance_progress(&mut self, partition: PartitionIndex, offset: Offset) {
        if !self.has_gap {
            self.progress.records += 1;
            self.progress.source_ends.insert(partition, Offset(offset.0 + 1));
        }
    }

    async fn wait_for_room(&mut self) -> Result<(), SendError> {
        while self.outstanding.len() >= limits::PRODUCE_OUTSTANDING_RECORDS {
            self.next_ack().await?;
        }
        Ok(())
    }

    fn on_delivery(&mut self, arrived: Outcome) -> Result<(), SendError> {
        match arrived {
            Ok(Arrival::Appended { partition, offset, follows_other_copies, is_repeat }) => {
                self.repeats += u64::from(is_repeat);
                self.acknowledged += 1;
                // A continuation searches from these ends on, and must find the other run's copies too.
                if !self.has_gap && !follows_other_copies {
                    self.progress.destination_ends.insert(partition, Offset(offset.0 + 1));
                }
            }
            Ok(Arrival::CopiedMeanwhile) => self.skipped += 1,
            Err(_) => {
                self.failed += 1;
                self.has_gap = true;
            }
        }
        arrived.map(|_| ())
    }
}

impl CopyPartitioner {
    /// Returns the value of `--partitioner`.
    pub fn name(self) -> String {
        self.to_possible_value().expect("no partitioner is hidden").get_name().to_owned()
    }

    /// Returns `None` for [`CopyPartitioner::Keep`].
    pub fn hash(self) -> Option<KeyHash> {
        match self {
            CopyPartitioner::Murmur2 => Some(KeyHash::Murmur2),
            CopyPartitioner::Crc32 => Some(KeyHash::Crc32),
            CopyPartitioner::Fnv1a => Some(KeyHash::Fnv1a),
            CopyPartitioner::Keep => None,
        }
    }
}

/// Returns the warning for a replay into its own topic. Such a replay ends, because it never passes the end as of its start.
pub fn describe_copy_into_itself(topic: &str, records_max: u64) -> String {
    format!(
        "\"{topic}\" is replayed into itself: at most the {} that it has now",
        counted(records_max, "record")
    )
}

/// Builds the record to produce, whose last headers name its origin.
pub(super) fn replayed_record(record: ConsumedRecord, keeps_timestamp: bool) -> Record {
    let origin = |key: &str, value: Bytes| Header { key: key.to_owned(), value: Some(value) };
    let mut headers = record.headers;
    let added: [Header; ORIGIN_HEADERS] = [
        origin(TOPIC_HEADER, Bytes::copy_from_slice(record.topic.as_bytes())),
        origin(PARTITION_HEADER, record.partition.0.to_string().into()),
        origin(OFFSET_HEADER, record.offset.0.to_string().into()),
        origin(TIMESTAMP_HEADER, record.timestamp.0.to_string().into()),
    ];
    headers.extend(added);
    Record {
        key: record.key,
        value: record.value,
        headers,
        timestamp: keeps_timestamp.then_some(record.timestamp),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_client::Timestamp;

    #[test]
    fn a_replayed_record_says_where_and_when_it_was_recorded() {
        let recorded = ConsumedRecord {
            topic: "flights".into(),
            partition: PartitionIndex(3),
            offset: Offset(18_422),
            timestamp: Timestamp(1_371_081_600_000),
            key: Some("N14228".into()),
            value: None,
            headers: vec![Header { key: "carrier".into(), value: None }],
        };
        let replayed = replayed_record(recorded, false);
        assert_eq!((replayed.key, replayed.value, replayed.timestamp), (Some("N14228".into()), None, None));
        let headers: Vec<_> =
            replayed.headers.iter().map(|header| (header.key.as_str(), header.value.as_deref())).collect();
        let expected: [(&str, Option<&[u8]>); 5] = [
            ("carrier", None),
            ("quire.replay.topic", Some(b"flights")),
            ("quire.replay.partition", Some(b"3")),
            ("quire.replay.offset", Some(b"18422")),
            ("quire.replay.timestamp", Some(b"1371081600000")),
        ];
        assert_eq!(headers, expected);
    }
}
