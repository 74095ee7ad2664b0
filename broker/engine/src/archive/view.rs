//! The inputs of a leader's decisions about its archive.

use std::time::Duration;

use quire_protocol::archive::ArchiveHead;
use quire_protocol::archive_job::LocalLog;
use quire_protocol::{Offset, Timestamp, TopicPartition};

use crate::Time;
use crate::controller::Image;

/// A reading of the leader's clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct UploadClock {
    /// The monotonic time.
    pub time: Time,
    /// The time that an append would get.
    pub timestamp: Timestamp,
    /// Whether anything may be deleted for its age.
    pub is_trusted: bool,
}

/// A partition's metadata and log at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct UploadView<'a> {
    pub(super) now: UploadClock,
    pub(super) log: LocalLog,
    pub(super) is_continuing: bool,
    pub(super) head: Option<&'a ArchiveHead>,
    pub(super) head_index: u64,
    pub(super) catalog_index: u64,
    pub(super) must_adopt: bool,
    pub(super) stored_cut: Option<Offset>,
    pub(super) is_copying: bool,
    pub(super) is_compacted: bool,
    pub(super) interval: Duration,
    pub(super) retention: Option<Duration>,
    pub(super) retention_bytes: Option<u64>,
    pub(super) delete_retention: Duration,
}

impl UploadClock {
    pub(super) fn age_of(self, earlier: Timestamp) -> Duration {
        Duration::from_millis(self.timestamp.0.saturating_sub(earlier.0).try_into().unwrap_or(0))
    }
}

impl<'a> UploadView<'a> {
    /// Returns `None` if the topic is not archived. The image must have the caller's leader epoch. `is_continuing` says that the log was
    /// found to continue this image's head.
    pub fn new(
        image: &'a Image,
        id: TopicPartition,
        log: LocalLog,
        is_continuing: bool,
        now: UploadClock,
    ) -> Option<UploadView<'a>> {
        let topic = image.topic(id.topic)?;
        let (policy, config) = (image.archive_policy(topic)?, &topic.config);
        // A mirror follows its source's log start instead.
        let deletes = config.cleanup.deletes() && topic.active_mirror().is_none();
        Some(UploadView {
            now,
            log,
            is_continuing,
            head: image.archive_head(id).map(|head| &**head),
            head_index: image.archive_head_index(id),
            catalog_index: image.archive()?.catalog_index,
            must_adopt: image.must_adopt(id),
            stored_cut: image.stored_cut(id).filter(|_| config.cleanup.compacts()),
            is_copying: policy.is_copying,
            is_compacted: config.cleanup.compacts(),
            interval: policy.interval,
            retention: topic.retention_at(now.timestamp).filter(|_| deletes),
            retention_bytes: config.retention_bytes.filter(|_| deletes),
            delete_retention: config.delete_retention,
        })
    }

    /// Returns the first offset that waits for an upload.
    pub(super) fn upload_start(&self) -> Offset {
        self.head.map_or(self.log.start, |head| head.end.max(self.log.start))
    }
}
