//! Decides by the topic's settings and the producer state whether a leader appends a batch.

use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::producer::{
    AppendedBatch, MarkerCheck, ProducerBatch, ProducerStates, SequenceCheck, SequenceError,
    UnknownProducerPolicy,
};
use quire_protocol::Sequence;
use quire_protocol::batch::{BatchHeader, Marker, Numbering};
use quire_protocol::topic_config::{Sync, TopicConfig};
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{ErrorCode, LeaderEpoch, command, sentence};
use quire_storage::NewBatch;
use quire_storage::Residency;

use crate::error::RequestError;
use crate::replica::PartitionCore;

/// Why a queued batch is not part of the next write.
#[derive(Debug)]
pub(crate) enum NotAppended {
    /// Its stream was already sent an error, so no reply is expected.
    Dropped,
    /// It depends on earlier batches of the same write, and is checked again afterwards.
    Undecided,
    /// The batch is rejected with this error.
    Refused(RequestError),
    /// The batch is already in the log.
    Duplicate(AppendedBatch),
    /// The batch is a marker whose transaction has already ended in the log.
    DuplicateMarker,
}

/// Returns the error for a producer's batch if the topic is a mirror.
pub(crate) fn mirror_error(core: &PartitionCore, header: &BatchHeader) -> Option<RequestError> {
    match core.mirror {
        _ if header.is_control => None,
        MirrorState::Writable => None,
        MirrorState::Returning | MirrorState::Copying => Some(RequestError::new(
            ErrorCode::NotPossible,
            sentence!(
                "topic {} is a read-only mirror; produce to its source, or run: {}",
                core.shared.topic_name(),
                command!("mirror promote {}", core.shared.topic_name())
            ),
        )),
        MirrorState::Promoting => Some(RequestError::new(
            ErrorCode::Unavailable,
            format!("topic {} is a mirror that is being promoted; try again", core.shared.topic_name()),
        )),
    }
}

/// Returns the error for a transactional batch that no producer state would allow.
pub(crate) fn transaction_error(
    header: &BatchHeader,
    config: &TopicConfig,
    has_condition: bool,
) -> Option<RequestError> {
    // Markers are accepted, because the setting may have changed while a transaction was open.
    if !header.is_transactional || header.is_control {
        return None;
    }
    if has_condition {
        return Some(RequestError::invalid("a batch of a transaction cannot have a condition"));
    }
    let message =
        "the topic has sync=interval, with which a crash could lose part of a transaction; set sync=always";
    (config.sync == Sync::Interval).then(|| RequestError::new(ErrorCode::InvalidConfig, message))
}

/// Admits a batch to the next write. A marker that would commit another transaction's records becomes an abort marker.
pub(crate) fn admit(
    core: &mut PartitionCore,
    batch: &mut NewBatch,
    unknown: UnknownProducerPolicy,
    enlisted: Option<TransactionNumber>,
) -> Result<(), NotAppended> {
    let first_epoch = epoch_of_undeletion(core).filter(|_| !repeats_first_batch(core, &batch.header));
    let producers = &mut core.producers;
    let checked = match ProducerBatch::parse(&batch.header, &batch.bytes) {
        None => return Ok(()),
        Some(ProducerBatch::Plain(numbering)) => {
            if let Some(first_epoch) = first_epoch
                && producers.admit_after_undeletion(&numbering, unknown, first_epoch)
            {
                return Ok(());
            }
            producers.admit(&numbering, unknown)
        }
        Some(ProducerBatch::Transactional(numbering)) => {
            let checked = match first_epoch {
                Some(epoch) => {
                    producers.admit_transactional_after_undeletion(&numbering, unknown, enlisted, epoch)
                }
                None => producers.admit_transactional(&numbering, unknown, enlisted),
            };
            if let Err(SequenceError::NotEnlisted { .. } | SequenceError::TooManyTransactions { .. }) =
                checked
            {
                // Kafka's clients retry after this code without fetching metadata.
                producers.postpone(&numbering, ErrorCode::NotEnoughReplicas);
            }
            checked
        }
        // A mirror has refused the transaction's records. Refusing its marker too would keep the coordinator from ending it.
        Some(ProducerBatch::Marker(_))
            if matches!(core.mirror, MirrorState::Copying | MirrorState::Promoting) =>
        {
            return Err(NotAppended::DuplicateMarker);
        }
        Some(ProducerBatch::Marker(marker)) => {
            return match producers.admit_marker(&marker) {
                MarkerCheck::Append => Ok(()),
                MarkerCheck::AppendAbort(since) => {
                    tracing::warn!(
                        partition = %core.shared, producer = %marker.producer.id, %since,
                        "aborting a transaction whose marker was lost; it may be committed in other partitions"
                    );
                    let abort = Marker { outcome: TransactionOutcome::Abort, ..marker };
                    batch.bytes = abort.encode(batch.header.max_timestamp);
                    batch.header = BatchHeader::parse(&batch.bytes).expect("the marker was just encoded");
                    Ok(())
                }
                MarkerCheck::Duplicate => Err(NotAppended::DuplicateMarker),
                MarkerCheck::Undecided => Err(NotAppended::Undecided),
            };
        }
    };
    match checked {
        Ok(SequenceCheck::Append) => Ok(()),
        Ok(SequenceCheck::Duplicate(original)) => Err(NotAppended::Duplicate(original)),
        Ok(SequenceCheck::Undecided) => Err(NotAppended::Undecided),
        Err(refusal) => Err(NotAppended::Refused(refusal.into())),
    }
}

/// Returns the first leader epoch after an undeletion, if producers may have used another topic of this name before it.
fn epoch_of_undeletion(core: &PartitionCore) -> Option<LeaderEpoch> {
    core.undeletion.as_ref()?.first_epochs.get(core.shared.id.partition.0 as usize).copied()
}

/// Whether the log has this batch as its producer's first. After an undeletion, only the checksum tells such a retry from a producer
/// that starts at 0 again.
fn repeats_first_batch(core: &PartitionCore, header: &BatchHeader) -> bool {
    let first = producer_sequence(header).filter(|numbering| numbering.base_sequence == Sequence::ZERO);
    let Some(original) = first.and_then(|numbering| core.producers.find_same_numbering(&numbering)) else {
        return false;
    };
    let reader = core.log.reader();
    let Ok(slice) = reader.read(original.base_offset, 1, reader.end_offset(), Residency::Any) else {
        return false;
    };
    slice
        .batches()
        .next()
        .is_some_and(|(_, stored)| BatchHeader::parse(stored).is_ok_and(|it| it.crc == header.crc))
}

/// After a retriable error, makes the producer's later batches wait for the retry of this one.
pub(crate) fn await_producer_retry(
    producers: &mut ProducerStates,
    header: &BatchHeader,
    error: &RequestError,
) {
    if let Some(numbering) = producer_sequence(header).filter(|_| error.code.is_retriable()) {
        producers.postpone(&numbering, error.code);
    }
}

/// Returns the batch's producer id, epoch and sequence, which the listener has validated.
pub(crate) fn producer_sequence(header: &BatchHeader) -> Option<Numbering> {
    header.numbering().ok().flatten()
}
