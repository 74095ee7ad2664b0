//! Stores the dead letters of worker pools, and prepares the retries of any group.

use std::sync::Arc;

use quire_engine::controller::{Feature, Refusal, Request, check_topic_name};
use quire_host::metadata_log::ProposeError;
use quire_protocol::{
    ErrorCode, PartitionIndex, TopicPartition, command, group_name, limits, retry, sentence,
};
use quire_services::share::letter_batch::FailedRecord;
use quire_shard::error::{RequestError, Result};

use super::access::{self, GroupAction, Operation, Resource};
use super::caller::Caller;
use super::share::{creation, letter_topic};
use super::{describe, topics};

/// Records of one partition that a worker pool has given up.
pub struct PoolFailures {
    pub group: String,
    /// The dead-letter topic that the program states.
    pub letter_topic: Option<String>,
    pub topic: String,
    pub partition: PartitionIndex,
    pub records: Vec<FailedRecord>,
}

/// Stores the letters of the first records. Returns the dead-letter topic, and the number of letters that are committed.
pub async fn write(caller: &Caller, failures: PoolFailures) -> Result<(Arc<str>, usize)> {
    let (group, topic) = (failures.group.clone(), failures.topic.clone());
    group_name::check(&group).map_err(|why| RequestError::invalid(why.to_string()))?;
    access::check_group(caller, GroupAction::Join, &group)?;
    if failures.records.is_empty() {
        return set_up_and_write(caller, failures).await;
    }

    access::authorize(caller, Operation::Read, Resource::Topic(&topic))?;
    let outcome = set_up_and_write(caller, failures).await;
    caller.context.features.shares.report_letter_attempt(&group, &topic, &outcome);
    outcome
}

async fn set_up_and_write(caller: &Caller, failures: PoolFailures) -> Result<(Arc<str>, usize)> {
    let PoolFailures { group, letter_topic: stated, topic, partition, records } = failures;
    creation::set_up_pool(caller, &group, stated.as_deref()).await?;

    let shares = &caller.context.features.shares;
    let name = shares.dead_letters.check_topic(&group)?;
    if records.is_empty() {
        return Ok((name, 0));
    }

    let source = describe::find_topics(caller, &[topic])?.pop().expect("one topic was named");
    let source = source.map_err(|failure| failure.error)?;
    let origin = TopicPartition { topic: source.id, partition };
    let config = caller.image().share_config(&group, source.id);
    let destination = shares.dead_letters.prepare(&group, origin, &config).await?;
    let account = shares.open_account(&caller.principal, &group);
    let written = shares.dead_letters.write(&account, &destination, |batch| batch.build(records)).await?;
    Ok((name, written.letters))
}

/// Returns the group's retry topic, if it exists and the caller may consume it.
pub fn readable_retry_topic(caller: &Caller, group: &str) -> Option<Arc<str>> {
    let image = caller.image();
    let name = &image.retry_topic(group)?.name;
    access::is_allowed(&image, caller.requester(), Operation::Read, Resource::Topic(name))
        .then(|| Arc::clone(name))
}

/// Creates the group's retry topic if it is missing, and adds these origins.
pub async fn prepare_retries(
    caller: &Caller,
    group: String,
    origins: Vec<String>,
    validate_only: bool,
) -> Result<()> {
    group_name::check(&group).map_err(|why| RequestError::invalid(why.to_string()))?;
    if !(1..=limits::GROUP_CONSUMER_TOPICS_MAX).contains(&origins.len()) {
        return Err(RequestError::invalid(format!(
            "retries have 1 to {} origins",
            limits::GROUP_CONSUMER_TOPICS_MAX
        )));
    }
    access::check_group(caller, GroupAction::Reset, &group)?;
    access::authorize(caller, Operation::Write, Resource::Topic(&retry::topic_of(&group)))?;
    for origin in &origins {
        check_topic_name(origin).map_err(ProposeError::Refused)?;
        access::authorize(caller, Operation::Read, Resource::Topic(origin))?;
    }

    if !caller.image().supports(Feature::RetryTopics) {
        let why = sentence!(
            "a retry topic needs this release on all brokers; '{}' shows theirs",
            command!("cluster status")
        );
        return Err(RequestError::new(ErrorCode::NotPossible, why));
    }
    let image = caller.image();
    if let Some(other) = image.topic_named(&retry::topic_of(&group))
        && image.retry_topic(&group).is_none()
        && !letter_topic::awaits_letters(caller, other).await?
    {
        return Err(
            ProposeError::Refused(Refusal::RetryTopicTaken { topic: other.name.clone(), group }).into()
        );
    }

    if !validate_only {
        topics::propose(
            caller,
            Request::PrepareRetries { group, origins, creator: caller.principal.clone() },
        )
        .await?;
    }
    Ok(())
}
