//! The archive: enabling it, and its status.

use std::ops::Range;
use std::time::Duration;

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{Offset, PartitionIndex, Timestamp};

use super::{Admin, unexpected_response};
use crate::advice;
use crate::error::Error;

/// The state of a cluster's archive.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// Whether the topics' settings for the archive have an effect.
    pub is_enabled: bool,
    /// The responding broker's `archive.url`. Only administrators receive it.
    pub url: Option<String>,
    /// The moment to which a restore would lead. It does not advance while the cluster is idle.
    pub cut_time: Option<Timestamp>,
    /// The topics with `remote.storage.enable`, by name.
    pub topics: Vec<ArchivedTopic>,
    /// A sentence for each broker that cannot use the bucket, or did not respond.
    pub problems: Vec<String>,
    /// Whether a broker runs on a copied data directory, and so changes nothing in the bucket.
    pub is_read_only: bool,
}

/// A topic with `remote.storage.enable`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ArchivedTopic {
    /// The topic's name.
    pub name: String,
    /// Whether new records are uploaded.
    pub is_copying: bool,
    /// The age at which archived records leave the disks, if that is before retention deletes them.
    pub local_retention: Option<Duration>,
    /// The same limit by a partition's size.
    pub local_retention_bytes: Option<u64>,
    /// The partitions, in order.
    pub partitions: Vec<ArchivedPartition>,
}

/// One partition's archive. The optional figures are absent if its leader did not report them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ArchivedPartition {
    /// The partition's index.
    pub partition: PartitionIndex,
    /// The archived offsets.
    pub offsets: Range<Offset>,
    /// Their size in the bucket.
    pub bytes: u64,
    /// The first offset on the leader's disk.
    pub local_start: Option<Offset>,
    /// The committed offsets that are not archived.
    pub lag_records: Option<u64>,
    /// The age of the oldest of them.
    pub waiting: Option<Duration>,
    /// Why the archive does not advance.
    pub problem: Option<String>,
}

impl Admin {
    /// Gives effect to the topics' settings for the archive. It can be repeated, but not undone.
    ///
    /// # Errors
    /// If the caller is no administrator, or a broker is down or cannot use the same bucket as the others.
    pub async fn enable_archive(&self) -> Result<(), Error> {
        let request = control::EnableArchiveRequest {};
        ask!(self, "enable the archive", EnableArchive, request);
        Ok(())
    }

    /// Describes the archive of the named topics, or with no names, of all that the caller may describe. Topics without
    /// `remote.storage.enable` are left out.
    ///
    /// # Errors
    /// If a named topic does not exist, or the caller may not describe it.
    pub async fn describe_archive(&self, topics: &[&str]) -> Result<ArchiveStatus, Error> {
        let (mut status, mut next) = (ArchiveStatus::default(), Some((String::new(), 0)));
        while let Some((first_topic, first_partition)) = next {
            let topics = topics.iter().map(ToString::to_string).collect();
            let request = control::DescribeArchiveRequest { topics, first_topic, first_partition };
            let (page, _) = ask!(self, "describe the archive", DescribeArchive, request);
            for topic in page.topics.into_iter().map(decode_topic) {
                match status.topics.last_mut().filter(|last| last.name == topic.name) {
                    Some(last) => last.partitions.extend(topic.partitions),
                    None => status.topics.push(topic),
                }
            }
            let cut_time = page.cut_time.map(Timestamp);
            status = ArchiveStatus {
                is_read_only: page.is_read_only.unwrap_or_default(),
                is_enabled: page.is_enabled,
                url: page.url,
                cut_time,
                problems: advice::all_received(page.problems, page.advice.as_ref()),
                ..status
            };
            next = page.next_topic.map(|topic| (topic, page.next_partition));
        }
        Ok(status)
    }
}

fn decode_topic(sent: control::ArchivedTopic) -> ArchivedTopic {
    let partitions = sent.partitions.into_iter().map(|sent| ArchivedPartition {
        partition: PartitionIndex(sent.partition),
        offsets: Offset(sent.start)..Offset(sent.end),
        bytes: sent.bytes,
        local_start: sent.local_start.map(Offset),
        lag_records: sent.lag,
        waiting: sent.waiting_ms.map(Duration::from_millis),
        problem: sent.problem,
    });
    ArchivedTopic {
        name: sent.name,
        is_copying: sent.is_copying,
        local_retention: sent.local_retention_ms.map(Duration::from_millis),
        local_retention_bytes: sent.local_retention_bytes,
        partitions: partitions.collect(),
    }
}
