//! The aborted ranges of a log, by marker offset.
//!
//! The newest ranges are in memory. Older ones are grouped into *blocks*: immutable files, of which memory holds a summary and a few
//! cached copies. The index may keep a range whose frames compaction has removed, because a read lists only the ranges of its own frames.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use quire_protocol::batch::{EndedTransaction, TransactionTracker};
use quire_protocol::ids::Offset;
use quire_protocol::transaction::AbortedTransaction;

use crate::error::ReadError;
use crate::reader::LogReader;

/// Blocks that a log keeps in memory for its readers.
const CACHED_BLOCKS_MAX: usize = 4;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AbortedIndex {
    pub(super) blocks: VecDeque<Block>,
    /// The entries after the last block.
    pub(super) tail: VecDeque<AbortedEntry>,
    /// The ranges of markers before this offset may have been dropped.
    pub(super) complete_from: Offset,
    /// Recently loaded blocks by their last marker, oldest first.
    cache: VecDeque<(Offset, Arc<[AbortedEntry]>)>,
    /// Whether the directory is known to hold no files of other blocks.
    pub(super) is_swept: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AbortedEntry {
    pub(crate) range: AbortedTransaction,
    /// Neither this range nor a later one starts before this offset, so a search can end here.
    pub(crate) oldest_open: Offset,
}

/// The summary of consecutive entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block {
    /// The `oldest_open` of the block's first entry.
    pub(super) oldest_open: Offset,
    /// The lowest first offset of its ranges.
    pub(super) first_offset: Offset,
    pub(super) first_marker: Offset,
    pub(crate) last_marker: Offset,
    /// The entries, until a checkpoint has written their file.
    pub(super) unstored: Option<Arc<[AbortedEntry]>>,
}

impl AbortedEntry {
    pub(super) fn of(ended: &EndedTransaction) -> Option<AbortedEntry> {
        ended.aborted().map(|range| AbortedEntry { range, oldest_open: ended.oldest_open })
    }

    /// Returns the ranges that overlap `span`, among entries in the order of their markers.
    pub(crate) fn overlapping<'a>(
        entries: &'a [AbortedEntry],
        span: &'a Range<Offset>,
    ) -> impl Iterator<Item = AbortedTransaction> + 'a {
        let first = entries.partition_point(|entry| entry.range.marker_offset < span.start);
        let candidates = entries[first..].iter().take_while(|entry| entry.oldest_open < span.end);
        candidates.map(|entry| entry.range).filter(|range| range.first_offset < span.end)
    }
}

impl AbortedIndex {
    pub(crate) fn push(&mut self, entry: AbortedEntry) {
        self.tail.push_back(entry);
    }

    /// Returns the ranges in memory that overlap `span`, and the blocks that must be loaded for the others.
    pub(crate) fn search(&self, span: &Range<Offset>) -> (Vec<AbortedTransaction>, Vec<Block>) {
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        let first = self.blocks.partition_point(|block| block.last_marker < span.start);
        let candidates = self.blocks.range(first..).take_while(|block| block.oldest_open < span.end);
        for block in candidates.filter(|block| block.first_offset < span.end) {
            let cached = self.cache.iter().find(|(last_marker, _)| *last_marker == block.last_marker);
            match block.unstored.as_ref().or(cached.map(|(_, entries)| entries)) {
                Some(entries) => found.extend(AbortedEntry::overlapping(entries, span)),
                None => missing.push(block.clone()),
            }
        }
        let (older, newer) = self.tail.as_slices();
        found.extend(AbortedEntry::overlapping(older, span).chain(AbortedEntry::overlapping(newer, span)));
        (found, missing)
    }

    /// Caches the entries that a reader has loaded from a block's file.
    pub(crate) fn cache(&mut self, block: &Block, entries: Arc<[AbortedEntry]>) {
        self.cache.retain(|(last_marker, _)| *last_marker != block.last_marker);
        if self.cache.len() == CACHED_BLOCKS_MAX {
            self.cache.pop_front();
        }
        self.cache.push_back((block.last_marker, entries));
    }

    /// Keeps the entries that a reader has rebuilt, until the next checkpoint replaces the block's file.
    pub(crate) fn repair(&mut self, block: &Block, entries: Arc<[AbortedEntry]>) {
        if let Some(listed) = self.find_mut(block.last_marker) {
            listed.unstored = Some(entries);
        }
    }

    pub(crate) fn clear_cache(&mut self) {
        self.cache.clear();
    }

    /// Drops ranges whose markers lie before `offset`. A block is dropped only as a whole.
    pub(crate) fn forget_before(&mut self, offset: Offset) {
        self.complete_from = self.complete_from.max(offset);
        let blocks = self.blocks.partition_point(|block| block.last_marker < offset);
        self.blocks.drain(..blocks);
        self.is_swept &= blocks == 0;
        let entries = self.tail.partition_point(|entry| entry.range.marker_offset < offset);
        self.tail.drain(..entries);
    }

    /// Groups the entries before `covers` into as many full blocks as they fill, and returns the index up to there.
    pub(crate) fn take_snapshot(&mut self, covers: Offset, block_entries: usize) -> AbortedIndex {
        let count = self.tail.partition_point(|entry| entry.range.marker_offset < covers);
        for _ in 0..count / block_entries {
            self.blocks.push_back(Block::of(self.tail.drain(..block_entries).collect()));
        }
        self.tail.shrink_to(2 * block_entries);
        AbortedIndex {
            blocks: self.blocks.clone(),
            tail: self.tail.range(..count % block_entries).copied().collect(),
            complete_from: self.complete_from,
            cache: VecDeque::new(),
            is_swept: std::mem::replace(&mut self.is_swept, true),
        }
    }

    /// Releases the entries of the blocks that were written with a snapshot.
    pub(crate) fn on_stored(&mut self, stored: &AbortedIndex) {
        for block in stored.blocks.iter().filter(|block| block.unstored.is_some()) {
            if let Some(listed) = self.find_mut(block.last_marker) {
                listed.unstored = None;
            }
        }
    }

    fn find_mut(&mut self, last_marker: Offset) -> Option<&mut Block> {
        let at = self.blocks.binary_search_by_key(&last_marker, |block| block.last_marker).ok()?;
        self.blocks.get_mut(at)
    }
}

impl Block {
    /// Summarizes at least one entry.
    fn of(entries: Arc<[AbortedEntry]>) -> Block {
        let (first, last) = (entries[0], entries[entries.len() - 1]);
        let first_offsets = entries.iter().map(|entry| entry.range.first_offset);
        Block {
            oldest_open: first.oldest_open,
            first_offset: first_offsets.fold(first.range.first_offset, Offset::min),
            first_marker: first.range.marker_offset,
            last_marker: last.range.marker_offset,
            unstored: Some(entries),
        }
    }

    /// Finds the block's entries in the frames that are left of it. Blocks on the disk.
    pub(crate) fn rebuild(&self, reader: &LogReader) -> Result<Arc<[AbortedEntry]>, ReadError> {
        let (mut tracker, mut entries) = (TransactionTracker::default(), Vec::new());
        let span = self.first_offset.max(reader.log_start())..Offset(self.last_marker.0 + 1);
        super::replay(reader, span, |header, batch| {
            let ended = tracker.apply(header, batch).filter(|ended| ended.marker_offset >= self.first_marker);
            entries.extend(ended.as_ref().and_then(AbortedEntry::of));
        })?;
        Ok(entries.into())
    }
}
