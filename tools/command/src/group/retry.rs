//! Plans `group retry`: finds a group's outstanding dead letters, and the way by which only that group gets them again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_client::acl::{Operation, ResourceType};
use quire_client::{
    Admin, Client, ConsumedRecord, DeadLetter, Error, ErrorCode, GroupReport, Offset, PartitionIndex, TopicId,
};
use quire_protocol::dead_letter::ORIGINS_SETTING;
use quire_protocol::topic_config::values::items;
use quire_protocol::{CollectBTree, retry};
use tokio::time::{Instant, sleep};

use super::group_failure_with_nearest;
use crate::advice;
use crate::failure::{Exit, Failure};
use crate::letters::grants::Grants;
use crate::letters::selection::Selection;
use crate::letters::topic::{LetterTopic, configured_topic, topics_of_group};
use crate::letters::{Action, readers};
use crate::output::one_line;
use crate::record::filter::FilterArgs;

/// A member subscribes to a new retry topic within two heartbeats, and those of a share group are 5 s apart.
const SUBSCRIPTION_TIME_MAX: Duration = Duration::from_secs(12);
const SUBSCRIPTION_INTERVAL: Duration = Duration::from_millis(200);

/// The end of each partition of some dead-letter topics.
pub type LetterEnds = BTreeMap<TopicId, BTreeMap<PartitionIndex, Offset>>;

/// A retry as the user requested it.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The group that has failed.
    pub group: String,
    /// The only dead-letter topic to search, such as one that a pool's program has chosen.
    pub topic: Option<String>,
    /// The conditions on the letters' stored bytes.
    pub filter: FilterArgs,
    /// Only letters whose error contains this text.
    pub error: Option<String>,
    /// Finishes the letters, and sends nothing.
    pub gives_up: bool,
    /// Only the letters before these ends, which a preview has shown.
    pub until: Option<LetterEnds>,
}

/// The letters of a retry, and their way.
#[derive(Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The action for all letters.
    pub action: Action,
    /// The group's dead-letter topics that exist, each with its selected letters.
    pub topics: Vec<(LetterTopic, Selection)>,
    /// The other groups or members that would get the records. The retry needs consent if there are any.
    pub warnings: Vec<String>,
    /// Sentences about the way of the retries.
    pub notes: Vec<String>,
    group: String,
    is_share_group: bool,
}

/// Selects the letters, checks the permissions, and changes nothing.
///
/// # Errors
/// If the group is unknown and has no dead-letter topic, the user lacks a permission, or a request fails.
pub async fn plan(client: &Client, request: &Request) -> Result<Plan, Failure> {
    let (admin, group) = (client.admin(), request.group.as_str());
    let report = match admin.group_report(group).await {
        Err(error) if !matches!(error.code(), Some(ErrorCode::UnknownGroup | ErrorCode::NotAuthorized)) => {
            return Err(error.into());
        }
        report => report,
    };
    let (names, mut likely_origins) = match &request.topic {
        Some(topic) => (vec![topic.clone()], BTreeSet::new()),
        None => find_topics(&admin, group, report.as_ref().ok()).await?,
    };
    // The letters outlive a group that was deleted, or whose offsets have expired.
    if let Err(error) = &report
        && error.code() == Some(ErrorCode::UnknownGroup)
        && names.is_empty()
    {
        return Err(group_failure_with_nearest(client, group, error.clone()).await);
    }
    let report = report.ok();

    let mut grants = Grants::default();
    grants.add(Operation::Describe, ResourceType::Group, group);
    grants.add(Operation::DescribeConfigs, ResourceType::Group, group);
    names.iter().for_each(|name| grants.add_letter_topic(name));
    let mut is_share_group = report.as_ref().is_some_and(|report| report.share.is_some());
    let topics = match select(client, request, &names).await {
        // The origins are a guess, because the user may not read the letters.
        Err(failure) if failure.exit() == Exit::Refused => {
            likely_origins.extend(report.iter().flat_map(origins_of));
            let action = choose_action(&admin, request, is_share_group).await?;
            grants.add_action(&action, likely_origins.iter().map(String::as_str));
            return Err(grants.check(client).await.err().unwrap_or(failure));
        }
        topics => topics?,
    };

    is_share_group |= report.is_none() && topics.iter().any(|(_, selection)| selection.has_share_letters);
    let action = choose_action(&admin, request, is_share_group).await?;
    let (warnings, notes) = (Vec::new(), Vec::new());
    let mut plan = Plan { action, topics, warnings, notes, group: group.to_owned(), is_share_group };
    let origins = plan.origins();
    if plan.count() > 0 {
        grants.add_action(&plan.action, origins.iter().map(String::as_str));
    }
    grants.check(client).await?;

    if plan.action == Action::RetryAtOrigin {
        plan.notes.push(format!(
            "the retries go to their origin, because the group's {} is off",
            retry::ENABLE_SETTING
        ));
    }
    if matches!(plan.action, Action::RetryInOwnTopic(_)) && !origins.is_empty() {
        plan.warnings.extend(report.as_ref().and_then(|report| warn_of_other_members(report, &origins)));
        admin.prepare_retries(group, origins, true).await?;
        plan.notes.extend(describe_wait(group, report.as_ref()));
    }
    let failed =
        plan.topics.iter().flat_map(|(_, selection)| selection.origins.iter().cloned()).collect_set();
    plan.warnings.extend(readers::warn_of_others(client, &plan.action, &failed).await);
    Ok(plan)
}

impl Plan {
    /// Counts the selected letters.
    pub fn count(&self) -> u64 {
        self.topics.iter().map(|(_, selection)| selection.count()).sum()
    }

    /// Returns the group's retry topic, if the retries go there.
    pub fn retry_topic(&self) -> Option<String> {
        matches!(self.action, Action::RetryInOwnTopic(_)).then(|| retry::topic_of(&self.group))
    }

    /// Creates the retry topic if the retries go there, and waits until a member reads it.
    ///
    /// # Errors
    /// If the group has members and none subscribes to the topic, or a request fails.
    pub async fn prepare(&self, admin: &Admin) -> Result<(), Failure> {
        let origins = self.origins();
        let Some(topic) = self.retry_topic() else { return Ok(()) };
        if origins.is_empty() {
            return Ok(());
        }
        admin.prepare_retries(&self.group, origins, false).await?;

        let deadline = Instant::now() + SUBSCRIPTION_TIME_MAX;
        loop {
            let mut members = match admin.describe_group(&self.group).await {
                Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => Vec::new(),
                described => described?.members,
            };
            members.retain(|member| !member.is_away);
            let is_read = members.is_empty() || members.iter().any(|member| member.topics.contains(&topic));
            // Another broker than the one that has created the topic may describe it.
            let described = admin.describe_topic_metadata(&topic).await;
            if is_read && described.is_ok() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(described.map_or_else(Failure::from, |_| self.unread_failure(&topic)));
            }
            sleep(SUBSCRIPTION_INTERVAL).await;
        }
    }

    fn origins(&self) -> Vec<String> {
        let origins = self.topics.iter().flat_map(|(_, selection)| selection.origin_topics());
        Vec::from_iter(origins.map(str::to_owned).collect_set())
    }

    fn unread_failure(&self, topic: &str) -> Failure {
        let group = &self.group;
        let other_way = match (self.is_share_group, self.topics.iter().find(|(_, it)| it.count() > 0)) {
            (false, Some((letters, _))) => format!(
                "or send the letters to every group of their origin: {}",
                advice!("replay {} --to-origin --dry-run", letters.name())
            ),
            _ => format!(
                "or let the retries go to their origin: {}",
                advice!("group config {} --set {}=false", group, retry::ENABLE_SETTING)
            ),
        };
        Failure::failed(format!("nothing was sent: no member of group \"{}\" reads its retry topic {topic}", one_line(group)))
            .hint("only Rust's worker pools and share workers of release 0.3.0 or later read it: upgrade the program")
            .hint(format!(
                "its user must be allowed to consume every topic in {ORIGINS_SETTING}: {}",
                advice!("topic describe {} --settings", topic)
            ))
            .hint(other_way)
    }
}

/// Returns the group's dead-letter topics, and the origins that their settings list.
async fn find_topics(
    admin: &Admin,
    group: &str,
    report: Option<&GroupReport>,
) -> Result<(Vec<String>, BTreeSet<String>), Error> {
    let configured = configured_topic(admin, group, report.and_then(|report| report.share.as_ref())).await;
    let (mut names, mut hidden, mut origins) = (Vec::new(), Vec::new(), BTreeSet::new());
    for name in topics_of_group(group, configured.clone()) {
        match admin.describe_topic_metadata(&name).await {
            Ok(topic) => {
                origins.extend(
                    items(topic.config.get(ORIGINS_SETTING).map_or("", String::as_str)).map(str::to_owned),
                );
                names.push(name);
            }
            Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => {}
            Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => hidden.push(name),
            Err(error) => return Err(error),
        }
    }

    // A refusal does not say whether a topic exists. So the user needs access only to the most likely one.
    if let Some(first) = hidden.into_iter().next()
        && (names.is_empty() || configured.as_ref() == Some(&first))
    {
        names.push(first);
    }
    Ok((names, origins))
}

async fn select(
    client: &Client,
    request: &Request,
    names: &[String],
) -> Result<Vec<(LetterTopic, Selection)>, Failure> {
    let request = Arc::new(request.clone());
    let mut topics = Vec::new();
    for name in names {
        let topic = LetterTopic::read(client, name).await?;
        let (request, id) = (Arc::clone(&request), topic.description.id);
        let replay = topic.replay(client, move |record| request.selects(id, record));
        let selection = Selection::of(Box::pin(replay.build()).await?).await?;
        topics.push((topic, selection));
    }
    Ok(topics)
}

impl Request {
    fn selects(&self, topic: TopicId, record: &ConsumedRecord) -> bool {
        let is_before = |ends: &LetterEnds| {
            ends.get(&topic)
                .and_then(|ends| ends.get(&record.partition))
                .is_some_and(|end| record.offset < *end)
        };
        let is_wanted = |letter: DeadLetter| {
            letter.group == self.group && self.error.as_ref().is_none_or(|error| letter.error.contains(error))
        };
        self.until.as_ref().is_none_or(is_before)
            && DeadLetter::parse(record).is_some_and(is_wanted)
            && self.filter.matches(record)
    }
}

async fn choose_action(admin: &Admin, request: &Request, is_share_group: bool) -> Result<Action, Error> {
    if request.gives_up {
        return Ok(Action::GiveUp);
    }
    let reads_retry_topic = !is_share_group
        || match admin.group_config(&request.group).await {
            // The check of the permissions reports this. It then advises no permission to write to the origins.
            Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => true,
            settings => settings?.iter().any(|it| it.name == retry::ENABLE_SETTING && it.value == "true"),
        };
    Ok(if reads_retry_topic { Action::RetryInOwnTopic(request.group.clone()) } else { Action::RetryAtOrigin })
}

fn origins_of(report: &GroupReport) -> Vec<String> {
    let group = &report.description;
    let topics = group.summary.topics.iter().chain(group.offsets.iter().map(|offset| &offset.topic));
    let own = retry::topic_of(&group.summary.name);
    Vec::from_iter(topics.filter(|topic| !topic.is_empty() && **topic != own).cloned())
}

/// Any member can get a retry, so a handler may get a record of a topic that it was not written for.
fn warn_of_other_members(report: &GroupReport, origins: &[String]) -> Option<String> {
    let group = &report.description;
    let origin =
        origins.iter().find(|origin| group.members.iter().any(|member| !member.topics.contains(origin)))?;
    Some(format!(
        "a member of group {} does not subscribe to {}, and can get its retries",
        one_line(&group.summary.name),
        one_line(origin)
    ))
}

fn describe_wait(group: &str, report: Option<&GroupReport>) -> Option<String> {
    let why = match report {
        Some(report) if report.pause.is_some() => "is paused",
        Some(report) if report.description.members.iter().any(|member| !member.is_away) => return None,
        _ => "has no members",
    };
    Some(format!("group {} {why}, so the retries wait in {}", one_line(group), retry::topic_of(group)))
}
