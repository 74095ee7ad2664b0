//! Decides which transactional batches and markers a partition appends.
//!
//! ```text
//!            batch, enlisted after the last ended number
//!   closed ──────────────────────────────────────────────► open ◄─┐ batch of the same epoch
//!     ▲                                                     │ └───┘
//!     └─────────────── marker with a later number ──────────┘
//! ```
//! A marker also ends a transaction that has no records here, because its first batch may still be on the way. A marker with a later epoch
//! fences the earlier ones, and sequences restart at 0. With the same epoch, sequences continue.
//!
//! A restore or an unclean election can lose a marker. The outcome of that transaction is unknown, so a later one must not commit its
//! records. Batches carry no transaction number, so only the epoch shows that a batch or marker belongs to a later transaction.
//!
//! A truncation often removes a marker or a first batch, and a rebuild may read the whole log. So the state keeps a copy of the producer
//! from before each of these frames, until the frame is committed.

use quire_protocol::batch::{BatchHeader, Marker, Numbering};
use quire_protocol::frame::FrameHeader;
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{LeaderEpoch, Offset, ProducerId, Sequence, limits};

use super::{
    AdmittedFrames, Producer, ProducerDescription, ProducerOwner, ProducerStates, SequenceCheck,
    SequenceError, TruncationOutcome, UnknownProducerPolicy,
};
use crate::mutant::{self, Mutant};

/// A batch that changes the producer state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProducerBatch {
    /// An idempotent batch outside a transaction, or one whose records compaction has removed.
    Plain(Numbering),
    /// Records of a transaction.
    Transactional(Numbering),
    /// The end of a transaction.
    Marker(Marker),
}

/// The result of checking a marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkerCheck {
    /// The marker must be appended.
    Append,
    /// The marker belongs to a later transaction than the one that is open since this offset. It must be appended as an abort marker.
    AppendAbort(Offset),
    /// The log shows that its transaction has ended. Acknowledge it once the log is committed.
    Duplicate,
    /// The result depends on admitted batches that are not appended yet. Check again afterwards.
    Undecided,
}

/// A producer's transactions in this partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Transactions {
    /// The first offset of the open transaction.
    pub(super) open_since: Option<Offset>,
    pub(super) last_marker: Option<AppendedMarker>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AppendedMarker {
    pub(super) number: TransactionNumber,
    pub(super) offset: Offset,
}

/// A producer as it was before the frame that opened or ended one of its transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UndoEntry {
    offset: Offset,
    id: ProducerId,
    before: Option<Producer>,
}

impl ProducerBatch {
    /// Classifies a whole batch. Returns `None` if it has no producer.
    #[inline]
    pub fn parse(header: &BatchHeader, batch: &[u8]) -> Option<ProducerBatch> {
        if header.is_control {
            return Marker::parse(header, batch).map(ProducerBatch::Marker);
        }
        let numbering = header.numbering().ok()??;
        // A batch that compaction has emptied or given a delete horizon opens no transaction, because its marker may be gone.
        Some(match header.is_transactional && header.record_count > 0 && header.delete_horizon.is_none() {
            true => ProducerBatch::Transactional(numbering),
            false => ProducerBatch::Plain(numbering),
        })
    }
}

impl ProducerDescription {
    /// Whether the partition has seen a later transaction or epoch of the marker's producer.
    pub fn supersedes(&self, marker: &Marker) -> bool {
        let has_later_marker = self.last_ended.is_some_and(|last| last.is_after(marker.number));
        self.id == marker.producer.id && (has_later_marker || self.epoch > marker.producer.epoch)
    }
}

impl Transactions {
    pub(super) fn is_open(&self) -> bool {
        self.open_since.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Transactions::default()
    }

    fn has_ended(&self, number: TransactionNumber) -> bool {
        self.last_marker.is_some_and(|last| !number.is_after(last.number))
            && !mutant::is_on(Mutant::TransactionNumberCompared)
    }
}

impl ProducerStates {
    /// Like [`ProducerStates::admit`], for a batch of a transaction. `enlisted` is the open transaction that the coordinator has confirmed
    /// for this partition.
    ///
    /// # Errors
    /// If the batch must not be appended.
    pub fn admit_transactional(
        &mut self,
        batch: &Numbering,
        unknown: UnknownProducerPolicy,
        enlisted: Option<TransactionNumber>,
    ) -> Result<SequenceCheck, SequenceError> {
        let id = batch.producer.id;
        let checked = self.check_batch(batch, unknown)?;
        if checked != SequenceCheck::Append {
            return Ok(checked);
        }
        match self.admitted.get(id) {
            Some(AdmittedFrames::Transactional(expected)) if expected.epoch == batch.producer.epoch => {}
            Some(_) => return Ok(SequenceCheck::Undecided),
            None => self.admit_to_transaction(batch, enlisted)?,
        }
        self.admitted.insert(id, AdmittedFrames::Transactional(batch.into()));
        Ok(SequenceCheck::Append)
    }

    /// Like [`ProducerStates::admit_transactional`], with the exception of [`ProducerStates::admit_after_undeletion`].
    ///
    /// # Errors
    /// If the batch must not be appended.
    pub fn admit_transactional_after_undeletion(
        &mut self,
        batch: &Numbering,
        unknown: UnknownProducerPolicy,
        enlisted: Option<TransactionNumber>,
        first_epoch: LeaderEpoch,
    ) -> Result<SequenceCheck, SequenceError> {
        if !self.returns_from_other_topic(batch, unknown, first_epoch) {
            return self.admit_transactional(batch, unknown, enlisted);
        }
        self.admit_to_transaction(batch, enlisted)?;
        self.admitted.insert(batch.producer.id, AdmittedFrames::Transactional(batch.into()));
        Ok(SequenceCheck::Append)
    }

    /// Checks a marker that would be appended after the batches already admitted.
    pub fn admit_marker(&mut self, marker: &Marker) -> MarkerCheck {
        let id = marker.producer.id;
        if self.admitted.get(id).is_some() {
            return MarkerCheck::Undecided;
        }
        // If the producer was evicted after the first copy of this marker, only the older epoch shows that it is a duplicate.
        let is_late = |known: &Producer| {
            known.transactions.has_ended(marker.number) || marker.producer.epoch < known.epoch
        };
        if self.producers.get(&id).is_some_and(is_late) {
            return MarkerCheck::Duplicate;
        }
        self.admitted.insert(id, AdmittedFrames::Marker);
        // Ending a transaction raises the epoch by one at most. A larger step means that the open transaction lost its own marker.
        let earlier = self.producers.get(&id).filter(|known| marker.producer.epoch.0 - known.epoch.0 > 1);
        earlier
            .and_then(|known| known.transactions.open_since)
            .map_or(MarkerCheck::Append, MarkerCheck::AppendAbort)
    }

    /// Records a frame that was appended, on a leader or a follower. The log is authoritative, even for a batch that would have been
    /// rejected.
    pub fn record(&mut self, batch: &ProducerBatch, frame: &FrameHeader) {
        // The producer of a copied frame belongs to another cluster, and a local one may have the same id.
        if frame.is_copied && !mutant::is_on(Mutant::CopiesOutsideProducerState) {
            return self.on_copied(batch, frame);
        }
        match batch {
            ProducerBatch::Plain(numbering) => self.on_appended(numbering, frame),
            ProducerBatch::Transactional(numbering) => self.on_transactional_batch(numbering, frame),
            ProducerBatch::Marker(marker) => self.on_marker(marker, frame),
        }
    }

    /// Like [`ProducerStates::record`], on a leader. The producer of a batch with records then counts for the user that has sent it.
    pub fn record_for(&mut self, owner: ProducerOwner, batch: &ProducerBatch, frame: &FrameHeader) {
        debug_assert!(!frame.is_copied, "no user sends a copied frame");
        match batch {
            ProducerBatch::Plain(numbering) => self.on_appended_for(Some(owner), numbering, frame),
            ProducerBatch::Transactional(numbering) => {
                self.on_transactional_batch(numbering, frame);
                self.set_owner(numbering.producer.id, owner);
            }
            ProducerBatch::Marker(marker) => self.on_marker(marker, frame),
        }
    }

    /// Frees the memory that only a truncation below the high watermark would need.
    pub fn on_committed(&mut self, high_watermark: Offset) {
        while self.undo.pop_front_if(|entry| entry.offset < high_watermark).is_some() {}
        if self.undo.is_empty() {
            self.undo.shrink_to_fit();
        }
    }

    /// Closes the transactions of a snapshot that began before `stable`, a last stable offset. Their markers are committed, and the replay
    /// cannot find those that retention or compaction has removed since the snapshot.
    pub fn close_transactions_before(&mut self, stable: Offset) {
        for producer in self.producers.values_mut() {
            producer.transactions.open_since.take_if(|first| *first < stable);
        }
        self.count_batches();
    }

    /// Reverts the transactions that were opened or ended at or after `to`.
    pub(super) fn undo_transactions(&mut self, to: Offset) -> TruncationOutcome {
        if mutant::is_on(Mutant::TruncationUndoesMarker) {
            return TruncationOutcome::Exact;
        }
        while let Some(UndoEntry { id, before, .. }) = self.undo.pop_back_if(|entry| entry.offset >= to) {
            match before {
                Some(producer) => self.producers.insert(id, producer),
                None => self.producers.remove(&id),
            };
        }
        // A restored producer may have been evicted meanwhile.
        self.keep_newest(self.limits.producers);
        let is_outdated = |Producer { transactions, .. }: &Producer| {
            transactions.open_since.max(transactions.last_marker.map(|marker| marker.offset)) >= Some(to)
        };
        match self.producers.values().any(is_outdated) {
            true => TruncationOutcome::Rebuild,
            false => TruncationOutcome::Exact,
        }
    }

    /// Checks that the batch continues its producer's transaction, or may open one.
    fn admit_to_transaction(
        &mut self,
        batch: &Numbering,
        enlisted: Option<TransactionNumber>,
    ) -> Result<(), SequenceError> {
        let producer = batch.producer.id;
        let known = self.producers.get(&producer);
        let transactions = known.map(|known| known.transactions).unwrap_or_default();
        if transactions.is_open() && known.is_some_and(|known| known.epoch == batch.producer.epoch) {
            return Ok(());
        }
        match enlisted {
            _ if mutant::is_on(Mutant::EnlistBeforeAppend) => {}
            None => return Err(SequenceError::NotEnlisted { producer }),
            Some(number) if transactions.has_ended(number) => {
                return Err(SequenceError::TransactionEnded { producer, number });
            }
            Some(_) => {}
        }
        if let Some(since) = transactions.open_since {
            return Err(SequenceError::MarkerLost { producer, since });
        }
        let limit = self.limits.open_transactions;
        if self.open_transactions + self.admitted_transactions >= limit {
            return Err(SequenceError::TooManyTransactions { limit });
        }
        self.admitted_transactions += 1;
        Ok(())
    }

    /// A topic that has returned copies the markers of the transactions that were open where its own records end.
    fn on_copied(&mut self, batch: &ProducerBatch, frame: &FrameHeader) {
        let ProducerBatch::Marker(marker) = batch else { return };
        let Some(known) = self.producers.get_mut(&marker.producer.id) else { return };
        let ended = known.transactions.open_since.take_if(|first| *first < frame.base_offset);
        self.open_transactions -= usize::from(ended.is_some());
    }

    fn on_transactional_batch(&mut self, batch: &Numbering, frame: &FrameHeader) {
        let id = batch.producer.id;
        let known = self.producers.get(&id);
        if known.is_some_and(|known| known.includes(frame)) {
            return;
        }
        if known.is_some_and(|known| known.transactions.is_open() && known.epoch == batch.producer.epoch) {
            return self.on_appended(batch, frame);
        }
        self.save_for_undo(id, frame.base_offset);
        self.on_appended(batch, frame);
        let transactions = &mut self.producers.get_mut(&id).expect("its batch was recorded").transactions;
        self.open_transactions += usize::from(!transactions.is_open());
        transactions.open_since.get_or_insert(frame.base_offset);
    }

    fn on_marker(&mut self, marker: &Marker, frame: &FrameHeader) {
        let (id, epoch) = (marker.producer.id, marker.producer.epoch);
        match self.producers.get(&id) {
            Some(known) if known.includes(frame) => return,
            Some(_) => {}
            None => self.evict_if_full(),
        }
        self.save_for_undo(id, frame.base_offset);
        let producer =
            self.producers.entry(id).or_insert_with(|| Producer::new(epoch, Sequence::ZERO, frame));
        if epoch > producer.epoch {
            self.batches -= producer.batches.len();
            *producer = Producer {
                transactions: producer.transactions,
                owner: producer.owner,
                ..Producer::new(epoch, Sequence::ZERO, frame)
            };
        }
        self.open_transactions -= usize::from(producer.transactions.is_open());
        let last_marker = Some(AppendedMarker { number: marker.number, offset: frame.base_offset });
        producer.transactions = Transactions { open_since: None, last_marker };
        producer.appended_at = frame.append_time;
    }

    fn save_for_undo(&mut self, id: ProducerId, offset: Offset) {
        if self.undo.len() >= limits::PRODUCER_UNDO_ENTRIES_MAX {
            self.undo.pop_front();
        }
        self.undo.push_back(UndoEntry { offset, id, before: self.producers.get(&id).cloned() });
    }
}
