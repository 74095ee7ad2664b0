//! Checks the cluster that would hold the mirrors, if one is running.

use std::collections::BTreeSet;

use quire_broker::mirror_source::{Source, SourceMetadata};
use quire_client::Client;
use quire_client::mirror::{MirrorState, TopicSelection};
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::Failure;
use quire_protocol::CollectBTree;

use super::findings::{Findings, Level, Subject};

/// Also removes the users that exist already from `users`.
pub(super) async fn check_destination(
    choice: &ClusterChoice,
    source: &Source,
    metadata: &SourceMetadata,
    users: &mut BTreeSet<String>,
    findings: &mut Findings,
) {
    let check = async |client: &Client| {
        if client.cluster_id() == metadata.cluster_id {
            findings.add(Level::Problem, Subject::Destination, "the source is this cluster itself");
            return Ok(());
        }
        let mirrors = client.admin().describe_mirrors(&TopicSelection::All).await?;
        let mirrors = mirrors.iter().map(|mirror| (&mirror.name, mirror)).collect_map();
        let mut free = metadata.topics.len();
        for topic in client.admin().list_topics().await? {
            let Some(original) = metadata.topics.get(&topic.name) else { continue };
            let is_mirrored = mirrors.get(&topic.name).is_some_and(|mirror| {
                (mirror.state, mirror.source.as_str()) == (MirrorState::Copying, source.name())
                    && mirror.source_cluster_id == metadata.cluster_id
                    && mirror.source_topic_id.zip(original.id).is_none_or(|(a, b)| a == b)
            });
            let (level, message) = match is_mirrored {
                true => (Level::Ok, "these topics are mirrored already"),
                false => (Level::Problem, "other topics of this cluster have these names"),
            };
            findings.add_for(&topic.name, level, Subject::Destination, message);
            free -= 1;
        }
        findings.passed(Subject::Destination, "found no conflict for", free, "topic name");
        for user in client.admin().list_users().await? {
            users.remove(&user.name);
        }
        Ok(())
    };
    if let Err(Failure::Error { what, .. }) = connect::with_client(choice, check).await {
        let message = format!("the Quire cluster's topics and users were not checked: {what}");
        findings.add(Level::Warning, Subject::Destination, message);
    }
}
