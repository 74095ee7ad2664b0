//! Reports the share groups whose dead letters get copies of records on no user's behalf.
//!
//! Settings from Kafka, and those stored below feature level 4, do not record the user who turned the copies on, so no
//! permission can limit them.

use quire_engine::controller::Image;
use quire_engine::controller::image::acls::AclFilter;
use quire_engine::group_config::keys;
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::{CollectBTree, sentence};

use crate::access::{self, Operation, Requester, Resource};

/// The most groups that the status names.
const GROUPS_MAX: usize = 20;

/// Names the visible groups whose dead-letter topic has a reader that may not read all topics.
pub fn findings(image: &Image, is_visible: impl Fn(&str, Option<&str>) -> bool) -> Vec<Finding> {
    let unchecked = image.configured_groups().filter_map(|(group, _)| {
        let config = image.group_config(group).share;
        let topic = config.dead_letter_topic?;
        let is_unchecked =
            config.copies_record && image.copy_user(group).is_none() && !image.has_guarded_letters(group);
        (is_unchecked && is_visible(&topic, Some(group))).then_some((group, topic))
    });
    let exposed = unchecked.filter(|(_, topic)| has_limited_reader(image, topic)).take(GROUPS_MAX);

    let findings = exposed.map(|(group, topic)| Finding {
        summary: format!("group {group:?} copies records to {topic} without a check of permissions"),
        detail: sentence!(
            "check that topic's readers, then turn the group's {} off and on again",
            keys::COPY_RECORD
        ),
        check: Check::DeadLettersUnchecked,
    });
    findings.collect()
}

fn has_limited_reader(image: &Image, topic: &str) -> bool {
    let all = AclFilter::default();
    let covering = image.acls().matching(&all).filter(|entry| entry.covers(topic));
    covering.map(|entry| entry.principal.as_str()).collect_set().into_iter().any(|principal| {
        let may_read = |name: &str| {
            access::is_allowed(
                image,
                Requester { principal, host: None },
                Operation::Read,
                Resource::Topic(name),
            )
        };
        // Only a permission on all topics matches the empty name.
        may_read(topic) && !may_read("")
    })
}

#[cfg(test)]
mod tests {
    use quire_engine::controller::image::acls::{Acl, Role};
    use quire_engine::controller::{ChangeGroupConfig, CreateTopic, Request};
    use quire_host::metadata_log::Metadata;
    use quire_shard::testing::SharedMetadata;

    use super::*;

    #[test]
    fn copies_without_a_user_are_reported_while_they_can_expose_records() {
        let metadata = SharedMetadata::with_current_broker();
        let count_after = |request| {
            metadata.apply_request(request).expect("it is valid");
            assert!(findings(&metadata.image(), |_, _| false).is_empty());
            findings(&metadata.image(), |_, _| true).len()
        };
        let copy = |principal: &str, is_on: &str| {
            let set =
                [(keys::DEAD_LETTER_TOPIC.into(), "dlq.a".into()), (keys::COPY_RECORD.into(), is_on.into())]
                    .into();
            Request::ChangeGroupConfig(ChangeGroupConfig {
                group: "g".into(),
                set,
                principal: principal.into(),
                ..Default::default()
            })
        };
        let grant = |principal: &str, prefix: &str| {
            Request::AddAcl(Acl {
                principal: principal.into(),
                operation: Role::Consume,
                prefix: prefix.into(),
            })
        };

        let topic = CreateTopic { name: "dlq.a".into(), partitions: 1, ..CreateTopic::default() };
        metadata.apply_request(Request::CreateTopic(topic)).expect("it is valid");
        let steps = [
            copy("", "true"),
            grant("auditor", ""),
            grant("tuner", "dlq."),
            copy("admin", "false"),
            copy("admin", "true"),
        ];
        assert_eq!(steps.map(count_after), [0, 0, 1, 0, 0]);
    }
}
