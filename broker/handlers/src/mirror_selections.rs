//! The steps of a start or a return that concern the followed selections. Their caller has authorized the request.

use quire_engine::controller::Request;
use quire_engine::controller::image::mirrors::Selection;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::mirror::reconcile::SourceTopics;
use quire_services::mirror::start::StartRequest;
use quire_shard::error::{RequestError, Result};

use super::caller::Caller;
use super::{deletion, topics};

/// Removes the request's selections. This needs no source, which may be lost.
pub(super) async fn unfollow(caller: &Caller, request: &StartRequest) -> Result<()> {
    let prefix = required_prefix(request)?.to_owned();
    let unfollow = MirrorRequest::Unfollow { source: request.source.clone(), prefix };
    topics::propose(caller, Request::Mirror(unfollow)).await?;
    Ok(())
}

/// Stores the request's selection, and frees the names of the topics that the source has replaced.
pub(super) async fn follow(caller: &Caller, request: &StartRequest) -> Result<()> {
    let admin = &caller.context.features.mirrors;
    let prefix = required_prefix(request)?;
    let (_, source) = admin.read_topics(&request.source).await?;
    store(caller, &source, prefix, request.replicas).await?;
    // The status reports the failures.
    admin.follow_deletions(&source).await;
    Ok(())
}

/// Before a return, soft-deletes the topics that the source followed, promoted and then deleted. Returns their names.
pub(super) async fn delete_outlived(
    caller: &Caller,
    request: &StartRequest,
    source: &SourceTopics,
) -> Result<Vec<String>> {
    let image = caller.image();
    if caller.context.settings.broker.undelete_time.is_zero() {
        return Ok(Vec::new());
    }

    let was_followed =
        |name: &str| source.report.promoted_prefixes.iter().any(|prefix| name.starts_with(prefix));
    let outlived =
        image.topics().filter(|topic| source.has_deleted_successor(topic) && !topic.is_protected());
    let mut outlived = Vec::from_iter(outlived.cloned());
    outlived.retain(|topic| request.topics.contains(&topic.name) && was_followed(&topic.name));

    // The request of an interrupted command may still be deleting the same topics.
    for topic in &outlived {
        deletion::ensure_deleted(caller, topic).await?;
    }
    Ok(outlived.iter().map(|topic| topic.name.to_string()).collect())
}

/// After a return has begun, follows the source as it had followed this cluster.
pub(super) async fn take_over(caller: &Caller, request: &StartRequest, source: &SourceTopics) -> Result<()> {
    let image = caller.image();
    let Some(requested) = request.topics.prefix() else { return Ok(()) };
    // On the cluster that serves the applications, every topic refuses the return.
    if source.selected_prefixes(&image).is_empty() {
        return Ok(());
    }

    for followed in &source.report.promoted_prefixes {
        let narrower = if followed.starts_with(requested) { followed.as_str() } else { requested };
        if narrower.starts_with(followed)
            && image.selection_of(&source.source, &source.cluster_id, narrower).is_none()
        {
            store(caller, source, narrower, None).await?;
        }
    }
    Ok(())
}

async fn store(caller: &Caller, source: &SourceTopics, prefix: &str, replicas: Option<u32>) -> Result<()> {
    let selection = Selection {
        source: source.source.as_str().into(),
        cluster_id: source.cluster_id.as_str().into(),
        prefix: prefix.into(),
        replicas,
        ..Selection::default()
    };
    topics::propose(caller, Request::Mirror(MirrorRequest::Follow(selection))).await?;
    Ok(())
}

fn required_prefix(request: &StartRequest) -> Result<&str> {
    request
        .topics
        .prefix()
        .ok_or_else(|| RequestError::invalid("only all topics or a prefix can be followed"))
}
