//! Names the other groups that would get a letter's record again if it went to its origin.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_client::acl::{Operation, ResourceType};
use quire_client::{Admin, Client, GroupDescription, GroupReports};
use quire_protocol::{CollectBTree, sent_letters};
use tokio::time::{Instant, sleep, timeout_at};

use super::Action;
use crate::output::one_line;

/// Coordinators list no groups while they load, as they do after their first use.
const LISTING_TIME_MAX: Duration = Duration::from_secs(10);
const LISTING_INTERVAL: Duration = Duration::from_millis(100);
const NAMED_MAX: usize = 10;

/// Returns a warning for each origin that another group reads. `origins` has each topic with each group that has failed on it.
/// The run needs consent if there is a warning.
pub async fn warn_of_others(
    client: &Client,
    action: &Action,
    origins: &BTreeSet<(String, String)>,
) -> Vec<String> {
    let effect = match action {
        _ if origins.is_empty() => return Vec::new(),
        Action::RetryInOwnTopic(_) | Action::GiveUp => return Vec::new(),
        Action::RetryAtOrigin => {
            "Rust members skip the retries, unless they are older than release 0.3.0 or the topic is compacted or has a key index, \
             but Kafka's clients get the records again, with the header quire.retry.group"
        }
        Action::SendToOrigin => "every group gets the records again, with the header quire.retry.group",
    };

    let admin = client.admin();
    let mut listed = list_groups(&admin).await;
    // The brokers do not list a group that the user may not describe.
    match admin.check_acl(client.principal(), Operation::Describe, ResourceType::Group, "*").await {
        Ok(check) if check.is_allowed => {}
        Ok(_) => listed.unknown.push("you may not describe every group".to_owned()),
        Err(error) => listed.unknown.push(error.to_string()),
    }

    let groups = Vec::from_iter(listed.reports.iter().map(|report| &report.description));
    let mut warnings = Vec::new();
    for failed in Vec::from_iter(origins).chunk_by(|a, b| a.0 == b.0) {
        let topic = &failed[0].0;
        let is_other = |name: &&str| failed.iter().any(|(_, group)| group != name);
        let readers =
            groups.iter().filter(|group| reads(group, topic)).map(|group| group.summary.name.as_str());
        let others = readers.filter(is_other).collect_set();
        if !others.is_empty() {
            warnings.push(format!("{} {}: {effect}", name_groups(&others), one_line(topic)));
        }
    }
    if let Some(why) = listed.unknown.first() {
        warnings.push(format!(
            "not all groups that read the origins could be checked ({}): {effect}",
            one_line(why)
        ));
    }
    warnings
}

async fn list_groups(admin: &Admin) -> GroupReports {
    let deadline = Instant::now() + LISTING_TIME_MAX;
    let mut listed = GroupReports::default();
    listed.unknown.push("a broker does not respond".to_owned());
    while let Ok(found) = timeout_at(deadline, admin.all_group_reports()).await {
        match found {
            Ok(found) => listed = found,
            Err(error) => listed.unknown = vec![error.to_string()],
        }
        if listed.unknown.is_empty() || Instant::now() >= deadline {
            break;
        }
        sleep(LISTING_INTERVAL).await;
    }
    listed
}

fn reads(group: &GroupDescription, topic: &str) -> bool {
    let mut topics = group.summary.topics.iter().chain(group.offsets.iter().map(|offset| &offset.topic));
    sent_letters::topic_of(&group.summary.name).is_none() && topics.any(|read| read == topic)
}

fn name_groups(groups: &BTreeSet<&str>) -> String {
    let names = Vec::from_iter(groups.iter().take(NAMED_MAX).map(|name| one_line(name))).join(", ");
    match groups.len() {
        1 => format!("group {names} also reads"),
        ..=NAMED_MAX => format!("groups {names} also read"),
        count => format!("groups {names} and {} more also read", count - NAMED_MAX),
    }
}
