//! Removes the topics and groups that a tool has created for itself.
//!
//! The topics are purged. A deleted topic would keep its disk space for a day, and could displace a real one that awaits undeletion.

use std::time::Duration;

use quire_client::{Client, Error, ErrorCode};
use tokio::time::{Instant, sleep};

use crate::advice;
use crate::output;

/// Covers the leaving of a group's members, or an election.
const RETRY_TIME_MAX: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a creation may still take after the tool was interrupted.
const CREATION_TIME_MAX: Duration = Duration::from_secs(1);

/// Waits until the dropped members of these groups have left, and deletes the groups. Members would report a purged topic as an error.
pub async fn delete_groups(client: &Client, groups: &[String]) {
    let deadline = Instant::now() + RETRY_TIME_MAX;
    for group in groups {
        while let Err(error) = client.admin().delete_group(group).await
            && (error.is_retriable() || error.code() == Some(ErrorCode::GroupNotEmpty))
        {
            // A group that remains has no offsets without its topics, and expires.
            if Instant::now() >= deadline {
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Purges those of the topics that exist, and prints a warning for each that may remain.
pub async fn purge_topics(client: &Client, topics: &[impl AsRef<str>]) {
    let created_by = Instant::now() + CREATION_TIME_MAX;
    for (index, topic) in topics.iter().map(AsRef::as_ref).enumerate() {
        let is_unknown = |error: &Error| error.code() == Some(ErrorCode::UnknownTopic);
        let mut purged = purge_topic(client, topic).await;
        while purged.as_ref().is_err_and(is_unknown) && Instant::now() < created_by {
            sleep(RETRY_INTERVAL).await;
            purged = purge_topic(client, topic).await;
        }

        match purged {
            Err(error) if error.is_retriable() => return warn_of_remaining(&topics[index..], &error),
            Err(error) if !is_unknown(&error) => warn_of_remaining(&[topic], &error),
            _ => {}
        }
    }
}

/// Purges a topic, and retries for a few seconds.
///
/// # Errors
/// If the topic does not exist, the cluster refuses, or it stays unavailable.
pub async fn purge_topic(client: &Client, topic: &str) -> Result<(), Error> {
    let deadline = Instant::now() + RETRY_TIME_MAX;
    loop {
        match client.admin().purge_topic(topic).await {
            Err(error) if error.is_retriable() && Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}

/// Prints why these topics were not purged, and the commands that purge them.
pub fn warn_of_remaining(topics: &[impl AsRef<str>], error: &Error) {
    output::note(&format!(
        "warning: {} may remain: {error}",
        output::counted(topics.len() as u64, "scratch topic")
    ));
    for topic in topics {
        output::note(&format!("  {}", purge_command(topic.as_ref())));
    }
}

/// Returns the command that purges a topic.
pub fn purge_command(topic: &str) -> String {
    advice!("topic delete {} --purge", topic)
}
