//! Starts, describes and promotes mirrors. Only administrators change them.

use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::controller::mirrors::{MirrorRequest, StartMirror};
use quire_engine::controller::{Request, check_topic_name};
use quire_host::metadata_log::ProposeError;
use quire_node::mirror_source::SourceMetadata;
use quire_protocol::advice::Sentence;
use quire_protocol::{ErrorCode, PartitionIndex, command, sentence};
use quire_services::mirror::admin::TopicSelection;
use quire_services::mirror::promote::{PromotionMode, PromotionPlan};
use quire_services::mirror::returning::{ReturnStep, ReturningPartition, ranges_per_partition};
use quire_services::mirror::start::{PlannedStart, StartRequest};
use quire_services::mirror::status::StatusPage;
use quire_shard::error::{RequestError, Result};
use tokio::time::Instant;

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::{audit, mirror_selections, topics};

/// The topics that are planned and proposed together.
const STARTS_AT_ONCE: usize = 64;
/// After this many topics or this time, a response asks the client to continue with another request.
const STARTS_PER_REQUEST: usize = 1024;
const START_TIME: Duration = Duration::from_secs(5);

/// The result of starting one topic.
#[derive(Default)]
pub struct StartedMirror {
    pub topic: String,
    pub partitions: u32,
    pub is_new: bool,
    pub resumed: u32,
    pub notes: Vec<String>,
    pub error: Option<Sentence>,
    /// Why the step of a return must be repeated.
    pub waiting_for: Option<String>,
    /// Empty unless the topic is returning, or has just returned.
    pub returning: Vec<ReturningPartition>,
    /// Whether a return has deleted the topic, as the source had.
    pub is_deleted: bool,
}

/// Starts some of the selected topics, which fail independently. Also returns the first topic that is left.
pub async fn start(caller: &Caller, request: StartRequest) -> Result<(Vec<StartedMirror>, Option<String>)> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    check_names(&request.topics)?;
    let admin = &caller.context.features.mirrors;
    let began = Instant::now();
    let is_first_page = request.first_topic.is_empty();
    if request.follows == Some(false) && is_first_page {
        mirror_selections::unfollow(caller, &request).await?;
    }
    let metadata = admin.select_source_topics(&request).await?;
    // A return follows only the prefixes that the source has followed.
    let follows =
        request.follows.unwrap_or(request.topics.prefix().is_some() && request.return_step.is_none());
    if follows && is_first_page {
        mirror_selections::follow(caller, &request).await?;
    }
    if request.return_step != Some(ReturnStep::Begin) {
        return start_page(caller, &request, &metadata, began).await;
    }

    let (_, source) = admin.read_topics(&request.source).await?;
    let deleted = mirror_selections::delete_outlived(caller, &request, &source).await?;
    let (mut started, next) = start_page(caller, &request, &metadata, began).await?;
    mirror_selections::take_over(caller, &request, &source).await?;
    started.extend(deleted.into_iter().map(|topic| StartedMirror {
        topic,
        is_deleted: true,
        ..StartedMirror::default()
    }));
    Ok((started, next))
}

async fn start_page(
    caller: &Caller,
    request: &StartRequest,
    metadata: &SourceMetadata,
    began: Instant,
) -> Result<(Vec<StartedMirror>, Option<String>)> {
    let admin = &caller.context.features.mirrors;
    let names = Vec::from_iter(metadata.topics.keys().cloned());
    let mut started = Vec::new();
    for names in names.chunks(STARTS_AT_ONCE) {
        let plans = admin.plan_starts(request, metadata, names).await?;
        let starts =
            names.iter().zip(plans).map(|(name, plan)| start_topic(caller, name, plan, request.return_step));
        for result in join_all(starts).await {
            started.push(result?);
        }
        if started.len() >= STARTS_PER_REQUEST || began.elapsed() >= START_TIME {
            break;
        }
    }
    admin.announce_copies(&request.source, &names[..started.len()]).await;
    if request.return_step.is_none()
        && let Some(warning) = admin.hidden_topics_warning(request).await
    {
        started.iter_mut().for_each(|mirror| mirror.notes.push(warning.clone()));
    }
    fit_unshared_ranges(&mut started);
    let next = names.get(started.len()).cloned();
    Ok((started, next))
}

/// Joins the unshared ranges that one response cannot hold, and notes which offsets are then inexact.
fn fit_unshared_ranges(started: &mut [StartedMirror]) {
    let limit = ranges_per_partition(started.iter().flat_map(|mirror| &mirror.returning));
    for mirror in started {
        for (index, partition) in mirror.returning.iter_mut().enumerate() {
            if let Some(joined) = partition.join_ranges(limit) {
                mirror.notes.push(format!(
                    "partition {index} has too many aborted batches to list, so the saved records from offset {} on include some \
                     that the source has",
                    joined.start
                ));
            }
        }
    }
}

/// Returns one page of the selected mirrors that the caller may describe.
pub async fn describe(
    caller: &Caller,
    selection: &TopicSelection,
    first: (&str, PartitionIndex),
) -> Result<StatusPage> {
    let topics = select(caller, selection, first.0)?;
    let mut page = caller.context.features.mirrors.status(&topics, first).await;
    if !is_administrator(caller) {
        // These texts name groups and other topics.
        page.source_warnings.clear();
        page.topics.iter_mut().for_each(|topic| topic.point_delay = None);
        for status in page.group_offsets.values_mut() {
            status.warnings.clear();
            status.error = status.error.take().map(|_| "only administrators see the reason".to_owned());
        }
    }
    Ok(page)
}

/// Advances the promotion as far as it can go now.
pub async fn promote(
    caller: &Caller,
    selection: &TopicSelection,
    mode: PromotionMode,
) -> Result<PromotionPlan> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let admin = &caller.context.features.mirrors;
    let topics = select(caller, selection, "")?;
    if topics.is_empty() {
        return Err(RequestError::new(
            ErrorCode::NotPossible,
            sentence!("no mirror is selected; '{}' lists them", command!("mirror status")),
        ));
    }
    let is_forced = mode.is_forced();
    let mut plan = if is_forced {
        admin.plan_forced_promotion(&topics).await
    } else {
        admin.plan_promotion(selection, &topics, mode).await?
    };
    if plan.waiting_for.is_empty() {
        for request in plan.take_requests(mode) {
            audit::propose(caller, Request::Mirror(request)).await?;
            tracing::info!(
                topics = topics.len(),
                is_forced,
                principal = caller.principal,
                "promoting mirrors"
            );
        }
        // A selection may have got another mirror meanwhile, which the next request promotes.
        plan.waiting_for = admin.wait_for_leaders(&select(caller, selection, "")?).await;
    }
    Ok(plan)
}

/// Fails while the topic is a mirror that has not been promoted.
pub(super) fn check_writable(topic: &Topic) -> Result<()> {
    let Some(mirror) = topic.active_mirror() else { return Ok(()) };
    let name = &topic.name;
    let source = &mirror.source;
    Err(match mirror.state {
        MirrorState::Returning | MirrorState::Copying => RequestError::new(
            ErrorCode::NotPossible,
            sentence!(
                "topic \"{name}\" is a mirror of \"{source}\", and read-only until '{}'",
                command!("mirror promote")
            ),
        ),
        _ => RequestError::new(ErrorCode::Unavailable, format!("topic \"{name}\" is being promoted")),
    })
}

async fn start_topic(
    caller: &Caller,
    name: &str,
    plan: Result<PlannedStart, String>,
    return_step: Option<ReturnStep>,
) -> Result<StartedMirror> {
    let failed =
        |why| Ok(StartedMirror { topic: name.to_owned(), error: Some(why), ..StartedMirror::default() });
    let PlannedStart { request, notes } = match plan {
        Ok(plan) => plan,
        Err(why) => return failed(why.into()),
    };
    let returning =
        caller.image().topic_named(name).filter(|it| it.mirror_state() != MirrorState::Copying).cloned();
    if let Some((step, topic)) = return_step.zip(returning) {
        return return_topic(caller, &topic, request, step).await;
    }
    let before = caller.image().topic_named(name).and_then(|topic| topic.mirror.clone());
    let (resumed, halted): (Vec<_>, Vec<_>) = before
        .iter()
        .flat_map(|mirror| mirror.halts())
        .partition(|(_, halt)| halt.kind.can_resume(request.accepts_gaps));
    let started = StartedMirror {
        topic: name.to_owned(),
        partitions: request.topic.partitions,
        is_new: before.is_none(),
        resumed: resumed.len() as u32,
        notes: if before.is_none() { notes } else { Vec::new() },
        error: halted.first().map(|(index, halt)| {
            sentence!("{name}-{index} stays halted: {}", halt.sentence(&request.source, name))
        }),
        ..StartedMirror::default()
    };
    match topics::propose(caller, Request::Mirror(MirrorRequest::Start(request))).await {
        Ok(_) => {
            tracing::info!(
                topic = name,
                is_new = started.is_new,
                principal = caller.principal,
                "mirror started"
            );
            Ok(started)
        }
        Err(ProposeError::Refused(why)) => failed(Sentence::new(why)),
        Err(error) => Err(error.into()),
    }
}

/// Makes a topic read-only and compares it with the source's, or drops the difference and begins the copy.
async fn return_topic(
    caller: &Caller,
    topic: &Topic,
    start: StartMirror,
    step: ReturnStep,
) -> Result<StartedMirror> {
    let admin = &caller.context.features.mirrors;
    let result = StartedMirror {
        topic: topic.name.to_string(),
        partitions: start.topic.partitions,
        ..StartedMirror::default()
    };
    let propose = async |request| match topics::propose(caller, Request::Mirror(request)).await {
        Ok(_) => Ok(None),
        Err(ProposeError::Refused(why)) => Ok(Some(Sentence::new(why))),
        Err(error) => Err(RequestError::from(error)),
    };
    let promotion = match admin.find_promotion(topic, &start).await {
        Ok(promotion) => promotion,
        Err(why) => return Ok(StartedMirror { error: Some(why), ..result }),
    };
    let is_wider = start
        .prefix
        .as_ref()
        .is_some_and(|prefix| topic.started_prefix().is_none_or(|stored| prefix.len() < stored.len()));
    if is_wider && topic.mirror_state() == MirrorState::Returning {
        propose(MirrorRequest::BeginReturn(start.clone())).await?;
    }
    if topic.mirror_state() != MirrorState::Returning {
        let error = match step {
            ReturnStep::Begin => propose(MirrorRequest::BeginReturn(start)).await?,
            ReturnStep::Finish => Some("the topic is not returning".into()),
        };
        let waiting_for = error.is_none().then(|| format!("{} is becoming read-only", topic.name));
        return Ok(StartedMirror { error, waiting_for, ..result });
    }
    let returning = match admin.survey_return(topic, promotion).await {
        Ok(returning) => returning,
        Err(why) => return Ok(StartedMirror { waiting_for: Some(why), ..result }),
    };
    if step == ReturnStep::Begin {
        return Ok(StartedMirror { returning, ..result });
    }

    let dropped = Vec::from_iter(returning.iter().map(|partition| partition.dropped.clone()));
    let delay = |why: &str| Some(format!("{}: its archive must drop the same records: {why}", topic.name));
    let heads = match caller.context.features.archive.rewind(topic, &dropped).await {
        Ok(heads) => heads,
        Err(error) => return Ok(StartedMirror { waiting_for: delay(&error.message), ..result }),
    };
    let error = propose(MirrorRequest::FinishReturn { start, dropped, heads }).await?;
    let is_returning =
        caller.image().topic(topic.id).is_some_and(|topic| topic.mirror_state() == MirrorState::Returning);
    if error.is_none() && is_returning {
        return Ok(StartedMirror { waiting_for: delay("an upload came in between"), ..result });
    }
    Ok(StartedMirror { error, returning, ..result })
}

/// Returns the selected mirrors from the name `first` on, promoted ones included. Administrators see all, because they promote them.
fn select(caller: &Caller, selection: &TopicSelection, first: &str) -> Result<Vec<Arc<Topic>>> {
    check_names(selection)?;
    let image = caller.image();
    let sees_all = is_administrator(caller);
    let find = |name: &String| {
        if !sees_all {
            access::authorize(caller, Operation::Describe, Resource::Topic(name))?;
        }
        match image.topic_named(name) {
            Some(topic) if topic.mirror.is_some() => Ok(topic.clone()),
            Some(_) => {
                Err(RequestError::new(ErrorCode::NotPossible, format!("topic \"{name}\" is not a mirror")))
            }
            None => Err(RequestError::new(ErrorCode::UnknownTopic, format!("no topic \"{name}\""))),
        }
    };
    match selection {
        TopicSelection::Named(names) => names.range(first.to_owned()..).map(find).collect(),
        TopicSelection::Prefix(prefix) => {
            let topics =
                image.topics_from(first.max(prefix)).take_while(|topic| topic.name.starts_with(prefix));
            let is_visible = |name| sees_all || access::may_describe(&image, caller.requester(), name);
            Ok(topics.filter(|topic| topic.mirror.is_some() && is_visible(&topic.name)).cloned().collect())
        }
    }
}

/// Errors quote the names, and the source receives them.
fn check_names(selection: &TopicSelection) -> Result<()> {
    let checked = match selection {
        TopicSelection::Named(names) => names.iter().try_for_each(|name| check_topic_name(name)),
        TopicSelection::Prefix(prefix) if matches!(prefix.as_str(), "" | "." | "..") => Ok(()),
        TopicSelection::Prefix(prefix) => check_topic_name(prefix),
    };
    Ok(checked.map_err(ProposeError::Refused)?)
}

fn is_administrator(caller: &Caller) -> bool {
    access::is_allowed(&caller.image(), caller.requester(), Operation::Alter, Resource::Cluster)
}
