//! A manifest lists a partition's objects. Older entries move to pages, so that it stays small.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::archive::ObjectRef;
use quire_protocol::transaction::AbortedTransaction;
use quire_protocol::{Offset, Timestamp};
use quire_storage::epochs::EpochCache;

use crate::codec::{self, Stored, stored};
use crate::{ArchiveError, Bucket, BucketError, ObjectEntry};

/// The usual number of entries in a page.
pub const PAGE_ENTRIES: usize = 1024;

const MANIFEST_MAGIC: [u8; 4] = *b"QAMA";
const PAGE_MAGIC: [u8; 4] = *b"QAPA";

/// One generation of a partition's archive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The generation of the head that first named this manifest.
    pub generation: u64,
    /// The first retained offset. A later trim raises only the head's start.
    pub start: Offset,
    /// The older objects, by offset.
    pub pages: Vec<PageEntry>,
    /// The objects after the pages, by offset.
    pub objects: Vec<ObjectEntry>,
    /// The leader epochs of the archived frames.
    pub epochs: EpochCache,
    /// A few earlier manifests, oldest first. They may have been removed.
    pub retired: Vec<Retired>,
    /// The transactions that a restore aborted. Readers add them to those of the footers.
    pub aborted: Vec<AbortedTransaction>,
    /// When the manifest was written.
    pub written_at: Timestamp,
    /// The objects of a compacted topic may lack tombstones and markers below this offset.
    pub removed_to: Offset,
    /// When the first object was uploaded, or all were last replaced.
    pub replaced_at: Timestamp,
}
stored!(Manifest {
    generation,
    start,
    pages,
    objects,
    epochs,
    retired,
    aborted,
    written_at,
    removed_to,
    replaced_at
});

/// Describes a page in a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageEntry {
    /// The page's name and hash.
    pub page: ObjectRef,
    /// The offsets that its objects cover.
    pub offsets: Range<Offset>,
    /// The largest timestamp in its objects.
    pub max_timestamp: Timestamp,
    /// The latest append time in its objects.
    pub max_append_time: Timestamp,
    /// The length of its objects' frames.
    pub bytes: u64,
}
stored!(PageEntry { page, offsets, max_timestamp, max_append_time, bytes });

/// Older entries of a manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    /// At least one object, by offset.
    pub objects: Vec<ObjectEntry>,
}
stored!(Page { objects });

/// An earlier manifest. Once it is older than the grace period, the objects that it had left behind are removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retired {
    /// The manifest's name and hash.
    pub manifest: ObjectRef,
    pub generation: u64,
    /// When it was written.
    pub written_at: Timestamp,
}
stored!(Retired { manifest, generation, written_at });

impl Manifest {
    /// Returns the length of the archived frames.
    pub fn bytes(&self) -> u64 {
        self.pages.iter().map(|page| page.bytes).chain(self.objects.iter().map(|object| object.bytes)).sum()
    }

    /// Returns the first offset of the listed objects, which may begin with trimmed records.
    pub fn listed_start(&self) -> Offset {
        let first = self
            .pages
            .first()
            .map(|page| &page.offsets)
            .or(self.objects.first().map(|object| &object.offsets));
        first.map_or(self.start, |offsets| offsets.start)
    }

    /// Returns the first offset after the archived ones.
    pub fn end(&self) -> Offset {
        let last =
            self.objects.last().map(|object| &object.offsets).or(self.pages.last().map(|page| &page.offsets));
        last.map_or(self.start, |offsets| offsets.end.max(self.start))
    }

    /// Returns the first page that ends after `offset`. If there is none, see [`Manifest::object_at`].
    pub fn page_at(&self, offset: Offset) -> Option<&PageEntry> {
        self.pages.get(self.pages.partition_point(|page| page.offsets.end <= offset))
    }

    /// Returns the first object outside the pages that ends after `offset`.
    pub fn object_at(&self, offset: Offset) -> Option<&ObjectEntry> {
        object_at(&self.objects, offset)
    }

    /// Decodes a manifest that no head names, with only its CRC as a check. Also returns the reference for a head.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<(Manifest, ObjectRef), ArchiveError> {
        let manifest = codec::open(MANIFEST_MAGIC, bytes)
            .map_err(|why| ArchiveError::damaged(name, Range::default(), why))?;
        Ok((manifest, ObjectRef { name: name.into(), hash: blake3::hash(bytes).into() }))
    }
}

impl Page {
    /// Returns the first object that ends after `offset`.
    pub fn object_at(&self, offset: Offset) -> Option<&ObjectEntry> {
        object_at(&self.objects, offset)
    }
}

/// Downloads and verifies a manifest. An error names `offsets`, which are those of the head.
pub async fn load_manifest(
    bucket: &dyn Bucket,
    manifest: &ObjectRef,
    offsets: Range<Offset>,
) -> Result<Manifest, ArchiveError> {
    load(bucket, MANIFEST_MAGIC, manifest, offsets).await
}

/// Downloads and verifies a page.
pub async fn load_page(bucket: &dyn Bucket, entry: &PageEntry) -> Result<Page, ArchiveError> {
    load(bucket, PAGE_MAGIC, &entry.page, entry.offsets.clone()).await
}

/// Uploads a manifest, and returns the reference for a head.
pub async fn store_manifest(
    bucket: &dyn Bucket,
    name: Arc<str>,
    manifest: &Manifest,
) -> Result<ObjectRef, BucketError> {
    store(bucket, name, codec::seal(MANIFEST_MAGIC, manifest)).await
}

/// Uploads a page, and returns the entry for a manifest.
///
/// # Panics
/// If the page is empty.
pub async fn store_page(bucket: &dyn Bucket, name: Arc<str>, page: &Page) -> Result<PageEntry, BucketError> {
    let objects = &page.objects;
    Ok(PageEntry {
        page: store(bucket, name, codec::seal(PAGE_MAGIC, page)).await?,
        offsets: objects[0].offsets.start..objects[objects.len() - 1].offsets.end,
        max_timestamp: objects.iter().map(|object| object.max_timestamp).fold(Timestamp::NONE, Ord::max),
        max_append_time: objects.iter().map(|object| object.max_append_time).fold(Timestamp::NONE, Ord::max),
        bytes: objects.iter().map(|object| object.bytes).sum(),
    })
}

fn object_at(objects: &[ObjectEntry], offset: Offset) -> Option<&ObjectEntry> {
    objects.get(objects.partition_point(|object| object.offsets.end <= offset))
}

async fn load<T: Stored>(
    bucket: &dyn Bucket,
    magic: [u8; 4],
    object: &ObjectRef,
    offsets: Range<Offset>,
) -> Result<T, ArchiveError> {
    let loaded = bucket.get(&object.name, None).await;
    let bytes = loaded.map_err(|error| ArchiveError::from_get(&object.name, offsets.clone(), error))?;
    codec::check_hash(&bytes, &object.hash)
        .and_then(|()| codec::open(magic, &bytes))
        .map_err(|why| ArchiveError::damaged(&object.name, offsets, why))
}

async fn store(bucket: &dyn Bucket, name: Arc<str>, bytes: Bytes) -> Result<ObjectRef, BucketError> {
    let hash = blake3::hash(&bytes).into();
    bucket.put(&name, vec![bytes]).await?;
    Ok(ObjectRef { name, hash })
}
