//! The handle through which clients' requests reach the mirrors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_base::threads::spawn_task;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::controller::image::{Image, Topic};
use quire_node::mirror_source::Source;
use quire_node::shutdown::Stopping;
use quire_protocol::advice::Sentence;
use quire_protocol::{BrokerId, ErrorCode, TopicId};
use quire_shard::error::{RequestError, Result};
use tokio::sync::watch;

use super::Mirrors;
use super::following::SourceChanges;
use super::groups::GroupCopier;
use super::monitor::SourceSummary;

/// Plans starts and promotions, and reports the status. The handlers propose the plans, so that they are audited.
pub struct MirrorAdmin {
    pub(super) mirrors: Arc<Mirrors>,
    pub(super) groups: Arc<GroupCopier>,
    /// On the active controller: why new partitions of the source were not added.
    pub(super) warnings: watch::Sender<BTreeMap<TopicId, Sentence>>,
    /// On the active controller: the changes at each source that its mirrors do not follow.
    pub(super) changes: watch::Sender<BTreeMap<Arc<str>, SourceChanges>>,
    /// This broker's part of each source that is being copied.
    pub summaries: watch::Sender<BTreeMap<Arc<str>, SourceSummary>>,
}

/// The topics of a request.
pub enum TopicSelection {
    Named(BTreeSet<String>),
    Prefix(String),
}

impl TopicSelection {
    pub fn contains(&self, name: &str) -> bool {
        match self {
            TopicSelection::Named(names) => names.contains(name),
            TopicSelection::Prefix(prefix) => name.starts_with(prefix),
        }
    }

    pub fn prefix(&self) -> Option<&str> {
        match self {
            TopicSelection::Named(_) => None,
            TopicSelection::Prefix(prefix) => Some(prefix),
        }
    }
}

impl MirrorAdmin {
    pub fn start(
        mirrors: Arc<Mirrors>,
        groups: Arc<GroupCopier>,
        mut stopping: Stopping,
    ) -> Arc<MirrorAdmin> {
        let admin = Arc::new(MirrorAdmin {
            mirrors,
            groups,
            warnings: Default::default(),
            changes: Default::default(),
            summaries: Default::default(),
        });
        admin.serve_status();
        admin.serve_returns();
        let running = admin.clone();
        spawn_task("mirror monitor", async move {
            tokio::select! {
                () = running.follow_partition_counts() => {}
                () = running.follow_sources() => {}
                () = running.monitor() => {}
                () = stopping.wait_for_stop() => {}
            }
        });
        admin
    }

    pub(super) fn source(&self, name: &str) -> Result<&Arc<Source>> {
        let Mirrors { sources, cluster, .. } = &*self.mirrors;
        sources.get(name).ok_or_else(|| {
            let mut message = missing_section(cluster.broker, name);
            if !sources.is_empty() {
                message += &format!("; it has: {}", Vec::from_iter(sources.keys().cloned()).join(", "));
            }
            not_possible(message)
        })
    }
}

pub(super) fn missing_section(broker: BrokerId, source: &str) -> String {
    let source = String::from_iter(source.escape_debug().take(64));
    format!(
        "broker {broker} has no section [mirror.sources.{source}]: add it to every broker's configuration, and restart them"
    )
}

pub(super) fn not_possible(message: impl std::fmt::Display) -> RequestError {
    RequestError::new(ErrorCode::NotPossible, message)
}

/// Groups the topics that are being copied by the name of their source.
pub(super) fn copying_by_source<'a>(
    topics: impl IntoIterator<Item = &'a Arc<Topic>>,
) -> BTreeMap<Arc<str>, Vec<Arc<Topic>>> {
    let mut sources = BTreeMap::<_, Vec<_>>::new();
    for topic in topics {
        if let Some(mirror) = topic.mirror.as_ref().filter(|mirror| mirror.state == MirrorState::Copying) {
            sources.entry(mirror.source.clone()).or_default().push(topic.clone());
        }
    }
    sources
}

/// Returns the topics that are being copied from each source. A followed source may have none.
pub(super) fn active_sources(image: &Image) -> BTreeMap<Arc<str>, Vec<Arc<Topic>>> {
    let mut sources = copying_by_source(image.mirrored_topics());
    for selection in image.followed_selections() {
        sources.entry(selection.source.clone()).or_default();
    }
    sources
}

pub(super) fn topic_names(topics: &[Arc<Topic>]) -> Vec<String> {
    topics.iter().map(|topic| topic.name.to_string()).collect()
}
