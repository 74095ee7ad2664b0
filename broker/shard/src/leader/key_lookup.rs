//! The disk task that looks up the keys in the conditions of a group of batches.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use quire_protocol::batch::{BatchHeader, scan_keyed_records};
use quire_protocol::{CollectBTree, Offset};
use quire_storage::{KeyLookupError, LogReader};

use crate::error::RequestError;

/// The offset of each key's last record, if it has one. An error is one that transactions cause for this key alone.
pub(crate) type KeyOffsets = BTreeMap<Bytes, Result<Option<Offset>, RequestError>>;

/// The looked-up keys that one batch writes, each with the offset delta of its last record.
pub(crate) type WrittenKeys = BTreeMap<Bytes, u64>;

/// Finds the last records of some keys in a log, and in the batches that wait to be appended to it.
#[derive(Debug)]
pub struct KeyLookup {
    /// Counts the partition's lookups, so that a late result is recognized.
    pub(crate) number: u64,
    pub(crate) reader: LogReader,
    pub(crate) below: Offset,
    pub(crate) keys: BTreeSet<Bytes>,
    /// The batches are moved here and back, because scanning them would block the shard. Only the last one may be compressed.
    pub(crate) batches: Vec<(BatchHeader, BytesMut)>,
}

/// The result of a [`KeyLookup`].
#[derive(Debug)]
pub struct KeyLookupDone {
    pub(crate) number: u64,
    pub(crate) offsets: Result<KeyOffsets, KeyLookupError>,
    pub(crate) batches: Vec<(BytesMut, WrittenKeys)>,
}

impl KeyLookup {
    /// Runs the lookup. Blocks on the disk.
    pub(crate) fn run(self) -> KeyLookupDone {
        let KeyLookup { number, reader, below, keys, batches } = self;
        let find = |key: &Bytes| match reader.last_record_of_key(key, below) {
            Ok(record) => Ok((key.clone(), Ok(record.map(|record| record.offset)))),
            Err(error @ (KeyLookupError::Unstable { .. } | KeyLookupError::TooManyAborted { .. })) => {
                Ok((key.clone(), Err(error.into())))
            }
            Err(error) => Err(error),
        };
        let offsets = keys.iter().map(find).try_collect_map();
        let count = batches.len();
        let scan = |((header, bytes), place): ((BatchHeader, BytesMut), usize)| {
            // No condition of the group depends on its last batch.
            let written =
                if place < count { written_keys(&header, &bytes, &keys) } else { WrittenKeys::new() };
            (bytes, written)
        };
        KeyLookupDone { number, offsets, batches: batches.into_iter().zip(1..).map(scan).collect() }
    }
}

fn written_keys(header: &BatchHeader, batch: &[u8], keys: &BTreeSet<Bytes>) -> WrittenKeys {
    let mut written = WrittenKeys::new();
    scan_keyed_records(header, batch, |record| {
        if let Some(key) = keys.get(record.key) {
            written.insert(key.clone(), record.offset.0 - header.base_offset.0);
        }
        ControlFlow::Continue(())
    });
    written
}
