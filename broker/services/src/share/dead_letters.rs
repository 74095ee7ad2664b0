//! Appends the dead letters of share groups and worker pools to their groups' dead-letter topics.

use std::sync::Arc;

use quire_base::budget::{Account, Budget};
use quire_base::log_throttle::LogThrottle;
use quire_base::tasks::spawn_blocking;
use quire_cluster::cluster::ClusterView;
use quire_engine::controller::image::Topic;
use quire_engine::controller::{Image, Request};
use quire_engine::group_config::{ShareConfig, keys};
use quire_host::clock::{Clock, SystemClock};
use quire_host::metadata_log::Metadata;
use quire_peers::peers::append::{append_as_leader, call_leader};
use quire_peers::peers::{failure, request_kind};
use quire_protocol::batch::BatchHeader;
use quire_protocol::dead_letter::{TOPIC_PREFIX, TOPIC_SETTING};
use quire_protocol::rpc::peer::{DeadLettersRequest, DeadLettersResponse, request, response};
use quire_protocol::topic_config::archive::is_on;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{
    CollectBTree, ErrorCode, PartitionIndex, TopicId, TopicPartition, command, limits, sentence,
};
use quire_shard::error::{RequestError, Result};
use quire_shard::{Partitions, Permit};

use super::GroupAccount;
use super::letter_batch::{BuiltLetters, LetterBatch};
use crate::key_layouts::KeyLayouts;

/// A batch must fit one request between brokers.
const BATCH_BYTES_MAX: usize = limits::PEER_MESSAGE_BYTES_MAX - 1024;
/// The most batches that one broker builds at once. Each may need [`limits::LARGE_VALIDATION_BYTES`] to decompress its originals.
const BUILDS_MAX: usize = 2;
/// The units of one build. A user may hold three of the four units, which is one build; of two units it could hold both.
const BUILD_UNITS: usize = 2;

/// Writes dead letters. Cheap to clone.
#[derive(Clone)]
pub struct DeadLetters {
    cluster: ClusterView,
    clock: SystemClock,
    builds: Arc<Budget>,
    warnings: Arc<LogThrottle>,
}

/// The dead-letter topic for the rejected records of one partition.
pub struct Destination {
    topic: Arc<Topic>,
    source: Arc<Topic>,
    partition: PartitionIndex,
    isolation: IsolationLevel,
    /// The topics whose records the letters have.
    origins: Vec<String>,
    /// Whether the dead-letter topic must list the origins.
    is_guarded: bool,
    takes_copies: bool,
}

impl Destination {
    /// Whether the letters need their records: for the copies, or for the marks of retries.
    pub(super) fn needs_originals(&self) -> bool {
        self.takes_copies || self.source.retry_group().is_some()
    }
}

impl DeadLetters {
    /// Serves the appends of all brokers, this one included.
    pub fn start(
        cluster: &ClusterView,
        partitions: Partitions,
        key_layouts: Arc<KeyLayouts>,
        clock: SystemClock,
    ) -> DeadLetters {
        cluster.peers.register(
            request_kind!(DeadLetters),
            (partitions, cluster.metadata.changes(), Arc::downgrade(&key_layouts)),
            |(partitions, images, key_layouts), _, request| async move {
                let Some(topic) = TopicId::from_slice(&request.topic_id) else {
                    return failure(ErrorCode::InvalidRequest, "the topic id is malformed");
                };
                let is_listed =
                    images.borrow().topic(topic).is_some_and(|topic| lists_origins(topic, &request.origins));
                if !request.origins.is_empty() && !is_listed {
                    return failure(
                        ErrorCode::Unavailable,
                        "the topic does not list the origins of the letters yet",
                    );
                }

                let id = TopicPartition { topic, partition: PartitionIndex(request.partition) };
                let appended = async {
                    let key_layouts = key_layouts.upgrade().ok_or_else(RequestError::shutting_down)?;
                    let header = BatchHeader::check(&request.batch)
                        .map_err(|error| RequestError::invalid(error.to_string()))?;
                    let permit = key_layouts.watch(id).attach_to(Permit::default());
                    key_layouts.store(id, header, request.batch.clone(), true).await?;
                    append_as_leader(&partitions, id, request.batch, permit).await
                };
                match appended.await {
                    Ok(()) => response::Body::DeadLetters(DeadLettersResponse {}),
                    Err(error) => failure(error.code, error.message),
                }
            },
        );
        DeadLetters { cluster: cluster.clone(), clock, builds: build_budget(), warnings: Arc::default() }
    }

    pub(super) fn open_account(&self, user: &str) -> Account {
        self.builds.open_account(user)
    }

    /// Returns the name of the group's dead-letter topic. Fails if that can take no letters.
    pub fn check_topic(&self, group: &str) -> Result<Arc<str>> {
        let image = self.cluster.metadata.image();
        find_topic(&image, group)?;
        Ok(image.group_config(group).share.dead_letter_topic.expect("the check needs a name"))
    }

    /// Returns where the letters of a partition go. It creates a missing topic, and adds the origin to a guarded one.
    pub async fn prepare(
        &self,
        group: &str,
        origin: TopicPartition,
        config: &ShareConfig,
    ) -> Result<Destination> {
        let metadata = &self.cluster.metadata;
        let mut image = metadata.image();
        // The image must have the user who chose this dead-letter topic, and not the user of a later change.
        if image.share_config(group, origin.topic) != *config {
            return Err(RequestError::unavailable("the group's settings are changing"));
        }
        let source = image
            .topic(origin.topic)
            .cloned()
            .ok_or_else(|| RequestError::unavailable("the records' topic was deleted"))?;
        let is_guarded = image.has_guarded_letters(group);
        let origins = Vec::from_iter(image.origins_of_copies(&source.name).into_iter().map(str::to_owned));
        let takes_copies =
            config.copies_record && origins.iter().all(|origin| self.may_copy(&image, group, origin));

        let known = find_topic(&image, group)?;
        let is_ready =
            |topic: &Arc<Topic>| lists_origins(topic, &origins) && is_on(&topic.notes.inert, TOPIC_SETTING);
        if is_guarded && !known.is_some_and(is_ready) {
            metadata
                .propose(Request::PrepareDeadLetters {
                    group: group.to_owned(),
                    origin: source.name.to_string(),
                })
                .await?;
            image = metadata.image();
        }
        let topic = find_topic(&image, group)?
            .filter(|topic| is_on(&topic.notes.inert, TOPIC_SETTING))
            .cloned()
            .ok_or_else(|| RequestError::unavailable("the dead-letter topic is not set up yet"))?;
        Ok(Destination {
            topic,
            source,
            partition: origin.partition,
            isolation: config.isolation,
            origins,
            is_guarded,
            takes_copies,
        })
    }

    /// Appends the batch that `build` returns, and returns once it is committed. After an error it may still be.
    pub async fn write(
        &self,
        account: &GroupAccount,
        destination: &Destination,
        build: impl FnOnce(&LetterBatch) -> BuiltLetters + Send + 'static,
    ) -> Result<BuiltLetters> {
        let ClusterView { metadata, peers, .. } = &self.cluster;
        let Destination { topic, source, .. } = destination;
        let turn = account.letter_builds.reserve(BUILD_UNITS).await;
        let letters = LetterBatch {
            group: account.group.clone(),
            topic: source.name.clone(),
            partition: destination.partition,
            // The controller's clock may be ahead, and a replay does not read the original of a letter that is older than its topic.
            now: self.clock.now().timestamp.max(source.created_at),
            bytes_max: topic.config.message_bytes_max.min(BATCH_BYTES_MAX),
            isolation: destination.isolation,
            origins: destination.origins.clone(),
            takes_copies: destination.takes_copies,
        };
        let built = spawn_blocking(move || {
            let _turn = turn;
            build(&letters)
        });
        let built = built.await.map_err(|_| RequestError::shutting_down())?;

        let partition = destination.partition.0 % topic.partitions.len() as u32;
        let request = request::Body::DeadLetters(DeadLettersRequest {
            topic_id: topic.id.0.to_vec().into(),
            partition,
            batch: built.batch.clone(),
            origins: if destination.is_guarded { destination.origins.clone() } else { Vec::new() },
        });
        let id = TopicPartition { topic: topic.id, partition: PartitionIndex(partition) };
        let appended =
            call_leader(metadata, id, |leader, time_max| peers.call_for_clients(leader, request, time_max))
                .await;
        appended.map(|()| built).map_err(|error| {
            RequestError::new(
                error.code,
                sentence!("{}: {}", metadata.image().partition_name(id), error.message),
            )
        })
    }

    pub(super) fn warn(&self, group: &str, error: &RequestError) {
        if self.warnings.try_log().is_some() {
            tracing::warn!(group, %error, "rejected records wait, because their dead letters cannot be written");
        }
    }

    fn may_copy(&self, image: &Image, group: &str, topic: &str) -> bool {
        let Some(user) = image.user_barring_copies(group, topic) else { return true };
        if self.warnings.try_log().is_some() {
            tracing::warn!(
                group,
                user,
                topic,
                "dead letters get no copies: the user who set them up may not read the topic"
            );
        }
        false
    }
}

fn build_budget() -> Arc<Budget> {
    Budget::new(BUILDS_MAX * BUILD_UNITS, BUILD_UNITS)
}

/// Returns the group's dead-letter topic, if it exists. Fails if it can take no letters.
fn find_topic<'a>(image: &'a Image, group: &str) -> Result<Option<&'a Arc<Topic>>> {
    let refuse = |why| Err(RequestError::new(ErrorCode::NotPossible, why));
    let Some(name) = image.group_config(group).share.dead_letter_topic else {
        let unset = command!("group config {}", group).flags(&format!("--unset {}", keys::DEAD_LETTER_TOPIC));
        return refuse(sentence!("group {group:?} has no dead-letter topic; give it the default: {}", unset));
    };
    // The brokers have checked a name that they have stored themselves.
    let is_automatic = image.automatic_settings(group).any(|setting| setting == keys::DEAD_LETTER_TOPIC);
    if !is_automatic && !name.starts_with(TOPIC_PREFIX) {
        return refuse(sentence!(
            "topic {name:?} cannot take dead letters, because its name does not start with {TOPIC_PREFIX:?}"
        ));
    }
    let Some(topic) = image.topic_named(&name) else { return Ok(None) };

    // The topic can exist before the first letter, as after the subscription of a Kafka consumer. That letter sets it up.
    let is_guarded = image.has_guarded_letters(group);
    let is_new = is_guarded && topic.letter_origins().next().is_none();
    let is_allowed =
        is_on(&topic.notes.inert, TOPIC_SETTING) || (is_guarded && !topic.has_own_value(TOPIC_SETTING));
    let alter = |setting: &str| command!("topic alter {}", name).flags(&format!("--config {setting}"));
    if !is_allowed {
        let allow = alter(&format!("{TOPIC_SETTING}=true"));
        return refuse(sentence!("topic {name:?} needs the setting {TOPIC_SETTING}=true: {}", allow));
    }
    if is_automatic && topic.config.cleanup.compacts() && (!is_new || topic.has_own_value("cleanup.policy")) {
        let keep_all = alter("cleanup.policy=delete");
        return refuse(sentence!(
            "topic {name:?} is compacted, so it would keep only one dead letter of each key: {}",
            keep_all
        ));
    }
    Ok(Some(topic))
}

fn lists_origins(topic: &Topic, origins: &[String]) -> bool {
    let listed = topic.letter_origins().collect_set();
    origins.iter().all(|origin| listed.contains(origin.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_users_groups_leave_a_build_for_another_user() {
        let budget = build_budget();
        let turns = ["a", "a", "b", "c"].map(|user| budget.open_account(user).try_reserve(BUILD_UNITS));
        assert_eq!(turns.map(|turn| turn.is_some()), [true, false, true, false]);
    }
}
