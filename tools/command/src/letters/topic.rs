//! A dead-letter topic with its progress, and the topics in which a group has letters.

use std::collections::BTreeMap;
use std::ops::Range;

use quire_client::{
    Admin, Client, ConsumedRecord, Offset, PartitionIndex, Position, ReplayBuilder, ShareGroupReport, Speed,
    TopicDescription,
};
use quire_protocol::CollectBTree;
use quire_protocol::dead_letter::default_topic;
use quire_protocol::sent_letters::{self, SentLetters, pool_topic};
use serde::Serialize;

use crate::failure::Failure;
use crate::{advice, connect};

const TOPIC_NAME_SETTING: &str = "errors.deadletterqueue.topic.name";

pub(super) type SentByPartition = BTreeMap<PartitionIndex, SentLetters>;

/// A dead-letter topic, as it was when it was last read.
#[derive(Debug, Clone)]
pub struct LetterTopic {
    /// The topic, without its logs.
    pub description: TopicDescription,
    logs: BTreeMap<PartitionIndex, Range<Offset>>,
    /// The commits of the group `TOPIC@sent`.
    pub(super) committed: SentByPartition,
}

/// One partition's row of the summary.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct SourceSummary {
    pub partition: u32,
    /// No letter before this offset is outstanding.
    pub next_offset: u64,
    pub outstanding: u64,
    /// Always true. Scripts check this field before they trim.
    is_safe_to_trim: bool,
}

/// Returns the topics that can have a group's letters, whether they exist or not. The configured one is the first, if there is one.
pub fn topics_of_group(group: &str, configured: Option<String>) -> Vec<String> {
    let mut topics = Vec::from_iter(configured);
    for left_over in [default_topic(group), pool_topic(group)] {
        if !topics.contains(&left_over) {
            topics.push(left_over);
        }
    }
    topics
}

/// Returns the dead-letter topic in a group's settings. Returns `None` too if the user may not read the settings.
pub async fn configured_topic(
    admin: &Admin,
    group: &str,
    share: Option<&ShareGroupReport>,
) -> Option<String> {
    if let Some(share) = share {
        return share.dead_letter_topic.clone();
    }
    let settings = admin.group_config(group).await.ok()?;
    let setting = settings.into_iter().find(|setting| setting.name == TOPIC_NAME_SETTING)?;
    Some(setting.value).filter(|name| !name.is_empty())
}

impl LetterTopic {
    /// Reads which letters of a topic are outstanding.
    ///
    /// # Errors
    /// If the topic does not exist, the user may not describe its group, or the group is beyond the end of a log.
    pub async fn read(client: &Client, name: &str) -> Result<LetterTopic, Failure> {
        let described = client.admin().describe_topic_metadata(name).await;
        let description = described.map_err(|error| connect::existing_topic_failure(name, error))?;
        let mut topic = LetterTopic { description, logs: BTreeMap::new(), committed: BTreeMap::new() };
        topic.refresh(client).await?;
        Ok(topic)
    }

    /// Returns the topic's name.
    pub fn name(&self) -> &str {
        &self.description.name
    }

    /// Returns the end of each log.
    pub fn ends(&self) -> BTreeMap<PartitionIndex, Offset> {
        self.logs.iter().map(|(partition, log)| (*partition, log.end)).collect_map()
    }

    /// Returns the offset from which each partition has outstanding letters, where that is after the log start.
    pub fn start_offsets(&self) -> BTreeMap<PartitionIndex, Offset> {
        let starts = self.committed.iter().map(|(partition, sent)| (*partition, sent.next_offset()));
        starts
            .filter(|(partition, start)| self.logs.get(partition).is_some_and(|log| *start > log.start))
            .collect_map()
    }

    /// Returns a filter that passes only outstanding letters.
    pub fn filter(&self) -> impl Fn(&ConsumedRecord) -> bool + Send + Sync + use<> {
        let committed = self.committed.clone();
        move |record| !committed.get(&record.partition).is_some_and(|sent| sent.contains(record.offset))
    }

    /// Returns a replay without pauses of the outstanding letters that are wanted.
    pub fn replay(
        &self,
        client: &Client,
        is_wanted: impl Fn(&ConsumedRecord) -> bool + Send + Sync + 'static,
    ) -> ReplayBuilder {
        let is_outstanding = self.filter();
        let replay =
            client.replay().topic(self.name()).speed(Speed::FlatOut).start_offsets(self.start_offsets());
        replay.filter(move |record| std::future::ready(is_outstanding(&record) && is_wanted(&record)))
    }

    /// Counts the outstanding letters.
    pub fn outstanding(&self) -> u64 {
        self.sources().iter().map(|source| source.outstanding).sum()
    }

    /// Returns whether the topic still has a finished letter.
    pub(crate) fn has_finished_letters(&self) -> bool {
        !self.start_offsets().is_empty()
    }

    pub(super) fn logs(&self) -> &BTreeMap<PartitionIndex, Range<Offset>> {
        &self.logs
    }

    /// Returns a partition's finished letters, which include the deleted ones.
    pub(super) fn finished(&self, partition: PartitionIndex) -> SentLetters {
        let mut sent = self.committed.get(&partition).cloned().unwrap_or_default();
        sent.finish_before(self.logs.get(&partition).map_or(Offset::ZERO, |log| log.start), 0);
        sent
    }

    pub(super) fn sources(&self) -> Vec<SourceSummary> {
        Vec::from_iter(self.logs.iter().map(|(partition, log)| {
            let sent = self.finished(*partition);
            SourceSummary {
                partition: partition.0,
                next_offset: sent.next_offset().0,
                outstanding: sent.outstanding(log.clone()),
                is_safe_to_trim: true,
            }
        }))
    }

    /// Reads the commits and the logs again.
    pub(super) async fn refresh(&mut self, client: &Client) -> Result<(), Failure> {
        // The commits come first, so that no commit is newer than the end of its log.
        let committed = client.admin().sent_letters(&self.description).await.map_err(|error| {
            let group = sent_letters::group_of(self.name());
            Failure::from(error).context(&format!("group \"{group}\" stores which letters are finished"))
        })?;
        let ends = Vec::from_iter(self.description.partitions.iter().map(|it| (it.partition, Position::End)));
        let logs = client.admin().list_offsets(self.name(), ends).await?;

        let is_beyond_end = |partition, end| committed.get(&partition).is_some_and(|sent| sent.end() > end);
        if let Some(log) = logs.iter().find(|log| is_beyond_end(log.partition, log.high_watermark)) {
            return Err(self.beyond_end_failure(log.partition));
        }
        self.logs = logs.iter().map(|log| (log.partition, log.log_start..log.high_watermark)).collect_map();
        self.committed = committed;
        Ok(())
    }

    /// Like [`LetterTopic::refresh`], and fails if another run has committed, because letters may have other offsets then.
    pub(super) async fn check_unchanged(&mut self, client: &Client) -> Result<(), Failure> {
        let known = self.committed.clone();
        self.refresh(client).await?;
        if self.committed == known {
            return Ok(());
        }
        Err(Failure::failed(format!("another run is finishing the dead letters of \"{}\"", self.name()))
            .hint("wait until it ends, and repeat this command"))
    }

    fn beyond_end_failure(&self, partition: PartitionIndex) -> Failure {
        let (topic, group) = (self.name(), sent_letters::group_of(self.name()));
        Failure::failed(format!(
            "group \"{group}\" marks letters beyond the end of partition {partition} as finished: the log has lost records"
        ))
        .hint(format!(
            "choose the first outstanding letter: {}",
            advice!("group reset {} --topic {} --partition {} --to beginning --dry-run", group, topic, partition)
        ))
    }
}
