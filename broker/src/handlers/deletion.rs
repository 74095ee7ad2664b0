//! Deletes, undeletes and purges topics. Calls return once this broker has applied the change.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::Topic;
use quire_engine::controller::soft_deletion::{DeletionRequest, SoftDeletion};
use quire_engine::controller::{Feature, Refusal, Request, Response};
use quire_protocol::{ErrorCode, TopicId, is_internal_topic, limits};
use quire_shard::error::{RequestError, Result, unexpected_response};
use quire_shard::metadata_log::ProposeError;

use super::access::{self, Operation, Resource};
use super::audit::PendingChange;
use super::caller::Caller;
use super::context::Context;
use super::internal_topics::{self, TopicChange};
use super::{describe, topics};
use crate::audit::Event;

/// Returns how long a topic that is deleted now can be undeleted. Deletions are final while older brokers are registered.
pub(crate) fn undelete_time(context: &Context) -> Duration {
    match context.image().supports(Feature::SoftDeletion) {
        true => context.settings.broker.undelete_time,
        false => Duration::ZERO,
    }
}

/// Deletes a topic. Its records are unreadable when this returns; its files are removed later.
pub(crate) async fn delete(caller: &Caller, name: &str) -> Result<()> {
    authorize_deletion(caller, name)?;
    let request = match undelete_time(&caller.context) {
        Duration::ZERO => Request::DeleteTopic { name: name.to_owned() },
        keep_for => Request::Deletion(DeletionRequest::SoftDelete { name: name.to_owned(), keep_for }),
    };
    match topics::propose(caller, request).await? {
        Response::TopicDeleted { id } => {
            tracing::info!(topic = name, %id, principal = caller.principal, "topic deleted");
            Ok(())
        }
        other => Err(unexpected_response(&other)),
    }
}

/// Erases every topic that has or had this name, from the disks and the bucket. A deleted topic's id selects only that one.
pub(crate) async fn purge(caller: &Caller, name: &str) -> Result<()> {
    let image = caller.image();
    if !image.supports(Feature::SoftDeletion) {
        return delete(caller, name).await;
    }
    let by_id = image.soft_deleted_topics().find(|topic| topic.id.to_string() == name);
    let name = by_id.map_or(name, |topic| &topic.name);
    authorize_deletion(caller, name)?;
    let mut ids = Vec::from_iter(by_id.map(|topic| topic.id));
    if by_id.is_none() {
        let deleted = image.soft_deleted_topics().filter(|topic| *topic.name == *name);
        ids.extend(deleted.chain(image.topic_named(name)).map(|topic| topic.id));
        ids.extend(caller.context.features.archive.find_retained_topics(name).await?);
    }
    if ids.is_empty() {
        let name = name.chars().take(limits::TOPIC_NAME_BYTES_MAX).collect();
        return Err(ProposeError::Refused(Refusal::UnknownTopic { name, nearest: None }).into());
    }
    let change = PendingChange::begin(caller, || Event::change("topic.purge").on(name));
    change.finish(topics::propose(caller, Request::Deletion(DeletionRequest::Purge(ids))).await)?;
    tracing::info!(topic = name, principal = caller.principal, "topic purged");
    Ok(())
}

/// Makes a soft-deleted topic available under `name`.
pub(crate) async fn undelete(caller: &Caller, id: TopicId, name: String) -> Result<Arc<Topic>> {
    let image = caller.image();
    let topic =
        image.replicated_topic(id).filter(|topic| !is_internal_topic(&topic.name)).ok_or_else(|| {
            RequestError::new(ErrorCode::UnknownTopic, format!("the deleted topic {id} is no longer kept"))
        })?;
    access::authorize(caller, Operation::Delete, Resource::Topic(&topic.name))?;
    access::authorize(caller, Operation::Create, Resource::Topic(&name))?;
    if *topic.name != name {
        // The permissions on the new name give access to the records.
        access::authorize(caller, Operation::Read, Resource::Topic(&topic.name))?;
    }
    internal_topics::check(caller, &name, TopicChange::Create)?;
    let request = Request::Deletion(DeletionRequest::Undelete { id, name });
    let topic = topics::propose_topic(caller, request).await?;
    tracing::info!(topic = %topic.name, %id, principal = caller.principal, "topic undeleted");
    Ok(topic)
}

/// Returns the soft-deleted topics that the caller may describe, the oldest deletion first.
pub(crate) fn list(caller: &Caller) -> Vec<(Arc<Topic>, SoftDeletion)> {
    let image = caller.image();
    let deleted = image.soft_deleted_by_age().into_iter();
    let visible = deleted.filter(|(topic, _)| describe::is_visible(caller, &image, topic));
    visible.map(|(topic, deletion)| (Arc::clone(topic), deletion)).collect()
}

fn authorize_deletion(caller: &Caller, name: &str) -> Result<()> {
    access::authorize(caller, Operation::Delete, Resource::Topic(name))?;
    internal_topics::check(caller, name, TopicChange::Delete)
}
