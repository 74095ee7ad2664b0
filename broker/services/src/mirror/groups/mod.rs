//! Copies the offsets of a source's groups. Each broker does that for the groups that it coordinates.
//!
//! A round reads the offsets, waits until the records that the source had by then are here too, and writes the changes. Without the
//! wait, a forced promotion could leave a job's position ahead of its copied output, and that output would never be produced again.
//! A topic with a restore point gets its offsets from the controller instead (`from_points`), which has waited in the same way.

mod changes;
mod from_points;
mod peer;
mod returned;
mod share_settings;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use quire_base::threads;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::group::request::{CopyOffsets, NotCopied};
use quire_engine::group::{Groups, Request, Response};
use quire_host::metadata_log::Metadata;
use quire_node::mirror_source::{OffsetSpec, Source};
use quire_node::shutdown::Stopping;
use quire_peers::coordinator::Coordinators;
use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, ErrorCode, Offset, TopicId, TopicPartition};
use tokio::time::{Instant, sleep, sleep_until};

use super::Mirrors;
use super::admin::copying_by_source;
use changes::{OffsetsByGroup, changed_offsets};
use snapshot::{Purpose, Snapshot};

const ROUND_INTERVAL: Duration = Duration::from_secs(5);
const POINTS_ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// How long offsets wait for records. A first copy can take days, and must not stop the offsets of other topics.
const RECORDS_WAIT_MAX: Duration = Duration::from_secs(30);
const RECORDS_POLL_INTERVAL: Duration = Duration::from_millis(500);
const REQUESTS_AT_ONCE: usize = 64;
/// The most warnings that one broker reports for a source. A promotion logs all of them.
const WARNINGS_MAX: usize = 20;

/// The source's high watermarks, where it has reported them.
type SourceEnds = BTreeMap<TopicPartition, Option<Offset>>;

/// The handle of the tasks that copy group offsets.
pub struct GroupCopier {
    pub(super) mirrors: Arc<Mirrors>,
    coordinators: Coordinators,
    /// By source, while it has mirrors.
    rounds: Mutex<BTreeMap<(String, RoundKind), LastRound>>,
    /// When the offsets that were written last were read. Writers hold the lock, so an older round never follows a newer one.
    written: tokio::sync::Mutex<BTreeMap<TopicId, Instant>>,
}

/// The state of one source's offsets on this broker.
#[derive(Debug, Clone, Default)]
pub struct GroupCopyStatus {
    /// The time since the last complete round read them.
    pub age: Option<Duration>,
    pub error: Option<String>,
    pub warnings: Vec<String>,
}

/// Each kind has its own loop, so that a lost source does not hold up the offsets of the restore points.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RoundKind {
    /// For the topics without a restore point.
    Source,
    /// For the other topics.
    Points,
    ShareSettings,
}

#[derive(Clone, Default)]
struct LastRound {
    complete_at: Option<Instant>,
    error: Option<String>,
    warnings: Vec<String>,
}

impl GroupCopier {
    pub fn start(mirrors: Arc<Mirrors>, coordinators: Coordinators, stopping: &Stopping) -> Arc<GroupCopier> {
        let copier = Arc::new(GroupCopier {
            mirrors,
            coordinators,
            rounds: Mutex::default(),
            written: Default::default(),
        });
        peer::serve(&copier);
        for source in copier.mirrors.sources.values() {
            let copier = copier.clone();
            let source = source.clone();
            let mut stopping = stopping.clone();
            threads::spawn_task("mirror-groups", async move {
                tokio::select! {
                    () = copier.run(&source, RoundKind::Source) => {}
                    () = copier.run(&source, RoundKind::Points) => {}
                    () = copier.run(&source, RoundKind::ShareSettings) => {}
                    () = copier.remove_deleted_groups(&source) => {}
                    () = super::point_task::follow(&copier, &source) => {}
                    () = stopping.wait_for_stop() => {}
                }
            });
        }
        let (running, mut stopping) = (copier.clone(), stopping.clone());
        threads::spawn_task("mirror-promotions", async move {
            tokio::select! {
                () = super::point_task::set_promoted_offsets(&running) => {}
                () = stopping.wait_for_stop() => {}
            }
        });
        copier
    }

    pub fn status(&self, source: &str) -> GroupCopyStatus {
        let rounds = lock(&self.rounds);
        let rounds = || rounds.iter().filter(|((name, _), _)| name == source);
        let of_offsets = rounds().filter(|((_, kind), _)| *kind != RoundKind::ShareSettings);
        GroupCopyStatus {
            age: of_offsets.map(|(_, last)| last.complete_at).min().flatten().map(|at| at.elapsed()),
            error: rounds().find_map(|(_, last)| last.error.clone()),
            warnings: rounds().flat_map(|(_, last)| last.warnings.clone()).collect(),
        }
    }

    async fn run(&self, source: &Source, kind: RoundKind) {
        let key = (source.name().to_owned(), kind);
        let mut images = self.mirrors.cluster.metadata.changes();
        let mut missing = SourceEnds::new();
        loop {
            let mut topics = self.copying_topics(source);
            topics.retain(|topic| {
                kind == RoundKind::ShareSettings || has_point(topic) == (kind == RoundKind::Points)
            });
            if topics.is_empty() {
                lock(&self.rounds).remove(&key);
                match images.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            }
            lock(&self.rounds).entry(key.clone()).or_default();
            let next = Instant::now()
                + if kind == RoundKind::Points { POINTS_ROUND_INTERVAL } else { ROUND_INTERVAL };
            let result = match kind {
                RoundKind::Source => {
                    self.copy_once(source, topics, &mut missing).await.map(Snapshot::into_round)
                }
                RoundKind::Points => {
                    self.copy_from_points(source, topics).await.map_err(|error| error.to_string())
                }
                RoundKind::ShareSettings => {
                    let warnings = self.copy_share_settings(source, &topics).await;
                    warnings.map(|warnings| LastRound { warnings, ..LastRound::default() })
                }
            };
            self.record_round(&key, result);
            sleep_until(next).await;
        }
    }

    fn record_round(&self, key: &(String, RoundKind), result: Result<LastRound, String>) {
        let mut rounds = lock(&self.rounds);
        let last = rounds.entry(key.clone()).or_default();
        let error = result.map_or_else(Some, |round| {
            last.complete_at = round.complete_at.filter(|_| round.error.is_none()).or(last.complete_at);
            last.warnings = shortened(round.warnings);
            round.error
        });
        if let (Some(error), None) = (&error, &last.error) {
            tracing::info!(source = key.0, %error, "not all group offsets were copied; retrying");
        }
        last.error = error;
    }

    /// `missing` holds the records that the copy lacked when offsets were last written.
    async fn copy_once(
        &self,
        source: &Source,
        topics: Vec<Arc<Topic>>,
        missing: &mut SourceEnds,
    ) -> Result<Snapshot, String> {
        let mut snapshot = self.read(source, topics, Purpose::Follow).await?;
        if changed_offsets(&snapshot.groups, &self.copied_offsets().await, |_| Some(Offset::MAX)).is_empty() {
            missing.retain(|id, _| snapshot.topics.contains_key(&id.topic));
            self.remove_reached(source, &snapshot, missing).await;
        } else {
            self.copy_settings_of_new_groups(source, &mut snapshot).await;
            *missing = self.wait_for_records(source, &snapshot).await?;
            self.write(&mut snapshot).await;
        }
        if !missing.is_empty() {
            let topics = snapshot.name_topics(&missing.keys().map(|id| id.topic).collect_set());
            snapshot
                .warnings
                .insert(0, format!("group offsets may be ahead of the records copied to {topics}"));
        }
        Ok(snapshot)
    }

    /// Waits until the copy has reached the source's present ends. Returns those of halted and late partitions. Fails if the source was
    /// lost meanwhile, so that the older offsets stay.
    async fn wait_for_records(&self, source: &Source, snapshot: &Snapshot) -> Result<SourceEnds, String> {
        let deadline = Instant::now() + RECORDS_WAIT_MAX;
        let mut ends = SourceEnds::new();
        for topic in snapshot.topics.values() {
            ends.extend(
                topic
                    .partitions
                    .iter()
                    .map(|it| (TopicPartition { topic: topic.id, partition: it.index }, None)),
            );
        }
        while Instant::now() < deadline {
            self.remove_reached(source, snapshot, &mut ends).await;
            let image = self.mirrors.cluster.metadata.image();
            let is_running = |id: &TopicPartition| {
                let mirror = image.topic(id.topic).and_then(|topic| topic.active_mirror());
                mirror.is_some_and(|it| it.partition(id.partition).halt.is_none())
            };
            if !ends.keys().any(is_running) {
                return Ok(ends);
            }
            sleep(RECORDS_POLL_INTERVAL).await;
        }
        source.metadata(Some(&[])).await.map(|_| ends).map_err(|error| error.to_string())
    }

    /// Asks the source for the unknown ends, and removes the partitions that have reached theirs or are no longer copied.
    async fn remove_reached(&self, source: &Source, snapshot: &Snapshot, ends: &mut SourceEnds) {
        let name = |id: &TopicPartition| &*snapshot.topics[&id.topic].name;
        let unknown = ends.iter().filter(|(id, end)| end.is_none() && snapshot.partitions.contains(id));
        let unknown = Vec::from_iter(unknown.map(|(id, _)| name(id).to_owned()).collect_set());
        if !unknown.is_empty()
            && let Ok(metadata) = source.metadata(Some(&unknown)).await
        {
            let found = source.offsets(&metadata, &unknown, OffsetSpec::Latest).await;
            for (id, end) in &mut *ends {
                *end = end.or_else(|| found.get(name(id))?.get(id.partition.0 as usize)?.clone().ok());
            }
        }
        let copies = self.copy_ends(ends.keys().copied().collect()).await;
        let image = self.mirrors.cluster.metadata.image();
        ends.retain(|id, end| {
            image.topic(id.topic).is_some_and(|it| it.mirror_state() == MirrorState::Copying)
                && end.zip(copies.get(id)).is_none_or(|(end, copy)| copy.copied_to < end.0)
        });
    }

    /// Writes the offsets that have changed, and adds the failures to the snapshot.
    async fn write(&self, snapshot: &mut Snapshot) {
        let used = snapshot.groups.values().flat_map(BTreeMap::keys).copied().collect_set();
        let ends = self.copy_ends(used.iter().copied().collect()).await;
        if let Some(id) = used.iter().find(|id| !ends.contains_key(id)) {
            let topic = &snapshot.topics[&id.topic].name;
            let index = id.partition;
            snapshot.error.get_or_insert(format!(
                "partition {index} of \"{topic}\" has no leader that follows the source"
            ));
        }
        let mut written = self.written.lock().await;
        let image = self.mirrors.cluster.metadata.image();
        // Another coordinator may have stored newer offsets in between.
        if snapshot.led != self.led_partitions(&image) {
            snapshot.error = Some("a group coordinator has moved".to_owned());
            return;
        }
        written.retain(|topic, _| {
            image.topic(*topic).is_some_and(|it| it.mirror_state() == MirrorState::Copying)
        });
        for topic in snapshot.topics.keys() {
            let newest = written.entry(*topic).or_insert(snapshot.read_at);
            *newest = snapshot.read_at.max(*newest);
            if *newest > snapshot.read_at && snapshot.purpose == Purpose::Promote {
                snapshot.error.get_or_insert("another round of group offsets came in between".to_owned());
            }
        }
        let stored = match snapshot.purpose {
            Purpose::Follow => self.copied_offsets().await,
            // The coordinators' memory may hold uncommitted offsets, so a promotion sends all.
            Purpose::Promote | Purpose::GoBack => OffsetsByGroup::new(),
        };
        let limit = |id: TopicPartition| {
            let end = ends.get(&id).filter(|_| written[&id.topic] == snapshot.read_at)?;
            // The topic has got a restore point during the round, and these offsets may be ahead of it.
            if snapshot.purpose == Purpose::Follow && has_point(image.topic(id.topic)?) {
                return None;
            }
            // A planned promotion extends the log over a gap at the source's end.
            Some(Offset(if snapshot.purpose == Purpose::Promote {
                end.copied_to.max(end.high_watermark)
            } else {
                end.high_watermark
            }))
        };
        let requests = changed_offsets(&snapshot.groups, &stored, limit);
        self.send(requests, snapshot).await;
    }

    async fn send(&self, requests: Vec<CopyOffsets>, snapshot: &mut Snapshot) {
        let is_for_promotion = snapshot.purpose == Purpose::GoBack;
        let requests = Vec::from_iter(requests.into_iter().map(|request| CopyOffsets {
            is_share: snapshot.share_groups.contains(&request.group),
            is_for_promotion,
            ..request
        }));
        let send = |request: CopyOffsets| async move {
            let group = request.group.clone();
            (self.coordinators.send("", &group, Request::CopyOffsets(request)).await, group)
        };
        let mut responses = stream::iter(requests).map(send).buffer_unordered(REQUESTS_AT_ONCE);
        let mut refusals = BTreeMap::<_, BTreeSet<TopicId>>::new();
        while let Some((response, group)) = responses.next().await {
            match response {
                Ok(Response::OffsetsCopied { refused }) => {
                    if is_for_promotion && refused.iter().any(|(_, why)| *why == NotCopied::NotCopying) {
                        snapshot.error =
                            Some("a coordinator's metadata do not have the promotion yet".to_owned());
                    }
                    // Its members would continue at an older offset, and repeat their output.
                    if is_for_promotion && refused.iter().any(|(_, why)| *why == NotCopied::ConsumedHere) {
                        snapshot.error =
                            Some(format!("group {group:?} has members or an open transaction here"));
                    }
                    for (id, why) in refused.into_iter().filter(|(_, why)| *why != NotCopied::NotCopying) {
                        refusals.entry((group.clone(), why.to_string())).or_default().insert(id.topic);
                    }
                }
                Ok(other) => unreachable!("a coordinator responded to CopyOffsets with {other:?}"),
                // A group of the other type has the name here. No retry changes that, so it must not prevent a promotion.
                Err(error) if error.code == ErrorCode::NotPossible => {
                    snapshot.warnings.push(format!("group {group:?} is not copied: {}", error.message));
                }
                Err(error) => {
                    snapshot.error =
                        Some(format!("the offsets of group {group:?} cannot be stored: {}", error.message))
                }
            }
        }
        for ((group, why), topics) in refusals {
            let topics = snapshot.name_topics(&topics);
            snapshot
                .warnings
                .push(format!("group {group:?} does not get the source's offsets for {topics}: {why}"));
        }
    }

    fn copying_topics(&self, source: &Source) -> Vec<Arc<Topic>> {
        let image = self.mirrors.cluster.metadata.image();
        copying_by_source(image.mirrored_topics()).remove(source.name()).unwrap_or_default()
    }

    async fn copied_offsets(&self) -> OffsetsByGroup {
        let read = |groups: &Groups| [groups.copied_offsets(), groups.copied_share_starts()].concat();
        self.coordinators.inspect_all(read).await.into_iter().collect_map()
    }
}

fn has_point(topic: &Topic) -> bool {
    topic.mirror.as_ref().is_some_and(|mirror| mirror.copied_point().is_some())
}

fn shortened(mut warnings: Vec<String>) -> Vec<String> {
    if warnings.len() > WARNINGS_MAX {
        let more = warnings.drain(WARNINGS_MAX - 1..).count();
        warnings.push(format!(
            "{more} more groups do not get the source's offsets; a promotion names them in the brokers' logs"
        ));
    }
    warnings
}
