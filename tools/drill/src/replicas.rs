//! Reads replicas from disk while the brokers are stopped, and adds their committed records to the history.
//! The checks compare them with each other and with what clients saw.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use quire_checker::history::{Action, Kind, Process, Read, Value};
use quire_client::Client;
use quire_protocol::batch::{BatchHeader, Records};
use quire_protocol::frame::FrameHeader;
use quire_protocol::{BrokerId, Offset, PartitionIndex, TopicId, TopicPartition};
use quire_storage::disk::OsDisk;
use quire_storage::inspect::{InspectError, each_frame, inspect};

use super::journal::Journal;
use super::payload;

/// The base process number of replica readers. The broker id is added to it.
const FIRST_READER_PROCESS: u32 = 300;

/// A topic's replica assignment.
#[derive(Debug, Clone)]
pub struct ReplicaAssignment {
    pub topic: TopicId,
    /// The brokers that hold each partition.
    pub partitions: Vec<(PartitionIndex, Vec<BrokerId>)>,
}

/// A replica cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The replica is missing, or an I/O error occurred.
    #[error("partition {partition} on broker {broker}: {source}")]
    Inspect {
        partition: PartitionIndex,
        broker: BrokerId,
        /// The underlying error that caused the failure.
        source: InspectError,
    },
    /// The broker did not shut down cleanly.
    #[error("partition {partition} on broker {broker} was not closed cleanly")]
    NotClosed { partition: PartitionIndex, broker: BrokerId },
}

impl ReplicaAssignment {
    /// Fetches the assignment from the cluster.
    pub async fn fetch(client: &Client, topic: &str) -> Result<ReplicaAssignment, quire_client::Error> {
        let topic = client.admin().describe_topic(topic).await?;
        let partitions = topic.partitions.into_iter().map(|found| (found.partition, found.replicas));
        Ok(ReplicaAssignment { topic: topic.id, partitions: partitions.collect() })
    }
}

/// The location and bounds of one replica.
struct Replica {
    broker: BrokerId,
    directory: PathBuf,
    log_start: Offset,
    high_watermark: Offset,
}

/// Reads every replica up to the highest high watermark among its partition's replicas, which every in-sync
/// replica must have reached. `data` maps a broker to its data directory. Returns the number read.
///
/// # Errors
/// If a replica is unreadable. Wrong contents are not an error: the checks report them.
pub fn read<'a>(
    assignment: &ReplicaAssignment,
    data: impl Fn(BrokerId) -> Option<&'a Path>,
    seed: u64,
    journal: &Journal,
) -> Result<u32, ReplicaError> {
    let mut count = 0;
    for (index, brokers) in &assignment.partitions {
        let partition = TopicPartition { topic: assignment.topic, partition: *index };
        let directories = brokers.iter().filter_map(|broker| Some((*broker, data(*broker)?)));
        let found = directories.map(|(broker, data)| Replica::find(broker, data, partition));
        let replicas = found.collect::<Result<Vec<_>, _>>()?;
        let end = replicas.iter().map(|replica| replica.high_watermark).max().unwrap_or_default();
        for replica in &replicas {
            replica.read_into_journal(partition, end, seed, journal)?;
            count += 1;
        }
    }
    Ok(count)
}

pub(crate) fn log_directory(data: &Path, partition: TopicPartition) -> PathBuf {
    data.join("topics").join(partition.topic.to_string()).join(partition.partition.to_string())
}

impl Replica {
    fn find(broker: BrokerId, data: &Path, partition: TopicPartition) -> Result<Replica, ReplicaError> {
        let (directory, partition) = (log_directory(data, partition), partition.partition);
        let report = inspect(&OsDisk, &directory).map_err(|source| ReplicaError::Inspect {
            partition,
            broker,
            source,
        })?;
        let high_watermark = match report.closed_at {
            Some(point) => point.high_watermark,
            None if report.is_unwritten => report.log_start,
            None => return Err(ReplicaError::NotClosed { partition, broker }),
        };
        Ok(Replica { broker, directory, log_start: report.log_start, high_watermark })
    }

    fn read_into_journal(
        &self,
        partition: TopicPartition,
        end: Offset,
        seed: u64,
        journal: &Journal,
    ) -> Result<(), ReplicaError> {
        let broker = self.broker;
        let reader = Process(FIRST_READER_PROCESS + broker.0);
        let is_in_range = |offset: Offset| (self.log_start..end).contains(&offset);
        let each = |frame: &FrameHeader, batch: Bytes| {
            let mut records = decode_reads(&batch, frame, seed);
            records.retain(|read| is_in_range(read.offset));
            if records.is_empty() {
                return;
            }
            let (offset, epoch, chain) = (frame.base_offset, frame.leader_epoch, frame.chain);
            journal.append(reader, Kind::Ok, Action::Frame { partition, broker, offset, epoch, chain });
            journal.append(reader, Kind::Ok, Action::Replica { partition, broker, records });
        };
        // A corrupt frame ends the scan, and the checks report the missing records.
        each_frame(&OsDisk, &self.directory, partition, each).map_err(|source| ReplicaError::Inspect {
            partition: partition.partition,
            broker,
            source,
        })?;
        let (from, to) = (self.log_start, end);
        journal.append(reader, Kind::Ok, Action::ReplicaRead { partition, broker, from, to });
        Ok(())
    }
}

/// Decodes a batch's records. A corrupt batch yields one value that no producer sent.
fn decode_reads(batch: &Bytes, frame: &FrameHeader, seed: u64) -> Vec<Read> {
    let unreadable =
        || vec![Read { offset: frame.base_offset, value: Value::unreadable(u64::from(frame.crc)) }];
    let Ok(header) = BatchHeader::check_stored(batch) else { return unreadable() };
    let Ok(records) = Records::open(&header, batch) else { return unreadable() };
    let read = |record: quire_protocol::batch::RecordView| Read {
        offset: record.offset,
        value: payload::decode(seed, record.value.as_deref().unwrap_or_default()),
    };
    records.map(|record| record.map(read)).collect::<Result<_, _>>().unwrap_or_else(|_| unreadable())
}
