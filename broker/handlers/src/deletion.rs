//! Deletes, undeletes and purges topics. Calls return once this broker has applied the change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::brokers::removal;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::soft_deletion::SoftDeletion;
use quire_engine::controller::topics::deleted_replicas;
use quire_engine::controller::topics::soft_deletion::DeletionRequest;
use quire_engine::controller::topics::undeletion::{SetAside, Undelete};
use quire_engine::controller::{Image, Record, Refusal, Request, Response};
use quire_host::metadata_log::ProposeError;
use quire_node::findings::list_first;
use quire_peers::usage::topic_logs::TopicLogs;
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, SET_ASIDE_INFIX, Timestamp, TopicId, command, is_internal_topic,
    limits, sentence,
};
use quire_services::audit::Event;
use quire_shard::error::{RequestError, Result, unexpected_response};
use tokio::time::timeout;

use super::access::{self, Operation, Resource};
use super::audit::PendingChange;
use super::caller::Caller;
use super::context::Context;
use super::internal_topics::{self, TopicChange};
use super::{describe, topics};

/// How long a request waits for the bucket, or for replicas to move. It is below the request timeout of clients.
const WAIT_MAX: Duration = Duration::from_secs(8);
const EPOCH_WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const PREVIEW_NAMES_MAX: usize = 1000;

/// The copies that a purge leaves.
#[derive(Default)]
pub struct PurgeRemains {
    /// The brokers that have replicas and are down.
    pub absent_brokers: BTreeSet<BrokerId>,
    /// The other clusters whose folders have objects of the topics; `None` if that is unknown.
    pub archive_clusters: Option<Vec<String>>,
    /// The user and the address of each cluster that has copied the topics, by its id.
    pub standbys: BTreeMap<String, String>,
    /// The dead-letter and retry topics that were erased too.
    pub letter_topics: Vec<String>,
}

/// The dead-letter and retry topics that some purges concern.
#[derive(Default)]
pub struct PurgePreview {
    /// Those that would be erased too.
    pub erased: BTreeSet<String>,
    /// Those for which a purge would be refused.
    pub mixed: BTreeSet<String>,
}

/// Deletes a topic. Its records are unreadable when this returns; its files are removed later.
pub async fn delete(caller: &Caller, name: &str) -> Result<()> {
    authorize_deletion(caller, name)?;
    let request = plan_deletion(caller, name, None).await;
    propose_deletion(caller, name, request).await
}

/// Deletes this topic, and no other that has taken its name meanwhile.
pub async fn delete_by_id(caller: &Caller, topic: &Topic) -> Result<()> {
    authorize_deletion(caller, &topic.name)?;
    let request = plan_deletion(caller, &topic.name, Some(topic.id)).await;

    // A deletion that cannot be undone deletes by name.
    if caller.context.image().topic(topic.id).is_none() {
        return Err(ProposeError::Refused(Refusal::UnknownTopicId(topic.id)).into());
    }
    propose_deletion(caller, &topic.name, request).await
}

/// Deletes a topic, unless another request deletes it first.
pub(super) async fn ensure_deleted(caller: &Caller, topic: &Topic) -> Result<()> {
    let is_deleted = |image: &Arc<Image>| image.topic(topic.id).is_none();
    match delete_by_id(caller, topic).await {
        Err(error) if error.code == ErrorCode::UnknownTopic => {
            // The refusal can arrive before this broker has applied the other deletion.
            let _ = timeout(WAIT_MAX, caller.context.metadata.changes().wait_for(is_deleted)).await;
            Ok(())
        }
        result => result,
    }
}

/// Erases every topic that has or had this name, from the disks and the bucket, with its dead letters and retries. A deleted topic's id
/// selects only that one.
pub async fn purge(caller: &Caller, name: &str) -> Result<PurgeRemains> {
    let image = caller.image();
    let by_id = find_deleted_by_id(&image, name);
    if let Some(topic) = by_id {
        access::authorize_by_id(caller, &image, Operation::Delete, topic)?;
    }
    let name = by_id.map_or(name, |topic| &topic.name);
    authorize_deletion(caller, name)?;
    let mut ids = select_purged(&image, name, by_id);
    if by_id.is_none() {
        ids.extend(caller.context.features.archive.find_retained_topics(name).await?);
    }
    if ids.is_empty() {
        let name = name.chars().take(limits::TOPIC_NAME_BYTES_MAX).collect();
        return Err(ProposeError::Refused(Refusal::UnknownTopic { name, nearest: None }).into());
    }

    let copies = image.find_purged_copies(name, &ids);
    refuse_mixed_copies(name, &copies.mixed)?;
    ids.extend(copies.erased.iter().map(|topic| topic.id));
    let letter_topics =
        Vec::from_iter(copies.erased.iter().map(|topic| topic.name.to_string()).collect_set());

    let change = PendingChange::begin(caller, || match letter_topics.is_empty() {
        true => Event::change("topic.purge").on(name),
        false => Event::change("topic.purge").on(name).with_detail("letter_topics", letter_topics.join(",")),
    });
    change.finish(topics::propose(caller, Request::Deletion(DeletionRequest::Purge(ids.clone()))).await)?;
    tracing::info!(topic = name, principal = caller.principal, "topic purged");

    let folders = timeout(WAIT_MAX, caller.context.features.archive.find_foreign_folders(&ids)).await;
    let partitions =
        ids.iter().filter_map(|id| image.replicated_topic(*id)).flat_map(|topic| &topic.partitions);
    let holders = partitions.flat_map(|partition| &partition.replicas).copied();
    let copied = image.copied_topics().filter(|(id, copied)| match by_id {
        Some(topic) => topic.public_id() == **id,
        None => *copied.name == *name,
    });
    let mut standbys = copied.flat_map(|(_, copied)| copied.standbys.clone()).collect_map();
    if !access::is_allowed(&image, caller.requester(), Operation::Alter, Resource::Cluster) {
        standbys.values_mut().for_each(String::clear);
    }
    Ok(PurgeRemains {
        standbys,
        letter_topics,
        absent_brokers: holders.filter(|id| !image.is_active(*id)).collect_set(),
        archive_clusters: folders.ok().flatten(),
    })
}

/// Finds the dead letters and retries that [`purge`] would meet for these names, one after the other.
pub async fn preview_purge(caller: &Caller, names: &[String]) -> Result<PurgePreview> {
    if names.len() > PREVIEW_NAMES_MAX {
        let why = format!("the dead letters of at most {PREVIEW_NAMES_MAX} topics can be checked at once");
        return Err(RequestError::new(ErrorCode::NotPossible, why));
    }

    let (mut image, mut preview) = (Image::clone(&caller.image()), PurgePreview::default());
    for name in names {
        let by_id = find_deleted_by_id(&image, name);
        let name = by_id.map_or(name.as_str(), |topic| &topic.name);
        if !access::is_allowed(&image, caller.requester(), Operation::Delete, Resource::Topic(name)) {
            continue;
        }
        let mut ids = select_purged(&image, name, by_id);
        let copies = image.find_purged_copies(name, &ids);
        if copies.erased.is_empty() && copies.mixed.is_empty() && ids.is_empty() {
            continue;
        }
        if ids.is_empty() && caller.context.features.archive.find_retained_topics(name).await?.is_empty() {
            continue;
        }

        ids.extend(copies.erased.iter().map(|topic| topic.id));
        preview.mixed.extend(copies.mixed.iter().map(|topic| topic.name.to_string()));
        let is_protected =
            |id: &TopicId| image.replicated_topic(*id).is_some_and(|topic| topic.is_protected());
        if !copies.mixed.is_empty() || ids.iter().any(is_protected) {
            continue;
        }
        preview.erased.extend(copies.erased.iter().map(|topic| topic.name.to_string()));
        for id in ids {
            image
                .apply(&Record::TopicDeleted { id, deleted_at: Timestamp(0) })
                .expect("the topic is in this image");
        }
    }
    Ok(preview)
}

fn find_deleted_by_id<'a>(image: &'a Image, id: &str) -> Option<&'a Arc<Topic>> {
    image.soft_deleted_topics().find(|topic| topic.id.to_string() == id)
}

/// Returns the topic that an id has selected, or else all topics with this name.
fn select_purged(image: &Image, name: &str, by_id: Option<&Arc<Topic>>) -> Vec<TopicId> {
    let deleted = image.soft_deleted_topics().filter(|topic| *topic.name == *name);
    match by_id {
        Some(topic) => vec![topic.id],
        None => deleted.chain(image.topic_named(name)).map(|topic| topic.id).collect(),
    }
}

/// A purge that left dead letters would not erase the records, and one that erased other topics' letters would lose jobs.
fn refuse_mixed_copies(name: &str, mixed: &[&Arc<Topic>]) -> Result<()> {
    let Some(first) = mixed.first() else { return Ok(()) };
    let names = Vec::from_iter(mixed.iter().map(|topic| topic.name.to_string()).collect_set());
    let why = sentence!(
        "the dead letters or retries in {} may have records of {name:?}, and other records too; finish them, and purge each such \
         topic first: {}",
        list_first(&names),
        command!("topic delete {} --purge", first.name)
    );
    Err(RequestError::new(ErrorCode::NotPossible, why))
}

/// Makes a soft-deleted topic available under `name`.
pub async fn undelete(
    caller: &Caller,
    id: TopicId,
    name: String,
    mut set_aside: Option<SetAside>,
) -> Result<Arc<Topic>> {
    let image = caller.image();
    let topic =
        image.replicated_topic(id).filter(|topic| !is_internal_topic(&topic.name)).ok_or_else(|| {
            RequestError::new(ErrorCode::UnknownTopic, format!("the deleted topic {id} is no longer kept"))
        })?;
    access::authorize_by_id(caller, &image, Operation::Delete, topic)?;
    access::authorize(caller, Operation::Create, Resource::Topic(&name))?;
    if *topic.name != name {
        // The permissions on the new name give access to the records.
        access::authorize(caller, Operation::Read, Resource::Topic(&topic.name))?;
    }
    internal_topics::check(caller, &name, TopicChange::Create)?;

    if let Some(aside) = &set_aside {
        let has_newcomer = image.topic_named(&name).is_some_and(|other| other.id != id);
        let needed = [(Operation::Read, &name), (Operation::Create, &aside.name)];
        internal_topics::check(caller, &aside.name, TopicChange::Create)?;
        if has_newcomer {
            needed.into_iter().try_for_each(|(operation, name)| {
                access::authorize(caller, operation, Resource::Topic(name))
            })?;
            check_denials_can_follow(caller, &image, &name, &aside.name)?;
        } else if !needed.into_iter().all(|(operation, name)| {
            access::is_allowed(&image, caller.requester(), operation, Resource::Topic(name))
        }) || check_denials_can_follow(caller, &image, &name, &aside.name).is_err()
        {
            // The undeletion needs all this only if a newcomer appears before the decision.
            set_aside = None;
        }
    }

    let offsets = TopicLogs::collect(&caller.context.cluster.peers, &[topic]).await.offsets(topic);
    let request = Request::Deletion(DeletionRequest::Undelete(Undelete { id, name, set_aside, offsets }));
    let topic = topics::propose_topic(caller, request).await?;
    tracing::info!(topic = %topic.name, %id, principal = caller.principal, "topic undeleted");
    let _ = timeout(EPOCH_WAIT_MAX, wait_for_epochs(&caller.context, &topic)).await;
    Ok(topic)
}

/// Fails if a topic needs denials under the name `to`, and the caller may not cause them.
fn check_denials_can_follow(caller: &Caller, image: &Image, from: &str, to: &str) -> Result<()> {
    if image.acls().denials_for_new_name(from, to).is_empty() {
        return Ok(());
    }

    // The denials outlast the topic. So only an administrator may put them on a name that another team might want.
    let is_administrator = access::is_allowed(image, caller.requester(), Operation::Alter, Resource::Cluster);
    if is_administrator || to.contains(SET_ASIDE_INFIX) {
        return Ok(());
    }
    let message = format!(
        "the topic that is set aside needs denials, so its new name must contain \"{SET_ASIDE_INFIX}\""
    );
    Err(RequestError::new(ErrorCode::NotAuthorized, message))
}

/// Returns the soft-deleted topics that the caller may describe, the oldest deletion first.
pub async fn list(caller: &Caller) -> Vec<(Arc<Topic>, SoftDeletion)> {
    let image = caller.image();
    let mut deleted = image.soft_deleted_by_age();
    deleted.retain(|(topic, _)| describe::is_visible(caller, &image, topic));

    let unmeasured = Vec::from_iter(
        deleted.iter().filter(|(_, deletion)| deletion.size.is_none()).map(|(topic, _)| &***topic),
    );
    let logs = TopicLogs::collect(&caller.context.cluster.peers, &unmeasured).await;
    let measured = deleted.into_iter().map(|(topic, deletion)| {
        (Arc::clone(topic), SoftDeletion { size: deletion.size.or_else(|| logs.size(topic)), ..deletion })
    });
    measured.collect()
}

/// Starts to move the replicas of deleted topics that prevent a broker's removal, and waits a while for them.
pub(super) async fn move_replicas_off(caller: &Caller, broker: BrokerId) -> Result<()> {
    let context = &caller.context;
    let image = context.image();
    if removal::check_removable(&image, broker).is_err() {
        return Ok(());
    }
    for request in deleted_replicas::plan_moves(&image, broker) {
        topics::propose(caller, Request::Reassign(request)).await?;
    }

    let is_settled = |image: &Arc<Image>| {
        let mut partitions = image.soft_deleted_topics().flat_map(|topic| &topic.partitions);
        !partitions.any(|partition| partition.is_reassigning())
            || deleted_replicas::vacate_broker(image, broker).is_ok()
    };
    // After a timeout, the controller's refusal names the topic.
    let _ = timeout(WAIT_MAX, context.metadata.changes().wait_for(is_settled)).await;
    Ok(())
}

/// Waits until this broker leads an undeleted topic and its newcomer in their new epochs, which end the streams of native clients.
async fn wait_for_epochs(context: &Context, topic: &Topic) {
    let image = context.image();
    let newcomer = topic.undeletion.as_ref().and_then(|undeletion| image.topic(undeletion.set_aside?));
    let ids = Vec::from_iter(
        topic.partition_ids().chain(newcomer.into_iter().flat_map(|topic| topic.partition_ids())),
    );
    for id in ids {
        let epoch = image.partition(id).map(|partition| partition.leader_epoch);
        while context.partitions.leader_replica(id).is_ok_and(|log| Some(log.leader_epoch()) < epoch) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn plan_deletion(caller: &Caller, name: &str, id: Option<TopicId>) -> Request {
    match caller.context.settings.broker.undelete_time {
        Duration::ZERO => Request::DeleteTopic { name: name.to_owned() },
        keep_for => {
            let size = match caller.image().topic_named(name) {
                Some(topic) => TopicLogs::collect(&caller.context.cluster.peers, &[topic]).await.size(topic),
                None => None,
            };
            Request::Deletion(DeletionRequest::SoftDelete { name: name.to_owned(), id, keep_for, size })
        }
    }
}

async fn propose_deletion(caller: &Caller, name: &str, request: Request) -> Result<()> {
    match topics::propose(caller, request).await.map_err(|error| topics::hide_suggestion(caller, error))? {
        Response::TopicDeleted { id } => {
            tracing::info!(topic = name, %id, principal = caller.principal, "topic deleted");
            Ok(())
        }
        other => Err(unexpected_response(&other)),
    }
}

fn authorize_deletion(caller: &Caller, name: &str) -> Result<()> {
    access::authorize(caller, Operation::Delete, Resource::Topic(name))?;
    internal_topics::check(caller, name, TopicChange::Delete)
}
