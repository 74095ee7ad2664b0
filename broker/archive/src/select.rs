//! Chooses the cluster and the restore point that a restore uses.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use quire_protocol::archive::ArchiveHead;
use quire_protocol::{Timestamp, TopicPartition, command};

use crate::catalog::{self, Catalog};
use crate::clusters::{self, ClusterSummary};
use crate::names::{self, ObjectName};
use crate::points::show_time;
use crate::{ArchiveError, Bucket, BucketError, BucketErrorKind};

const PARTITIONS_AT_ONCE: usize = 16;

/// No catalog could be chosen.
#[derive(Debug, thiserror::Error)]
pub enum SelectError {
    /// The bucket failed, or the catalog is damaged.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The bucket holds no cluster.
    #[error("the archive has no catalog of a cluster to restore: check its URL")]
    Empty,
    /// None of the bucket's clusters was named.
    #[error(
        "choose one of the archive's clusters with --cluster: {}",
        Vec::from_iter(.0.iter().map(ToString::to_string)).join("; ")
    )]
    Choose(Vec<ClusterSummary>),
    /// Holds the time of the oldest restore point.
    #[error(
        "no restore point is that old: the oldest is from {}; '{}' lists them",
        show_time(*.0), command!("archive points")
    )]
    TooEarly(Timestamp),
    /// The newest catalog is damaged.
    #[error(
        "{0}; '{command}' lists the earlier restore points, and --at takes one",
        command = command!("archive points")
    )]
    NewestDamaged(ArchiveError),
}

impl From<BucketError> for SelectError {
    fn from(error: BucketError) -> SelectError {
        SelectError::Archive(error.into())
    }
}

/// Returns the `wanted` cluster, or the only one. The cluster `own` does not count.
pub async fn select_cluster(
    bucket: &dyn Bucket,
    wanted: Option<&str>,
    own: Option<&str>,
) -> Result<String, SelectError> {
    let mut ids = catalog::clusters(bucket).await?;
    ids.retain(|id| Some(id.as_str()) != own);
    match ids.iter().find(|id| wanted.map_or(ids.len() == 1, |wanted| wanted == id.as_str())) {
        Some(id) => Ok(id.clone()),
        None if ids.is_empty() => Err(SelectError::Empty),
        None => Err(SelectError::Choose(clusters::summarize(bucket, ids).await?)),
    }
}

/// Loads a cluster's last restore point up to the time `at`, or else its newest one.
pub async fn select_point(
    bucket: &dyn Bucket,
    cluster: &str,
    at: Option<Timestamp>,
) -> Result<Catalog, SelectError> {
    let Some(at) = at else {
        return match catalog::load_newest(bucket, cluster).await {
            Err(damage @ ArchiveError::Damaged { .. }) => Err(SelectError::NewestDamaged(damage)),
            newest => newest?.ok_or(SelectError::Empty),
        };
    };
    let newest = catalog::load_intact(bucket, cluster, u64::MAX).await?.ok_or(SelectError::Empty)?;
    if newest.time <= at {
        return Ok(newest);
    }
    for point in newest.earlier.iter().rev().filter(|point| point.time <= at) {
        // A running cluster may have thinned its points meanwhile.
        if let Some(found) = catalog::load(bucket, cluster, point.index).await? {
            return Ok(found);
        }
    }
    let later = newest.earlier.iter().map(|point| point.time).find(|time| *time > at);
    Err(SelectError::TooEarly(later.unwrap_or(newest.time)))
}

/// Returns an earlier catalog with a warning, if the bucket is a copy that was made while the cluster ran.
///
/// Such a copy has partitions whose folders were copied before the catalog: they have objects, but none of the head's generation. A
/// folder with other gaps is damaged, which the restore reports instead of going back in time for all topics.
///
/// With `only_topic`, `newest` and the result have only that topic.
pub async fn find_whole_point(
    bucket: &dyn Bucket,
    newest: &Catalog,
    only_topic: Option<&str>,
) -> Result<Option<(Catalog, String)>, BucketError> {
    let mut copied = BTreeMap::new();
    let mut candidate = None;
    loop {
        let checked: &Catalog = candidate.as_ref().unwrap_or(newest);
        let is_ahead =
            |(id, head): (_, &ArchiveHead)| copied.get(&id).is_some_and(|last| generation(head) > *last);
        if !checked.heads().any(is_ahead) {
            let behind = list_behind(bucket, checked).await?;
            if behind.is_empty() {
                break;
            }
            copied.extend(behind);
        }
        let Some(mut earlier) = catalog::load_intact(bucket, &newest.cluster_id, checked.index).await? else {
            return Ok(None);
        };
        if let Some(name) = only_topic
            && !(earlier.keep_only(name) && newest.topics.iter().any(|it| it.id == earlier.topics[0].id))
        {
            return Ok(None);
        }
        candidate = Some(earlier);
    }
    let warning = format!(
        "the bucket lacks objects of the restore point of {}, as a copy of a running cluster's bucket does; this is the newest point \
         that it holds wholly, and --skip-damaged takes the newest part of each partition instead",
        show_time(newest.time)
    );
    Ok(candidate.map(|catalog| (catalog, warning)))
}

/// Returns the partitions whose folders end before their heads, each with its last generation.
async fn list_behind(
    bucket: &dyn Bucket,
    catalog: &Catalog,
) -> Result<Vec<(TopicPartition, u64)>, BucketError> {
    let checks =
        Vec::from_iter(catalog.heads().map(|(id, head)| check_folder(bucket, &catalog.cluster_id, id, head)));
    let behind: Vec<_> = stream::iter(checks).buffered(PARTITIONS_AT_ONCE).try_collect().await?;
    Ok(behind.into_iter().flatten().collect())
}

async fn check_folder(
    bucket: &dyn Bucket,
    cluster: &str,
    id: TopicPartition,
    head: &ArchiveHead,
) -> Result<Option<(TopicPartition, u64)>, BucketError> {
    let Some(manifest) = head.manifest.as_ref().filter(|_| !head.is_empty()) else { return Ok(None) };
    match bucket.get(&manifest.name, Some(0..1)).await {
        Err(error) if error.kind == BucketErrorKind::NotFound => {}
        found => return found.map(|_| None),
    }
    let listed = bucket.list(&names::partition_prefix(cluster, id)).await?;
    let last = listed.iter().filter_map(|name| Some(ObjectName::parse(name)?.generation)).max();
    Ok(last.filter(|last| *last < generation(head)).map(|last| (id, last)))
}

/// Returns the generation of a head's manifest. A trim raises only that of the head.
fn generation(head: &ArchiveHead) -> u64 {
    let manifest = head.manifest.as_ref().filter(|_| !head.is_empty());
    manifest.and_then(|it| ObjectName::parse(&it.name)).map_or(0, |name| name.generation)
}
