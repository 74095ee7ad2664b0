//! Reads the archived frames that `resuming` asks for from a bucket.

use bytes::Bytes;
use futures_util::future::try_join_all;
use quire_archive::{
    ArchiveError, Bucket, Manifest, ObjectEntry, load_blocks, load_footer, load_manifest, load_page,
};
use quire_protocol::Offset;
use quire_protocol::frame::FrameHeader;
use quire_protocol::transaction::{AbortedTransaction, OpenTransaction, TransactionOutcome};

use crate::event::refill::{RefillData, RefillRequest};

/// A response has at most this many objects, which are downloaded together.
const OBJECTS_MAX: usize = 16;
/// A response has at most this many bytes, unless its only object is larger.
const BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Reads the response to a shard's request from the bucket.
///
/// # Errors
/// If the bucket fails, or an object is missing or altered.
pub async fn fetch_refill(bucket: &dyn Bucket, request: &RefillRequest) -> Result<RefillData, ArchiveError> {
    let RefillRequest { head, from, open, .. } = request;
    let no_frames =
        |name: &str| ArchiveError::damaged(name, *from..head.end, "it lists no frames for these offsets");
    let stored = head.manifest.as_ref().ok_or_else(|| no_frames("the head"))?;
    let manifest = load_manifest(bucket, stored, head.start..head.end).await?;
    let mut data = RefillData::default();
    for open in open {
        data.outcomes.push((open.producer, find_outcome(bucket, &manifest, head.start, open).await?));
    }
    if *from < head.end {
        let objects = next_objects(bucket, &manifest, *from).await?;
        let downloads = Vec::from_iter(objects.iter().map(|object| load_frames(bucket, object, *from)));
        data.frames.extend(try_join_all(downloads).await?.into_iter().flatten());
        if data.frames.is_empty() {
            return Err(no_frames(&stored.name));
        }
    }
    Ok(data)
}

/// Returns the objects of the response that starts at `from`.
async fn next_objects(
    bucket: &dyn Bucket,
    manifest: &Manifest,
    from: Offset,
) -> Result<Vec<ObjectEntry>, ArchiveError> {
    let objects = match manifest.pages.iter().find(|page| page.offsets.end > from) {
        Some(page) => load_page(bucket, page).await?.objects,
        None => manifest.objects.clone(),
    };
    let mut bytes = 0;
    let fits = |object: &ObjectEntry| {
        bytes += object.bytes;
        bytes <= BYTES_MAX.max(object.bytes)
    };
    Ok(objects
        .into_iter()
        .filter(|object| object.offsets.end > from)
        .take(OBJECTS_MAX)
        .take_while(fits)
        .collect())
}

/// Returns the object's frames that end after `from`.
async fn load_frames(
    bucket: &dyn Bucket,
    object: &ObjectEntry,
    from: Offset,
) -> Result<Vec<Bytes>, ArchiveError> {
    let blocks = load_footer(bucket, object).await?.blocks;
    let first = blocks.partition_point(|block| block.offsets.end <= from);
    let mut frames = Vec::new();
    for mut block in load_blocks(bucket, object, &blocks[first..]).await? {
        while !block.is_empty() {
            let header = FrameHeader::parse(&block).ok().filter(|header| header.frame_len() <= block.len());
            let header = header.ok_or_else(|| {
                ArchiveError::damaged(&object.name, object.offsets.clone(), "a block ends inside a frame")
            })?;
            let frame = block.split_to(header.frame_len());
            if header.next_offset() > from {
                frames.push(frame);
            }
        }
    }
    Ok(frames)
}

/// The archive has only decided transactions, and an object lists the aborted ones that have a record in it.
async fn find_outcome(
    bucket: &dyn Bucket,
    manifest: &Manifest,
    start: Offset,
    open: &OpenTransaction,
) -> Result<TransactionOutcome, ArchiveError> {
    let first = open.first_offset;
    let objects = next_objects(bucket, manifest, first.max(start)).await?;
    // If the transaction's first object has expired, nothing proves a commit.
    let Some(object) = objects.first().filter(|object| object.offsets.start <= first) else {
        return Ok(TransactionOutcome::Abort);
    };
    let footer = load_footer(bucket, object).await?;
    let is_own = |range: &AbortedTransaction| {
        range.producer == open.producer.id && (range.first_offset..range.marker_offset).contains(&first)
    };
    Ok(match footer.aborted.iter().chain(&manifest.aborted).any(is_own) {
        true => TransactionOutcome::Abort,
        false => TransactionOutcome::Commit,
    })
}
