//! Drops the oldest objects from the manifest. A sweep deletes them after the grace period.

use quire_protocol::archive::DeletedTimes;
use quire_protocol::archive_job::OldestObject;
use quire_protocol::{Offset, Timestamp};

use super::draft::Draft;
use super::{JobContext, JobOutput, Result};
use crate::{ArchiveError, load_page};

struct Retention {
    start: Offset,
    before: Option<Timestamp>,
    /// The bytes by which the partition exceeds `retention.bytes`.
    excess: u64,
    deleted: DeletedTimes,
    has_dropped: bool,
}

pub(super) async fn expire(
    mut draft: Draft<'_>,
    before: Option<Timestamp>,
    keep_bytes: Option<u64>,
) -> Result<JobOutput> {
    let JobContext { bucket, head, log, .. } = draft.context;
    let excess = match keep_bytes {
        Some(keep) => {
            (draft.manifest.bytes() + log.bytes_from(head.end.max(log.log_start()))?).saturating_sub(keep)
        }
        None => 0,
    };
    let mut retention =
        Retention { start: head.start, before, excess, deleted: draft.deleted, has_dropped: false };
    loop {
        retention.apply(&mut draft.manifest.pages);
        let Some(entry) = draft.manifest.pages.first() else {
            retention.apply(&mut draft.manifest.objects);
            break;
        };
        let mut objects = match load_page(bucket, entry).await {
            Err(ArchiveError::Damaged { .. }) if retention.has_dropped => break,
            page => page?.objects,
        };
        let dropped = retention.apply(&mut objects);
        if !objects.is_empty() {
            if dropped > 0 {
                draft.manifest.pages[0] = draft.put_page(objects).await?;
            }
            break;
        }
        draft.manifest.pages.remove(0);
    }
    if !retention.has_dropped {
        return Ok(JobOutput::default());
    }
    draft.manifest.start = retention.start;
    draft.deleted = retention.deleted;
    draft.store().await
}

impl Retention {
    /// Drops the leading pages or objects that have expired as a whole, and returns their number.
    fn apply<T>(&mut self, entries: &mut Vec<T>) -> usize
    where
        for<'a> &'a T: Into<OldestObject>,
    {
        let count = entries.iter().map(Into::into).take_while(|oldest| self.try_drop(oldest)).count();
        entries.drain(..count);
        count
    }

    fn try_drop(&mut self, oldest: &OldestObject) -> bool {
        let is_old = self.before.is_some_and(|before| oldest.max_append_time < before);
        let is_expired = oldest.end <= self.start || is_old || oldest.bytes <= self.excess;
        if is_expired {
            self.start = self.start.max(oldest.end);
            self.excess = self.excess.saturating_sub(oldest.bytes);
            self.deleted.add(oldest);
            self.has_dropped = true;
        }
        is_expired
    }
}
