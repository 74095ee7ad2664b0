//! The next manifest, while a job builds it.

use std::sync::Arc;

use quire_protocol::archive::{ArchiveHead, DeletedTimes, ObjectRef};
use quire_protocol::archive_job::{JobReport, ManifestSummary, OldestObject};
use quire_protocol::{Offset, Timestamp};
use quire_storage::Residency;

use super::{JobContext, JobOutput, Result};
use crate::names::{ObjectKind, ObjectName};
use crate::{
    ArchiveError, Manifest, ObjectEntry, Page, PageEntry, Retired, load_manifest, load_page, store_manifest,
    store_page,
};

/// A manifest names the last one of each such part of the grace period. An object is thus removed up to one part late.
const PERIODS_PER_GRACE: u32 = 4;
/// Enough retired manifests that the oldest is always beyond the grace period.
const RETIRED_MAX: usize = 2 * PERIODS_PER_GRACE as usize;

pub(super) struct Draft<'a> {
    pub(super) context: JobContext<'a>,
    pub(super) manifest: Manifest,
    /// The stored manifest that the draft started from.
    pub(super) base: Option<Retired>,
    /// The timestamps in the objects that the manifest no longer lists.
    pub(super) deleted: DeletedTimes,
    named: u64,
}

impl<'a> Draft<'a> {
    pub(super) fn empty(context: JobContext<'a>) -> Draft<'a> {
        Draft { context, manifest: Manifest::default(), base: None, deleted: context.head.deleted, named: 0 }
    }

    pub(super) async fn load(context: JobContext<'a>) -> Result<Draft<'a>> {
        let head = context.head;
        let empty = Draft::empty(context);
        let Some(stored) = &head.manifest else { return Ok(empty) };
        match load_manifest(context.bucket, stored, head.start..head.end).await {
            Ok(manifest) => {
                let base = Retired {
                    manifest: stored.clone(),
                    generation: manifest.generation,
                    written_at: manifest.written_at,
                };
                Ok(Draft { manifest, base: Some(base), ..empty })
            }
            // After the loss of a manifest, a trim to the head's end lets the uploads continue.
            Err(ArchiveError::Damaged { .. }) if head.is_empty() => Ok(empty),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn new_name(&mut self, kind: ObjectKind) -> Arc<str> {
        let JobContext { head, leader_epoch, random, .. } = self.context;
        self.named += 1;
        let name = ObjectName {
            kind,
            generation: head.generation + 1,
            leader_epoch,
            random: random.wrapping_add(self.named),
        };
        name.under(&self.context.prefix())
    }

    /// Drops all objects, so that the next one starts at `start`.
    pub(super) fn restart_at(&mut self, start: Offset) {
        let pages = self.manifest.pages.iter().map(OldestObject::from);
        for entry in pages.chain(self.manifest.objects.iter().map(OldestObject::from)) {
            if entry.end <= start {
                self.deleted.add(&entry);
            }
        }

        self.manifest = Manifest {
            start,
            retired: std::mem::take(&mut self.manifest.retired),
            removed_to: self.context.log.compaction_bounds().removed_to,
            replaced_at: self.context.now,
            ..Manifest::default()
        };
    }

    pub(super) async fn put_page(&mut self, objects: Vec<ObjectEntry>) -> Result<PageEntry> {
        let name = self.new_name(ObjectKind::Page);
        Ok(store_page(self.context.bucket, name, &Page { objects }).await?)
    }

    /// Stores the manifest as the next generation.
    pub(super) async fn store(mut self) -> Result<JobOutput> {
        let JobContext { bucket, head, limits, now, .. } = self.context;
        // The last object stays in the manifest, because the head takes its chain from it.
        while self.manifest.objects.len() > limits.page_entries {
            let objects = self.manifest.objects.drain(..limits.page_entries).collect();
            let page = self.put_page(objects).await?;
            self.manifest.pages.push(page);
        }
        let name = self.new_name(ObjectKind::Manifest);
        let manifest = &mut self.manifest;
        (manifest.generation, manifest.written_at) = (head.generation + 1, now);
        manifest.start = manifest.start.max(head.start);
        manifest.epochs.forget_before(manifest.start);
        manifest.aborted.retain(|range| range.marker_offset >= manifest.start);
        let period_ms =
            i64::try_from((limits.grace / PERIODS_PER_GRACE).as_millis()).unwrap_or(i64::MAX).max(1);
        let period = |time: Timestamp| time.0 / period_ms;
        manifest.retired.extend(self.base.take().filter(|base| period(base.written_at) != period(now)));
        manifest.retired.drain(..manifest.retired.len().saturating_sub(RETIRED_MAX));
        let stored = store_manifest(bucket, name, manifest).await?;
        self.base =
            Some(Retired { manifest: stored.clone(), generation: manifest.generation, written_at: now });
        let head = ArchiveHead { deleted: self.deleted, ..head_of(manifest, stored, head) };
        self.describe(Some(head)).await
    }

    /// Reports the stored manifest, and the head to propose.
    pub(super) async fn describe(self, head: Option<ArchiveHead>) -> Result<JobOutput> {
        let oldest = self.oldest_object().await?;
        let Draft { context, manifest, base, .. } = self;
        let from = head.as_ref().unwrap_or(context.head).end.max(context.log.log_start());
        // The upload of that frame reports an error.
        let next = context.log.read(from, 1, context.log.high_watermark(), Residency::Any).ok();
        let summary = ManifestSummary {
            oldest,
            generations: manifest
                .retired
                .iter()
                .chain(&base)
                .map(|it| (it.generation, it.written_at))
                .collect(),
            removed_to: manifest.removed_to,
            replaced_at: manifest.replaced_at,
            next_append_time: next
                .as_ref()
                .and_then(|slice| slice.batches().next())
                .map(|(frame, _)| frame.append_time),
        };
        Ok(JobOutput {
            report: JobReport { head, summary, lacks_objects: false },
            manifest: base.map(|_| manifest),
        })
    }

    async fn oldest_object(&self) -> Result<Option<OldestObject>> {
        let Some(entry) = self.manifest.pages.first() else {
            return Ok(self.manifest.objects.first().map(OldestObject::from));
        };
        match load_page(self.context.bucket, entry).await {
            Ok(page) => Ok(page.objects.first().map(OldestObject::from)),
            // A damaged page expires as a whole, and stops no upload.
            Err(ArchiveError::Damaged { .. }) => Ok(Some(entry.into())),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the head for a manifest that continues `previous`.
pub(super) fn head_of(manifest: &Manifest, stored: ObjectRef, previous: &ArchiveHead) -> ArchiveHead {
    let end = manifest.end();
    let last = manifest.objects.last().filter(|object| object.offsets.end == end);
    ArchiveHead {
        generation: manifest.generation,
        manifest: Some(stored),
        start: manifest.start,
        end,
        bytes: manifest.bytes(),
        chain: last.map(|object| object.end_chain).or(previous.chain.filter(|_| previous.end == end)),
        leader_epoch: manifest.epochs.latest().map_or(previous.leader_epoch, |latest| latest.epoch),
        deleted: previous.deleted,
    }
}

impl From<&ObjectEntry> for OldestObject {
    fn from(entry: &ObjectEntry) -> OldestObject {
        OldestObject {
            start: entry.offsets.start,
            end: entry.offsets.end,
            bytes: entry.bytes,
            max_timestamp: entry.max_timestamp,
            max_append_time: entry.max_append_time,
        }
    }
}

impl From<&PageEntry> for OldestObject {
    fn from(entry: &PageEntry) -> OldestObject {
        OldestObject {
            start: entry.offsets.start,
            end: entry.offsets.end,
            bytes: entry.bytes,
            max_timestamp: entry.max_timestamp,
            max_append_time: entry.max_append_time,
        }
    }
}
