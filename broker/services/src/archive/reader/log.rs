//! Finds and downloads the blocks of one partition.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_archive::read::{BlockFrames, unlisted_error};
use quire_archive::{
    ArchiveError, BLOCK_BYTES, Footer, Manifest, ObjectEntry, Page, PageEntry, check_block, check_footer,
    load_footer, load_manifest, load_page,
};
use quire_base::budget::{Account, Reservation};
use quire_protocol::archive::ArchiveHead;
use quire_protocol::frame::FrameSeed;
use quire_protocol::transaction::AbortedTransaction;
use quire_protocol::{Offset, TimeRange, Timestamp};
use quire_shard::PartitionHandle;
use quire_shard::error::{RequestError, Result};
use tokio::sync::OnceCell;

use super::cache::{Download, Key};
use super::{ArchiveReader, LISTED_BYTES, cached_manifest};

/// A search for the end of a time range downloads so many pages at the same time.
const PAGES_AT_ONCE: usize = 8;

/// The offsets of a partition that are only in the archive, for one client.
#[derive(Clone)]
pub struct ArchivedLog {
    pub(super) reader: Arc<ArchiveReader>,
    pub(super) account: Account,
    pub(super) seed: FrameSeed,
    pub head: Arc<ArchiveHead>,
    /// The local log start.
    pub end: Offset,
}

/// The last part of an archive that may have records of a time range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Candidate {
    /// The block before this offset.
    Block { end: Offset },
    /// The object before this offset, which has no lower bound on its timestamps.
    Unbounded { end: Offset },
}

/// An entry of a manifest, with the transactions in it that a restore aborted.
pub(super) struct ListedObject {
    pub(super) entry: ObjectEntry,
    aborted: Vec<AbortedTransaction>,
}

/// The place of a block in the bucket.
pub(super) struct BlockLocation {
    object: Arc<ListedObject>,
    index: usize,
    range: Range<u64>,
    /// An object's first block is downloaded together with the footer, which saves a round trip.
    footer: Option<Arc<Footer>>,
}

/// One request for consecutive blocks. The first of their downloads sends it.
struct SharedRequest {
    range: Range<u64>,
    response: OnceCell<Result<Bytes>>,
}

/// A block that stays in the cache while this value exists.
pub struct HeldBlock {
    pub(super) download: Arc<Download<BlockFrames>>,
    pub(super) bytes: usize,
    _memory: Arc<Reservation>,
}

impl ArchivedLog {
    /// Returns `None` if the local log has all of the partition's offsets.
    pub fn new(
        reader: &Arc<ArchiveReader>,
        account: &Account,
        partition: &PartitionHandle,
    ) -> Option<ArchivedLog> {
        // Read in this order: a head is published before the local deletion that relies on it.
        let end = partition.reader().log_start();
        let head = partition.archive_head().filter(|head| head.start.max(partition.log_start()) < end)?;
        Some(ArchivedLog {
            reader: reader.clone(),
            account: account.clone(),
            seed: FrameSeed::new(partition.id()),
            head,
            end,
        })
    }

    pub async fn manifest(&self) -> Result<Arc<Manifest>> {
        let Some(stored) = self.head.manifest.clone() else { return Ok(Arc::default()) };
        let reader = self.reader.clone();
        let key = (stored.name.clone(), 0);
        let offsets = self.head.start..self.head.end;
        let load = async move {
            reader.request(load_manifest(reader.bucket()?, &stored, offsets)).await.map(cached_manifest)
        };
        self.reader.start_download(&self.reader.manifests, key, 0, load).wait().await
    }

    /// Downloads the first block that ends after `from` and may have a record stamped `time` or later. Any block matches `None`.
    pub async fn find_block(
        &self,
        mut from: Offset,
        time: Option<Timestamp>,
    ) -> Result<Option<(Arc<BlockFrames>, HeldBlock)>> {
        while let Some(object) = self.list_objects(from, time, 1).await?.pop() {
            let location =
                match object.has_one_block() || (time.is_none() && from == object.entry.offsets.start) {
                    true => Some(BlockLocation::first(&object)),
                    false => self.list_blocks(&object, from, time).await?.into_iter().next(),
                };
            if let Some(location) = location {
                let memory = self.account.reserve(location.reserved_bytes()).await;
                let held = self.hold_block(location, memory, None);
                return Ok(Some((held.download.wait().await?, held)));
            }
            from = object.entry.offsets.end;
        }
        Ok(None)
    }

    /// Searches for the last block that may have a record among `offsets` whose timestamp is in `times`. It downloads no block.
    pub async fn last_candidate(
        &self,
        times: TimeRange,
        offsets: Range<Offset>,
    ) -> Result<Option<Candidate>> {
        let manifest = self.manifest().await?;
        if let Some(found) = self.last_candidate_in(&manifest.objects, &manifest, times, &offsets).await? {
            return Ok(Some(found));
        }

        // A page's entry has no lowest timestamp.
        let is_match = self.matcher(offsets.start, times.from);
        let pages = manifest.pages.iter().rev().filter(|page| page.offsets.start < offsets.end);
        let pages = Vec::from_iter(pages.filter(|page| is_match(&page.offsets, page.max_timestamp)).cloned());
        for pages in pages.chunks(PAGES_AT_ONCE) {
            let downloads = Vec::from_iter(pages.iter().map(|page| self.page(page.clone())));
            for download in downloads {
                let page = download.wait().await?;
                if let Some(found) = self.last_candidate_in(&page.objects, &manifest, times, &offsets).await?
                {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    async fn last_candidate_in(
        &self,
        entries: &[ObjectEntry],
        manifest: &Manifest,
        times: TimeRange,
        offsets: &Range<Offset>,
    ) -> Result<Option<Candidate>> {
        for entry in entries.iter().rev() {
            if !entry.may_have(times, offsets) {
                continue;
            }
            let Some(bounds) = entry.time_bounds() else {
                return Ok(Some(Candidate::Unbounded { end: entry.offsets.end }));
            };
            let footer = self.footer(&ListedObject::new(entry, manifest)).wait().await?;
            if let Some(end) = footer.end_of_times(bounds, times, offsets) {
                return Ok(Some(Candidate::Block { end }));
            }
        }
        Ok(None)
    }

    /// Returns some of the next objects that match as in [`ArchivedLog::find_block`]; none only if there are no more.
    pub(super) async fn list_objects(
        &self,
        from: Offset,
        time: Option<Timestamp>,
        count_max: usize,
    ) -> Result<Vec<Arc<ListedObject>>> {
        if from >= self.end {
            return Ok(Vec::new());
        }
        let manifest = self.manifest().await?;
        let is_match = self.matcher(from, time);
        let select = |entries: &[ObjectEntry]| -> Vec<_> {
            let matching = entries.iter().filter(|entry| is_match(&entry.offsets, entry.max_timestamp));
            matching.take(count_max).map(|entry| ListedObject::new(entry, &manifest)).collect()
        };
        let mut objects = Vec::new();
        for page in &manifest.pages {
            if objects.is_empty() && is_match(&page.offsets, page.max_timestamp) {
                objects = select(&self.page(page.clone()).wait().await?.objects);
            }
        }
        if objects.is_empty() {
            objects = select(&manifest.objects);
        }
        // A follower's metadata may be behind its log, and `cluster recover` can set a head back.
        if objects.is_empty() && self.head.end < self.end {
            let first = self.head.end;
            let last = self.end.0 - 1;
            return Err(RequestError::unavailable(&format!(
                "this broker's metadata does not list the archived offsets {first} to {last} yet"
            )));
        }
        let first = objects.first().map_or(self.end, |object| object.entry.offsets.start);
        if time.is_none() && first > from {
            return Err(self.reader.report(unlisted_error(&self.head, from..first)));
        }
        Ok(objects)
    }

    /// Returns the blocks of an object that match as in [`ArchivedLog::find_block`].
    pub(super) async fn list_blocks(
        &self,
        object: &Arc<ListedObject>,
        from: Offset,
        time: Option<Timestamp>,
    ) -> Result<Vec<BlockLocation>> {
        let footer = self.footer(object).wait().await?;
        let is_match = self.matcher(from, time);
        let matching = footer
            .blocks
            .iter()
            .enumerate()
            .filter(|(_, block)| is_match(&block.offsets, block.max_timestamp));
        let locations = matching.map(|(index, block)| BlockLocation {
            object: object.clone(),
            index,
            range: block.range.clone(),
            footer: Some(footer.clone()),
        });
        Ok(locations.collect())
    }

    pub(super) fn footer(&self, object: &Arc<ListedObject>) -> Arc<Download<Footer>> {
        let key = (object.entry.name.clone(), 0);
        let bytes = object.entry.footer_len as usize;
        let reader = self.reader.clone();
        let object = object.clone();
        let load =
            async move { Ok((reader.request(load_footer(reader.bucket()?, &object.entry)).await?, bytes)) };
        self.reader.start_download(&self.reader.footers, key, bytes, load)
    }

    /// Starts one request for those of an object's consecutive blocks that are not cached.
    pub(super) fn hold_blocks(&self, blocks: Vec<(BlockLocation, Reservation)>) -> Vec<HeldBlock> {
        let mut missing =
            blocks.iter().map(|(block, _)| block).filter(|block| !self.reader.blocks.contains(&block.key()));
        let range =
            missing.next().zip(missing.next_back()).map(|(first, last)| first.range.start..last.range.end);
        let request = range.map(|range| Arc::new(SharedRequest { range, response: OnceCell::new() }));
        let held = blocks.into_iter().map(|(block, memory)| {
            let request = request.clone().filter(|request| request.range.contains(&block.range.start));
            self.hold_block(block, memory, request)
        });
        held.collect()
    }

    /// Starts a block's download unless it is cached. The download keeps the reservation, even if the client leaves.
    fn hold_block(
        &self,
        location: BlockLocation,
        memory: Reservation,
        request: Option<Arc<SharedRequest>>,
    ) -> HeldBlock {
        let key = location.key();
        let bytes = location.reserved_bytes();
        let memory = Arc::new(memory);
        let log = self.clone();
        let reserved = memory.clone();
        let load = async move {
            let _reserved = reserved;
            let frames = log.load_block(location, request).await?;
            let bytes = frames.memory_bytes();
            Ok((frames, bytes))
        };
        HeldBlock {
            download: self.reader.start_download(&self.reader.blocks, key, bytes, load),
            bytes,
            _memory: memory,
        }
    }

    fn page(&self, entry: PageEntry) -> Arc<Download<Page>> {
        let reader = self.reader.clone();
        let key = (entry.page.name.clone(), 0);
        self.reader.start_download(&self.reader.pages, key, 0, async move {
            let page = reader.request(load_page(reader.bucket()?, &entry)).await?;
            let bytes = LISTED_BYTES * page.objects.len();
            Ok((page, bytes))
        })
    }

    async fn load_block(
        &self,
        location: BlockLocation,
        request: Option<Arc<SharedRequest>>,
    ) -> Result<BlockFrames> {
        let BlockLocation { object, index, range, footer } = location;
        let entry = &object.entry;
        let report = |error| self.reader.report(error);
        let (mut bytes, footer) = match footer {
            Some(footer) => match request {
                Some(request) => (self.load_part(entry, &request, range).await?, footer),
                None => (self.load_range(entry, range).await?, footer),
            },
            None if object.has_one_block() => {
                let mut bytes = self.load_range(entry, 0..entry.bytes + u64::from(entry.footer_len)).await?;
                let footer = bytes.split_off(bytes.len().min(entry.bytes as usize));
                (bytes, Arc::new(check_footer(entry, &footer).map_err(report)?))
            }
            None => {
                let footer = self.footer(&object);
                (self.load_range(entry, range).await?, footer.wait().await?)
            }
        };
        // A short response may be a slice of a connection's much longer buffer.
        if bytes.len() < BLOCK_BYTES / 2 {
            bytes = Bytes::copy_from_slice(&bytes);
        }
        let block = &footer.blocks[index];
        check_block(entry, block, &bytes).map_err(report)?;
        let aborted = footer.aborted.iter().chain(&object.aborted);
        BlockFrames::new(self.seed, &entry.name, block.offsets.clone(), bytes, aborted).map_err(report)
    }

    /// Returns a copy, because the cache frees each block by itself. It is short if the object is.
    async fn load_part(
        &self,
        entry: &ObjectEntry,
        request: &SharedRequest,
        part: Range<u64>,
    ) -> Result<Bytes> {
        let bytes =
            request.response.get_or_init(|| self.load_range(entry, request.range.clone())).await.clone()?;
        let [start, end] =
            [part.start, part.end].map(|at| bytes.len().min((at - request.range.start) as usize));
        Ok(Bytes::copy_from_slice(&bytes[start..end]))
    }

    async fn load_range(&self, entry: &ObjectEntry, range: Range<u64>) -> Result<Bytes> {
        let bucket = self.reader.bucket()?;
        let classify = |error| ArchiveError::from_get(&entry.name, entry.offsets.clone(), error);
        self.reader.request(async { bucket.get(&entry.name, Some(range)).await.map_err(classify) }).await
    }

    /// Returns a test for the offsets and the largest timestamp of a page, object or block.
    fn matcher(&self, from: Offset, time: Option<Timestamp>) -> impl Fn(&Range<Offset>, Timestamp) -> bool {
        move |offsets, latest| offsets.end > from && offsets.start < self.end && Some(latest) >= time
    }
}

impl ListedObject {
    fn new(entry: &ObjectEntry, manifest: &Manifest) -> Arc<ListedObject> {
        let Range { start, end } = entry.offsets;
        let aborted = manifest.aborted.iter().filter(|it| it.first_offset < end && it.marker_offset >= start);
        Arc::new(ListedObject { entry: entry.clone(), aborted: aborted.copied().collect() })
    }

    pub(super) fn has_one_block(&self) -> bool {
        u64::from(self.entry.first_block_len) == self.entry.bytes
    }
}

impl BlockLocation {
    pub(super) fn first(object: &Arc<ListedObject>) -> BlockLocation {
        BlockLocation {
            object: object.clone(),
            index: 0,
            range: 0..object.entry.first_block_len.into(),
            footer: None,
        }
    }

    /// A short block counts as half a usual one, so that memory limits also bound the number of requests.
    pub(super) fn reserved_bytes(&self) -> usize {
        (self.bytes() as usize).max(BLOCK_BYTES / 2)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    fn key(&self) -> Key {
        (self.object.entry.name.clone(), self.index)
    }
}
