//! Checks a share group's dead-letter topic before a record needs it.

use quire_client::{Admin, ErrorCode};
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

/// Returns why a topic takes no dead letters, with the remedy. Of a topic that cannot be described, only the name is checked.
pub async fn find_problem(admin: &Admin, topic: &str) -> Option<Finding> {
    let command = |verb: &str| advice!("topic {} {} --config {}=true", verb, topic, TOPIC_SETTING);
    let (cause, todo) = if topic.starts_with(TOPIC_PREFIX) {
        match admin.describe_topic_metadata(topic).await {
            Ok(found) if !is_on(&found.config, TOPIC_SETTING) => {
                ("does not allow dead letters", command("alter"))
            }
            Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => {
                ("does not exist", command("create"))
            }
            _ => return None,
        }
    } else {
        ("cannot take dead letters", format!("choose a name that starts with {TOPIC_PREFIX:?}"))
    };
    let what = format!("rejected records will stall their partitions: topic {topic:?} {cause}");
    Some(Finding { weight: Severity::Note, what, todo })
}
