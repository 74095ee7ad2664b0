//! Checks the names and settings of a source's topics.

use std::collections::BTreeMap;

use quire_command::advice;
use quire_engine::controller::check_topic_name;
use quire_node::mirror_source::settings::copy_settings;
use quire_node::mirror_source::{PROBE_NAME, ResponseError, Source, SourceMetadata, SourceTopic, explain};
use quire_protocol::topic_config::{TIMESTAMP_DIFFERENCE_MAX, TIMESTAMP_LIMITS};
use quire_protocol::{frame, is_internal_topic, limits};

use super::CheckArgs;
use super::findings::{Findings, Level, Subject};

/// Keeps the selected topics that can be mirrored.
pub(super) async fn select(
    source: &Source,
    args: &CheckArgs,
    metadata: &mut SourceMetadata,
    findings: &mut Findings,
) {
    if args.topics.is_empty() {
        let prefix = args.prefix.as_deref().unwrap_or_default();
        metadata
            .topics
            .retain(|name, topic| name.starts_with(prefix) && !topic.is_internal && !is_internal_topic(name));
        if metadata.topics.is_empty() {
            let level = if prefix.is_empty() { Level::Warning } else { Level::Problem };
            findings.add(level, Subject::Topics, "the source lists no matching topic to this user");
        }
        let probe = source.metadata(Some(&[format!("{prefix}{PROBE_NAME}")])).await;
        if probe.is_ok_and(|it| {
            it.topics.values().any(|topic| topic.error == ResponseError::TopicAuthorizationFailed.code())
        }) {
            let message = "the user's permission Describe does not cover every topic: the source may hide some, and they are not mirrored";
            findings.add(Level::Warning, Subject::Topics, message);
        }
    }
    metadata.topics.retain(|name, topic| {
        obstacle(name, topic)
            .inspect(|why| findings.add_for(name, Level::Problem, Subject::Topics, why))
            .is_none()
    });
    findings.passed(Subject::Topics, "found", metadata.topics.len(), "topic");
}

/// Returns the source's defaults: those that were set for its cluster, and those that these topics inherit.
pub(super) async fn check_settings(
    source: &Source,
    topics: &[String],
    findings: &mut Findings,
) -> BTreeMap<String, String> {
    let mut defaults = BTreeMap::new();
    let all = match source.describe_topic_settings(topics).await {
        Ok(all) => all,
        Err(error) => {
            findings.add(Level::Problem, Subject::Settings, error);
            return defaults;
        }
    };
    findings.passed(Subject::Settings, "read the settings of", all.values().flatten().count(), "topic");
    for (topic, settings) in &all {
        let settings = match settings {
            Ok(settings) => settings,
            Err(code) => {
                findings.add_for(
                    topic,
                    Level::Problem,
                    Subject::Settings,
                    explain_refusal(*code, "DescribeConfigs"),
                );
                continue;
            }
        };
        let (own, settings) = (&settings.own, &settings.values);
        let copied = copy_settings(settings);
        // A source without the limits on timestamps has defaults for them all the same: its common limit, or none.
        let is_known = |name: &str| match TIMESTAMP_LIMITS.contains(&name) {
            true => !own.contains(TIMESTAMP_DIFFERENCE_MAX),
            false => settings.contains_key(name),
        };
        let inherited = copied.settings.iter().filter(|(name, _)| is_known(name) && !own.contains(*name));
        // An empty cleanup policy replaces the retention limits, which are then no defaults.
        if settings
            .get("cleanup.policy")
            .is_some_and(|policy| policy.contains("delete") || policy.contains("compact"))
        {
            defaults.extend(inherited.map(|(name, value)| (name.clone(), value.clone())));
        }
        for note in copied.notes {
            findings.add_for(topic, Level::Warning, Subject::Settings, note);
        }
        let deletes = copied.settings.get("cleanup.policy").is_some_and(|policy| policy.contains("delete"));
        if deletes && copied.settings.get("retention.bytes").is_some_and(|limit| limit != "-1") {
            let message = format!(
                "retention.bytes holds fewer records than in Kafka, because each batch takes {} bytes more; '{}' says if a copy \
                 needs a higher limit",
                frame::HEADER_LEN,
                advice!("mirror status")
            );
            findings.add_for(topic, Level::Warning, Subject::Settings, message);
        }
        let bytes_max = settings.get("max.message.bytes").and_then(|value| value.parse().ok());
        if bytes_max > Some(limits::BATCH_BYTES_MAX) {
            let message = "the source accepts batches over 16 MiB, at which a partition halts; only the oldest batch was checked";
            findings.add_for(topic, Level::Warning, Subject::Records, message);
        }
    }

    // A topic of a Quire source keeps the defaults from the time of its creation.
    let current = source.topic_defaults().await.unwrap_or_default();
    // Without a cleanup policy, the copy would have no retention.
    let mut complete = current.clone();
    complete.entry("cleanup.policy".to_owned()).or_insert_with(|| "delete".to_owned());
    defaults
        .extend(copy_settings(&complete).settings.into_iter().filter(|(name, _)| current.contains_key(name)));
    defaults
}

/// Explains the error of a request that needs `operation` on its topic.
pub(super) fn explain_refusal(code: ResponseError, operation: &str) -> String {
    match code {
        ResponseError::TopicAuthorizationFailed => {
            format!("the user lacks the permission {operation} on these topics")
        }
        code => explain(code),
    }
}

fn obstacle(name: &str, topic: &SourceTopic) -> Option<String> {
    if let Some(code) = ResponseError::try_from_code(topic.error) {
        Some(explain_refusal(code, "Describe"))
    } else if topic.is_internal || is_internal_topic(name) {
        Some("internal topics are never mirrored".to_owned())
    } else if topic.partitions.len() > limits::TOPIC_PARTITIONS_MAX as usize {
        Some(format!("a topic has at most {} partitions here", limits::TOPIC_PARTITIONS_MAX))
    } else {
        check_topic_name(name).err().map(|refusal| refusal.to_string())
    }
}
