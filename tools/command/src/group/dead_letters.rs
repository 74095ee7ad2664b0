//! Checks a share group's dead-letter topic before a record needs it.

use quire_client::Admin;
use quire_protocol::dead_letter::{TOPIC_PREFIX, TOPIC_SETTING};
use quire_protocol::topic_config::archive::is_on;

use super::explain::{Finding, Severity, Snapshot};
use crate::advice;

/// Sets [`Snapshot::dead_letter_problem`].
pub async fn check(admin: &Admin, snapshot: &mut Snapshot) {
    if let Some(topic) = snapshot.share.as_ref().and_then(|share| share.dead_letter_topic.as_ref()) {
        snapshot.dead_letter_problem = find_problem(admin, topic).await;
    }
}

/// Returns why a topic takes no dead letters, with the remedy. The brokers create a missing topic.
pub async fn find_problem(admin: &Admin, topic: &str) -> Option<Finding> {
    let (cause, todo) = if topic.starts_with(TOPIC_PREFIX) {
        match admin.describe_topic_metadata(topic).await {
            Ok(found) if !is_on(&found.config, TOPIC_SETTING) => (
                "does not allow dead letters",
                advice!("topic alter {} --config {}=true", topic, TOPIC_SETTING),
            ),
            _ => return None,
        }
    } else {
        ("cannot take dead letters", format!("choose a name that starts with {TOPIC_PREFIX:?}"))
    };
    let what = format!("rejected records will stall their partitions: topic {topic:?} {cause}");
    Some(Finding { weight: Severity::Note, what, todo })
}
