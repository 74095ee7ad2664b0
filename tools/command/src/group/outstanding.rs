//! Counts the dead letters that are not finished, and finds the retries that a group has not started to read.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quire_client::{Admin, ErrorCode, GroupDescription, TopicDescription};
use quire_protocol::dead_letter::TOPIC_SETTING;
use quire_protocol::retry;
use quire_protocol::sent_letters::{POOL_TOPIC_SUFFIX, SentLetters};
use quire_protocol::topic_config::archive::is_on;

use super::explain::{Finding, Severity, Snapshot};
use crate::advice;
use crate::letters::topic::{configured_topic, topics_of_group};
use crate::output::{counted, one_line};

/// A page must not wait for a coordinator that is down.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
const LOOKUPS_AT_ONCE: usize = 16;

/// A dead-letter topic that has outstanding letters, or may have some.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutstandingLetters {
    /// The dead-letter topic.
    pub topic: String,
    /// The group that sends its letters there, if it is known.
    pub group: Option<String>,
    /// The number of letters, or why it is unknown.
    pub count: Result<u64, String>,
}

impl OutstandingLetters {
    /// Counts the outstanding letters of a topic that was described with its logs. Returns `None` if there are none.
    pub async fn of_topic(admin: &Admin, topic: &TopicDescription) -> Option<OutstandingLetters> {
        let count = count(admin, topic).await;
        (count != Ok(0)).then(|| OutstandingLetters { topic: topic.name.clone(), group: None, count })
    }

    /// Like [`OutstandingLetters::of_topic`] for several topics.
    pub async fn of_topics(admin: &Admin, topics: Vec<&TopicDescription>) -> Vec<OutstandingLetters> {
        let lookups =
            Vec::from_iter(topics.into_iter().map(|topic| OutstandingLetters::of_topic(admin, topic)));
        let found: Vec<_> = stream::iter(lookups).buffered(LOOKUPS_AT_ONCE).collect().await;
        found.into_iter().flatten().collect()
    }

    /// Returns the count and the advice.
    pub fn finding(&self) -> Finding {
        let topic = one_line(&self.topic);
        let command = advice!("group retry {} --dry-run", self.group.as_deref().unwrap_or("GROUP"));
        match &self.count {
            Ok(count) => Finding {
                weight: Severity::Failed,
                what: format!("{topic} has {}", counted(*count, "outstanding dead letter")),
                todo: format!("fix the cause, then retry the letters; check them first: {command}"),
            },
            Err(why) => Finding {
                weight: Severity::Note,
                what: format!("the outstanding dead letters in {topic} cannot be counted: {}", one_line(why)),
                todo: format!("check them with: {command}"),
            },
        }
    }
}

/// Returns whether a topic is set up for dead letters, or has the default name of an existing group's dead-letter topic.
pub fn is_dead_letter_topic(topic: &TopicDescription, is_group: impl Fn(&str) -> bool) -> bool {
    is_on(&topic.config, TOPIC_SETTING) || topic.name.strip_suffix(POOL_TOPIC_SUFFIX).is_some_and(is_group)
}

/// Returns the group whose retry topic this is.
pub fn retry_group(topic: &TopicDescription) -> Option<&str> {
    topic.config.get(retry::GROUP_SETTING).map(String::as_str).filter(|group| !group.is_empty())
}

/// Sets [`Snapshot::outstanding_letters`] and [`Snapshot::has_unstarted_retries`].
pub async fn check(admin: &Admin, snapshot: &mut Snapshot) {
    let group = &snapshot.group.summary.name;
    let configured = configured_topic(admin, group, snapshot.share.as_ref()).await;
    let names = topics_of_group(group, configured.clone());
    let lookups =
        Vec::from_iter(names.iter().map(|name| of_name(admin, name, configured.as_ref() == Some(name))));
    let found = join_all(lookups).await.into_iter().flatten();

    snapshot.outstanding_letters =
        found.map(|letters| OutstandingLetters { group: Some(group.clone()), ..letters }).collect();
    snapshot.has_unstarted_retries = has_unstarted_retries(admin, &snapshot.group).await;
}

/// Returns whether the group's retry topic has records, although the group has neither an offset nor a subscription there. Its lag
/// then lacks them.
pub async fn has_unstarted_retries(admin: &Admin, group: &GroupDescription) -> bool {
    let name = retry::topic_of(&group.summary.name);
    if group.summary.topics.contains(&name) || group.offsets.iter().any(|offset| offset.topic == name) {
        return false;
    }
    admin.describe_topic_at_leaders(&name).await.is_ok_and(|topic| {
        retry_group(&topic).is_some() && topic.partitions.iter().any(|log| log.log_start < log.high_watermark)
    })
}

async fn of_name(admin: &Admin, name: &str, is_configured: bool) -> Option<OutstandingLetters> {
    match admin.describe_topic_at_leaders(name).await {
        // The retry topic of the group `a` has the default name for the letters of the group `a.retries`.
        Ok(topic) if retry_group(&topic).is_some() => None,
        Ok(topic) => OutstandingLetters::of_topic(admin, &topic).await,
        // The topic may be created only for the first letter.
        Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => None,
        // Most consumer groups are not worker pools, and a refusal does not say whether the topic exists.
        Err(_) if !is_configured => None,
        Err(error) => {
            Some(OutstandingLetters { topic: name.to_owned(), group: None, count: Err(error.to_string()) })
        }
    }
}

async fn count(admin: &Admin, topic: &TopicDescription) -> Result<u64, String> {
    // A partition with an error may still have a leader that reported its log.
    if let Some(silent) =
        topic.partitions.iter().find(|it| !it.logs.iter().any(|log| Some(log.broker) == it.leader))
    {
        return Err(format!("partition {} is unavailable", silent.partition));
    }
    if topic.partitions.iter().all(|it| it.log_start == it.high_watermark) {
        return Ok(0);
    }

    let sent = tokio::time::timeout(LOOKUP_TIME_MAX, admin.sent_letters(topic)).await;
    let sent = sent
        .map_err(|_| "the coordinator does not respond".to_owned())?
        .map_err(|error| error.to_string())?;
    let none = SentLetters::default();
    let counts = topic
        .partitions
        .iter()
        .map(|it| sent.get(&it.partition).unwrap_or(&none).outstanding(it.log_start..it.high_watermark));
    Ok(counts.sum())
}
