//! The leader's side of a mirror: turns a request into consecutive batches, and appends them as copied frames.

use std::collections::VecDeque;

use bytes::BytesMut;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::mutant::{self, Mutant};
use quire_engine::producer::ProducerBatch;
use quire_host::clock::Now;
use quire_protocol::batch::{self, BatchHeader, Marker, ProducerIdentity};
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{
    CollectBTree, ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp, frame, limits,
};
use quire_storage::{AppendContext, AppendError, AppendErrorKind, LogReader, NewBatch};

use crate::error::{RequestError, Result};
use crate::replica::PartitionCore;
use crate::request::{CopyContent, CopyReply, CopyRequest, Permit};

/// The request of a mirror that is not in the log yet.
#[derive(Debug, Default)]
pub(crate) struct CopyQueue {
    queued: Option<QueuedCopy>,
    /// The memory of appended requests, each with its log end.
    unsynced: VecDeque<(Offset, Permit)>,
}

#[derive(Debug)]
struct QueuedCopy {
    /// Never empty. The first batch starts at the log end.
    batches: VecDeque<NewBatch>,
    permit: Permit,
    reply: CopyReply,
}

/// Batches that continue a log without a gap.
struct Continuation {
    batches: VecDeque<NewBatch>,
    start: Offset,
    end: Offset,
    log: LogReader,
    now: Timestamp,
}

impl CopyQueue {
    pub(crate) fn has_batches(&self) -> bool {
        self.queued.is_some()
    }

    /// Queues a request, or replies at once if it appends nothing.
    pub(crate) fn push(&mut self, core: &PartitionCore, now: Now, request: CopyRequest, reply: CopyReply) {
        match self.check(core, &request).and_then(|()| Continuation::plan(core, now, request.content)) {
            Ok(batches) if !batches.is_empty() => {
                self.queued = Some(QueuedCopy { batches, permit: request.permit, reply })
            }
            planned => drop(reply.send(planned.map(|_| core.log.end_offset()))),
        }
    }

    /// Appends as many batches as fit in one write, and replies after the last. They stay queued after an error.
    pub(crate) fn append_group(
        &mut self,
        core: &mut PartitionCore,
        at: AppendContext,
    ) -> Result<(), AppendErrorKind> {
        let Some(QueuedCopy { batches: queued, .. }) = &mut self.queued else { return Ok(()) };
        let mut bytes = 0;
        let fitting = queued.iter().take_while(|batch| {
            bytes += frame::HEADER_LEN + batch.bytes.len();
            bytes <= core.append_bytes_max()
        });
        let count = fitting.count().max(1);
        let group: Vec<_> = queued.drain(..count).collect();
        let records = group.iter().map(|batch| u64::from(batch.header.record_count)).sum();
        // After a return, a copied marker ends the transaction of a local producer that was open at the failover.
        let recorded = group.iter().enumerate().filter(|(_, batch)| {
            batch.header.is_control || mutant::is_on(Mutant::CopiesOutsideProducerState)
        });
        let recorded: Vec<_> = recorded
            .filter_map(|(index, batch)| Some((index, ProducerBatch::parse(&batch.header, &batch.bytes)?)))
            .collect();
        let frames = core.log.append_copied(group, at).map_err(|AppendError { kind, batches }| {
            batches.into_iter().rev().for_each(|batch| queued.push_front(batch));
            kind
        })?;
        for (index, batch) in recorded {
            core.producers.record(&batch, &frames[index]);
        }
        core.metrics.appended_records.increment(records);
        core.metrics.appended_bytes.increment(frames.iter().map(|frame| frame.frame_len() as u64).sum());
        if let Some(done) = self.queued.take_if(|queued| queued.batches.is_empty()) {
            self.unsynced.push_back((core.log.end_offset(), done.permit));
            // The copier may have stopped.
            let _ = done.reply.send(Ok(core.log.end_offset()));
        }
        Ok(())
    }

    /// Releases the memory of the requests that are on this broker's disk.
    pub(crate) fn release_memory(&mut self, safe_end: Offset) {
        while self.unsynced.pop_front_if(|(end, _)| *end <= safe_end).is_some() {}
    }

    /// Rejects the queued request. All memory is released, because no sync may follow.
    pub(crate) fn refuse(&mut self, error: &RequestError) {
        if let Some(queued) = std::mem::take(self).queued {
            let _ = queued.reply.send(Err(error.clone()));
        }
    }

    fn check(&self, core: &PartitionCore, request: &CopyRequest) -> Result<()> {
        if let Some(error) = core.append_error() {
            return Err(error);
        }
        if request.leader_epoch != core.role_epoch {
            let message = format!(
                "the copy is for leader epoch {}, it is {} now",
                request.leader_epoch, core.role_epoch
            );
            return Err(RequestError::new(ErrorCode::FencedLeaderEpoch, message));
        }
        let state = match request.content {
            CopyContent::Batches(_) | CopyContent::SkipTo { .. } => MirrorState::Copying,
            CopyContent::Bridge { .. } | CopyContent::AbortOpenTransactions => MirrorState::Promoting,
        };
        if core.mirror != state {
            return Err(RequestError::new(
                ErrorCode::PartitionChanged,
                "the state of the mirror has changed",
            ));
        }
        let has_moved =
            request.expected_end != core.log.end_offset() && !mutant::is_on(Mutant::CopyAtExpectedEnd);
        if has_moved || self.has_batches() {
            let message = format!("the log does not continue at offset {}", request.expected_end);
            return Err(RequestError::new(ErrorCode::PartitionChanged, message));
        }
        Ok(())
    }
}

impl Continuation {
    fn plan(core: &PartitionCore, now: Now, content: CopyContent) -> Result<VecDeque<NewBatch>> {
        let end = core.log.end_offset();
        let mut plan = Continuation {
            batches: VecDeque::new(),
            start: end,
            end,
            log: core.log.reader(),
            now: now.timestamp,
        };
        match content {
            CopyContent::Batches(batches) => plan.add_batches(batches)?,
            CopyContent::Bridge { to } => plan.bridge_to(to)?,
            CopyContent::SkipTo { to } if to <= end => {}
            CopyContent::SkipTo { to } => {
                plan.abort_open_transactions();
                if plan.end > to {
                    return Err(invalid_copy(format!(
                        "the gap before offset {to} is too short for the markers that abort the open transactions; \
                         accept it again once the source has deleted the records before offset {}",
                        plan.end
                    )));
                }
                plan.bridge_to(to)?;
            }
            CopyContent::AbortOpenTransactions => plan.abort_open_transactions(),
        }
        Ok(plan.batches)
    }

    fn add_batches(&mut self, batches: Vec<NewBatch>) -> Result<()> {
        // Whether each producer has an open transaction. Only an emptied marker needs this, and those are rare.
        let mut is_open = batches
            .iter()
            .any(|batch| is_emptied_marker(&batch.header))
            .then(|| self.log.open_transactions().iter().map(|open| (open.producer.id, true)).collect_map());
        for batch in batches {
            let header = batch.header;
            if header.base_offset < self.end {
                let base = header.base_offset;
                let end = self.end;
                return Err(invalid_copy(format!(
                    "the batch at offset {base} overlaps the one that ends at offset {end}"
                )));
            }
            self.bridge_to(header.base_offset)?;
            if let Some((is_open, producer)) = is_open.as_mut().zip(transactional_producer(&header)) {
                let is_open = is_open.entry(producer.id).or_default();
                if is_emptied_marker(&header) && std::mem::take(is_open) {
                    // The source empties a marker once it has removed all records of the transaction, so none of them counts.
                    self.abort(producer);
                    self.bridge_to(Offset(header.last_offset().0 + 1))?;
                    continue;
                }
                *is_open |= !header.is_control && header.record_count > 0;
                *is_open &= Marker::parse(&header, &batch.bytes).is_none();
            }
            self.add(batch);
        }
        Ok(())
    }

    fn bridge_to(&mut self, to: Offset) -> Result<()> {
        let start = self.start;
        let limit = limits::MIRROR_GAP_OFFSETS_MAX;
        if to.0.saturating_sub(start.0) > limit || to > Offset::MAX {
            return Err(invalid_copy(format!(
                "the source continues at offset {to}, more than {limit} offsets after {start}"
            )));
        }
        batch::bridges(self.end..to).for_each(|bridge| self.add_own(bridge));
        Ok(())
    }

    fn abort_open_transactions(&mut self) {
        self.log.open_transactions().iter().for_each(|open| self.abort(open.producer));
    }

    fn abort(&mut self, producer: ProducerIdentity) {
        let marker =
            Marker { producer, number: TransactionNumber::default(), outcome: TransactionOutcome::Abort };
        let mut bytes = marker.encode(self.now);
        batch::stamp(&mut bytes, self.end, LeaderEpoch::default());
        self.add_own(bytes);
    }

    fn add_own(&mut self, bytes: BytesMut) {
        self.add(NewBatch { header: BatchHeader::parse(&bytes).expect("the batch was just built"), bytes });
    }

    fn add(&mut self, batch: NewBatch) {
        self.end = Offset(batch.header.last_offset().0 + 1);
        self.batches.push_back(batch);
    }
}

fn is_emptied_marker(header: &BatchHeader) -> bool {
    header.is_control && header.record_count == 0
}

fn transactional_producer(header: &BatchHeader) -> Option<ProducerIdentity> {
    let id = ProducerId(header.producer_id.try_into().ok().filter(|_| header.is_transactional)?);
    Some(ProducerIdentity { id, epoch: ProducerEpoch(header.producer_epoch.try_into().ok()?) })
}

fn invalid_copy(message: String) -> RequestError {
    RequestError::new(ErrorCode::InvalidBatch, message)
}
