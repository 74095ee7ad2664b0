//! Deletes the objects that no head can reference again.
//!
//! A manifest references only objects of its own generation and those of its predecessor. So these objects are unreferenced forever:
//! - those up to a committed manifest's generation that it does not reference: expired, replaced, superseded, or from failed jobs;
//! - those beyond the head's generation from an earlier leader epoch, because the controller rejects that leader.
//!
//! Neither rule depends on the current head, so a stale list or a deposed leader deletes nothing that counts.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use quire_protocol::archive_job::JobReport;

use super::draft::Draft;
use super::{JobContext, JobOutput, Result};
use crate::inventory::Inventory;
use crate::names::{ObjectName, completed};
use crate::{ArchiveError, Bucket, BucketError, ObjectEntry, Retired, load_manifest, load_page};

const DELETES_AT_ONCE: usize = 16;

pub(super) async fn sweep(draft: Draft<'_>, generation: Option<u64>) -> Result<JobOutput> {
    let JobContext { bucket, head, leader_epoch, .. } = draft.context;
    let retired =
        draft.manifest.retired.iter().chain(&draft.base).find(|it| Some(it.generation) == generation);
    let (mut unused, mut earlier) = (Vec::new(), BTreeSet::new());
    let prefix = draft.context.prefix();
    let listed = bucket.list(&prefix).await?;
    let mut inventory = Inventory::with_folder(bucket, &prefix, &listed);
    for name in listed {
        // No manifest references the temporary file that a crash leaves, so the same rules remove it.
        let object = completed(&name);
        match ObjectName::parse(object).filter(|it| *it.under(&prefix) == *object) {
            #[cfg(feature = "mutants")]
            Some(it) if it.leader_epoch < leader_epoch && crate::mutant::KEEPS_ORPHANS.get() => {}
            Some(it) if it.generation > head.generation && it.leader_epoch < leader_epoch => {
                unused.push(name)
            }
            Some(it) if Some(it.generation) <= generation && it.leader_epoch <= leader_epoch => {
                _ = earlier.insert(name)
            }
            _ => {}
        }
    }
    if let Some(retired) = retired {
        match without_referenced(bucket, retired, earlier).await {
            Ok(names) => unused.extend(names),
            // Another leader has swept with a later manifest.
            Err(ArchiveError::Damaged { name, .. }) if name == retired.manifest.name => {}
            Err(error) => return Err(error.into()),
        }
    }
    remove_objects(bucket, &unused).await?;
    // The list is there already, so this check of older objects costs few requests.
    let lacks_objects = !inventory.find_damage(&draft.manifest, head.start).await?.is_empty();
    Ok(JobOutput { report: JobReport { lacks_objects, ..JobReport::default() }, manifest: None })
}

/// Deletes objects, several at a time.
pub async fn remove_objects(bucket: &dyn Bucket, names: &[String]) -> Result<(), BucketError> {
    for names in names.chunks(DELETES_AT_ONCE) {
        let deletes = Vec::from_iter(names.iter().map(|name| bucket.delete(name)));
        try_join_all(deletes).await?;
    }
    Ok(())
}

async fn without_referenced(
    bucket: &dyn Bucket,
    retired: &Retired,
    mut names: BTreeSet<String>,
) -> Result<BTreeSet<String>, ArchiveError> {
    let manifest = load_manifest(bucket, &retired.manifest, Default::default()).await?;
    let mut keep = |list: &str, objects: &[ObjectEntry]| {
        names.remove(list);
        objects.iter().for_each(|object| _ = names.remove(&*object.name));
    };
    keep(&retired.manifest.name, &manifest.objects);
    for entry in &manifest.pages {
        keep(&entry.page.name, &load_page(bucket, entry).await?.objects);
    }
    Ok(names)
}
