//! Mirrors: topics that copy a topic of another cluster, with the same offsets.

mod aborted_runs;
pub mod admin;
mod copier;
mod following;
pub(crate) mod groups;
pub mod monitor;
mod omissions;
mod peer;
mod point_task;
pub mod promote;
mod reconcile;
pub mod returning;
pub mod start;
pub mod status;
mod topics;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_cluster::cluster::ClusterView;
use quire_engine::mirror::CopyProgress;
use quire_host::clock::SystemClock;
use quire_node::config::Config;
use quire_node::mirror_source::Source;
use quire_node::shutdown::Stopping;
use quire_peers::coordinator::Coordinators;
use quire_protocol::{CollectBTree, TopicPartition};
use quire_shard::Partitions;

use crate::archive::reader::ArchiveReader;
use admin::MirrorAdmin;
use groups::GroupCopier;

/// The state that a broker's tasks for mirrors share.
pub struct Mirrors {
    cluster: ClusterView,
    partitions: Partitions,
    clock: SystemClock,
    /// The sections of this broker's configuration, by name.
    sources: BTreeMap<String, Arc<Source>>,
    /// The mirrored partitions that this broker leads.
    progress: Mutex<BTreeMap<TopicPartition, CopyProgress>>,
    points: point_task::Points,
    archive: Arc<ArchiveReader>,
    searches: aborted_runs::Searches,
    /// How long a mirror that is deleted with its source's topic can be undeleted.
    undelete_time: Duration,
}

/// Starts the tasks. They connect to a source only while it has mirrors.
pub fn start(
    settings: &Config,
    cluster: &ClusterView,
    partitions: Partitions,
    coordinators: Coordinators,
    archive: Arc<ArchiveReader>,
    clock: SystemClock,
    stopping: &Stopping,
) -> Arc<MirrorAdmin> {
    let sources = settings
        .mirror_sources
        .iter()
        .map(|(name, it)| (name.clone(), Arc::new(Source::new(name.as_str(), it.clone()))));
    let mirrors = Arc::new(Mirrors {
        cluster: cluster.clone(),
        partitions,
        clock,
        sources: sources.collect_map(),
        progress: Mutex::default(),
        points: Default::default(),
        archive,
        searches: Default::default(),
        undelete_time: settings.broker.undelete_time,
    });
    quire_base::threads::spawn_task("mirror-copier", copier::run(mirrors.clone(), stopping.clone()));
    let groups = GroupCopier::start(mirrors.clone(), coordinators, stopping);
    MirrorAdmin::start(mirrors, groups, stopping.clone())
}
