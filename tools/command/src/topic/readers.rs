//! Names the consumers that keep their positions when a topic's name passes to another topic.

use std::time::Duration;

use quire_client::{Admin, GroupDescription};

use crate::group::warnings::REFUSED_ASSIGNORS;
use crate::output::one_line;

/// A coordinator that is down must not hold up a deletion.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
/// No coordinator lists such consumers, so every deletion has this sentence.
const UNLISTED_NOTE: &str = "consumers that assign their own partitions keep their positions, \
    and skip records if the topic is created again: stop them";
const UNCHECKED_NOTE: &str =
    "some groups could not be checked: also stop Kafka Streams, Faust and Connect's sinks";

/// Sentences about the consumers of a topic that is deleted or undeleted.
pub struct ReaderNotes {
    /// The sentences to show.
    pub sentences: Vec<String>,
    /// Whether a sentence names a running group that may skip records.
    pub may_skip: bool,
}

/// Returns the sentences to show with the deletion of these topics. Members drop a deleted topic, so call it before.
pub async fn before_deletion(admin: &Admin, topics: &[String]) -> ReaderNotes {
    let mut unmovable = Vec::new();
    let lookup = name_unmovable_groups(admin, topics, &mut unmovable);
    let is_complete = tokio::time::timeout(LOOKUP_TIME_MAX, lookup).await == Ok(true);

    let may_skip = !unmovable.is_empty();
    let mut sentences = vec![UNLISTED_NOTE.to_owned()];
    sentences.extend(unmovable);
    if !is_complete {
        sentences.push(UNCHECKED_NOTE.to_owned());
    }
    ReaderNotes { sentences, may_skip }
}

/// The coordinator does not move Kafka Streams, Faust and Connect's sinks.
pub(super) fn is_unmovable(group: &GroupDescription) -> bool {
    let is_sink = group.members.iter().any(|member| member.client_name.starts_with("connector-consumer-"));
    is_sink || REFUSED_ASSIGNORS.contains(&group.assignor.as_str())
}

/// Returns whether all groups were checked.
async fn name_unmovable_groups(admin: &Admin, topics: &[String], notes: &mut Vec<String>) -> bool {
    let Ok(listed) = admin.list_groups().await else { return false };
    let mut is_complete = listed.unknown.is_empty();
    for group in listed.groups {
        if group.members == 0 || !group.topics.iter().any(|topic| topics.contains(topic)) {
            continue;
        }
        match admin.describe_group(&group.name).await {
            Ok(described) if is_unmovable(&described) => notes.push(format!(
                "warning: group {} cannot be moved while it runs, so it can skip records too: stop it",
                one_line(&group.name)
            )),
            Ok(_) => {}
            Err(_) => is_complete = false,
        }
    }
    is_complete
}
