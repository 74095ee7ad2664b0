//! Warns of a member's topics that do not exist. The coordinator accepts any name, so a member would wait for a misspelt one in silence.

use std::convert::Infallible;
use std::time::Duration;

use quire_protocol::ErrorCode;
use tokio::time::sleep;

use crate::client::Client;
use crate::error::Error;
use crate::telemetry::slow_warning::WARNING_INTERVAL;

use super::membership::Settings;

/// The time between two warnings about one topic.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The topics of a consumer group's or a share group's member that have not been found yet.
#[derive(Debug)]
pub(crate) struct MissingTopics {
    client: Client,
    group: String,
    topics: Vec<String>,
}

impl MissingTopics {
    pub(crate) fn new(client: &Client, settings: &Settings) -> MissingTopics {
        MissingTopics {
            client: client.clone(),
            group: settings.group.clone(),
            topics: settings.topics.clone(),
        }
    }

    /// Runs the member's task, and warns meanwhile until each topic exists.
    pub(crate) async fn warn_during<T>(self, member: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            result = member => result,
            never = self.warn_until_found() => match never {},
        }
    }

    async fn warn_until_found(mut self) -> Infallible {
        // A program may create its topics just after it has built the member.
        sleep(WARNING_INTERVAL).await;
        while !self.topics.is_empty() {
            for topic in std::mem::take(&mut self.topics) {
                let Some(error) = self.find_absence(&topic).await else { continue };
                tracing::warn!(
                    group = self.group,
                    topic,
                    "the member waits for a topic that does not exist: {}",
                    describe(&error)
                );
                self.topics.push(topic);
            }
            sleep(REPEAT_INTERVAL).await;
        }
        std::future::pending().await
    }

    /// Returns the broker's error if the topic does not exist. The member itself reports outages and missing permissions.
    async fn find_absence(&self, topic: &str) -> Option<Error> {
        loop {
            match self.client.metadata().describe(topic).await.err()? {
                error if error.code() == Some(ErrorCode::UnknownTopic) => return Some(error),
                error if error.is_retriable() => {}
                _ => return None,
            }
            sleep(WARNING_INTERVAL).await;
        }
    }
}

/// Returns the broker's message, with the nearest name of an existing topic.
fn describe(error: &Error) -> String {
    match error {
        Error::Broker { message, suggestion: Some(name), .. } if !message.contains("did you mean") => {
            format!("{message}; did you mean \"{name}\"?")
        }
        Error::Broker { message, .. } => message.clone(),
        other => other.to_string(),
    }
}
