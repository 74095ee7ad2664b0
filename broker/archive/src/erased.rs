//! Finds the topics of an earlier restore point whose objects were erased on purpose: by a purge, or with the end of their archive.

use std::collections::BTreeSet;

use quire_protocol::CollectBTree;

use crate::catalog::{self, Catalog};
use crate::{Bucket, BucketError, BucketErrorKind};

/// Removes the topics that later left the archive, and of which no manifest remains. Returns a warning for each.
pub async fn drop_erased(bucket: &dyn Bucket, point: &mut Catalog) -> Result<Vec<String>, BucketError> {
    let Some(newest) = catalog::load_intact(bucket, &point.cluster_id, u64::MAX).await? else {
        return Ok(Vec::new());
    };
    let dropped = newest.dropped_topics().map(|(id, _)| *id).collect_set();
    let (mut erased, mut warnings) = (BTreeSet::new(), Vec::new());
    for topic in point.topics.iter().filter(|topic| point.index < newest.index && dropped.contains(&topic.id))
    {
        let heads = topic.heads().filter_map(|(_, head)| head.filter(|head| !head.is_empty()));
        let manifests = Vec::from_iter(heads.filter_map(|head| head.manifest.as_ref()));
        let mut is_erased = !manifests.is_empty();
        for manifest in manifests {
            match bucket.get(&manifest.name, Some(0..1)).await {
                Err(error) if error.kind == BucketErrorKind::NotFound => {}
                found => {
                    found?;
                    is_erased = false;
                    break;
                }
            }
        }
        if is_erased {
            erased.insert(topic.id);
            warnings.push(format!(
                "topic \"{}\" is not restored: it was purged later, or its archive was turned off",
                topic.name
            ));
        }
    }
    point.topics.retain(|topic| !erased.contains(&topic.id));
    point.cut.iter_mut().for_each(|cut| cut.retain(|id, _| !erased.contains(&id.topic)));
    Ok(warnings)
}
