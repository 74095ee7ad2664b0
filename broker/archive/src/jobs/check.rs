//! Looks for a partition's objects in the bucket, and uploads the lost ones again from the log.
//!
//! An object gets its old name and bytes back, so the earlier restore points have it again too. If the log no longer gives those bytes,
//! or a manifest is lost, a log that has all records replaces the whole archive.

use futures_util::future::join_all;
use quire_protocol::Offset;
use quire_protocol::archive_job::UploadRange;

use super::draft::Draft;
use super::{JobContext, JobError, JobOutput, Result, upload};
use crate::inventory::{Inventory, objects_in};
use crate::{ArchiveError, ObjectEntry, load_footer};

const FOOTERS_AT_ONCE: usize = 16;

pub(super) async fn check(
    context: JobContext<'_>,
    below: Option<Offset>,
    replacement: Option<(UploadRange, Offset)>,
) -> Result<JobOutput> {
    let (draft, checked) = match Draft::load(context).await {
        Ok(draft) => {
            let checked = match below {
                Some(below) => check_before_deletion(&draft, below).await,
                None => check_all(&draft).await,
            };
            (draft, checked)
        }
        Err(error) => (Draft::empty(context), Err(error)),
    };
    match (checked, replacement) {
        (Err(damage @ JobError::Archive(ArchiveError::Damaged { .. })), Some((range, stored_cut))) => {
            let replaced = upload::replace(draft, range, stored_cut).await?;
            if replaced.report.head.is_some() { Ok(replaced) } else { Err(damage) }
        }
        (checked, _) => checked.map(|()| JobOutput::default()),
    }
}

/// Reads the footer of each object whose records are about to leave the disk, and permits their deletion.
async fn check_before_deletion(draft: &Draft<'_>, below: Offset) -> Result<()> {
    let JobContext { bucket, head, log, .. } = draft.context;
    let objects = objects_in(bucket, &draft.manifest, log.log_start().max(head.start)..below).await?;
    for objects in objects.chunks(FOOTERS_AT_ONCE) {
        let footers = join_all(objects.iter().map(|entry| load_footer(bucket, entry))).await;
        for (entry, footer) in objects.iter().zip(footers) {
            match footer {
                Err(damage @ ArchiveError::Damaged { .. }) => {
                    upload_again(&draft.context, entry, damage).await?
                }
                footer => drop(footer?),
            }
            log.permit_deletion(entry.offsets.end.min(below));
        }
    }
    log.permit_deletion(below);
    Ok(())
}

/// Repairs what it can, and fails with the first damage that remains.
async fn check_all(draft: &Draft<'_>) -> Result<()> {
    let JobContext { bucket, head, .. } = draft.context;
    let mut inventory = Inventory::new(bucket);
    let mut result = Ok(());
    for entry in objects_in(bucket, &draft.manifest, head.start..head.end).await? {
        if inventory.lacks(&entry).await? {
            let damage = ArchiveError::damaged(&entry.name, entry.offsets.clone(), "it is missing");
            result = result.and(upload_again(&draft.context, &entry, damage).await);
        }
    }
    result
}

/// Fails with `damage` unless the log gives the same object.
async fn upload_again(context: &JobContext<'_>, entry: &ObjectEntry, damage: ArchiveError) -> Result<()> {
    // A lost cluster's folder is only read.
    if entry.offsets.start < context.log.log_start() || !crate::names::is_own(context.cluster, &entry.name) {
        return Err(damage.into());
    }
    let range =
        UploadRange { below: entry.offsets.end, span_max: None, bytes_max: None, is_compacted: false };
    let (parts, rebuilt) =
        upload::read_object(context, entry.offsets.start, range)?.finish(entry.name.clone());
    if rebuilt != *entry {
        return Err(damage.into());
    }
    Ok(context.bucket.put(&entry.name, parts).await?)
}
