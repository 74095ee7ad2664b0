//! The cluster's defaults for new topics. Every client may read them; changing them needs AlterConfigs on the cluster.

use std::collections::BTreeMap;

use quire_engine::controller::{Image, Request, TopicDefaults};
use quire_protocol::CollectBTree;
use quire_protocol::topic_config::{SETTINGS, TIMESTAMP_LIMITS, TopicConfig};
use quire_shard::error::RequestError;

use super::access::{self, Operation, Resource};
use super::audit;
use super::caller::Caller;

/// Returns the partition count, replica count and settings that a new topic gets.
pub fn topic_defaults(image: &Image) -> BTreeMap<String, String> {
    let defaults = image.topic_defaults();
    let replicas = defaults.replicas(image.remaining_brokers());
    let config = TopicConfig::with_overrides(&defaults.of_new_topic(replicas)).unwrap_or_default();
    let counts = [
        (TopicDefaults::PARTITIONS, defaults.partitions().unwrap_or(1)),
        (TopicDefaults::REPLICAS, replicas),
    ];
    let limits = SETTINGS.iter().filter(|setting| TIMESTAMP_LIMITS.contains(&setting.name));
    let built_in_limits = limits.map(|setting| (setting.name, setting.default_value()));

    let all =
        config.entries().chain(built_in_limits).chain(counts.map(|(name, count)| (name, count.to_string())));
    all.map(|(name, value)| (name.to_owned(), value)).chain(defaults.noted_settings()).collect_map()
}

/// Fails if the caller has no permission, or the controller refuses.
pub async fn alter_topic_defaults(
    caller: &Caller,
    set: BTreeMap<String, String>,
    unset: Vec<String>,
) -> Result<(), RequestError> {
    access::authorize(caller, Operation::AlterConfigs, Resource::Cluster)?;
    audit::propose(caller, Request::ChangeTopicDefaults { set, unset }).await?;
    tracing::info!(principal = caller.principal, "defaults for new topics changed");
    Ok(())
}
