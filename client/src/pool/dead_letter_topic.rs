//! Creates or checks the dead-letter topic, and writes to it.

use std::sync::Arc;
use std::time::Duration;

use quire_protocol::batch::{Compression, Record};
use quire_protocol::stream::{Acks, ProduceHeader};
use quire_protocol::{ErrorCode, PartitionIndex, command, dead_letter, limits, sentence};

use crate::admin::{NewTopic, TopicDescription};
use crate::advice::{self, Audience};
use crate::answers::{self, Refused};
use crate::client::Client;
use crate::error::Error;
use crate::producer::{Producer, SendError};

use super::PoolHandle;

/// The pause after a dead letter has timed out. The producer has retried until then.
const WRITE_PAUSE: Duration = Duration::from_secs(1);

/// How long the start waits for a leader to confirm the permission to produce.
const PERMISSION_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// An upper bound for the size of the headers that a dead letter adds (bytes).
const ADDED_HEADER_BYTES_MAX: usize = 2048;

/// The settings by which a topic deletes records. A dead letter is the only copy of a record that its group has committed.
const RETENTION_SETTINGS: [&str; 2] = ["retention.ms", "retention.bytes"];
const UNLIMITED: &str = "-1";

/// Creates the topic if it is missing. `source_bytes_max` is the largest `max.message.bytes` of the consumed topics.
pub(super) async fn create_or_check(
    client: &Client,
    name: &str,
    source_bytes_max: usize,
) -> Result<(), Error> {
    let admin = client.admin();
    let topic = match admin.describe_topic_at_leaders(name).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => {
            // A record of a compressed batch can be larger than the limit of its own topic.
            let topic = NewTopic::new(name)
                .partitions(1)
                .config("cleanup.policy", "delete")
                .config("max.message.bytes", limits::BATCH_BYTES_MAX.to_string())
                .config(dead_letter::TOPIC_SETTING, "true");
            let topic = RETENTION_SETTINGS.into_iter().fold(topic, |topic, key| topic.config(key, UNLIMITED));
            return match admin.create_topic(topic).await {
                // Another member was faster.
                Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => Ok(()),
                created => created.map(drop),
            };
        }
        // The broker's message advises a permission that does not allow producing.
        Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => {
            let user = client.principal();
            let message = sentence!(
                "{user:?} may not produce to it; an administrator creates the topic, and grants the permission with: {}",
                command!("acl add {} produce --prefix {}", user, name)
            );
            return Err(Error::broker(
                ErrorCode::NotAuthorized,
                advice::render(message, Audience::OtherAdministrator),
            ));
        }
        described => described?,
    };
    if topic.config.get("cleanup.policy").is_some_and(|policy| policy.contains("compact")) {
        let why = "it is compacted, so it would keep only one dead letter of each key; set cleanup.policy=delete, or choose another topic";
        return Err(Error::InvalidRequest(why.into()));
    }
    let needed = (source_bytes_max + ADDED_HEADER_BYTES_MAX).min(limits::BATCH_BYTES_MAX);
    if topic
        .config
        .get("max.message.bytes")
        .and_then(|bytes| bytes.parse().ok())
        .is_some_and(|bytes: usize| bytes < needed)
    {
        tracing::warn!(
            topic = name,
            "the dead-letter topic may reject the largest records, which would end the worker pool; raise its max.message.bytes to {needed}"
        );
    }
    warn_of_inherited_retention(&topic);
    Ok(())
}

/// A retention that was set on the topic itself is somebody's choice, and gets no warning.
fn warn_of_inherited_retention(topic: &TopicDescription) {
    for key in RETENTION_SETTINGS.into_iter().filter(|key| !topic.overrides.contains_key(*key)) {
        let Some(inherited) = topic.config.get(key).filter(|value| *value != UNLIMITED) else { continue };
        let message = sentence!(
            "the dead-letter topic inherits {key}={inherited} from the cluster, and so deletes dead letters; keep them with: {}",
            command!("topic alter {} --config {}=-1", topic.name, key)
        );
        tracing::warn!(topic = topic.name, "{}", advice::render(message, Audience::User));
    }
}

/// Fails if the user may not produce to the topic. An unavailable topic passes, because it may be back before the first dead letter.
pub(super) async fn check_permission(client: &Client, name: &str) -> Result<(), Error> {
    match tokio::time::timeout(PERMISSION_CHECK_TIMEOUT, open_produce_stream(client, name)).await {
        Ok(Err(error)) if error.code() == Some(ErrorCode::NotAuthorized) => Err(error),
        _ => Ok(()),
    }
}

/// Opens a produce stream, and closes it without sending a batch.
async fn open_produce_stream(client: &Client, name: &str) -> Result<(), Error> {
    let (topic, partition) = (client.metadata().topic(name).await?, PartitionIndex(0));
    let connection = client.metadata().leader(&topic, partition).await?;
    let _permit = connection.streams.acquire_for_produce().await;
    let leader_epoch = topic.leadership(partition).map(|leadership| leadership.epoch).unwrap_or_default();
    let header = ProduceHeader {
        partition: topic.partition(partition),
        leader_epoch,
        acks: Acks::All,
        producer: None,
    };
    let mut bytes = header.prefix().to_vec();
    header.encode(&mut bytes);
    match answers::open(&connection, &bytes).await? {
        Err(Refused::Failure(failure)) => Err(answers::failure_to_error(failure)),
        _ => Ok(()),
    }
}

/// Writes dead letters. Clones share their producers.
#[derive(Debug, Clone)]
pub(super) struct DeadLetterWriter {
    pub topic: Arc<str>,
    producer: Producer,
    /// For dead letters that exceed the topic's size limit otherwise.
    compressing_producer: Producer,
}

impl DeadLetterWriter {
    pub(super) fn new(client: &Client, topic: &str) -> DeadLetterWriter {
        let compressing_producer = client.producer().compression(Compression::Zstd).build();
        DeadLetterWriter { topic: topic.into(), producer: client.producer().build(), compressing_producer }
    }

    /// Writes the letter until it is acknowledged or rejected. Reports retriable errors in the log and in the pool's statistics.
    pub(super) async fn write(self, letter: Record, pool: PoolHandle) -> Result<(), SendError> {
        loop {
            let result = match self.producer.send(&self.topic, letter.clone()).await {
                Err(error) if error.code() == Some(ErrorCode::RecordTooLarge) => {
                    self.compressing_producer.send(&self.topic, letter.clone()).await
                }
                result => result,
            };
            pool.update_stats(|stats| stats.dead_letter_error = result.as_ref().err().cloned());
            match result {
                Err(error) if error.is_retriable() => {
                    tracing::warn!(topic = %self.topic, %error, "a dead letter was not written; its key waits for the next attempt");
                    tokio::time::sleep(WRITE_PAUSE).await;
                }
                result => return result.map(drop),
            }
        }
    }
}
