//! Samples all topics and groups.

use std::collections::HashMap;

use quire_base::tasks::spawn_blocking;
use quire_client::mirror::{MirroredTopic, TopicSelection};
use quire_client::{Admin, GroupReport, RecordAges, Timestamp, TopicDescription, TopicId};
use quire_command::failure::Failure;
use quire_command::group::blocking::add_transactions;
use quire_command::group::explain::Snapshot;
use quire_command::group::outstanding::{OutstandingLetters, is_dead_letter_topic};
use quire_command::group::{mirrored, share_starts};
use quire_command::letters::topic::topics_of_group;
use quire_command::mirror::find_read_only;
use quire_command::time;
use quire_command::topic::settings::is_compacted;
use quire_protocol::{CollectBTree, is_internal_topic, sent_letters};

use super::groups::{GroupHistory, GroupRow, topics_of};
use super::history::{Timeline, Track};
use super::sampler::Source;
use super::topics::{TopicHistory, TopicRow};
use crate::view::{Chart, Unit};

/// The number of partitions, summed over the groups, whose lag one round measures. The lag of further groups is unknown.
const MEASURED_PARTITIONS_MAX: usize = 200_000;

/// The topics and groups that the user may see.
pub struct Traffic {
    pub at: Timestamp,
    /// Ordered by name.
    pub topics: Vec<TopicRow>,
    /// Ordered by name.
    pub groups: Vec<GroupRow>,
    /// The topics that are read-only mirrors.
    pub mirrors: Vec<MirroredTopic>,
    /// The dead-letter topics that have outstanding letters, or may have some.
    pub dead_letters: Vec<OutstandingLetters>,
    /// Why groups may be missing.
    pub missing_groups: Vec<String>,
    /// The number of groups beyond [`MEASURED_PARTITIONS_MAX`].
    pub unmeasured_groups: usize,
    pub charts: Charts,
    /// The times of the groups' tracks.
    pub timeline: Timeline,
}

/// The history of the topics and groups with the highest values.
pub struct Charts {
    pub written: Chart,
    pub committed: Chart,
    pub lag: Chart,
    pub behind: Chart,
}

#[derive(Default)]
pub struct TrafficSource {
    ages: RecordAges,
    history: History,
}

#[derive(Default)]
struct History {
    timeline: Timeline,
    /// A topic that is created again has another id, and starts a new history.
    topics: HashMap<TopicId, (String, TopicHistory)>,
    groups: HashMap<String, GroupHistory>,
}

/// The responses of one round.
struct Round {
    at: Timestamp,
    topics: Vec<TopicDescription>,
    measured: Vec<Snapshot>,
    unmeasured: Vec<Snapshot>,
    missing_groups: Vec<String>,
}

impl Source for TrafficSource {
    type Output = Traffic;

    async fn sample(&mut self, admin: &Admin, follows_previous: bool) -> Result<Traffic, Failure> {
        // Groups come first, so that no committed offset is newer than the end of its log.
        let groups = async { (admin.all_group_reports().await, time::now()) };
        let ((groups, groups_at), mirrors) =
            tokio::join!(groups, find_read_only(admin, &TopicSelection::All));
        let mut groups = groups?;
        // These groups have no consumers. Their lag appears as outstanding letters.
        groups.reports.retain(|it| sent_letters::topic_of(&it.description.summary.name).is_none());
        let topics = admin.describe_all_topics().await?;
        let at = time::now();
        let dead_letters = count_dead_letters(admin, &topics, &groups.reports, &mirrors).await;
        let (measured, unmeasured) = split_at_limit(groups.reports, &topics);
        let progress = admin.progress_of_groups(&measured, &topics, &mut self.ages).await;
        let snapshot = |(report, progress)| Snapshot::new(report, progress, groups_at);
        let mut measured: Vec<_> = measured.into_iter().zip(progress).map(snapshot).collect();
        mirrored::mark_all(&mut measured, &mirrors);
        share_starts::subtract_older(admin, &mut measured).await;
        add_transactions(admin, &mut measured).await;
        let round = Round {
            at,
            topics,
            measured,
            unmeasured: unmeasured.into_iter().zip(std::iter::repeat(Vec::new())).map(snapshot).collect(),
            missing_groups: groups.unknown,
        };
        // The diagnosis of thousands of groups would delay pages on the same thread.
        let mut history = std::mem::take(&mut self.history);
        let task = spawn_blocking(move || (history.update(round, follows_previous), history));
        let (traffic, history) = task.await.map_err(|error| Failure::failed(error.to_string()))?;
        self.history = history;
        Ok(Traffic { mirrors, dead_letters, ..traffic })
    }
}

impl Default for Charts {
    fn default() -> Charts {
        History::default().charts()
    }
}

impl History {
    fn update(&mut self, round: Round, follows_previous: bool) -> Traffic {
        let step = self.timeline.advance(round.at, follows_previous);
        let mut before = std::mem::take(&mut self.topics);
        let mut topics = Vec::new();
        for topic in &round.topics {
            let (name, mut history) =
                before.remove(&topic.id).unwrap_or_else(|| (topic.name.clone(), TopicHistory::default()));
            topics.push(history.update(step, topic));
            self.topics.insert(topic.id, (name, history));
        }
        let compacted = round.topics.iter().filter(|it| is_compacted(it)).map(|it| &it.name).collect_set();
        let mut before = std::mem::take(&mut self.groups);
        let mut groups = Vec::new();
        let measured_groups = round.measured.len();
        let unmeasured_groups = round.unmeasured.len();
        for snapshot in round.measured.into_iter().chain(round.unmeasured) {
            let mut history = before.remove(&snapshot.group.summary.name).unwrap_or_default();
            let mut row = history.update(&self.timeline, step, snapshot, groups.len() < measured_groups);
            row.is_lag_inexact = row.topics.iter().any(|topic| compacted.contains(topic));
            self.groups.insert(row.name.clone(), history);
            groups.push(row);
        }
        groups.sort_by(|a, b| a.name.cmp(&b.name));
        // A group keeps its history while its coordinator may be down.
        if !round.missing_groups.is_empty() {
            for (name, mut history) in before.into_iter().take(quire_protocol::limits::GROUPS_MAX) {
                history.skip(step);
                self.groups.insert(name, history);
            }
        }
        Traffic {
            at: round.at,
            mirrors: Vec::new(),
            dead_letters: Vec::new(),
            topics,
            groups,
            missing_groups: round.missing_groups,
            unmeasured_groups,
            charts: self.charts(),
            timeline: self.timeline.clone(),
        }
    }

    fn charts(&self) -> Charts {
        let topics = self.topics.values().filter(|(name, _)| !is_internal_topic(name));
        let of_groups = |name, unit, track: fn(&GroupHistory) -> &Track| {
            self.timeline.chart(
                name,
                unit,
                self.groups.iter().map(|(name, group)| (name.as_str(), track(group))),
            )
        };
        Charts {
            written: self.timeline.chart(
                "written",
                Unit::Count,
                topics.map(|(name, topic)| (name.as_str(), &topic.rates)),
            ),
            committed: of_groups("committed", Unit::Count, |group| &group.rates),
            lag: of_groups("lag", Unit::Count, |group| &group.lags),
            behind: of_groups("behind", Unit::Seconds, |group| &group.seconds_behind),
        }
    }
}

/// Returns the topics with outstanding letters, those with the most first. A mirror's letters are retried at its source.
async fn count_dead_letters(
    admin: &Admin,
    topics: &[TopicDescription],
    groups: &[GroupReport],
    mirrors: &[MirroredTopic],
) -> Vec<OutstandingLetters> {
    let names = groups.iter().map(|it| it.description.summary.name.as_str()).collect_set();
    let mirrors = mirrors.iter().map(|it| &it.name).collect_set();
    let topics =
        Vec::from_iter(topics.iter().filter(|it| {
            is_dead_letter_topic(it, |name| names.contains(name)) && !mirrors.contains(&it.name)
        }));
    let mut found = OutstandingLetters::of_topics(admin, topics).await;
    for letters in &mut found {
        let is_sender = |report: &&GroupReport| {
            let configured = report.share.as_ref().and_then(|share| share.dead_letter_topic.clone());
            topics_of_group(&report.description.summary.name, configured).contains(&letters.topic)
        };
        letters.group = groups.iter().find(is_sender).map(|report| report.description.summary.name.clone());
    }
    found.sort_by_key(|letters| std::cmp::Reverse(letters.count.clone().ok()));
    found
}

/// Returns the groups that fit into [`MEASURED_PARTITIONS_MAX`], and the others. Groups with members come first.
fn split_at_limit(
    mut groups: Vec<GroupReport>,
    topics: &[TopicDescription],
) -> (Vec<GroupReport>, Vec<GroupReport>) {
    let partitions: HashMap<_, _> =
        topics.iter().map(|topic| (&topic.name, topic.partitions.len())).collect();
    groups.sort_by_key(|group| group.description.members.is_empty());
    let mut left = MEASURED_PARTITIONS_MAX;
    groups.into_iter().partition(|GroupReport { description, .. }| {
        let needed = topics_of(description).into_iter().filter_map(|name| partitions.get(name)).sum();
        left.checked_sub(needed).inspect(|rest| left = *rest).is_some()
    })
}
