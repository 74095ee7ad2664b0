//! Finds and removes the objects in a stopped cluster's folder that no other cluster needs.
//!
//! A restored cluster's manifests name objects of the clusters before it. They name fewer as retention goes on, and never more.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use quire_protocol::archive::ArchiveHead;
use quire_protocol::{CollectBTree, Timestamp, TopicPartition, command};

use crate::catalog::{self, Catalog};
use crate::clusters::load_origin;
use crate::erased::drop_erased;
use crate::inventory::objects_in;
use crate::jobs::remove_objects;
use crate::names::ObjectName;
use crate::{ArchiveError, Bucket, BucketError, load_manifest, names, users};

const PARTITIONS_AT_ONCE: usize = 16;

/// The objects of one cluster's folder.
#[derive(Debug, Default)]
pub struct PrunePlan {
    /// The objects that no other cluster needs.
    pub unneeded: Vec<String>,
    /// The number of objects that stay.
    pub needed: usize,
    /// The clusters that need them.
    pub needed_by: BTreeSet<String>,
    /// The clusters that were restored from this one.
    pub descendants: BTreeSet<String>,
    cluster: String,
}

/// A folder cannot be pruned.
#[derive(Debug, thiserror::Error)]
pub enum PruneError {
    /// The bucket failed, or another cluster's list of objects is damaged.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// Holds the id of a cluster whose needs are unknown.
    #[error(
        "the restore of cluster {0} from this folder is not complete: repeat '{command}' there, or prune it first",
        command = command!("archive restore")
    )]
    Restoring(String),
}

impl From<BucketError> for PruneError {
    fn from(error: BucketError) -> PruneError {
        PruneError::Archive(error.into())
    }
}

impl PrunePlan {
    /// Compares `cluster`'s folder with the restore points of all restored clusters. It changes nothing.
    pub async fn load(bucket: &dyn Bucket, cluster: &str) -> Result<PrunePlan, PruneError> {
        let mut plan = PrunePlan { cluster: cluster.to_owned(), ..PrunePlan::default() };
        let claimants = users::list(bucket, cluster).await?.claimants;
        let listed = bucket.list(&format!("{cluster}/")).await?;
        let mut needed = BTreeSet::new();
        for other in bucket.list_folders("").await?.into_iter().filter(|other| other != cluster) {
            let origin = load_origin(bucket, &other).await?;
            if origin.is_none() && !claimants.contains(&other) {
                continue;
            }
            let heads = oldest_heads(bucket, &other).await?;
            if let Some(origin) = origin.filter(|origin| names::is_own(cluster, origin)) {
                if !is_restored(bucket, &other, &origin, &heads).await? {
                    return Err(PruneError::Restoring(other));
                }
                plan.descendants.insert(other.clone());
            }
            let lists = Vec::from_iter(heads.values().map(|head| objects_of(bucket, head)));
            let lists: Vec<_> = stream::iter(lists).buffered(PARTITIONS_AT_ONCE).try_collect().await?;
            let mut own =
                Vec::from_iter(lists.into_iter().flatten().filter(|name| names::is_own(cluster, name)));
            let deleted = uncataloged_folders(bucket, &other, &heads).await?;
            let is_of_deleted = |name: &&String| {
                ObjectName::parse(name).is_some()
                    && name.split('/').nth(1).is_some_and(|topic| deleted.contains(topic))
            };
            own.extend(listed.iter().filter(is_of_deleted).cloned());
            if !own.is_empty() {
                needed.extend(own);
                needed.insert(names::claim(cluster, &other));
                plan.needed_by.insert(other);
            }
        }
        let (kept, unneeded): (Vec<_>, _) = listed.into_iter().partition(|name| needed.contains(name));
        Ok(PrunePlan { needed: kept.len(), unneeded, ..plan })
    }

    /// Removes the unneeded objects. It can be repeated.
    pub async fn apply(self, bucket: &dyn Bucket) -> Result<(), BucketError> {
        // The catalogs go first, so that an interrupted run leaves nothing that looks like a backup.
        let prefix = names::catalog_prefix(&self.cluster);
        let (catalogs, others): (Vec<_>, Vec<_>) =
            self.unneeded.into_iter().partition(|it| it.starts_with(&prefix));
        remove_objects(bucket, &catalogs).await?;
        // Clusters that were restored from this one may also read the folders that it has claimed, so they inherit its claims.
        for other in bucket.list_folders("").await? {
            if users::list(bucket, &other).await?.claimants.contains(&self.cluster) {
                for heir in self.descendants.union(&self.needed_by) {
                    bucket.put(&names::claim(&other, heir), vec![heir.clone().into()]).await?;
                }
                bucket.delete(&names::claim(&other, &self.cluster)).await?;
            }
        }
        remove_objects(bucket, &others).await
    }
}

/// Returns each partition's first head among a cluster's catalogs, which names the most objects of other clusters.
async fn oldest_heads(
    bucket: &dyn Bucket,
    cluster: &str,
) -> Result<BTreeMap<TopicPartition, ArchiveHead>, ArchiveError> {
    let mut heads = BTreeMap::new();
    for index in catalog::list(bucket, cluster).await? {
        let loaded = catalog::load(bucket, cluster, index).await?;
        for (id, head) in loaded.iter().flat_map(Catalog::heads) {
            heads.entry(id).or_insert_with(|| head.clone());
        }
    }
    Ok(heads)
}

/// Returns a cluster's folders for which it has no heads. A deleted topic can still be undeleted when no catalog names it any more.
async fn uncataloged_folders(
    bucket: &dyn Bucket,
    cluster: &str,
    heads: &BTreeMap<TopicPartition, ArchiveHead>,
) -> Result<BTreeSet<String>, BucketError> {
    let mut folders = bucket.list_folders(&format!("{cluster}/")).await?.collect_set();
    for id in heads.keys() {
        folders.remove(&id.topic.to_string());
    }
    Ok(folders)
}

/// Whether `cluster` has restored every topic of the catalog `origin`, and has a catalog of its own since.
async fn is_restored(
    bucket: &dyn Bucket,
    cluster: &str,
    origin: &str,
    heads: &BTreeMap<TopicPartition, ArchiveHead>,
) -> Result<bool, ArchiveError> {
    let lost = origin.split('/').next().unwrap_or_default();
    let index = names::catalog_index(origin).unwrap_or_default();
    // An earlier run has removed the catalog.
    let Some(mut origin) = catalog::load(bucket, lost, index).await? else { return Ok(true) };
    drop_erased(bucket, &mut origin).await?;
    let prefix = names::restored_prefix(cluster);
    let marks = bucket.list(&prefix).await?.collect_set();
    let folders = bucket.list_folders(&format!("{cluster}/")).await?.collect_set();
    let cataloged = heads.keys().map(|id| id.topic).collect_set();
    let newest = catalog::load_newest(bucket, cluster).await?.map(|catalog| catalog.time);

    for topic in &origin.topics {
        let mark = format!("{prefix}{}", topic.id);
        if !marks.contains(&mark) {
            return Ok(false);
        }
        // A marked topic without a folder has no records, or was deleted. One that a later catalog lacks was deleted too.
        if !cataloged.contains(&topic.id) && folders.contains(&topic.id.to_string()) {
            let text = bucket.get(&mark, None).await?;
            let marked_at = String::from_utf8_lossy(&text)
                .lines()
                .nth(1)
                .and_then(|line| line.parse().ok())
                .map(Timestamp);
            if marked_at.zip(newest).is_none_or(|(marked, newest)| marked >= newest) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Returns the names of the pages and objects that a head needs.
async fn objects_of(bucket: &dyn Bucket, head: &ArchiveHead) -> Result<Vec<String>, ArchiveError> {
    let Some(stored) = head.manifest.as_ref().filter(|_| !head.is_empty()) else { return Ok(Vec::new()) };
    let manifest = match load_manifest(bucket, stored, head.start..head.end).await {
        // The topic was purged, or its archive was turned off.
        Err(ArchiveError::Damaged { name, .. })
            if bucket.list(&name[..=name.rfind('/').unwrap_or(0)]).await?.is_empty() =>
        {
            return Ok(Vec::new());
        }
        manifest => manifest?,
    };
    // A sweep reads every page, even one whose records were trimmed.
    let objects = objects_in(bucket, &manifest, head.start..head.end).await?;
    let pages = manifest.pages.iter().map(|entry| entry.page.name.to_string());
    Ok(pages.chain(objects.iter().map(|entry| entry.name.to_string())).collect())
}
