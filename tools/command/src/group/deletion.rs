//! Plans the deletion of a group, or of its offsets in some topics.

use std::collections::BTreeMap;

use quire_client::{Client, TopicId};
use quire_protocol::{CollectBTree, retry, sent_letters};

use super::{away, delete_failure, group_failure, outstanding};
use crate::advice;
use crate::failure::Failure;
use crate::letters::topic::LetterTopic;
use crate::needs::{self, Needs, Records, Removal};
use crate::output::one_line;

/// The result of a deletion's dry run.
#[derive(Debug)]
#[non_exhaustive]
pub struct GroupDeletion {
    /// The group's name.
    pub group: String,
    /// The topics in which the group loses offsets.
    pub topics: BTreeMap<TopicId, String>,
    /// How many offsets the group loses.
    pub partitions: u64,
    /// The records that the group has not processed in those topics.
    pub needs: Needs,
    is_whole: bool,
}

impl GroupDeletion {
    /// Plans the deletion of the offsets in `topics`, or of the whole group if there are none.
    ///
    /// # Errors
    /// If the group or a topic does not exist, or a member uses the offsets.
    pub async fn plan(client: &Client, group: &str, topics: &[String]) -> Result<GroupDeletion, Failure> {
        let admin = client.admin();
        let report = admin.group_report(group).await.map_err(|error| group_failure(group, error))?;
        let description = &report.description;
        let is_whole = topics.is_empty();
        if is_whole && !description.members.is_empty() {
            return Err(away::not_empty_failure(description, "delete it"));
        }
        for topic in topics {
            if description.members.iter().any(|member| member.topics.contains(topic)) {
                let what =
                    format!("a member of group \"{}\" subscribes to {}", one_line(group), one_line(topic));
                return Err(Failure::failed(what)
                    .hint(format!("stop that member first: {}", advice!("group describe {}", group))));
            }
            // A repeated deletion finds no offsets either, so only the topic's existence shows a typo.
            let described = admin.describe_topic_metadata(topic).await;
            described.map_err(|error| crate::connect::existing_topic_failure(topic, error))?;
        }

        let offsets = description.offsets.iter().filter(|offset| is_whole || topics.contains(&offset.topic));
        let partitions = offsets.clone().count() as u64;
        let topics = offsets.map(|offset| (offset.id.topic, offset.topic.clone())).collect_map();
        // The coordinator reports a deleted topic without its name.
        let named = topics.values().filter(|topic| !topic.is_empty());
        let records = Vec::from_iter(named.map(|topic| Records::all(topic)));
        let mut needs = needs::find(&admin, Removal::OffsetDeletion(&report), &records).await;
        if is_whole && outstanding::has_unstarted_retries(&admin, description).await {
            let (group, topic) = (one_line(group), retry::topic_of(group));
            needs.warnings.push(format!("group {group} has not started to read its retries in {topic}"));
        }
        if let Some(letters) = sent_letters::topic_of(group)
            && topics.values().any(|topic| topic == letters)
            && LetterTopic::read(client, letters).await.is_ok_and(|topic| topic.has_finished_letters())
        {
            needs.warnings.push(format!(
                "the finished dead letters of {letters} would be outstanding again, and a retry would repeat them"
            ));
        }
        if report.losses.iter().any(|loss| is_whole || topics.contains_key(&loss.id.topic)) {
            let explain = advice!("group explain {}", group);
            needs.warnings.push(format!(
                "group {} has lost records, and nothing would show that afterwards: {explain}",
                one_line(group)
            ));
        }
        Ok(GroupDeletion { group: group.to_owned(), topics, partitions, needs, is_whole })
    }

    /// Deletes the group or the offsets.
    ///
    /// # Errors
    /// If a member has joined meanwhile, or a request fails.
    pub async fn apply(&self, client: &Client) -> Result<(), Failure> {
        let (admin, group) = (client.admin(), &self.group);
        if self.is_whole {
            return match admin.delete_group(group).await {
                Ok(()) => Ok(()),
                Err(error) => Err(delete_failure(client, group, error).await),
            };
        }
        for topic in self.topics.keys() {
            admin.delete_group_offsets(group, *topic).await.map_err(|error| group_failure(group, error))?;
        }
        Ok(())
    }
}
