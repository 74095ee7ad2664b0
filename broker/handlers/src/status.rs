//! The cluster's status, from this broker's point of view.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use quire_cluster::raft::progress::QuorumProgress;
use quire_engine::controller::brokers::rolling;
use quire_engine::controller::brokers::usage::DiskSpace;
use quire_engine::controller::image::Image;
use quire_engine::controller::image::events::Event;
use quire_host::metadata_log::Quorum;
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::advice::Sentence;
use quire_protocol::topic_config::Sync;
use quire_protocol::{BrokerId, CollectBTree, PartitionIndex, TopicPartition, command, sentence};
use quire_shard::error::{RequestError, Result};

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::context::Context;
use super::group_gaps::losses::{self, LossFinding};
use super::outages;
use super::share::refused_copies;
use super::{findings, resources};

/// The state of the cluster, and this broker's own problems.
pub struct Status {
    pub image: Arc<Image>,
    pub quorum: Quorum,
    pub counts: PartitionCounts,
    /// The suspect replicas of the topics that the caller may describe.
    pub suspects: Vec<SuspectReplica>,
    /// Counts the suspect replicas of all topics.
    pub suspect_count: usize,
    /// Why this broker cannot write records.
    pub cannot_write: Option<String>,
    /// How far this broker's clock is ahead, if it is wrong.
    pub clock_ahead_ms: Option<i64>,
    pub disk: Option<DiskSpace>,
    pub conditions: Vec<Finding>,
    pub events: Vec<Event>,
    pub losses: Vec<LossFinding>,
}

#[derive(Debug, Default)]
pub struct PartitionCounts {
    pub partitions: u32,
    pub under_replicated: u32,
    pub offline: u32,
    pub recovering: u32,
    pub reassigning: u32,
    /// Partitions whose preferred leader is in sync but does not lead.
    pub unbalanced: u32,
    pub brokers: BTreeMap<BrokerId, BrokerCounts>,
}

#[derive(Debug, Default, Clone, Copy)]
pub struct BrokerCounts {
    pub replicas: u32,
    pub in_sync: u32,
    pub leads: u32,
    pub preferred: u32,
}

/// A replica on this broker that may lack acknowledged records.
pub struct SuspectReplica {
    pub topic: Arc<str>,
    pub partition: PartitionIndex,
    pub why: Sentence,
}

pub async fn status(caller: &Caller) -> Result<Status> {
    access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    let context = &caller.context;
    let disk = resources::disk_space(context).await;
    resources::update_findings(context, disk);
    let image = context.metadata.image();
    let write_blocker = context.partitions.health().write_blocker();
    let mut suspects = suspect_replicas(context, &image);
    let suspect_count = suspects.len();
    // Administrators see all of them, because they repair them.
    let is_administrator =
        access::is_allowed(&image, caller.requester(), Operation::Alter, Resource::Cluster);
    let is_visible =
        |topic: &str| is_administrator || access::may_describe(&image, caller.requester(), topic);
    suspects.retain(|suspect| is_visible(&suspect.topic));
    let is_group_visible = |group: &str| {
        is_administrator
            || access::is_allowed(&image, caller.requester(), Operation::Describe, Resource::Group(group))
    };
    let is_named = |topic: &str, group: Option<&str>| is_visible(topic) && group.is_none_or(is_group_visible);
    let mut conditions = findings::conditions(context, &image, is_named);
    conditions.extend(refused_copies::findings(context, is_named).await);
    // The periodic check only shows that the shortage has lasted. It may be outdated, and it names hidden topics.
    let has_shortage_lasted = conditions.iter().any(|finding| finding.check == Check::PartitionsBelowMinimum);
    conditions.retain(|finding| {
        !finding.check.has_status_field() && finding.check != Check::PartitionsBelowMinimum
    });
    if has_shortage_lasted && context.cluster.is_controller() {
        conditions.extend(outages::find_below_minimum(&image, is_visible));
    }
    Ok(Status {
        quorum: context.metadata.quorum(),
        counts: count_partitions(&image),
        suspects,
        suspect_count,
        cannot_write: write_blocker
            .map(|why| format!("{why}: {}", context.settings.broker.data_dir.display())),
        clock_ahead_ms: context.clock.wrong_by_ms(),
        disk,
        conditions,
        events: findings::events(context, &image, is_named),
        losses: losses::findings(&losses::lost_records(context, &image).await, is_named),
        image,
    })
}

/// Returns the voters that this broker reaches and that have a controller.
pub async fn live_voters(caller: &Caller) -> Result<Vec<BrokerId>> {
    access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    Ok(caller.context.features.status.probe_voters().await)
}

/// Describes the replication of the metadata log, from the active controller's point of view.
pub async fn quorum_progress(caller: &Caller) -> Result<QuorumProgress> {
    access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    caller
        .context
        .cluster
        .quorum_progress()
        .await
        .map_err(|error| RequestError::unavailable(&error.to_string()))
}

/// Returns the path of the data directory. It is hidden from callers without Describe on the cluster.
pub fn data_dir(caller: &Caller) -> Option<PathBuf> {
    access::is_allowed(&caller.image(), caller.requester(), Operation::Describe, Resource::Cluster)
        .then(|| caller.context.settings.broker.data_dir.clone())
}

/// Returns any reason why a rolling restart must wait, and warnings about what any stop would interrupt.
pub async fn check_safe_to_stop(caller: &Caller) -> Result<(Option<Sentence>, Vec<String>)> {
    // The answer names topics that Describe on the cluster does not show.
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let Context { features, metadata, .. } = &*caller.context;
    let waiting_for = features.status.check_safe_to_stop().await.err();
    Ok((waiting_for, rolling::restart_warnings(&metadata.image(), &metadata.quorum().voters)))
}

/// Lists this broker's replicas that may lack acknowledged records, by their own state or by the metadata. A
/// replica that is in sync again and has no error is complete, and is omitted.
pub fn suspect_replicas(context: &Context, image: &Image) -> Vec<SuspectReplica> {
    let broker = context.identity.broker;
    let own = context.partitions.suspects().into_iter().collect_set();
    let reported = image.topics().flat_map(|topic| {
        let suspects = topic.partitions.iter().filter(move |partition| partition.suspects.contains(&broker));
        suspects.map(|partition| TopicPartition { topic: topic.id, partition: partition.index })
    });
    let all = own.iter().copied().chain(reported).collect_set();
    let shown = all.into_iter().filter_map(|id| {
        let topic = image.topic(id.topic)?;
        let error = match context.partitions.find_replica(id) {
            Ok(partition) => partition.state().error(),
            Err(error) => Some(error),
        };
        let partition = topic.partition(id.partition)?;
        let is_in_sync = partition.in_sync.contains(&broker);
        let cause = match topic.config.sync {
            Sync::Always => "it may lack records since its last stop, or since its log or journal was damaged",
            Sync::Interval => {
                "it may lack records, because its broker crashed and the topic has sync=interval, or because its log was damaged"
            }
        };
        let is_any_down = partition.replicas.iter().any(|replica| !image.is_active(*replica));
        let start_or = if is_any_down { "start the brokers that are down, or " } else { "" };
        let why = match error {
            Some(error) => error.message,
            None if is_in_sync => return None,
            None if partition.awaits_witness(broker) && partition.lacks_witness(image) => sentence!(
                "no intact replica has confirmed the leader since a restart; start the brokers that are down, or accept the \
                 leader's log: {}", command!("topic elect {} --unclean {}", topic.name, id.partition)),
            None if own.contains(&id) && partition.leader.is_none() => {
                sentence!("{cause}; {start_or}see what an election would lose: {}", command!("cluster elect --dry-run"))
            }
            None if own.contains(&id) => cause.into(),
            None if partition.leader.is_some() => {
                "it lacked acknowledged records, and has not caught up yet".into()
            }
            None => sentence!(
                "it lacks acknowledged records, and no replica that has them can lead; {start_or}give these records up: {} (after a \
                 restore, for all partitions: {})",
                command!("topic elect {} --unclean {}", topic.name, id.partition),
                command!("cluster elect")
            ),
        };
        Some(SuspectReplica { topic: Arc::clone(&topic.name), partition: id.partition, why })
    });
    shown.collect()
}

fn count_partitions(image: &Image) -> PartitionCounts {
    let mut counts = PartitionCounts::default();
    for partition in image.topics().flat_map(|topic| &topic.partitions) {
        counts.partitions += 1;
        counts.under_replicated += u32::from(partition.is_under_replicated());
        counts.offline += u32::from(partition.leader.is_none());
        counts.recovering += u32::from(partition.awaits_first_follower());
        counts.reassigning += u32::from(partition.is_reassigning());
        let preferred = partition.replicas.first();
        let is_able = preferred.is_some_and(|id| partition.in_sync.contains(id));
        counts.unbalanced += u32::from(is_able && partition.leader.as_ref() != preferred);
        let mut count = |ids: &[BrokerId], one: fn(&mut BrokerCounts)| {
            for id in ids {
                one(counts.brokers.entry(*id).or_default());
            }
        };
        count(&partition.replicas, |broker| broker.replicas += 1);
        count(&partition.in_sync, |broker| broker.in_sync += 1);
        count(partition.leader.as_slice(), |broker| broker.leads += 1);
        count(preferred.map_or(&[], std::slice::from_ref), |broker| broker.preferred += 1);
    }

    counts
}
