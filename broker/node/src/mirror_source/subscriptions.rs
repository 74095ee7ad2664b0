//! The topics that the members of a source's groups are reading.

use std::collections::BTreeSet;

use bytes::Buf;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, consumer_group_describe_response,
    describe_groups_response,
};
use quire_kafka::printable;
use quire_protocol::CollectBTree;

use super::groups::{GROUPS_AT_ONCE, GroupResults};
use super::{ResponseError, Source, SourceError, SourceGroup, check_code, wire_name};

/// The members of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// Their number. An active share group or streams group counts as one, because it is not described.
    pub members: usize,
    /// Their topics; `None` if these are unknown, as in such a group or during a rebalance.
    pub topics: Option<BTreeSet<String>>,
}

impl Source {
    /// Returns the members of each group, in the groups' order.
    pub async fn subscriptions(&self, groups: &[SourceGroup]) -> Vec<Result<Subscription, SourceError>> {
        self.ask_coordinators(groups, GROUPS_AT_ONCE, |groups| self.describe_groups(groups)).await
    }

    async fn describe_groups(
        &self,
        groups: Vec<SourceGroup>,
    ) -> Result<GroupResults<Subscription>, SourceError> {
        let mut results = GroupResults::new();
        let at = &groups[0].coordinator;
        let mut classic = Vec::<GroupId>::new();
        let mut consumer = Vec::<GroupId>::new();
        for group in &groups {
            match group.kind.as_deref() {
                None | Some("classic") => classic.push(wire_name(&group.name)),
                Some("consumer") => consumer.push(wire_name(&group.name)),
                Some(_) => {
                    let is_empty = matches!(group.state.as_deref(), Some("Empty" | "Dead"));
                    let subscription =
                        Subscription { members: (!is_empty).into(), topics: is_empty.then(BTreeSet::new) };
                    results.insert(group.name.clone(), Ok(subscription));
                }
            }
        }
        if !classic.is_empty() {
            let response =
                self.call(at, &|_| DescribeGroupsRequest::default().with_groups(classic.clone())).await?;
            results.extend(
                response.groups.iter().map(|group| (group.group_id.to_string(), parse_classic(group))),
            );
        }
        if !consumer.is_empty() {
            let response = self
                .call(at, &|_| ConsumerGroupDescribeRequest::default().with_group_ids(consumer.clone()))
                .await?;
            results.extend(
                response.groups.iter().map(|group| (group.group_id.to_string(), parse_consumer(group))),
            );
        }
        Ok(results)
    }
}

fn parse_classic(group: &describe_groups_response::DescribedGroup) -> Result<Subscription, ResponseError> {
    check_code(group.error_code)?;
    let mut topics = BTreeSet::new();
    // Other protocols, such as that of Kafka Connect's workers, subscribe to no topics.
    let is_known = group.protocol_type.as_str() != "consumer"
        || group
            .members
            .iter()
            .all(|member| add_subscribed_topics(&member.member_metadata, &mut topics).is_some());
    Ok(Subscription { members: group.members.len(), topics: is_known.then_some(topics) })
}

fn parse_consumer(
    group: &consumer_group_describe_response::DescribedGroup,
) -> Result<Subscription, ResponseError> {
    check_code(group.error_code)?;
    let topics = group.members.iter().flat_map(|member| {
        // Only the assignments show the topics of a pattern.
        let assigned =
            member.assignment.topic_partitions.iter().chain(&member.target_assignment.topic_partitions);
        assigned.map(|topic| &topic.topic_name).chain(&member.subscribed_topic_names)
    });
    Ok(Subscription {
        members: group.members.len(),
        topics: Some(topics.map(|name| printable(name)).collect_set()),
    })
}

/// Every version of a consumer's subscription starts with its version and its topics.
fn add_subscribed_topics(mut bytes: &[u8], topics: &mut BTreeSet<String>) -> Option<()> {
    bytes.try_get_i16().ok()?;
    for _ in 0..bytes.try_get_u32().ok()? {
        let len = bytes.try_get_u16().ok()?;
        let (name, rest) = bytes.split_at_checked(len.into())?;
        topics.insert(printable(str::from_utf8(name).ok()?));
        bytes = rest;
    }
    Some(())
}
