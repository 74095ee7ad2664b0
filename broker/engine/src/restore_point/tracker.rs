//! Decides which of a source's restore points the standby's controller stores, and which offsets the groups may get.
//!
//! ```text
//!   add ──► every partition of a set has been copied to the point ──► plan ──► on_stored ──► all other sets too ──► offsets
//! ```
//! Topics that share transactions form a set, which advances as a whole. Offsets that are committed outside transactions wait for the
//! other sets too, because such a job may write to any topic, and would skip its output if its offsets were ahead.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::cut::{Cut, PartitionCut, SourcePoint};
use quire_protocol::{CollectBTree, Offset, Timestamp, TopicId, TopicPartition};

use super::{TopicLinks, TopicSet};
use crate::Time;
use crate::controller::Image;
use crate::controller::image::Topic;
use crate::controller::image::mirrors::{MirrorPoint, MirrorState, PointEnd, TopicMirror};
use crate::controller::mirrors::MirrorRequest;
use crate::group::request::SourceOffset;
use crate::mutant::{self, Mutant};

/// How long offsets wait for records outside their own set. A first copy can take days, and must not stop the offsets of other topics.
const RECORDS_WAIT_MAX: Duration = Duration::from_secs(30);
/// An unchanged point is stored again after this time, so that the next controller can estimate its age.
const REFRESH_INTERVAL_MS: i64 = 30_000;
/// The points that wait for their records, and their partitions and offsets together.
const POINTS_MIN: usize = 8;
const POINTS_MAX: usize = 48;
const ENTRIES_MAX: usize = 1_000_000;

/// The restore points of one source, during one term of the active controller. They are numbered from 1.
#[derive(Debug)]
pub struct PointTracker {
    source: Arc<str>,
    last_number: u64,
    /// Oldest first.
    points: VecDeque<ReceivedPoint>,
    topics: BTreeMap<TopicId, TopicState>,
    links: TopicLinks,
    offsets: Cut,
    /// The topics whose records the newest offsets did not wait for.
    late: TopicSet,
    /// The source's ids of the topics that are mirrors there too.
    source_mirrors: TopicSet,
}

/// A leader's report about its copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopiedEnd {
    /// The end of the committed copy.
    pub end: Offset,
    /// The source has no records between `end` and this offset.
    pub gap_end: Offset,
    /// See [`crate::mirror::CopyProgress::unbroken_since`]. It is on the controller's clock, and may be too late.
    pub unbroken_since: Time,
}

/// The next restore point of one set of topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedPoints {
    number: u64,
    asked_at: Time,
    topics: TopicSet,
    is_complete: bool,
    /// The topics' points; empty if the stored ones say the same.
    pub changed: Vec<(TopicId, Option<Arc<MirrorPoint>>)>,
}

/// The age of a topic's restore point.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PointStatus {
    /// When the newest point that this controller has found wholly copied was requested.
    pub asked_at: Option<Time>,
    /// Why the newest point is not stored.
    pub delay: Option<Arc<str>>,
}

#[derive(Debug, Default)]
struct TopicState {
    /// The serial of the stored point.
    serial: u64,
    /// The numbers of the last point that was stored, that was wholly copied, and whose offsets the groups may get.
    reached: u64,
    completed: u64,
    released: u64,
    is_halted: bool,
    /// Whether the topic has halted and has no transactions. Only a gap in the source's links can put it into a set, which it would stop.
    is_alone: bool,
    status: PointStatus,
}

/// Why the standby cannot go back to a point. An unnamed field is a partition's name.
#[derive(Debug, thiserror::Error)]
enum NotCopied {
    #[error("the source's restore point lacks \"{topic}\": {why}")]
    TopicMissing { topic: String, why: String },
    #[error("{0} has become shorter at the source")]
    Shortened(String),
    #[error("{0} is not being copied")]
    NoCopier(String),
    #[error("{partition} is copied up to offset {copied} of {end}")]
    Behind { partition: String, copied: Offset, end: Offset },
    #[error("the source may have removed records of {0} before they were copied")]
    RecordsRemoved(String),
}

#[derive(Debug)]
struct ReceivedPoint {
    number: u64,
    asked_at: Time,
    cut: Cut,
    missing: BTreeMap<TopicId, String>,
    /// The topics and the groups that take part in transactions.
    transactional: TopicSet,
    transactional_groups: BTreeSet<Arc<str>>,
}

/// Whether a mirror asks its source for restore points. A mirror that was stored without tracking asks only after its next start.
pub fn follows_points(mirror: &TopicMirror) -> bool {
    mirror.state == MirrorState::Copying && mirror.tracking.is_some() && mirror.topic_id.is_some()
}

impl PointTracker {
    /// Continues from the stored points.
    pub fn new(source: Arc<str>, image: &Image) -> PointTracker {
        let mut sets = BTreeMap::<_, TopicSet>::new();
        let mut newest = None;
        for (topic, point) in stored_points(image, &source).filter(|(_, point)| point.time.is_some()) {
            sets.entry(point.set).or_default().insert(topic.id);
            newest = newest.max(point.time);
        }
        let stored = newest.map(|time| Cut { time, links: sets.into_values().collect(), ..Cut::default() });
        PointTracker {
            source,
            last_number: 0,
            points: VecDeque::new(),
            topics: BTreeMap::new(),
            links: stored.as_ref().map(TopicLinks::of).unwrap_or_default(),
            offsets: Cut::default(),
            late: TopicSet::new(),
            source_mirrors: TopicSet::new(),
        }
    }

    /// Returns the request that makes the replicas of new mirrors stop at their restore points. It must be stored before their first point
    /// is requested, because compaction could pass that point while it is being copied.
    ///
    /// It also removes the points of topics that get no further ones, because those would hold back their sets.
    pub fn announce(&self, image: &Image) -> Option<MirrorRequest> {
        let changes = Vec::from_iter(image.mirrored_topics().filter_map(|topic| {
            let mirror = topic.mirror.as_ref().filter(|it| it.source == self.source && follows_points(it))?;
            let is_gone = mirror.halts().any(|(_, it)| it.kind.is_deletion());
            let is_served = !is_gone && !self.source_mirrors.contains(&mirror.topic_id?);
            let first = || Arc::new(MirrorPoint { set: topic.id, ..MirrorPoint::default() });
            (is_served != mirror.point.is_some()).then(|| (topic.id, is_served.then(first)))
        }));
        (!changes.is_empty()).then_some(MirrorRequest::StorePoints(changes))
    }

    /// Returns the request that removes all points, for a source that no longer serves any.
    pub fn withdraw(&self, image: &Image) -> Option<MirrorRequest> {
        let all = Vec::from_iter(stored_points(image, &self.source).map(|(topic, _)| (topic.id, None)));
        (!all.is_empty()).then_some(MirrorRequest::StorePoints(all))
    }

    /// Adds a point that was requested at these times, when the metadata were `before`.
    pub fn add(
        &mut self,
        [before, image]: [&Image; 2],
        (asked_at, time): (Time, Timestamp),
        point: &SourcePoint,
    ) {
        self.follow_topics(image);
        let local = stored_points(before, &self.source);
        let local = local.filter_map(|(it, _)| Some((it.mirror.as_ref()?.topic_id?, it.id))).collect_map();
        self.source_mirrors.clone_from(&point.mirrors);
        let SourcePoint { mut notes, missing, .. } = point.select(|id| local.get(&id).copied());
        notes.cut.time = time;
        self.last_number += 1;
        self.links.add(self.last_number, &notes, self.topics.keys().copied().collect_set());
        let links = || notes.links.iter().flat_map(|report| &report.committed);
        notes.transactional.extend(links().flat_map(|link| &link.topics));
        let transactional_groups = links().flat_map(|link| &link.groups).cloned().collect_set();
        self.points.push_back(ReceivedPoint {
            number: self.last_number,
            asked_at,
            cut: notes.cut,
            missing,
            transactional: notes.transactional,
            transactional_groups,
        });
        self.thin_points(asked_at);
    }

    /// Returns the partitions whose ends [`PointTracker::plan`] needs.
    pub fn awaited(&self, image: &Image) -> Vec<TopicPartition> {
        let awaited = self
            .sets()
            .into_iter()
            .filter(|set| set.iter().any(|id| self.topics[id].reached < self.last_number));
        awaited.flatten().filter_map(|id| image.topic(id)).flat_map(|topic| topic.partition_ids()).collect()
    }

    /// Returns the newest point of each set that has been copied. [`PointTracker::on_stored`] follows for those that are stored.
    pub fn plan(
        &mut self,
        image: &Image,
        now: Time,
        copies: &BTreeMap<TopicPartition, CopiedEnd>,
    ) -> Vec<PlannedPoints> {
        self.follow_topics(image);
        let mut planned = Vec::new();
        for set in self.sets() {
            let topics = Vec::from_iter(set.iter().filter_map(|id| image.topic(*id)).map(|topic| &**topic));
            let is_halted = topics.iter().flat_map(|it| &it.mirror).any(|it| it.halts().next().is_some());
            let reached = || set.iter().map(|id| self.topics[id].reached);
            let first = reached().max().max(reached().min().map(|it| it + 1)).unwrap_or_default();
            let mut delay = None;
            let mut has_transactions = false;
            for point in self.points.iter().rev().take_while(|point| point.number >= first) {
                let checked = topics.iter().try_for_each(|topic| point.check_copied(image, topic, copies));
                // Without transactions nothing can tear, so a topic that is far behind gets offsets up to its copy.
                // A later transaction counts too: a promotion drops it, and the source may have removed the values that it replaced.
                has_transactions |= topics.iter().any(|topic| point.transactional.contains(&topic.id));
                let is_plain = topics.len() == 1 && !has_transactions;
                let has_waited = is_halted || now.since(point.asked_at) >= RECORDS_WAIT_MAX;
                if checked.is_ok() || (is_plain && has_waited && point.has_topic(topics[0].id)) {
                    planned.push(point.plan(&topics, copies, checked.is_ok()));
                    break;
                }
                delay = delay.or(checked.err());
            }
            let delay = delay.map(|cause| Arc::from(cause.to_string()));
            for id in &set {
                let state = self.topics.get_mut(id).expect("the sets have only these topics");
                (state.is_halted, state.status.delay) = (is_halted, delay.clone());
            }
        }
        planned
    }

    /// Notes that the metadata have these points.
    pub fn on_stored(&mut self, stored: &PlannedPoints) {
        for id in &stored.topics {
            let Some(state) = self.topics.get_mut(id) else { continue };
            state.serial += u64::from(!stored.changed.is_empty());
            state.reached = stored.number;
            if stored.is_complete {
                (state.completed, state.status.asked_at) = (stored.number, Some(stored.asked_at));
            }
        }
    }

    /// Notes why these points were refused.
    pub fn on_refused(&mut self, refused: &PlannedPoints, why: &str) {
        for (_, state) in self.topics.iter_mut().filter(|(id, _)| refused.topics.contains(id)) {
            state.status.delay = Some(why.into());
        }
    }

    /// Releases the offsets that need not wait any longer, and drops what no topic needs.
    pub fn release_offsets(&mut self, now: Time) {
        self.links.forget_passed(|topic| Some(self.topics.get(&topic).filter(|it| !it.is_alone)?.reached));
        for point in self.points.iter().rev() {
            // A topic that the point lacks is late too: a job's output there must not fall behind its offsets.
            let late = self.topics.iter().filter(|(id, it)| {
                it.completed < point.number && (point.has_topic(**id) || point.missing.contains_key(*id))
            });
            let is_awaited = late.clone().any(|(_, state)| !state.is_halted);
            if is_awaited && now.since(point.asked_at) < RECORDS_WAIT_MAX {
                continue;
            }
            let late = late.map(|(id, _)| *id).collect_set();
            let due = self.topics.iter_mut().filter(|(id, it)| {
                (it.released + 1..=it.reached).contains(&point.number) && point.has_topic(**id)
            });
            let due = due
                .map(|(id, state)| {
                    state.released = point.number;
                    *id
                })
                .collect_set();
            if !due.is_empty() {
                let mut cut = point.cut.clone();
                cut.retain(|id, _| due.contains(&id.topic));
                self.offsets.merge(cut);
                self.late = late;
            }
        }
        let newest = self.last_number;
        // The newest point also says why it lacks a topic.
        self.points.retain(|point| {
            point.number == newest
                || self.topics.iter().any(|(id, it)| it.released < point.number && point.has_topic(*id))
        });
    }

    /// Returns the offsets that the groups may get, and the topics whose records they did not wait for.
    pub fn offsets(&self) -> (&Cut, &BTreeSet<TopicId>) {
        (&self.offsets, &self.late)
    }

    /// Returns the age of a topic's point.
    pub fn status(&self, topic: TopicId) -> Option<&PointStatus> {
        self.topics.get(&topic).map(|state| &state.status)
    }

    fn sets(&self) -> Vec<TopicSet> {
        let (alone, linked): (Vec<_>, Vec<_>) = self.topics.keys().partition(|id| self.topics[id].is_alone);
        let mut sets = self.links.sets(linked.into_iter());
        sets.extend(alone.into_iter().map(|id| [id].collect_set()));
        sets
    }

    /// Starts again if another controller has stored a point, because the pending ones may be older.
    fn follow_topics(&mut self, image: &Image) {
        let stored = stored_points(image, &self.source).map(|(topic, point)| (topic.id, point.serial));
        let stored = stored.collect_map();
        if self.topics.iter().any(|(id, state)| stored.get(id).is_some_and(|serial| *serial != state.serial))
        {
            *self = PointTracker::new(self.source.clone(), image);
        }
        let count = self.topics.len();
        self.topics.retain(|id, _| stored.contains_key(id));
        if self.topics.len() < count {
            self.offsets.retain(|id, _| stored.contains_key(&id.topic));
        }
        for (id, serial) in stored {
            let has_halted = image
                .topic(id)
                .and_then(|it| it.mirror.as_ref())
                .is_some_and(|it| it.halts().next().is_some());
            let is_plain =
                self.points.back().is_some_and(|it| it.has_topic(id) && !it.transactional.contains(&id));
            let state =
                self.topics.entry(id).or_insert_with(|| TopicState { serial, ..TopicState::default() });
            state.is_alone = has_halted && is_plain;
        }
    }

    /// Keeps the oldest and the newest point, and between them gaps that grow with the age, so that each lag finds a close point.
    fn thin_points(&mut self, now: Time) {
        let cut = &self.points.back().expect("a point was just added").cut;
        let entries =
            cut.partitions.len() + cut.groups.values().map(|group| group.offsets.len()).sum::<usize>();
        while self.points.len() > (ENTRIES_MAX / entries.max(1)).clamp(POINTS_MIN, POINTS_MAX) {
            let relative_gap = |at: &usize| {
                let (older, newer) = (self.points[at - 1].asked_at, self.points[at + 1].asked_at);
                newer.since(older).as_millis() * 1024 / now.since(older).as_millis().max(1)
            };
            self.points.remove((1..self.points.len() - 1).min_by_key(relative_gap).unwrap_or(1));
        }
    }
}

impl ReceivedPoint {
    fn has_topic(&self, topic: TopicId) -> bool {
        self.cut.partitions.contains_key(&TopicPartition { topic, partition: Default::default() })
    }

    /// Says why the standby cannot go back to this point of the topic.
    fn check_copied(
        &self,
        image: &Image,
        topic: &Topic,
        copies: &BTreeMap<TopicPartition, CopiedEnd>,
    ) -> Result<(), NotCopied> {
        if !self.has_topic(topic.id) {
            let why = self.missing.get(&topic.id).map_or("it is new here", String::as_str);
            return Err(NotCopied::TopicMissing { topic: topic.name.to_string(), why: why.to_owned() });
        }
        let stored = topic.mirror.as_ref().and_then(|mirror| mirror.copied_point());
        for (id, partition) in self.partitions_of(topic.id) {
            let stored_end = stored.map_or(Offset::ZERO, |stored| stored.partition(id.partition).end);
            let name = || image.partition_name(*id);
            if partition.end < stored_end {
                return Err(NotCopied::Shortened(name()));
            }
            match copies.get(id) {
                _ if partition.end == stored_end || mutant::is_on(Mutant::PointWhollyCopied) => {}
                None => return Err(NotCopied::NoCopier(name())),
                Some(copy) if copy.end.max(copy.gap_end) < partition.end => {
                    return Err(NotCopied::Behind {
                        partition: name(),
                        copied: copy.end,
                        end: partition.end,
                    });
                }
                Some(copy)
                    if copy.unbroken_since > self.asked_at && !mutant::is_on(Mutant::PointAfterRemovals) =>
                {
                    return Err(NotCopied::RecordsRemoved(name()));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn plan(
        &self,
        topics: &[&Topic],
        copies: &BTreeMap<TopicPartition, CopiedEnd>,
        is_complete: bool,
    ) -> PlannedPoints {
        let mut is_changed = false;
        let mut changed = Vec::from_iter(topics.iter().filter_map(|topic| {
            let stored = topic.mirror.as_ref()?.point.as_ref()?;
            let ends = self.partitions_of(topic.id).map(|(id, partition)| {
                let copied = copies
                    .get(id)
                    .map_or(Offset::ZERO, |copy| copy.end)
                    .max(stored.partition(id.partition).end);
                let end = partition.end.min(copied);
                PointEnd { end, stable_end: partition.stable_end().min(end) }
            });
            let mut point = MirrorPoint {
                set: topics[0].id,
                has_transactions: topics.len() > 1 || self.transactional.contains(&topic.id),
                ends: ends.collect(),
                groups: BTreeMap::new(),
                ..**stored
            };
            self.add_groups(topic.id, &mut point);
            let is_old =
                stored.time.is_none_or(|time| self.cut.time.0.saturating_sub(time.0) >= REFRESH_INTERVAL_MS);
            is_changed |= is_old || point != **stored;
            (point.serial, point.time) = (stored.serial + 1, Some(self.cut.time));
            Some((topic.id, Some(Arc::new(point))))
        }));
        changed.retain(|_| is_changed);
        let topics = topics.iter().map(|topic| topic.id).collect_set();
        PlannedPoints { number: self.number, asked_at: self.asked_at, topics, is_complete, changed }
    }

    fn add_groups(&self, topic: TopicId, point: &mut MirrorPoint) {
        for (name, group) in
            self.transactional_groups.iter().filter_map(|it| self.cut.groups.get_key_value(it))
        {
            let offsets =
                group.offsets.range(TopicPartition::all_of(topic)).filter(|(_, it)| it.negative.is_none());
            let offsets = offsets
                .map(|(id, it)| {
                    let offset = it.offset.min(point.partition(id.partition).end);
                    (id.partition, SourceOffset { offset, metadata: it.metadata.clone() })
                })
                .collect_map();
            if !offsets.is_empty() {
                point.groups.insert(name.clone(), offsets);
            }
        }
    }

    fn partitions_of(&self, topic: TopicId) -> impl Iterator<Item = (&TopicPartition, &PartitionCut)> {
        self.cut.partitions.range(TopicPartition::all_of(topic))
    }
}

/// Returns the topics that follow this source's restore points.
fn stored_points<'a>(
    image: &'a Image,
    source: &'a str,
) -> impl Iterator<Item = (&'a Topic, &'a MirrorPoint)> {
    image.mirrored_topics().filter_map(move |topic| {
        let mirror =
            topic.mirror.as_ref().filter(|it| *it.source == *source && it.state == MirrorState::Copying)?;
        Some((&**topic, &**mirror.point.as_ref()?))
    })
}
