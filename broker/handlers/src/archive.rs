//! Enables and describes the archive. Only administrators enable it.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_engine::controller::{Image, Request, check_topic_name};
use quire_host::metadata_log::ProposeError;
use quire_protocol::{ErrorCode, PartitionIndex, TopicPartition};
use quire_services::archive::CheckpointState;
use quire_services::archive::status::{BrokerReports, PARTITIONS_AT_ONCE};
use quire_shard::error::{RequestError, Result};

use super::access::{self, Operation, Resource};
use super::audit::PendingChange;
use super::caller::Caller;

/// Some of the partitions with `remote.storage.enable`.
pub struct ArchivePage {
    pub image: Arc<Image>,
    pub url: Option<String>,
    pub partitions: Vec<TopicPartition>,
    pub reports: BrokerReports,
    /// The first partition of the next page.
    pub next: Option<TopicPartition>,
}

pub async fn enable(caller: &Caller) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let change = PendingChange::of_metadata(caller, &Request::EnableArchive);
    change.finish(caller.context.features.archive.enable().await)
}

/// Returns a page of the named topics, or of all that the caller may describe. Administrators see all, because they enable the archive.
pub async fn describe(
    caller: &Caller,
    names: BTreeSet<String>,
    first: (&str, PartitionIndex),
) -> Result<ArchivePage> {
    let image = caller.image();
    let is_administrator =
        access::is_allowed(&image, caller.requester(), Operation::Alter, Resource::Cluster);
    let mut topics = Vec::new();
    for name in &names {
        check_topic_name(name).map_err(ProposeError::Refused)?;
        if !is_administrator {
            access::authorize(caller, Operation::Describe, Resource::Topic(name))?;
        }
        topics.push(
            image
                .topic_named(name)
                .ok_or_else(|| RequestError::new(ErrorCode::UnknownTopic, format!("no topic \"{name}\"")))?,
        );
    }
    if names.is_empty() {
        topics.extend(image.topics_requesting_archive());
    }
    let mut partitions: Vec<_> = topics
        .into_iter()
        .filter(|topic| &*topic.name >= first.0 && topic.requested_archive_policy().is_some())
        .filter(|topic| is_administrator || access::may_describe(&image, caller.requester(), &topic.name))
        .flat_map(|topic| topic.partition_ids().filter(move |id| (&*topic.name, id.partition) >= first))
        .take(PARTITIONS_AT_ONCE + 1)
        .collect();
    let next = partitions.get(PARTITIONS_AT_ONCE).copied();
    partitions.truncate(PARTITIONS_AT_ONCE);
    let mut reports = match image.archive().is_some() && (names.is_empty() || !partitions.is_empty()) {
        true => caller.context.features.archive.collect_reports(&image, &partitions).await,
        false => BrokerReports::default(),
    };
    if !is_administrator {
        reports.redact();
    }
    let url =
        caller.context.settings.archive.url.as_ref().filter(|_| is_administrator).map(ToString::to_string);
    Ok(ArchivePage { image, url, partitions, reports, next })
}

/// Takes a cut, or waits again for that of a ticket. The cluster takes the same cuts by itself, so this is not audited.
pub async fn checkpoint(caller: &Caller, ticket: Vec<u8>) -> Result<CheckpointState> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    caller.context.features.archive.checkpoint(ticket).await
}
