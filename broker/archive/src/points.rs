//! The earlier restore points that a catalog keeps: all within a window, thinned with age.
//!
//! A point's age counts from when the next catalog replaced it, because an idle cluster's last catalog may be days old when a mistake
//! follows it. Its objects need no list: a leader keeps the objects of a replaced manifest for longer than the window.

use std::sync::Arc;
use std::time::Duration;

use quire_protocol::rpc::catalog as stored;
use quire_protocol::{CollectBTree, Timestamp, TopicId};

use crate::catalog::{Catalog, CatalogTopic};

/// Two kept points are at most this fraction of their age apart.
const POINTS_PER_AGE: i64 = 16;
const SPACING_MS_MIN: i64 = 1000;
/// So many of the newest checkpoints, and of the points before a change of topics, are exempt from thinning.
const MARKED_MAX: usize = 256;

/// A catalog that a newer one has replaced.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RestorePoint {
    /// The catalog's index.
    pub index: u64,
    /// The catalog's time.
    pub time: Timestamp,
    /// When the next catalog was written.
    pub replaced_at: Timestamp,
    /// Whether an operator asked for the point.
    pub is_checkpoint: bool,
    /// A deletion or change of a topic that the next catalog has, for people; empty if there is none.
    pub next_change: String,
    /// Set if the catalog had outdated heads for a long time. While the point is kept, the controller reports no later revision, so that
    /// leaders keep the objects of those heads.
    pub held_revision: Option<u64>,
    /// The topics that later kept catalogs lack, and that this one or an earlier one may have.
    pub dropped: Vec<(TopicId, Arc<str>)>,
}

impl RestorePoint {
    /// Whether the point is older than the window.
    pub fn has_expired(&self, now: Timestamp, window: Duration) -> bool {
        u128::try_from(now.0.saturating_sub(self.replaced_at.0))
            .is_ok_and(|age_ms| age_ms >= window.as_millis())
    }

    fn is_marked(&self) -> bool {
        self.is_checkpoint || !self.next_change.is_empty()
    }

    pub(crate) fn to_stored(&self) -> stored::RestorePoint {
        let dropped = self
            .dropped
            .iter()
            .map(|(id, name)| stored::DroppedTopic { id: id.0.to_vec(), name: name.to_string() });
        stored::RestorePoint {
            index: self.index,
            time: self.time.0,
            replaced_at: self.replaced_at.0,
            is_checkpoint: self.is_checkpoint,
            next_change: self.next_change.clone(),
            held_revision: self.held_revision,
            dropped: dropped.collect(),
        }
    }

    pub(crate) fn from_stored(point: stored::RestorePoint) -> Option<RestorePoint> {
        let dropped =
            point.dropped.into_iter().map(|it| Some((TopicId::from_slice(&it.id)?, it.name.into())));
        Some(RestorePoint {
            index: point.index,
            time: Timestamp(point.time),
            replaced_at: Timestamp(point.replaced_at),
            is_checkpoint: point.is_checkpoint,
            next_change: point.next_change,
            held_revision: point.held_revision,
            dropped: dropped.collect::<Option<_>>()?,
        })
    }
}

impl Catalog {
    /// Sets the time and the earlier points of a catalog that replaces `previous`. `topics_changed_at` is when the topics or their
    /// settings last changed.
    pub fn succeed(
        &mut self,
        previous: Option<&Catalog>,
        topics_changed_at: Timestamp,
        held_revision: Option<u64>,
    ) {
        let cut_time = self.cut.as_ref().map_or(self.written_at, |cut| cut.newest_time());
        let Some(previous) = previous else {
            self.time = cut_time;
            return;
        };
        let topics = self.topics.iter().map(|topic| (topic.id, topic)).collect_map();
        let mut changes =
            previous.topics.iter().filter_map(|old| describe_change(old, topics.get(&old.id).copied()));
        let next_change = match (changes.next(), changes.count()) {
            (None, _) => String::new(),
            (Some(first), 0) => first,
            (Some(first), more) => format!("{first}, and {more} more changed"),
        };
        let changed_at = (!next_change.is_empty()).then_some(topics_changed_at);
        self.time = changed_at.into_iter().fold(cut_time.max(previous.time), Ord::max).min(self.written_at);
        self.earlier.clone_from(&previous.earlier);
        // A catalog with only newer heads restores the same records.
        if self.time == previous.time && next_change.is_empty() {
            self.is_checkpoint |= previous.is_checkpoint;
            return;
        }
        let dropped = previous.topics.iter().filter(|old| !topics.contains_key(&old.id));
        self.earlier.push(RestorePoint {
            index: previous.index,
            time: previous.time,
            replaced_at: self.written_at,
            is_checkpoint: previous.is_checkpoint,
            next_change,
            held_revision,
            dropped: dropped.map(|topic| (topic.id, topic.name.clone())).collect(),
        });
    }

    /// Drops the earlier points that are older than the window, or too close to a later one.
    pub fn thin_points(&mut self, window: Duration) {
        let now = self.written_at;
        self.earlier.retain(|point| !point.has_expired(now, window));
        let mut kept: Vec<RestorePoint> = Vec::new();
        let (mut marked, mut dropped, mut later) = (0, Vec::new(), None);
        for mut point in std::mem::take(&mut self.earlier).into_iter().rev() {
            // Spacings are powers of two, so the last point of a wide slot is also the last of a narrow one, and was never dropped.
            let spacing = (now.0.saturating_sub(point.replaced_at.0) / POINTS_PER_AGE).max(SPACING_MS_MIN);
            let slot = |time: Timestamp| time.0 >> spacing.ilog2();
            let is_last_in_slot =
                later.replace(point.time).is_none_or(|later| slot(later) != slot(point.time));
            marked += usize::from(point.is_marked());
            dropped.append(&mut point.dropped);
            if is_last_in_slot || (point.is_marked() && marked <= MARKED_MAX) {
                kept.push(RestorePoint { dropped: std::mem::take(&mut dropped), ..point });
            }
        }
        kept.reverse();
        self.earlier = kept;
    }

    /// Returns the topics that only earlier points may have.
    pub fn dropped_topics(&self) -> impl Iterator<Item = &(TopicId, Arc<str>)> {
        self.earlier.iter().flat_map(|point| &point.dropped)
    }
}

/// Formats a time as the command line reads it.
pub fn show_time(time: Timestamp) -> String {
    jiff::Timestamp::from_millisecond(time.0).map_or_else(|_| format!("{} ms", time.0), |it| it.to_string())
}

fn describe_change(old: &CatalogTopic, new: Option<&CatalogTopic>) -> Option<String> {
    let Some(new) = new else { return Some(format!("{} left the archive", old.name)) };
    let is_same = (&old.name, &old.settings, &old.inert) == (&new.name, &new.settings, &new.inert);
    (!is_same).then(|| format!("{} got other settings", old.name))
}

#[cfg(test)]
mod tests {
    use quire_protocol::cut::Cut;

    use super::*;
    use crate::MemoryBucket;
    use crate::restore::tests::archive;

    const MINUTE: i64 = 60_000;
    const DAY: i64 = 24 * 60 * MINUTE;

    /// Writes the next catalog at `now`, with a cut of that time.
    fn advance(newest: &mut Catalog, now: i64, change: impl FnOnce(&mut Catalog)) {
        let cut = Some(Cut { time: Timestamp(now), ..Cut::default() });
        let (index, topics) = (newest.index + 1, newest.topics.clone());
        let mut next = Catalog { index, written_at: Timestamp(now), cut, topics, ..Catalog::default() };
        change(&mut next);
        next.succeed(Some(newest), Timestamp(now), None);
        next.thin_points(Duration::from_millis(DAY as u64));
        *newest = next;
    }

    #[test]
    fn points_cover_the_window_and_are_closer_the_newer_they_are() {
        let mut newest = Catalog::default();
        (1..=3 * DAY / MINUTE).for_each(|minute| advance(&mut newest, minute * MINUTE, |_| {}));
        let ages = Vec::from_iter(newest.earlier.iter().map(|point| 3 * DAY - point.time.0));
        assert!((DAY - DAY / POINTS_PER_AGE..=DAY).contains(&ages[0]), "{ages:?}");
        for pair in ages.windows(2) {
            assert!(pair[0] - pair[1] <= pair[0] / POINTS_PER_AGE + MINUTE, "{pair:?}");
        }
        assert!(ages.len() < 200, "{}", ages.len());
    }

    #[test]
    fn the_point_before_a_mistake_stays_for_the_whole_window_after_it() {
        let mut newest = archive(&MemoryBucket::new());
        advance(&mut newest, MINUTE, |_| {});
        let before = newest.index;
        advance(&mut newest, 5 * DAY, |next| next.topics.clear());
        for minute in 1..DAY / MINUTE {
            advance(&mut newest, 5 * DAY + minute * MINUTE, |_| {});
        }
        let oldest = &newest.earlier[0];
        assert_eq!((oldest.index, oldest.next_change.as_str()), (before, "t left the archive"));
        assert_eq!(newest.dropped_topics().count(), 1);
        advance(&mut newest, 6 * DAY, |_| {});
        assert_eq!(newest.dropped_topics().count(), 0);
    }

    #[test]
    fn new_heads_make_no_point_and_new_settings_make_one_with_their_own_time() {
        let mut newest = archive(&MemoryBucket::new());
        advance(&mut newest, MINUTE, |next| next.is_checkpoint = true);
        let (cut, points) = (newest.cut.clone(), newest.earlier.len());
        advance(&mut newest, 2 * MINUTE, |next| next.cut.clone_from(&cut));
        assert_eq!(
            (newest.time, newest.is_checkpoint, newest.earlier.len()),
            (Timestamp(MINUTE), true, points)
        );
        advance(&mut newest, 3 * MINUTE, |next| {
            next.cut = cut;
            next.topics[0].settings.insert("retention.ms".into(), "7".into());
        });
        assert_eq!((newest.time, newest.earlier[points].time), (Timestamp(3 * MINUTE), Timestamp(MINUTE)));
    }
}
