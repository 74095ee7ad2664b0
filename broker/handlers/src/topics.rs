//! Creates and alters topics via the controller. Calls return once this broker applied the change.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::SplitMix64;
use quire_engine::controller::image::Topic;
use quire_engine::controller::{AlterTopic, Controller, CreateTopic, Image, Request, Response};
use quire_engine::machine::ReplicatedMachine;
use quire_host::metadata_log::ProposeError;
use quire_protocol::{BrokerId, ErrorCode, Timestamp, TopicId, limits};
use quire_shard::error::{RequestError, unexpected_response};
use tokio::time::timeout;

use super::access::{self, Operation, Resource};
use super::audit::PendingChange;
use super::caller::Caller;
use super::context::Context;
use super::internal_topics::{self, TopicChange};

/// How long to wait for other brokers to open new partitions. A broker that has just died never does.
const OPEN_WAIT_MAX: Duration = Duration::from_secs(5);

/// Returns the topic that the caller wants to change, if it exists. Fails if the caller may not perform the operation on this name.
pub fn find_for_admin(
    caller: &Caller,
    operation: Operation,
    name: &str,
) -> Result<Option<Arc<Topic>>, RequestError> {
    access::authorize(caller, operation, Resource::Topic(name))
        .map(|()| caller.image().topic_named(name).cloned())
}

/// Creates a topic; returns when its partitions can be used.
pub async fn create(caller: &Caller, topic: CreateTopic) -> Result<Arc<Topic>, RequestError> {
    create_with_replicas(caller, topic, None).await
}

/// As [`create`], with the replicas of each partition if the caller chose them.
pub async fn create_with_replicas(
    caller: &Caller,
    topic: CreateTopic,
    chosen: Option<Vec<Vec<BrokerId>>>,
) -> Result<Arc<Topic>, RequestError> {
    let context = &caller.context;
    access::authorize(caller, Operation::Create, Resource::Topic(&topic.name))?;
    internal_topics::check(caller, &topic.name, TopicChange::Create)?;
    let validate_only = topic.validate_only;
    let topic = CreateTopic { creator: Some(caller.principal.as_str().into()), ..topic };
    let request = match chosen {
        Some(replicas) => Request::CreateTopicOn { topic, replicas },
        None => Request::CreateTopic(topic),
    };
    let topic = propose_topic(caller, request).await?;
    if !validate_only {
        log_compression_note(&topic);
        tracing::info!(
            topic = %topic.name, id = %topic.id, partitions = topic.partitions.len(), principal = caller.principal,
            "topic created"
        );
        wait_until_open(context, &topic).await;
        wait_for_isr_open(context, topic.id).await;
    }
    Ok(topic)
}

/// Alters a topic; returns when new partitions can be used.
pub async fn alter(caller: &Caller, alter: AlterTopic) -> Result<Arc<Topic>, RequestError> {
    check_alteration(caller, &alter)?;
    let alter = with_disk_report(caller, alter).await?;
    propose_and_open(caller, Request::AlterTopic(alter)).await
}

/// Returns the topic as [`alter`] would leave it.
pub async fn preview_alter(caller: &Caller, alter: AlterTopic) -> Result<Arc<Topic>, RequestError> {
    check_alteration(caller, &alter)?;
    dry_run(caller, Request::AlterTopic(with_disk_report(caller, alter).await?))
}

/// Raises a topic's partition count to `partitions`, with the new partitions' replicas if given.
pub async fn add_partitions(
    caller: &Caller,
    name: &str,
    partitions: u32,
    chosen: Option<Vec<Vec<BrokerId>>>,
    validate_only: bool,
) -> Result<Arc<Topic>, RequestError> {
    let alter = AlterTopic { name: name.to_owned(), partitions: Some(partitions), ..AlterTopic::default() };
    check_alteration(caller, &alter)?;
    let request = match chosen {
        Some(replicas) => Request::AddPartitionsOn { name: alter.name, partitions, replicas },
        None => Request::AlterTopic(alter),
    };
    if validate_only { dry_run(caller, request) } else { propose_and_open(caller, request).await }
}

fn check_alteration(caller: &Caller, alter: &AlterTopic) -> Result<(), RequestError> {
    let topic = Resource::Topic(&alter.name);
    // An empty alteration also returns the topic, so it needs a permission too.
    if alter.partitions.is_none() || !alter.set_config.is_empty() || !alter.unset_config.is_empty() {
        access::authorize(caller, Operation::AlterConfigs, topic)?;
    }
    if alter.partitions.is_some() {
        access::authorize(caller, Operation::Alter, topic)?;
        internal_topics::check(caller, &alter.name, TopicChange::AddPartitions)?;
    }
    let set = alter.set_config.iter().map(|(key, value)| (key, Some(value.as_str())));
    set.chain(alter.unset_config.iter().map(|key| (key, None))).try_for_each(|(key, value)| {
        internal_topics::check(caller, &alter.name, TopicChange::Setting(key, value))
    })
}

/// Sets [`AlterTopic::is_archive_on_disk`], if the alteration turns on compaction or the key index of an archived topic.
async fn with_disk_report(caller: &Caller, alter: AlterTopic) -> Result<AlterTopic, RequestError> {
    let image = caller.image();
    let needs_disk = |topic: &Topic| image.archive_policy(topic).map(|policy| policy.is_whole_on_disk);
    let Some(topic) = image.topic_named(&alter.name).filter(|topic| needs_disk(topic) == Some(false)) else {
        return Ok(alter);
    };

    // The controller reports an alteration that is invalid anyway.
    let assumed = Request::AlterTopic(AlterTopic { is_archive_on_disk: true, ..alter.clone() });
    if !dry_run(caller, assumed).is_ok_and(|after| needs_disk(&after) == Some(true)) {
        return Ok(alter);
    }
    let is_archive_on_disk = caller.context.features.archive.is_on_disk(&image, topic).await?;
    Ok(AlterTopic { is_archive_on_disk, ..alter })
}

async fn propose_and_open(caller: &Caller, request: Request) -> Result<Arc<Topic>, RequestError> {
    let changes_only_settings = matches!(&request, Request::AlterTopic(alter) if alter.partitions.is_none());
    let topic = propose_topic(caller, request).await?;
    log_compression_note(&topic);
    tracing::info!(topic = %topic.name, id = %topic.id, principal = caller.principal, "topic altered");
    wait_until_open(&caller.context, &topic).await;
    if !changes_only_settings {
        wait_for_isr_open(&caller.context, topic.id).await;
    }
    Ok(topic)
}

/// Runs a request on a copy of the metadata, which validates it and changes nothing.
pub(super) fn decide_on_copy(context: &Context, request: Request) -> Result<Response, RequestError> {
    let decided = Controller::with_image(context.metadata.image()).decide(
        Timestamp::NONE,
        &mut SplitMix64::new(0),
        request,
    );
    Ok(decided.map_err(ProposeError::Refused)?.response)
}

/// Removes the similar name that the controller suggests for an unknown topic, unless the caller may describe that topic.
/// It works on the message, because the refusal of a controller on another broker arrives as text.
pub(super) fn hide_suggestion(caller: &Caller, error: impl Into<RequestError>) -> RequestError {
    let mut error = error.into();
    if error.code == ErrorCode::UnknownTopic
        && let Some((cause, suggestion)) = error.message.rsplit_once("; did you mean \"")
        && !access::may_describe(&caller.image(), caller.requester(), suggestion.trim_end_matches("\"?"))
    {
        error.message = cause.into();
    }
    error
}

fn dry_run(caller: &Caller, request: Request) -> Result<Arc<Topic>, RequestError> {
    match decide_on_copy(&caller.context, request).map_err(|error| hide_suggestion(caller, error))? {
        Response::Topic(topic) => Ok(topic),
        other => Err(unexpected_response(&other)),
    }
}

fn log_compression_note(topic: &Topic) {
    if topic.notes.inert.get("compression.type").is_some_and(|codec| codec != "producer") {
        tracing::info!(topic = %topic.name, "compression.type has no effect: batches stay as producers sent them");
    }
}

/// Proposes and records one of many changes that a request can have, leaving room for heartbeats and elections.
pub(super) async fn propose(caller: &Caller, request: Request) -> Result<Response, ProposeError> {
    let context = &caller.context;
    let change = PendingChange::of_metadata(caller, &request);
    change.finish(context.topic_changes.propose(&*context.metadata, request).await)
}

pub(super) async fn propose_topic(caller: &Caller, request: Request) -> Result<Arc<Topic>, RequestError> {
    match propose(caller, request).await.map_err(|error| hide_suggestion(caller, error))? {
        Response::Topic(topic) => Ok(topic),
        other => Err(unexpected_response(&other)),
    }
}

/// Waits until this broker has opened the topic's partitions and the metadata records that. A timeout is not
/// an error: the change is made, and requests to the partitions report that they are opening.
async fn wait_until_open(context: &Context, topic: &Topic) {
    if timeout(limits::MESSAGE_TIME_MAX / 2, context.partitions.wait_topic_recorded(topic.id)).await.is_err()
    {
        tracing::warn!(topic = %topic.name, "partitions are still being opened");
    }
}

/// Waits until every in-sync replica has opened the topic's partitions. Clients contact other brokers at once, and many give up if a
/// broker has no metadata for the new topic yet.
async fn wait_for_isr_open(context: &Context, id: TopicId) {
    let is_open = |image: &Arc<Image>| {
        let Some(topic) = image.topic(id) else { return true };
        topic.partitions.iter().all(|partition| {
            partition.in_sync.iter().all(|broker| topic.expects_log_on_disk(partition.index, *broker))
        })
    };
    // The topic exists even if this times out.
    let _ = timeout(OPEN_WAIT_MAX, context.metadata.changes().wait_for(is_open)).await;
}
