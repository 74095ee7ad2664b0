//! Decides of which topics the active controller takes points for the archive, and when their points count.
//!
//! ```text
//!   plan ──► the steps of the point ──► finish ──► the uploads ──► take_uploaded
//! ```
//! Topics that share transactions form a set, which advances as a whole or not at all. A set that stalls holds back no other. Sets with
//! the same interval get their points at the same moment, so that a cluster with one interval and no stalled topic has one time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::cut::{Cut, CutNotes, GroupCut};
use quire_protocol::{CollectBTree, Timestamp, TopicId};

use super::mirrored::apply_mirror_points;
use super::pending::{PendingPoint, is_copying, is_overtaken, uploading_leaders};
use super::{PointError, PointPlan, TopicLinks, TopicSet};
use crate::Time;
use crate::controller::Image;

/// An uploaded set waits at most this long, or its interval, for the other sets of its point.
const PATIENCE_MAX: Duration = Duration::from_secs(10);
/// After so many points in a row that a trim has overtaken, the next one counts, because a restore would otherwise lose ever more.
const OVERTAKEN_MAX: u32 = 3;

/// The points of one term of the active controller. They are numbered from 1.
#[derive(Debug)]
pub struct PointSchedule {
    interval_min: Duration,
    /// The pause after a failure doubles, because each attempt may delay commits.
    backoff: ExponentialBackoff,
    last_number: u64,
    /// The time of the last point, by the wall clock.
    last_time: Option<Timestamp>,
    /// When the sets with each interval were last due.
    ticks: BTreeMap<Duration, Time>,
    topics: BTreeMap<TopicId, TopicState>,
    links: TopicLinks,
    pending: Vec<PendingSet>,
}

#[derive(Debug, Default)]
struct TopicState {
    /// The topic is due until it has reached a point with this number.
    wanted: u64,
    reached: u64,
    is_pending: bool,
    overtaken: u32,
    /// The time of the next attempt, and the pause before it.
    retry: Option<(Time, Duration)>,
    /// Since when the topic is late, and why.
    delay: Option<(Time, Arc<str>)>,
}

#[derive(Debug)]
struct PendingSet {
    number: u64,
    topics: TopicSet,
    cut: PendingPoint,
    /// The image from before the point began.
    before: Arc<Image>,
    waits_for_others_until: Time,
    is_uploaded: bool,
}

impl PointSchedule {
    /// Continues from the point in the bucket. `interval_min` is the floor under the topics' intervals.
    pub fn new(stored: Option<&Cut>, interval_min: Duration, backoff: ExponentialBackoff) -> PointSchedule {
        PointSchedule {
            interval_min,
            backoff,
            last_number: 0,
            last_time: None,
            ticks: BTreeMap::new(),
            topics: BTreeMap::new(),
            links: stored.map(TopicLinks::of).unwrap_or_default(),
            pending: Vec::new(),
        }
    }

    /// Makes every topic due now. Returns the number for [`PointSchedule::has_reached`].
    pub fn request_all(&mut self, image: &Image) -> u64 {
        self.follow_topics(image);
        for state in self.topics.values_mut() {
            (state.wanted, state.retry) = (self.last_number + 1, None);
        }
        self.last_number + 1
    }

    /// Whether every topic has been uploaded to the point with this number, or a later one.
    pub fn has_reached(&self, number: u64) -> bool {
        self.topics.values().all(|state| state.reached >= number.min(state.wanted))
    }

    /// Whether the last point still waits for uploads.
    pub fn is_uploading(&self) -> bool {
        self.pending.iter().any(|set| set.number == self.last_number)
    }

    /// Whether any point waits for uploads.
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns since when the latest topic is late, and why.
    pub fn longest_delay(&self) -> Option<(Time, &str)> {
        let delays = self.topics.values().filter_map(|state| state.delay.as_ref());
        delays.map(|(since, why)| (*since, &**why)).min_by_key(|(since, _)| *since)
    }

    /// Returns when a set is due next, or a failed point is repeated.
    pub fn deadline(&self, now: Time) -> Option<Time> {
        let ticks = self.ticks.iter().map(|(interval, at)| *at + *interval);
        let retries = self.topics.values().filter_map(|state| Some(state.retry?.0));
        ticks.chain(retries).filter(|at| *at > now).min()
    }

    /// Returns the plan of a point of the due sets, if there are any. [`PointSchedule::finish`] or [`PointSchedule::give_up`] must follow.
    pub fn plan(&mut self, image: &Image, now: Time) -> Option<PointPlan> {
        self.follow_topics(image);
        let sets = self.sets();
        self.mark_due(image, &sets, now);
        let mut due = TopicSet::new();
        for set in sets.into_iter().filter(|set| self.is_due(set, now)).collect::<Vec<_>>() {
            match uploading_leaders(image, &set) {
                Ok(_) => due.extend(set),
                Err(error) => self.note_delay(&set, now, &error.to_string()),
            }
        }
        if due.is_empty() {
            return None;
        }
        let plan =
            uploading_leaders(image, &due).and_then(|leaders| PointPlan::new(image, due.clone(), leaders));
        let plan = plan.map_err(|error| self.note_delay(&due, now, &error.to_string()));
        self.last_number += u64::from(plan.is_ok());
        plan.ok()
    }

    /// Notes that a step of the point has failed.
    pub fn give_up(&mut self, plan: &PointPlan, now: Time, why: &str) {
        self.postpone(&plan.topics, now, why);
    }

    /// Takes the brokers' notes of a point that began at `time`. `before` is the image of the plan, and `image` must have every change from
    /// before the release.
    pub fn finish(
        &mut self,
        plan: &PointPlan,
        [before, image]: [&Arc<Image>; 2],
        (now, time): (Time, Timestamp),
        notes: Vec<CutNotes>,
    ) {
        let mut all = match plan.join_notes(image, time, notes) {
            Ok(all) => all,
            Err(error) => return self.give_up(plan, now, &error.to_string()),
        };
        apply_mirror_points(before, &mut all);
        self.follow_topics(image);
        self.last_time = Some(time);
        self.links.add(self.last_number, &all, self.topics.keys().copied().collect_set());
        let mut sets = self.sets();
        // A new link may add topics that were not noted. That set is still due, and the next plan has all of it.
        sets.retain(|set| !set.is_empty() && set.is_subset(&plan.topics));
        let check = plan.topic_check(image, &all);
        for (topics, cut) in sets.iter().zip(split(all.cut, &sets)) {
            let mut uploading =
                topics.iter().filter_map(|id| image.topic(*id)).filter(|it| is_copying(image, it));
            match uploading
                .try_for_each(|topic| check(topic))
                .and_then(|()| PendingPoint::new(image, topics, cut))
            {
                Ok(cut) => {
                    self.update(topics, |state| state.is_pending = true);
                    self.pending.push(PendingSet {
                        number: self.last_number,
                        topics: topics.clone(),
                        cut,
                        before: Arc::clone(before),
                        waits_for_others_until: now + self.interval(image, topics).min(PATIENCE_MAX),
                        is_uploaded: false,
                    });
                }
                Err(error) => self.postpone(topics, now, &error.to_string()),
            }
        }
    }

    /// Returns the sets whose heads have reached their points, with all current links.
    pub fn take_uploaded(&mut self, image: &Image, now: Time) -> Option<Cut> {
        for mut set in std::mem::take(&mut self.pending) {
            match self.check_uploads(&mut set, image) {
                Ok(awaited) => {
                    awaited.iter().for_each(|why| self.note_delay(&set.topics, now, why));
                    self.pending.push(PendingSet { is_uploaded: awaited.is_none(), ..set });
                }
                Err(error) => self.postpone(&set.topics, now, &error.to_string()),
            }
        }
        let unfinished = Vec::from_iter(self.pending.iter().filter(|it| !it.is_uploaded).map(|it| it.number));
        let is_ready = |set: &mut PendingSet| {
            set.is_uploaded && (now >= set.waits_for_others_until || !unfinished.contains(&set.number))
        };
        let mut by_number = BTreeMap::<u64, Cut>::new();
        for PendingSet { number, topics, cut: PendingPoint { cut, .. }, .. } in
            Vec::from_iter(self.pending.extract_if(.., is_ready))
        {
            self.update(&topics, |state| {
                *state = TopicState { wanted: state.wanted, reached: number, ..TopicState::default() };
            });
            let joined = by_number.entry(number).or_insert_with(|| Cut { time: cut.time, ..Cut::default() });
            joined.partitions.extend(cut.partitions);
            for (name, group) in cut.groups {
                let known = joined.groups.entry(name).or_insert_with(|| without_offsets(&group));
                known.offsets.extend(group.offsets);
            }
        }
        let mut cuts = by_number.into_values();
        let mut uploaded = cuts.next()?;
        cuts.for_each(|cut| uploaded.merge(cut));
        self.links.forget_passed(|topic| Some(self.topics.get(&topic)?.reached));
        uploaded.links = self.sets().into_iter().filter(|set| set.len() > 1).collect();
        Some(uploaded)
    }

    fn check_uploads(&mut self, set: &mut PendingSet, image: &Image) -> Result<Option<String>, PointError> {
        let awaited = set.cut.check(image)?;
        let may_repeat =
            set.topics.iter().filter_map(|id| self.topics.get(id)).all(|it| it.overtaken < OVERTAKEN_MAX);
        if awaited.is_none() && may_repeat && is_overtaken(&set.cut.cut, &set.before, image) {
            self.update(&set.topics, |state| state.overtaken += 1);
            return Err(PointError::Overtaken);
        }
        Ok(awaited)
    }

    fn follow_topics(&mut self, image: &Image) {
        self.topics.retain(|id, _| image.topic(*id).is_some_and(|topic| image.is_archived(topic)));
        for topic in image.archived_topics() {
            if self.topics.contains_key(&topic.id) {
                continue;
            }
            self.topics.insert(topic.id, TopicState::default());
            // The topic had records at the last point, which lacks them. A topic that was created since waits for its interval.
            if Some(topic.created_at) < self.last_time {
                self.ticks.remove(&self.interval(image, &[topic.id].collect_set()));
            }
        }
    }

    fn sets(&self) -> Vec<TopicSet> {
        self.links.sets(self.topics.keys().copied())
    }

    /// Returns the shortest interval of a set's topics.
    fn interval(&self, image: &Image, set: &TopicSet) -> Duration {
        let policies = set.iter().filter_map(|id| image.archive_policy(image.topic(*id)?));
        policies.map(|policy| policy.interval).min().unwrap_or_default().max(self.interval_min)
    }

    fn mark_due(&mut self, image: &Image, sets: &[TopicSet], now: Time) {
        let mut ticks = BTreeMap::new();
        for set in sets {
            let interval = self.interval(image, set);
            let current = self.ticks.get(&interval).copied().filter(|at| now.since(*at) < interval);
            if current.is_none() {
                let wanted = self.last_number + 1;
                self.update(set, |state| state.wanted = wanted);
            }
            ticks.insert(interval, current.unwrap_or(now));
        }
        self.ticks = ticks;
    }

    fn is_due(&self, set: &TopicSet, now: Time) -> bool {
        let states = || set.iter().map(|id| &self.topics[id]);
        states().any(|state| state.reached < state.wanted)
            && states().all(|state| !state.is_pending && state.retry.is_none_or(|(at, _)| at <= now))
    }

    fn postpone(&mut self, topics: &TopicSet, now: Time, why: &str) {
        let backoff = self.backoff;
        self.note_delay(topics, now, why);
        self.update(topics, |state| {
            let pause = state.retry.map_or(backoff.first, |(_, pause)| backoff.after(pause));
            (state.is_pending, state.retry) = (false, Some((now + pause, pause)));
        });
    }

    fn note_delay(&mut self, topics: &TopicSet, now: Time, why: &str) {
        let why = Arc::<str>::from(why);
        self.update(topics, |state| {
            state.delay = Some((state.delay.take().map_or(now, |(since, _)| since), why.clone()));
        });
    }

    fn update(&mut self, topics: &TopicSet, mut change: impl FnMut(&mut TopicState)) {
        for id in topics {
            self.topics.get_mut(id).into_iter().for_each(&mut change);
        }
    }
}

/// Returns each set's partitions, and the groups' offsets for them.
fn split(all: Cut, sets: &[TopicSet]) -> Vec<Cut> {
    let set_of =
        sets.iter().zip(0usize..).flat_map(|(set, at)| set.iter().map(move |id| (*id, at))).collect_map();
    let mut cuts = vec![Cut { time: all.time, ..Cut::default() }; sets.len()];
    for (id, partition) in all.partitions {
        if let Some(at) = set_of.get(&id.topic) {
            cuts[*at].partitions.insert(id, partition);
        }
    }
    for (name, group) in all.groups {
        let empty = without_offsets(&group);
        for (id, offset) in group.offsets {
            if let Some(at) = set_of.get(&id.topic) {
                cuts[*at]
                    .groups
                    .entry(name.clone())
                    .or_insert_with(|| empty.clone())
                    .offsets
                    .insert(id, offset);
            }
        }
    }
    cuts
}

fn without_offsets(group: &GroupCut) -> GroupCut {
    GroupCut { owner: group.owner.clone(), is_share: group.is_share, offsets: BTreeMap::new() }
}
