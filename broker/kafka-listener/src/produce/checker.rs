//! Checks the batches of a Produce request without their records: permission, leadership, header and order.

use std::mem::take;

use bytes::BytesMut;
use quire_engine::producer::UnknownProducerPolicy;
use quire_handlers::authorized::{AuthorizedTopic, ToProduce};
use quire_handlers::produce::{self, Appender, Batch};
use quire_handlers::validation::UnvalidatedBatch;
use quire_protocol::batch::{self, BatchHeader, Compression};
use quire_protocol::stream::Acks;
use quire_protocol::topic_config::MessageTimestampType;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, Sequence, limits};
use quire_shard::Permit;
use quire_shard::error::RequestError;
use tokio::time::Instant;

use super::rejected_batches::RejectedBatches;
use super::rejection::Rejection;
use super::request::{CheckedBatch, PartitionWrite, ProduceTarget, TOPIC_ID_VERSION, TopicWrites};
use super::transaction::{ADDS_PARTITIONS_VERSION, RequestTransaction};
use crate::client::Client;
use crate::{errors, partitions};

/// From this version on batches may be compressed with zstd.
const ZSTD_VERSION: i16 = 7;
const INVALID_REQUIRED_ACKS: i16 = 21;

/// A batch whose header has passed.
pub(super) type PassedBatch<'a> = (Destination<'a>, UnvalidatedBatch);

/// Where a batch goes, and where its outcome belongs.
pub(super) struct Destination<'a> {
    pub(super) appender: Appender<'a>,
    pub(super) position: WritePosition,
}

/// The place of a [`PartitionWrite`] in the topics that were checked together.
#[derive(Clone, Copy)]
pub(super) struct WritePosition {
    topic: usize,
    partition: usize,
}

pub(super) struct BatchChecker<'a, 'b> {
    pub(super) client: &'a Client,
    pub(super) version: i16,
    pub(super) acks: Option<Acks>,
    pub(super) now: Instant,
    pub(super) rejected_batches: &'b mut RejectedBatches,
    pub(super) transaction: &'b mut RequestTransaction,
    pub(super) passed: Vec<PassedBatch<'a>>,
}

impl WritePosition {
    pub(super) fn find(self, topics: &mut [TopicWrites]) -> &mut PartitionWrite {
        &mut topics[self.topic].1[self.partition]
    }
}

impl<'a> BatchChecker<'a, '_> {
    /// Takes the records out of `topics`, and returns the batches that pass. Every other partition gets a rejection.
    pub(super) fn check(mut self, topics: &mut [TopicWrites]) -> Vec<PassedBatch<'a>> {
        for (topic_at, (target, writes)) in topics.iter_mut().enumerate() {
            let topic = match self.version >= TOPIC_ID_VERSION && target.id.is_nil() {
                true => Err(errors::UNKNOWN_TOPIC_ID),
                false => partitions::authorize::<ToProduce>(self.client, &target.name, target.id),
            };
            for (partition_at, write) in writes.iter_mut().enumerate() {
                let position = WritePosition { topic: topic_at, partition: partition_at };
                if let Err(rejection) = self.check_write(target, topic, write, position) {
                    write.rejection = Some(rejection);
                    // The response may wait for other replicas, and must not hold produce memory meanwhile.
                    write.bytes = BytesMut::new();
                    write.memory = Permit::default();
                    self.client.caller.context.metrics.produce_refused.increment(1);
                }
            }
        }
        self.passed
    }

    fn check_write(
        &mut self,
        target: &ProduceTarget,
        topic: Result<AuthorizedTopic<'a, ToProduce>, i16>,
        write: &mut PartitionWrite,
        position: WritePosition,
    ) -> Result<(), Rejection> {
        let id = topic.map(|topic| partitions::topic_partition(topic.id(), write.index));
        let prepared = write.rejection.take().map_or_else(|| self.prepare_batch(&mut write.bytes), Err);
        write.id = id.ok();
        write.numbering =
            BatchHeader::parse(&write.bytes).and_then(|header| header.numbering()).ok().flatten();

        // Kafka reports a refused or unknown partition before an invalid field.
        self.transaction.check_permission()?;
        let acks = prepared.map_err(|invalid| match id {
            Ok(id) if self.client.caller.image().partition(id).is_some() => invalid,
            Ok(_) => errors::UNKNOWN_TOPIC_OR_PARTITION.into(),
            Err(error_code) => error_code.into(),
        })?;
        self.check_batch(target, topic, acks, write, position)
    }

    /// Makes the batch's header readable. Returns the request's acks, if they are valid.
    fn prepare_batch(&self, bytes: &mut BytesMut) -> Result<Acks, Rejection> {
        let acks = self.acks.ok_or(INVALID_REQUIRED_ACKS)?;
        drop_partial_batch(bytes);
        produce::check_batch_len(bytes.len(), limits::BATCH_BYTES_MAX)?;
        // Producers may send any values in these fields.
        batch::stamp(bytes, Offset::ZERO, LeaderEpoch::default());
        batch::clear_ignored_fields(bytes);
        Ok(acks)
    }

    fn check_batch(
        &mut self,
        target: &ProduceTarget,
        topic: Result<AuthorizedTopic<'a, ToProduce>, i16>,
        acks: Acks,
        write: &mut PartitionWrite,
        position: WritePosition,
    ) -> Result<(), Rejection> {
        let to = (target, write.index);
        let numbering = write.numbering;
        let found = topic.map_err(Rejection::from).and_then(|topic| {
            let id = partitions::topic_partition(topic.id(), to.1);
            self.client.check_leader_known(id)?;
            Ok(topic.led_partition(id.partition)?)
        });
        let was_undeleted = topic.is_ok_and(|topic| topic.was_undeleted);
        let is_other_topic = match (topic, numbering) {
            (Ok(topic), Some(_)) => self.rejected_batches.changes_topic(to, topic.id()),
            _ => false,
        };
        let now = self.now;
        let behind_rejected =
            numbering.filter(|numbering| self.rejected_batches.arrives_behind_rejected(now, to, numbering));
        if found.is_err()
            && let Some(numbering) = numbering
        {
            self.rejected_batches.record_rejection(now, to, &numbering);
        }

        let partition = found?;
        let config = partition.config();
        produce::check_batch_len(write.bytes.len(), config.message_bytes_max)?;
        let (header, numbering) = produce::check_batch(&write.bytes)
            .map_err(|error| Rejection::of_header(error, partition.log_start()))?;
        if header.compression == Compression::Zstd && self.version < ZSTD_VERSION {
            return Err(errors::UNSUPPORTED_COMPRESSION_TYPE.into());
        }

        // Another leader may have appended the rejected batch. The partition's producer state shows that, unless the numbers restart.
        if behind_rejected.is_some_and(|numbering| self.rejected_batches.awaits_sequence_zero(to, &numbering))
        {
            return Err(RequestError::new(
                ErrorCode::NotLeader,
                "the producer's first batch was refused, and must come first",
            )
            .into());
        }
        // The other topic may still reject earlier batches. After this error the producer sends them again in order, with new metadata.
        if let Some(numbering) = &numbering
            && is_other_topic
            && (was_undeleted || numbering.base_sequence != Sequence::ZERO)
        {
            self.rejected_batches.record_rejection(now, to, numbering);
            return Err(errors::UNKNOWN_TOPIC_OR_PARTITION.into());
        }
        // Kafka's clients treat it as fatal when the state of an idle producer has expired.
        let mut unknown_producer = match behind_rejected {
            Some(_) => UnknownProducerPolicy::ReportGap,
            None => UnknownProducerPolicy::Append,
        };
        if let Some(numbering) = numbering.filter(|_| header.is_transactional) {
            let checked = self.transaction.check_batch(numbering.producer);
            checked.map_err(|error| Rejection::of_request(error, self.version))?;
            if self.version >= ADDS_PARTITIONS_VERSION {
                unknown_producer = UnknownProducerPolicy::ReportGap;
            }
        }

        write.checked = CheckedBatch {
            has_append_time: config.timestamp_type == MessageTimestampType::LogAppendTime,
            is_transactional: header.is_transactional,
            is_behind_rejected: behind_rejected.is_some(),
            log_start: partition.log_start(),
        };
        let needs_keys = config.cleanup.compacts();
        let timestamps = partition.timestamp_limits();
        // Sarama and aiokafka send `acks=1` by default, so that value does not show that anybody accepts a loss at a failover.
        let acks = match acks {
            Acks::Leader if !topic.is_ok_and(|topic| topic.has_leader_acks) => Acks::All,
            requested => requested,
        };
        let appender = Appender::new(partition, acks, unknown_producer);
        let batch = Batch {
            header,
            bytes: take(&mut write.bytes),
            permit: take(&mut write.memory),
            keys: appender.watch_keys(),
        };
        self.passed
            .push((Destination { appender, position }, UnvalidatedBatch { batch, needs_keys, timestamps }));
        Ok(())
    }
}

/// Drops the bytes after the first batch unless they hold a whole second one, as Kafka does.
fn drop_partial_batch(bytes: &mut BytesMut) {
    let whole_len = |bytes: &[u8]| {
        let length = u32::from_be_bytes(*bytes.get(8..)?.first_chunk()?) as usize;
        length.checked_add(12).filter(|len| *len <= bytes.len())
    };
    if let Some(len) = whole_len(bytes)
        && whole_len(&bytes[len..]).is_none()
    {
        bytes.truncate(len);
    }
}
