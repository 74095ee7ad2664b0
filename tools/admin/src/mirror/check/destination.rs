//! Checks the cluster that would hold the mirrors, if one is running.

use std::collections::{BTreeMap, BTreeSet};

use quire_client::Client;
use quire_client::mirror::{MirrorState, TopicSelection};
use quire_command::advice;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::Failure;
use quire_node::mirror_source::{Source, SourceMetadata};
use quire_protocol::CollectBTree;

use super::findings::{Findings, Level, Subject};

/// Also removes the users that exist already from `users`.
pub(super) async fn check_destination(
    choice: &ClusterChoice,
    source: &Source,
    metadata: &SourceMetadata,
    source_defaults: &BTreeMap<String, String>,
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
        compare_defaults(source_defaults, &client.admin().topic_defaults().await?.values, findings);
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

/// A mirror keeps the source's values. A topic that is created after the move gets this cluster's, and so does a setting that is removed.
fn compare_defaults(
    source: &BTreeMap<String, String>,
    here: &BTreeMap<String, String>,
    findings: &mut Findings,
) {
    for (name, there) in source {
        let Some(here) = here.get(name).filter(|here| *here != there) else { continue };
        let is_higher = here.parse::<u64>().ok() > there.parse().ok();
        let difference = format!("the default of {name} is {there} at the source and {here} here");
        if name == "segment.bytes" || name == "max.message.bytes" && is_higher {
            findings.add(
                Level::Ok,
                Subject::Settings,
                format!("{difference}, which applications do not notice"),
            );
        } else {
            let advice = advice!("cluster defaults --set {}={}", name, there);
            let message = format!(
                "{difference}; mirrors keep the source's value. To give it to new topics too: {advice}"
            );
            findings.add(Level::Warning, Subject::Settings, message);
        }
    }
}
