//! Decodes the batches that a source returns into the records that its consumers receive.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use quire_protocol::Offset;
use quire_protocol::batch::{BatchError, BatchHeader, RecordView, Records};

use crate::mirror::sources::uncopyable_batch;

/// The type of an abort marker, which follows a version in the marker's key.
const ABORT_TYPE: &[u8] = &[0, 0];

#[derive(Default)]
pub(super) struct BatchDecoder {
    /// The offsets that are not decoded yet.
    pub remaining: Range<Offset>,
    /// From the first aborted batch to the end of the last one.
    pub aborted_span: Option<Range<Offset>>,
    /// The first batch with malformed records.
    pub unreadable: Option<Offset>,
    batches: Bytes,
    /// The open batch's records, and its offsets.
    records: Option<(Records, Range<Offset>)>,
    /// The aborted transactions that have not begun, as producer and first offset, with the next one last.
    announced: Vec<(i64, Offset)>,
    aborting_producers: BTreeSet<i64>,
}

impl BatchDecoder {
    pub(super) fn new(remaining: Range<Offset>) -> BatchDecoder {
        BatchDecoder { remaining, ..BatchDecoder::default() }
    }

    /// Takes the response to a fetch at the start of the remaining offsets.
    pub(super) fn load(&mut self, batches: Bytes, mut aborted: Vec<(i64, Offset)>) {
        aborted.sort_by_key(|(_, first)| std::cmp::Reverse(*first));
        (self.batches, self.announced) = (batches, aborted);
        self.aborting_producers.clear();
    }

    /// Returns the next record; `None` at the end of the response or of the offsets.
    pub(super) fn next(&mut self) -> Result<Option<RecordView>, String> {
        while !self.remaining.is_empty() {
            let Some((records, offsets)) = &mut self.records else {
                match self.split_batch()? {
                    Some((header, batch)) => self.open(&header, &batch),
                    None => break,
                }
                continue;
            };
            match records.next() {
                Some(Ok(record)) if self.remaining.contains(&record.offset) => return Ok(Some(record)),
                Some(Ok(_)) => {}
                Some(Err(_)) => self.unreadable = self.unreadable.or(Some(offsets.start)),
                None => {
                    self.remaining.start = self.remaining.start.max(offsets.end);
                    self.records = None;
                }
            }
        }
        Ok(None)
    }

    /// A response may end with a part of a batch, which the next one repeats.
    fn split_batch(&mut self) -> Result<Option<(BatchHeader, Bytes)>, String> {
        let invalid = |why: &dyn std::fmt::Display| {
            format!("the source is unreadable at offset {}: {why}", self.remaining.start)
        };
        if let Some(what) = uncopyable_batch(&self.batches) {
            return Err(invalid(&format!("it has {what}")));
        }
        match BatchHeader::parse(&self.batches) {
            Ok(header) if header.len <= self.batches.len() => {
                let batch = self.batches.split_to(header.len);
                Ok(Some((BatchHeader::check_stored(&batch).map_err(|error| invalid(&error))?, batch)))
            }
            Ok(_) | Err(BatchError::Short { .. }) => Ok(None),
            Err(error) => Err(invalid(&error)),
        }
    }

    fn open(&mut self, header: &BatchHeader, batch: &Bytes) {
        let (start, end) = (header.base_offset, Offset(header.last_offset().0 + 1));
        while let Some(&(producer, first)) = self.announced.last()
            && first < end
        {
            self.aborting_producers.insert(producer);
            self.announced.pop();
        }
        if header.is_control {
            let key = Records::open(header, batch).ok().and_then(|mut records| records.next()?.ok()?.key);
            if key.is_some_and(|key| key.get(2..4) == Some(ABORT_TYPE)) {
                self.aborting_producers.remove(&header.producer_id);
            }
        } else if header.is_transactional && self.aborting_producers.contains(&header.producer_id) {
            self.aborted_span.get_or_insert(self.remaining.start..end).end = end.min(self.remaining.end);
        } else if header.record_count > 0 && start < self.remaining.end {
            match Records::open(header, batch) {
                Ok(records) => self.records = Some((records, start..end)),
                Err(_) => self.unreadable = self.unreadable.or(Some(start)),
            }
        }
        if self.records.is_none() {
            self.remaining.start = self.remaining.start.max(end);
        }
    }
}
