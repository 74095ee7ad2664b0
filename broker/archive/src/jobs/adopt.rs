//! Finds the newest manifest after `quire cluster recover`, whose metadata may lack the last heads.

use quire_protocol::archive::ArchiveHead;
use quire_protocol::archive_job::JobReport;

use super::draft::{Draft, head_of};
use super::{JobContext, JobError, JobOutput, Result};
use crate::names::{ObjectKind, ObjectName};
use crate::{ArchiveError, BucketErrorKind, Manifest};

/// A manifest that was never committed is as good as any other, because it lists only committed frames.
pub(super) async fn adopt(context: JobContext<'_>) -> Result<JobOutput> {
    let listed = context.bucket.list(&context.prefix()).await?;
    let mut newer = Vec::from_iter(listed.iter().filter_map(|name| Some((ObjectName::parse(name)?, name))));
    // The new head passes every name, so that sweeps remove the objects that are not adopted.
    let last_generation = newer.iter().map(|(it, _)| it.generation).fold(context.head.generation, Ord::max);
    // A trim can overtake an upload, so a later manifest may have a lower generation than the head.
    let known = context
        .head
        .manifest
        .as_ref()
        .and_then(|it| ObjectName::parse(&it.name))
        .map_or(0, |it| it.generation);
    newer.retain(|(it, _)| it.kind == ObjectKind::Manifest && it.generation > known);
    newer.sort_by_key(|(it, _)| it.generation);
    let mut best = ArchiveHead { generation: known, ..context.head.clone() };
    while let Some((parsed, name)) = newer.pop()
        && parsed.generation >= best.generation
    {
        if let Some(head) = load_candidate(&context, name, &listed).await?
            && (head.end, head.start) >= (best.end, best.start)
        {
            best = head;
        }
    }
    best.generation = last_generation;
    let mut draft = match Draft::load(JobContext { head: &best, ..context }).await {
        // The adoption must end, because it blocks every catalog, and the trim that gives up the lost records.
        Err(JobError::Archive(ArchiveError::Damaged { .. })) if best.manifest == context.head.manifest => {
            let head = Some(ArchiveHead { generation: last_generation + 1, ..context.head.clone() });
            return Ok(JobOutput { report: JobReport { head, ..JobReport::default() }, manifest: None });
        }
        draft => draft?,
    };
    if best.is_empty() {
        draft.restart_at(best.end.max(context.log.log_start()));
    }
    draft.store().await
}

async fn load_candidate(
    context: &JobContext<'_>,
    name: &str,
    listed: &[String],
) -> Result<Option<ArchiveHead>> {
    let (manifest, stored) = match context.bucket.get(name, None).await {
        Err(error) if error.kind == BucketErrorKind::NotFound => return Ok(None),
        bytes => Manifest::decode(name, &bytes?)?,
    };
    // A sweep may have removed a part of an upload that was never committed.
    let is_swept = |name: &str| {
        ObjectName::parse(name).is_some_and(|it| it.generation == manifest.generation)
            && listed.binary_search_by(|other| other.as_str().cmp(name)).is_err()
    };
    let is_whole = !manifest.objects.iter().any(|it| is_swept(&it.name))
        && !manifest.pages.iter().any(|it| is_swept(&it.page.name));
    let head = head_of(&manifest, stored, context.head);
    let head = ArchiveHead { start: head.start.max(context.head.start), ..head };
    Ok((is_whole && head.end >= context.head.end && !(context.contradicts)(&head)).then_some(head))
}
