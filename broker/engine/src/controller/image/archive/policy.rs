//! The effect of a topic's settings on its archive.

use std::time::Duration;

use quire_protocol::is_internal_topic;
use quire_protocol::topic_config::archive::{
    COPY_DISABLE, ENABLE, INTERVAL_MS, LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS, is_on, number,
};

use crate::controller::image::{Image, Topic};

/// How a topic is archived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchivePolicy {
    /// Whether new records are uploaded.
    pub is_copying: bool,
    /// Whether every replica needs all records: the topic is compacted, or has a key index.
    pub is_whole_on_disk: bool,
    /// The longest wait of a record for its upload.
    pub interval: Duration,
    /// The age up to which archived records stay on disk; `None` is no limit. It is at most the topic's retention, and equals that
    /// if the topic is whole on disk or is not copying.
    pub local_retention: Option<Duration>,
    /// The same limit by size.
    pub local_retention_bytes: Option<u64>,
}

impl Image {
    /// How the topic is archived; `None` if it is not.
    pub fn archive_policy(&self, topic: &Topic) -> Option<ArchivePolicy> {
        self.archive().and_then(|_| topic.requested_archive_policy())
    }

    /// Whether the topic has an [`Image::archive_policy`].
    pub fn is_archived(&self, topic: &Topic) -> bool {
        self.archive().is_some() && topic.requests_archive()
    }
}

impl Topic {
    /// How the topic is archived once the cluster's archive is enabled.
    pub fn requested_archive_policy(&self) -> Option<ArchivePolicy> {
        if !self.requests_archive() {
            return None;
        }
        let (settings, config) = (&self.notes.inert, &self.config);
        let is_copying = !is_on(settings, COPY_DISABLE);
        let is_whole_on_disk = config.cleanup.compacts() || config.has_key_index;
        let [time, size] = self.retention_limits().map(|(name, total)| {
            let local = number(settings, name).filter(|_| is_copying && !is_whole_on_disk);
            local.into_iter().chain(total).min()
        });
        Some(ArchivePolicy {
            is_copying,
            is_whole_on_disk,
            interval: Duration::from_millis(number(settings, INTERVAL_MS).unwrap_or_default()),
            local_retention: time.map(Duration::from_millis),
            local_retention_bytes: size,
        })
    }

    pub(crate) fn requests_archive(&self) -> bool {
        is_on(&self.notes.inert, ENABLE) && !is_internal_topic(&self.name)
    }

    /// The name of each local limit, with the limit on the whole log.
    pub(crate) fn retention_limits(&self) -> [(&'static str, Option<u64>); 2] {
        let time = self.config.retention.map(|time| time.as_millis() as u64);
        [(LOCAL_RETENTION_MS, time), (LOCAL_RETENTION_BYTES, self.config.retention_bytes)]
            .map(|(name, total)| (name, total.filter(|_| self.config.cleanup.deletes())))
    }
}
