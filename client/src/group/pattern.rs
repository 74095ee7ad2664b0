//! A subscription by pattern. A broker matches the pattern, because it knows the member's permissions, and the member subscribes to
//! the resulting names.

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use quire_protocol::rpc::control::{MatchTopicsRequest, request, response};
use quire_protocol::{dead_letter, retry, sent_letters};

use crate::client::Client;
use crate::error::Error;
use crate::telemetry::warning_limit::WarningLimit;

/// The time between two matches, and so the delay before a new topic is read.
const MATCH_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Clone)]
pub(super) struct TopicPattern {
    /// The regular expression.
    pub source: String,
    pub own_letters: Option<OwnLetters>,
}

/// The dead-letter topics of a pool. A pool that read them would make letters of its letters without end.
#[derive(Debug, Clone)]
pub(super) struct OwnLetters {
    pub group: String,
    /// The topic that the program names.
    pub chosen: Option<String>,
}

impl OwnLetters {
    /// The coordinator adds the retry topic by itself.
    fn contains(&self, topic: &str) -> bool {
        self.chosen.as_deref() == Some(topic)
            || dead_letter::is_default_topic(&self.group, topic)
            || sent_letters::pool_topic(&self.group) == topic
            || retry::topic_of(&self.group) == topic
    }
}

impl TopicPattern {
    pub(super) async fn matching_topics(&self, client: &Client) -> Result<Vec<String>, Error> {
        let request = request::Body::MatchTopics(MatchTopicsRequest { pattern: self.source.clone() });
        match client.brokers().request_any("match topics", request).await? {
            (response::Body::MatchTopics(mut matched), _) => {
                matched
                    .topics
                    .retain(|topic| !self.own_letters.as_ref().is_some_and(|own| own.contains(topic)));
                Ok(matched.topics)
            }
            (_, connection) => Err(connection.protocol_error("unexpected response to match topics")),
        }
    }

    /// Returns the member's topics again and again: `named` and the matches, sorted and never empty. Its errors are not retriable.
    pub(super) fn watch(
        self,
        client: Client,
        named: Vec<String>,
    ) -> BoxStream<'static, Result<Vec<String>, Error>> {
        let watcher = PatternWatcher {
            pattern: self,
            client,
            named,
            delay: Duration::ZERO,
            warnings: WarningLimit::default(),
        };
        stream::unfold(watcher, |mut watcher| async move { Some((watcher.next_topics().await, watcher)) })
            .boxed()
    }
}

struct PatternWatcher {
    pattern: TopicPattern,
    client: Client,
    named: Vec<String>,
    delay: Duration,
    warnings: WarningLimit,
}

impl PatternWatcher {
    async fn next_topics(&mut self) -> Result<Vec<String>, Error> {
        loop {
            tokio::time::sleep(std::mem::replace(&mut self.delay, MATCH_INTERVAL)).await;
            let cause = match self.pattern.matching_topics(&self.client).await {
                Ok(topics) if topics.is_empty() && self.named.is_empty() => {
                    "no topic that this user may consume matches it".to_owned()
                }
                Ok(mut topics) => {
                    topics.extend_from_slice(&self.named);
                    topics.sort();
                    topics.dedup();
                    return Ok(topics);
                }
                Err(error) if error.is_retriable() => error.to_string(),
                Err(error) => return Err(error),
            };
            if self.warnings.allow(Instant::now()).is_some() {
                tracing::warn!(
                    pattern = self.pattern.source,
                    "the member waits for the topics of its pattern: {cause}"
                );
            }
        }
    }
}
