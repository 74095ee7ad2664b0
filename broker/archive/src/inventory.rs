//! Finds the objects that a manifest names and the bucket lacks. A list covers a thousand objects, so this is cheaper than reading each.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quire_protocol::archive::ArchiveHead;
use quire_protocol::{CollectBTree, Offset};

use crate::{
    ArchiveError, Bucket, BucketError, BucketErrorKind, Manifest, ObjectEntry, load_manifest, load_page,
};

/// The names in the folders that were listed so far. A restored partition has objects in several.
pub struct Inventory<'a> {
    bucket: &'a dyn Bucket,
    folders: BTreeMap<String, BTreeSet<String>>,
}

impl<'a> Inventory<'a> {
    /// Creates an inventory that has listed nothing.
    pub fn new(bucket: &'a dyn Bucket) -> Inventory<'a> {
        Inventory { bucket, folders: BTreeMap::new() }
    }

    pub(crate) fn with_folder(bucket: &'a dyn Bucket, prefix: &str, listed: &[String]) -> Inventory<'a> {
        Inventory {
            bucket,
            folders: [(prefix.to_owned(), listed.iter().cloned().collect_set())].collect_map(),
        }
    }

    /// Returns an error for each missing or altered manifest and page of a head, and for each missing object.
    pub async fn check_head(&mut self, head: &ArchiveHead) -> Result<Vec<ArchiveError>, BucketError> {
        let Some(stored) = head.manifest.as_ref().filter(|_| !head.is_empty()) else { return Ok(Vec::new()) };
        match load_manifest(self.bucket, stored, head.start..head.end).await {
            Ok(manifest) => self.find_damage(&manifest, head.start).await,
            Err(ArchiveError::Bucket(error)) => Err(error),
            Err(damage) => Ok(vec![damage]),
        }
    }

    pub(crate) async fn find_damage(
        &mut self,
        manifest: &Manifest,
        start: Offset,
    ) -> Result<Vec<ArchiveError>, BucketError> {
        let (mut damage, mut objects) = (Vec::new(), Vec::new());
        for entry in manifest.pages.iter().filter(|entry| entry.offsets.end > start) {
            match load_page(self.bucket, entry).await {
                Ok(page) => objects.extend(page.objects),
                Err(ArchiveError::Bucket(error)) => return Err(error),
                Err(error) => damage.push(error),
            }
        }
        for entry in objects.iter().chain(&manifest.objects).filter(|entry| entry.offsets.end > start) {
            if self.lacks(entry).await? {
                damage.push(ArchiveError::damaged(&entry.name, entry.offsets.clone(), "it is missing"));
            }
        }
        Ok(damage)
    }

    pub(crate) async fn lacks(&mut self, entry: &ObjectEntry) -> Result<bool, BucketError> {
        let folder = &entry.name[..entry.name.rfind('/').map_or(0, |at| at + 1)];
        if !self.folders.contains_key(folder) {
            self.folders.insert(folder.to_owned(), self.bucket.list(folder).await?.into_iter().collect_set());
        }
        if self.folders[folder].contains(&*entry.name) {
            return Ok(false);
        }
        // Lists may be stale.
        match self.bucket.get(&entry.name, Some(0..1)).await {
            Err(error) if error.kind == BucketErrorKind::NotFound => Ok(true),
            found => found.map(|_| false),
        }
    }
}

/// Returns a manifest's objects that have some of these offsets.
pub async fn objects_in(
    bucket: &dyn Bucket,
    manifest: &Manifest,
    offsets: Range<Offset>,
) -> Result<Vec<ObjectEntry>, ArchiveError> {
    let overlaps = |other: &Range<Offset>| other.start < offsets.end && offsets.start < other.end;
    let mut objects = Vec::new();
    for entry in manifest.pages.iter().filter(|entry| overlaps(&entry.offsets)) {
        objects.extend(load_page(bucket, entry).await?.objects);
    }
    objects.extend_from_slice(&manifest.objects);
    objects.retain(|entry| overlaps(&entry.offsets));
    Ok(objects)
}
