//! The effect of a topic's settings on its archive, and the changes of them that are refused.

use std::time::Duration;

use quire_protocol::is_internal_topic;
use quire_protocol::topic_config::archive::{
    COPY_DISABLE, DELETE_ON_DISABLE, ENABLE, INTERVAL_MS, LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS, is_on,
    number,
};

use super::ArchiveChange;
use crate::controller::image::{Image, Topic};
use crate::controller::refusal::Result;
use crate::controller::{Record, Refusal, leadership};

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

    pub(in crate::controller) fn requests_archive(&self) -> bool {
        is_on(&self.notes.inert, ENABLE) && !is_internal_topic(&self.name)
    }

    /// The name of each local limit, with the limit on the whole log.
    fn retention_limits(&self) -> [(&'static str, Option<u64>); 2] {
        let time = self.config.retention.map(|time| time.as_millis() as u64);
        [(LOCAL_RETENTION_MS, time), (LOCAL_RETENTION_BYTES, self.config.retention_bytes)]
            .map(|(name, total)| (name, total.filter(|_| self.config.cleanup.deletes())))
    }
}

/// Refuses a local limit that would have no effect. One that came from the cluster's defaults is not the user's mistake.
pub(in crate::controller) fn check_settings(image: &Image, topic: &Topic) -> Result<()> {
    let Some(policy) = image.archive_policy(topic) else { return Ok(()) };
    for (name, total) in topic.retention_limits() {
        let Some(local) = number(&topic.notes.inert, name) else { continue };
        let why = match total {
            _ if Some(local) == total || topic.notes.inherited.contains(name) => continue,
            _ if policy.is_whole_on_disk => {
                "with compaction or a key index, every record stays on disk".to_owned()
            }
            _ if !policy.is_copying => format!("with {COPY_DISABLE}=true, new records stay on disk"),
            Some(total) if local > total => {
                format!("that is more than {}={total}", name.trim_start_matches("local."))
            }
            _ => continue,
        };
        return Err(refusal(topic, format!("cannot have {name}={local}: {why}. Set {name}=-2")));
    }
    Ok(())
}

/// Checks a change of settings, and returns the records that follow it.
pub(in crate::controller) fn alter(image: &Image, before: &Topic, after: &Topic) -> Result<Vec<Record>> {
    // Settings from before the archive was enabled must not block other changes.
    let checked = check_settings(image, after);
    if checked != check_settings(image, before) {
        checked?;
    }
    let has_records = || {
        before
            .partition_ids()
            .any(|id| image.must_adopt(id) || image.archive_head(id).is_some_and(|it| !it.is_empty()))
    };
    let why = match (image.archive_policy(before), image.archive_policy(after)) {
        (Some(_), None) if is_on(&after.notes.inert, DELETE_ON_DISABLE) || !has_records() => {
            // Generations start again with the next archive, so new leader epochs fence the uploads that are under way.
            let fence = leadership::raise_leader_epochs(after, after.partitions.iter().map(|it| it.index));
            return Ok([Record::Archive(ArchiveChange::Dropped(after.id))].into_iter().chain(fence).collect());
        }
        (Some(_), None) => format!(
            "has records in the archive. To keep them and stop uploads, set {COPY_DISABLE}=true. To delete them, set \
             {DELETE_ON_DISABLE}=true with {ENABLE}=false"
        ),
        (None, Some(_)) if image.awaits_archive_removal(after.id) => {
            "cannot be archived until its earlier archive is removed from the bucket: try again in a few minutes".to_owned()
        }
        // The metadata does not show where each replica's log starts.
        (Some(old), Some(new)) if new.is_whole_on_disk && !old.is_whole_on_disk && has_records() => {
            "may have records that are only in the archive, and compaction and the key index need every record on disk: \
             copy it to a new topic with that setting"
                .to_owned()
        }
        _ => return Ok(Vec::new()),
    };
    Err(refusal(after, why))
}

fn refusal(topic: &Topic, why: String) -> Refusal {
    Refusal::ArchiveSettings { topic: topic.name.clone(), why }
}
