//! The changes that not even an administrator may make to an internal topic, because they would lose its records.

use quire_protocol::advice::Sentence;
use quire_protocol::topic_config::kafka::REQUESTED;
use quire_protocol::topic_config::{THROTTLED_FOLLOWERS, THROTTLED_LEADERS, TopicConfig, in_plain_numbers};
use quire_protocol::{
    AUDIT_TOPIC, CollectBTree, ErrorCode, TRANSACTIONS_TOPIC, command, is_internal_topic, limits, sentence,
};
use quire_services::audit::{Event, Outcome};
use quire_shard::error::{RequestError, Result};

use super::audit;
use super::caller::Caller;

/// Other values of these settings could lose committed offsets or the outcomes of transactions.
const COORDINATOR_FIXED_SETTINGS: &[&str] = &[
    "cleanup.policy",
    "delete.retention.ms",
    "retention.bytes",
    "retention.ms",
    "sync",
    "sync.interval.ms",
    "unclean.leader.election.enable",
];

/// Besides `retention.ms`, only these settings of the audit topic may change.
const AUDIT_FREE_SETTINGS: &[&str] = &["min.insync.replicas", THROTTLED_LEADERS, THROTTLED_FOLLOWERS];

#[derive(Debug, Clone, Copy)]
pub enum TopicChange<'a> {
    Create,
    AddPartitions,
    /// A setting's name and its new value; `None` is the default.
    Setting(&'a str, Option<&'a str>),
    Trim,
    Delete,
}

/// Fails if the topic is internal and must not change this way. The attempt is recorded in the audit log.
pub fn check(caller: &Caller, topic: &str, change: TopicChange) -> Result<()> {
    let objection = match topic {
        AUDIT_TOPIC => audit_objection(change),
        TRANSACTIONS_TOPIC => transactions_objection(change),
        _ if is_internal_topic(topic) => offsets_objection(change),
        _ => None,
    };
    let Some(why) = objection else { return Ok(()) };
    let action = match change {
        TopicChange::Create => "topic.create",
        TopicChange::AddPartitions | TopicChange::Setting(..) => "topic.alter",
        TopicChange::Trim => "topic.trim",
        TopicChange::Delete => "topic.delete",
    };
    audit::record(caller, || {
        Event::change(action).on(topic).with_failure(Outcome::Refused, ErrorCode::NotPossible.name())
    });
    Err(RequestError::new(ErrorCode::NotPossible, sentence!("the internal topic \"{topic}\" {why}")))
}

fn offsets_objection(change: TopicChange) -> Option<Sentence> {
    Some(match change {
        TopicChange::Create => "is made by the brokers when it is needed".into(),
        TopicChange::AddPartitions => "cannot get more partitions: groups are placed by their number".into(),
        TopicChange::Setting(key, _) => {
            let fixed = COORDINATOR_FIXED_SETTINGS.iter().find(|fixed| **fixed == plain_name(key))?;
            sentence!("keeps its {fixed}: committed offsets would be lost")
        }
        TopicChange::Trim => "cannot be trimmed: committed offsets would be lost".into(),
        TopicChange::Delete => {
            sentence!(
                "holds every group's offsets; delete groups by themselves: {}",
                command!("group delete")
            )
        }
    })
}

fn transactions_objection(change: TopicChange) -> Option<Sentence> {
    Some(match change {
        TopicChange::Create => "is created by the brokers for the first transactional producer".into(),
        TopicChange::AddPartitions => {
            "cannot get more partitions: transactional ids are placed by their number".into()
        }
        TopicChange::Setting(key, _) => {
            let fixed = COORDINATOR_FIXED_SETTINGS.iter().find(|fixed| **fixed == plain_name(key))?;
            sentence!("keeps its {fixed}: the outcomes of transactions would be lost")
        }
        TopicChange::Trim | TopicChange::Delete => {
            "holds the state of every transactional id: open transactions would never end without it".into()
        }
    })
}

fn audit_objection(change: TopicChange) -> Option<Sentence> {
    Some(match change {
        TopicChange::Create => "is created by the brokers when audit.enabled is set".into(),
        TopicChange::AddPartitions => "has one partition, so that its records form one chain".into(),
        TopicChange::Setting(key, _) if AUDIT_FREE_SETTINGS.contains(&plain_name(key)) => return None,
        // A shorter retention would also delete the record of this change before it can be noticed.
        TopicChange::Setting(key, value) if plain_name(key) == "retention.ms" => {
            let overrides =
                value.map(|value| (plain_name(key).to_owned(), value.to_owned())).into_iter().collect_map();
            let config = TopicConfig::with_overrides(&in_plain_numbers(overrides));
            if config.is_ok_and(|it| it.retention.is_none_or(|time| time >= limits::AUDIT_RETENTION_MIN)) {
                return None;
            }
            sentence!(
                "needs a retention.ms of at least {}d, or -1",
                limits::AUDIT_RETENTION_MIN.as_secs() / 86_400
            )
        }
        TopicChange::Setting(..) => {
            "keeps its settings, except retention.ms, min.insync.replicas and the throttled replicas".into()
        }
        TopicChange::Trim | TopicChange::Delete => {
            "holds the audit log: only its retention.ms deletes records".into()
        }
    })
}

fn plain_name(key: &str) -> &str {
    key.strip_suffix(REQUESTED).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_topic_accepts_no_setting_that_shortens_it_below_the_minimum() {
        for (key, value, is_accepted) in [
            ("retention.ms", Some("7d"), true),
            ("retention.ms", Some("-1"), true),
            ("retention.ms", None, true),
            ("retention.ms", Some("604799999"), false),
            ("retention.ms.requested", Some("0"), false),
            ("retention.bytes", Some("1"), false),
            ("cleanup.policy", Some("compact"), false),
            ("min.insync.replicas", Some("2"), true),
        ] {
            assert_eq!(
                audit_objection(TopicChange::Setting(key, value)).is_none(),
                is_accepted,
                "{key} {value:?}"
            );
        }
    }
}
