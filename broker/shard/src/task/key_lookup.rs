//! The disk task that looks up the keys and ids in the conditions of a group of batches.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use quire_protocol::batch::{BatchHeader, scan_indexed_records};
use quire_protocol::{CollectBTree, ErrorCode, Offset, limits};
use quire_storage::{KeyLookupError, LogReader};

use crate::error::RequestError;

/// The offset of each key's last record, if it has one. An error is one that transactions cause for this key alone.
pub(crate) type KeyOffsets = BTreeMap<Bytes, Result<Option<Offset>, RequestError>>;

/// The offset of the first record of each id that has one. An error is one that does not concern the group's keys.
pub(crate) type IdOffsets = Result<BTreeMap<Bytes, Offset>, RequestError>;

/// Finds the records of some keys and ids in a log, and in the batches that wait to be appended to it.
#[derive(Debug)]
pub struct KeyLookup {
    /// Counts the partition's lookups, so that a late result is recognized.
    pub(crate) number: u64,
    pub(crate) reader: LogReader,
    pub(crate) below: Offset,
    pub(crate) keys: BTreeSet<Bytes>,
    /// The batches are moved here and back, because scanning them would block the shard. Only the last one may be compressed.
    pub(crate) batches: Vec<WaitingBatch>,
}

#[derive(Debug)]
pub(crate) struct WaitingBatch {
    pub(crate) header: BatchHeader,
    pub(crate) bytes: BytesMut,
    /// Whether its condition is that its ids are new.
    pub(crate) needs_new_ids: bool,
}

/// The result of a [`KeyLookup`].
#[derive(Debug)]
pub struct KeyLookupDone {
    pub(crate) number: u64,
    pub(crate) offsets: Result<KeyOffsets, KeyLookupError>,
    pub(crate) id_offsets: IdOffsets,
    pub(crate) batches: Vec<(BytesMut, Written)>,
}

/// The keys and ids that one batch writes, with the offset deltas of their records.
#[derive(Debug, Clone, Default)]
pub(crate) struct Written {
    /// The last record of each key that is looked up.
    pub(crate) keys: BTreeMap<Bytes, u64>,
    /// In the order of the records. Empty for a batch whose ids must be new, and break the rules for that.
    pub(crate) ids: Vec<(Bytes, u64)>,
}

impl KeyLookup {
    /// Runs the lookup. Blocks on the disk.
    pub(crate) fn run(self) -> KeyLookupDone {
        let written = self.scan_batches();
        let (offsets, id_offsets) = match self.look_up_ids(&written) {
            Ok(id_offsets) => (self.look_up_keys(), id_offsets),
            Err(error) => (Err(error), Ok(BTreeMap::new())),
        };
        let batches = self.batches.into_iter().map(|batch| batch.bytes).zip(written).collect();
        KeyLookupDone { number: self.number, offsets, id_offsets, batches }
    }

    fn look_up_keys(&self) -> Result<KeyOffsets, KeyLookupError> {
        let find = |key: &Bytes| match self.reader.last_record_of_key(key, self.below) {
            Ok(record) => Ok((key.clone(), Ok(record.map(|record| record.offset)))),
            Err(error @ (KeyLookupError::Unstable { .. } | KeyLookupError::TooManyAborted { .. })) => {
                Ok((key.clone(), Err(error.into())))
            }
            Err(error) => Err(error),
        };
        self.keys.iter().map(find).try_collect_map()
    }

    fn look_up_ids(&self, written: &[Written]) -> Result<IdOffsets, KeyLookupError> {
        let checked = self.batches.iter().zip(written).filter(|(batch, _)| batch.needs_new_ids);
        let ids: Vec<_> = checked.flat_map(|(_, written)| &written.ids).map(|(id, _)| id.clone()).collect();
        if ids.is_empty() {
            return Ok(Ok(BTreeMap::new()));
        }
        match self.reader.first_offsets_of_ids(&ids, self.below) {
            Ok(offsets) => Ok(Ok(ids
                .into_iter()
                .zip(offsets)
                .filter_map(|(id, offset)| Some((id, offset?)))
                .collect_map())),
            Err(error @ KeyLookupError::Unstable { .. }) => Ok(Err(error.into())),
            // An index of release 0.2.0 serves keys while its ids are added.
            Err(error @ KeyLookupError::Building { .. }) if !self.keys.is_empty() => Ok(Err(error.into())),
            Err(error) => Err(error),
        }
    }

    fn scan_batches(&self) -> Vec<Written> {
        let has_id_condition = self.batches.iter().any(|batch| batch.needs_new_ids);
        let scan = |(batch, place): (&WaitingBatch, usize)| {
            let records = batch.header.record_count as usize;
            if !batch.needs_new_ids {
                // No condition of the group depends on its last batch.
                let is_last = place == self.batches.len();
                return if is_last { Written::default() } else { self.scan(batch, has_id_condition) };
            }
            if records > limits::NEW_IDS_RECORDS_MAX {
                return Written::default();
            }
            let written = self.scan(batch, true);
            let distinct = written.ids.iter().map(|(id, _)| id).collect_set();
            if distinct.len() == records { written } else { Written::default() }
        };
        self.batches.iter().zip(1..).map(scan).collect()
    }

    fn scan(&self, batch: &WaitingBatch, with_ids: bool) -> Written {
        let mut written = Written::default();
        scan_indexed_records(&batch.header, &batch.bytes, |record| {
            let delta = record.offset.0 - batch.header.base_offset.0;
            if let Some(key) = record.key.and_then(|key| self.keys.get(key)) {
                written.keys.insert(key.clone(), delta);
            }
            if let Some(id) = record.id
                && with_ids
                && (1..=limits::LOOKUP_KEY_BYTES_MAX).contains(&id.len())
            {
                written.ids.push((Bytes::copy_from_slice(id), delta));
            }
            ControlFlow::Continue(())
        });
        written
    }
}

impl Written {
    /// Returns for each record of a batch with new ids the offset that its id has already, from `log_start` on.
    pub(crate) fn stored_ids(
        &self,
        id_offsets: &IdOffsets,
        log_start: Offset,
    ) -> Result<Vec<Option<Offset>>, RequestError> {
        if self.ids.is_empty() {
            let (records, bytes) = (limits::NEW_IDS_RECORDS_MAX, limits::LOOKUP_KEY_BYTES_MAX);
            let message = format!(
                "the condition needs at most {records} records, with distinct ids of 1 to {bytes} bytes"
            );
            return Err(RequestError::new(ErrorCode::InvalidBatch, message));
        }
        let id_offsets = id_offsets.as_ref().map_err(RequestError::clone)?;
        Ok(self
            .ids
            .iter()
            .map(|(id, _)| id_offsets.get(id).copied().filter(|offset| *offset >= log_start))
            .collect())
    }
}
