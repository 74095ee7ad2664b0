//! Checks a partition's archive from its head down to each frame.

use std::ops::Range;

use futures_util::{StreamExt, stream};
use quire_protocol::archive::ArchiveHead;
use quire_protocol::frame::{self, Chain, FrameHeader, FrameSeed};
use quire_protocol::{Offset, TopicPartition};

use crate::{
    ArchiveError, Block, Bucket, BucketError, ObjectEntry, check_block, check_footer, load_manifest,
    load_page,
};

const CONCURRENT_OBJECTS: usize = 4;
const BLOCKS_PER_REQUEST: usize = 8;

/// The result of a check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verified {
    /// The number of objects with frames that were checked.
    pub objects: u64,
    /// The length of their frames.
    pub bytes: u64,
    /// Every defect, as [`ArchiveError::Damaged`].
    pub damage: Vec<ArchiveError>,
}

/// Receives the length of each checked object's frames.
pub type OnProgress<'a> = &'a (dyn Fn(u64) + Sync);

/// Downloads everything that a head needs, and checks hashes, frames, offsets and the chain. It continues after damage.
pub async fn verify_partition(
    bucket: &dyn Bucket,
    partition: TopicPartition,
    head: &ArchiveHead,
) -> Result<Verified, BucketError> {
    verify_with_progress(bucket, partition, head, &|_| {}).await
}

/// Like [`verify_partition`], and reports its progress.
pub async fn verify_with_progress(
    bucket: &dyn Bucket,
    partition: TopicPartition,
    head: &ArchiveHead,
    on_progress: OnProgress<'_>,
) -> Result<Verified, BucketError> {
    let mut found = Verified::default();
    let Some(root) = &head.manifest else { return Ok(found) };
    let Some(manifest) = found.record(load_manifest(bucket, root, head.start..head.end).await)? else {
        return Ok(found);
    };
    let (seed, position) = (FrameSeed::new(partition), Position { next: head.start, chain: None });
    let mut walk = Walk { bucket, seed, start: head.start, position, found, on_progress };
    for entry in &manifest.pages[manifest.pages.partition_point(|page| page.offsets.end <= head.start)..] {
        match walk.found.record(load_page(bucket, entry).await)? {
            Some(page) => walk.check_objects(&entry.page.name, &page.objects).await?,
            None => walk.position = Position { next: entry.offsets.end, chain: None },
        }
    }
    walk.check_objects(&root.name, &manifest.objects).await?;
    let Position { next, chain } = walk.position;
    if next != head.end || chain.zip(head.chain).is_some_and(|(last, expected)| last != expected) {
        walk.found.damage.push(ArchiveError::damaged(
            &root.name,
            next..head.end,
            "it does not end where the catalog says",
        ));
    }
    Ok(walk.found)
}

struct Walk<'a> {
    bucket: &'a dyn Bucket,
    seed: FrameSeed,
    start: Offset,
    position: Position,
    found: Verified,
    on_progress: OnProgress<'a>,
}

/// The place after a frame. The chain is unknown at the archive's start and after damage.
#[derive(Clone, Copy)]
struct Position {
    next: Offset,
    chain: Option<Chain>,
}

impl Verified {
    /// Notes damage, and passes a failure of the bucket on.
    fn record<T>(&mut self, result: Result<T, ArchiveError>) -> Result<Option<T>, BucketError> {
        match result {
            Err(ArchiveError::Bucket(error)) => Err(error),
            other => Ok(other.map_err(|damage| self.damage.push(damage)).ok()),
        }
    }
}

impl Walk<'_> {
    /// Checks the entries of the manifest or page with the name `list`.
    async fn check_objects(&mut self, list: &str, objects: &[ObjectEntry]) -> Result<(), BucketError> {
        let mut checks = Vec::new();
        for entry in objects.iter().filter(|entry| entry.offsets.end > self.start) {
            let Position { next, mut chain } = self.position;
            if entry.offsets.start.max(self.start) != next {
                let offsets = next.min(entry.offsets.start)..next.max(entry.offsets.start);
                self.found.damage.push(ArchiveError::damaged(
                    list,
                    offsets,
                    "it lists no object for these offsets, or two",
                ));
                chain = None;
            }
            let (bucket, seed) = (self.bucket, self.seed);
            checks.push(async move { (entry.bytes, check_object(bucket, seed, entry, chain).await) });
            self.position =
                Position { next: entry.offsets.end, chain: (entry.bytes > 0).then_some(entry.end_chain) };
        }
        let mut results = stream::iter(checks).buffered(CONCURRENT_OBJECTS);
        while let Some((bytes, result)) = results.next().await {
            let damage = self.found.record(result)?;
            self.found.damage.extend(damage.into_iter().flatten());
            self.found.objects += 1;
            self.found.bytes += bytes;
            (self.on_progress)(bytes);
        }
        Ok(())
    }
}

/// Returns the damage to single blocks, and fails with damage to the whole object.
async fn check_object(
    bucket: &dyn Bucket,
    seed: FrameSeed,
    entry: &ObjectEntry,
    chain: Option<Chain>,
) -> Result<Vec<ArchiveError>, ArchiveError> {
    // The extra byte detects an object that was extended, and keeps the range of an empty block valid.
    let get = |range: Range<u64>| bucket.get(&entry.name, Some(range.start..range.end.saturating_add(1)));
    let failed = |error| ArchiveError::from_get(&entry.name, entry.offsets.clone(), error);
    let footer =
        get(entry.bytes..entry.bytes.saturating_add(entry.footer_len.into())).await.map_err(failed)?;
    let footer = check_footer(entry, &footer)?;
    let (mut chain, mut damage) = (chain, Vec::new());
    for blocks in footer.blocks.chunks(BLOCKS_PER_REQUEST) {
        let mut rest =
            get(blocks[0].range.start..blocks[blocks.len() - 1].range.end).await.map_err(failed)?;
        for block in blocks {
            let bytes = rest.split_to(block.bytes().min(rest.len()));
            let damaged = |why| ArchiveError::damaged(&entry.name, block.offsets.clone(), why);
            let checked = check_block(entry, block, &bytes)
                .and_then(|()| check_frames(seed, block, &bytes, chain).map_err(damaged));
            chain = checked.map_err(|error| damage.push(error)).ok().flatten();
        }
    }
    if entry.bytes > 0 && chain.is_some_and(|chain| chain != entry.end_chain) {
        damage.push(ArchiveError::damaged(
            &entry.name,
            entry.offsets.clone(),
            "its last frame contradicts the manifest",
        ));
    }
    Ok(damage)
}

/// Returns the chain after the block.
fn check_frames(
    seed: FrameSeed,
    block: &Block,
    mut bytes: &[u8],
    mut chain: Option<Chain>,
) -> Result<Option<Chain>, String> {
    let mut next = block.offsets.start;
    while !bytes.is_empty() {
        let header = FrameHeader::check(seed, bytes).map_err(|error| format!("at offset {next}, {error}"))?;
        let is_trimmed = chain.is_none() && (header.base_offset..header.next_offset()).contains(&next);
        if !(header.follows(next) || is_trimmed) || header.next_offset() > block.offsets.end {
            return Err(format!(
                "it has offsets {} to {} in place of offset {next}",
                header.base_offset,
                header.last_offset()
            ));
        }
        let batch = &bytes[frame::HEADER_LEN..header.frame_len()];
        if !header.is_compacted
            && chain.is_some_and(|previous| header.chain_after(&previous, batch) != header.chain)
        {
            return Err(format!("the frame at offset {next} does not continue the history before it"));
        }
        (next, chain, bytes) = (header.next_offset(), Some(header.chain), &bytes[header.frame_len()..]);
    }
    Ok(chain)
}

#[cfg(test)]
mod tests;
