//! Summarizes mirrors, in the words that the command line and the console share.

use quire_protocol::CollectBTree;

pub mod losses;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_client::Admin;
use quire_client::mirror::{MirrorState, MirroredPartition, MirroredTopic, TopicSelection};

use crate::output::{counted, thousands};
use crate::time::format_duration;

/// How long a view of something else waits for the mirrors.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(4);

/// The state of some mirrored partitions, worst last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyState {
    /// They are writable.
    Promoted,
    /// They follow the source closely.
    CaughtUp,
    /// They are about to become writable.
    Promoting,
    /// They are read-only until `quire mirror return` has finished.
    Returning,
    /// They are behind the source.
    Copying,
    /// Copying has failed, and is tried again.
    Retrying,
    /// Copying has stopped until an operator acts.
    Halted,
}

/// The figures of some mirrored partitions. A figure is `None` if a partition lacks it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopySummary {
    /// The worst state.
    pub state: CopyState,
    /// The number of halted partitions.
    pub halted: u64,
    /// The offsets that are left to copy.
    pub lag_records: Option<u64>,
    /// The longest lag.
    pub lag: Option<Duration>,
    /// The time until the slowest partition has caught up.
    pub time_left: Option<Duration>,
    /// The share of the source's offsets that is copied, rounded down.
    pub percent: Option<u64>,
}

impl CopyState {
    /// Returns a partition's state.
    pub fn of(topic: &MirroredTopic, partition: &MirroredPartition) -> CopyState {
        match topic.state {
            MirrorState::Writable => CopyState::Promoted,
            MirrorState::Promoting => CopyState::Promoting,
            MirrorState::Returning => CopyState::Returning,
            _ if partition.halt.is_some() => CopyState::Halted,
            _ if partition.error.is_some() => CopyState::Retrying,
            _ if partition.is_caught_up => CopyState::CaughtUp,
            _ => CopyState::Copying,
        }
    }

    /// Returns the name that users see.
    pub fn name(self) -> &'static str {
        match self {
            CopyState::Promoted => "promoted",
            CopyState::CaughtUp => "caught up",
            CopyState::Promoting => "promoting",
            CopyState::Returning => "returning",
            CopyState::Copying => "copying",
            CopyState::Retrying => "retrying",
            CopyState::Halted => "halted",
        }
    }
}

impl CopySummary {
    /// Sums up the partitions of these topics.
    pub fn of<'a>(topics: impl IntoIterator<Item = &'a MirroredTopic>) -> CopySummary {
        let all = topics
            .into_iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (CopyState::of(topic, it), it)));
        let all: Vec<_> = all.collect();
        let sum = |count: fn(&MirroredPartition) -> Option<u64>| {
            all.iter().try_fold(0_u64, |sum, (_, it)| Some(sum.saturating_add(count(it)?)))
        };
        let lag_records = sum(MirroredPartition::lag_records);
        let total = sum(|it| Some(it.source_end?.since(it.source_start?)));
        let percent = |(left, total): (u64, u64)| {
            (u128::from(total.saturating_sub(left)) * 100).checked_div(total.into())
        };
        let mut behind = all.iter().filter(|(state, _)| *state >= CopyState::Copying);
        CopySummary {
            state: all.iter().map(|(state, _)| *state).max().unwrap_or(CopyState::Promoted),
            halted: all.iter().filter(|(state, _)| *state == CopyState::Halted).count() as u64,
            lag_records,
            lag: all.iter().try_fold(Duration::ZERO, |max, (_, it)| Some(max.max(it.lag?))),
            time_left: behind.try_fold(None, |max, (_, it)| Some(Some(it.time_left?).max(max))).flatten(),
            percent: lag_records.zip(total).and_then(percent).map(|percent| percent as u64),
        }
    }

    /// Formats the state: `copying, 40 %, about 3 min left`.
    pub fn state_text(&self) -> String {
        let mut parts = vec![self.state.name().to_owned()];
        match self.state {
            CopyState::Halted => return format!("{} halted", counted(self.halted, "partition")),
            CopyState::Copying => {
                parts.extend(self.percent.map(|percent| format!("{percent} %")));
                parts.extend(
                    self.time_left
                        .map(|left| format!("about {} left", format_age(left.max(Duration::from_secs(1))))),
                );
            }
            _ => {}
        }
        parts.join(", ")
    }

    /// Formats the state and the lag.
    pub fn text(&self) -> String {
        let lag = match (self.state, self.lag_records, self.lag) {
            (CopyState::Promoted | CopyState::Promoting | CopyState::Returning, ..)
            | (CopyState::CaughtUp, Some(0), _) => {
                return self.state_text();
            }
            (_, Some(records), Some(time)) => format!("{}, {}", counted(records, "record"), format_age(time)),
            (_, Some(records), None) => counted(records, "record"),
            (_, None, _) => "unknown".to_owned(),
        };
        format!("{}; lag {lag}", self.state_text())
    }
}

/// Returns the mirrors that are still read-only, for views that must also work without them.
pub async fn find_read_only(admin: &Admin, topics: &TopicSelection) -> Vec<MirroredTopic> {
    let found = tokio::time::timeout(LOOKUP_TIME_MAX, admin.describe_mirrors(topics)).await;
    found.into_iter().flatten().flatten().filter(|topic| topic.state != MirrorState::Writable).collect()
}

/// Like [`find_read_only`], for one topic.
pub async fn find_one(admin: &Admin, topic: &str) -> Option<MirroredTopic> {
    find_read_only(admin, &TopicSelection::Named(vec![topic.to_owned()])).await.pop()
}

/// Groups the read-only mirrors by their source.
pub fn by_source(topics: &[MirroredTopic]) -> BTreeMap<&str, Vec<&MirroredTopic>> {
    let mut sources = BTreeMap::<_, Vec<_>>::new();
    for topic in topics.iter().filter(|topic| topic.state != MirrorState::Writable) {
        sources.entry(topic.source.as_str()).or_default().push(topic);
    }
    sources
}

/// Describes one source's topics in a line.
pub fn source_text(topics: &[&MirroredTopic]) -> String {
    let offsets =
        match topics.iter().find(|it| it.state == MirrorState::Copying).map(|it| it.group_offsets_age) {
            Some(Some(age)) => format!("; group offsets {} old", format_age(age)),
            Some(None) => "; group offsets pending".to_owned(),
            None => String::new(),
        };
    let following = if topics.iter().any(|topic| topic.is_followed) { "; follows new topics" } else { "" };
    format!(
        "{}, {}{offsets}{following}",
        counted(topics.len() as u64, "topic"),
        CopySummary::of(topics.iter().copied()).text()
    )
}

/// Returns how far back a forced promotion of these topics would go; `None` if that is unknown for one of them.
pub fn failover_loss<'a>(topics: impl IntoIterator<Item = &'a MirroredTopic>) -> Option<Duration> {
    let copying = topics.into_iter().filter(|topic| topic.state == MirrorState::Copying);
    copying.map(|topic| topic.failover_loss).collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// Says how much a failover of one source's topics would lose, if the source serves restore points.
pub fn failover_text(topics: &[&MirroredTopic]) -> Option<String> {
    topics.iter().find(|topic| topic.state == MirrorState::Copying && topic.restore_point.is_some())?;
    let Some(loss) = failover_loss(topics.iter().copied()) else {
        return Some("how much a failover would lose is unknown until every topic has caught up".to_owned());
    };
    let mut text = format!("a failover now would lose {}", format_loss(loss));
    if topics.iter().any(|topic| !topic.source_warnings.is_empty()) {
        text += ", and any topic that is not copied";
    }
    if topics.iter().any(|topic| topic.state == MirrorState::Copying && losses::may_lack_offsets(topic)) {
        text += ", and any group offsets that are not copied yet";
    }
    Some(text)
}

/// Formats a time that a failover loses. It is rounded up, because it is a promise.
pub fn format_loss(loss: Duration) -> String {
    format_age(Duration::from_secs(loss.as_millis().div_ceil(1000) as u64))
}

/// Lists halts, then errors, then warnings. Partitions with the same problem share a line.
pub fn list_problems(topics: &[MirroredTopic]) -> Vec<String> {
    let mut places = BTreeMap::<_, Vec<_>>::new();
    for topic in topics.iter().filter(|topic| topic.state != MirrorState::Writable) {
        for partition in &topic.partitions {
            let problems = [
                partition.halt.as_ref().map(|halt| &halt.message),
                partition.error.as_ref(),
                partition.warning.as_ref(),
            ];
            if let Some(worst) = problems.into_iter().enumerate().find_map(|(rank, text)| Some((rank, text?)))
            {
                places.entry(worst).or_default().push((&topic.name, partition.partition));
            }
        }
    }
    let lines = places.into_iter().map(|((rank, text), places)| {
        let (topic, index) = places[0];
        let more = if places.len() > 1 {
            format!(" and {} more", thousands(places.len() as u64 - 1))
        } else {
            String::new()
        };
        (rank, places[0], format!("{topic} partition {index}{more}: {text}"))
    });
    let lines = lines.collect_set().into_iter().map(|(.., line)| line);
    lines.chain(topic_warnings(topics)).collect()
}

/// Lists the warnings about whole topics: those of each read-only mirror, and then the topics that have no mirror.
fn topic_warnings(topics: &[MirroredTopic]) -> Vec<String> {
    let copying = topics.iter().filter(|topic| topic.state != MirrorState::Writable);
    let own = copying.filter_map(|it| Some(format!("{}: {}", it.name, it.warning.as_ref()?)));
    let of_sources = topics.iter().flat_map(|topic| &topic.source_warnings).collect_set();
    let delays = topics.iter().filter_map(|topic| {
        let point = topic.restore_point.as_ref().filter(|point| point.has_transactions)?;
        Some((point.delay.as_ref()?, &topic.name))
    });
    // The topics of a set have the same cause, and so have all while the source is down.
    let delays = delays.rev().collect_map().into_iter();
    let delays = delays.map(|(why, topic)| format!("the restore point of {topic} does not advance: {why}"));
    own.chain(delays).chain(of_sources.into_iter().cloned()).collect()
}

/// Lists the warnings about groups, each once.
pub fn group_warnings(topics: &[MirroredTopic]) -> BTreeSet<String> {
    topics.iter().flat_map(|topic| &topic.group_offsets_warnings).cloned().collect_set()
}

/// Formats a duration without parts of a second.
pub fn format_age(age: Duration) -> String {
    match age.as_secs() {
        0 => "0 s".to_owned(),
        seconds => format_duration(Duration::from_secs(seconds)),
    }
}
