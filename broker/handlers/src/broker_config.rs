//! Changes the brokers' settings that are stored in the metadata: the defaults for new topics, and throttle rates.

use std::collections::BTreeMap;

use quire_engine::controller::Request;
use quire_engine::controller::partitions::throttles::ChangeThrottles;
use quire_shard::error::Result;

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::{defaults, topics};

/// Changes to the settings of one broker, or of all.
#[derive(Debug, Default)]
pub struct AlterBrokerConfig {
    pub set_defaults: BTreeMap<String, String>,
    pub unset_defaults: Vec<String>,
    pub throttles: ChangeThrottles,
    pub validate_only: bool,
}

/// Fails unless the caller may change the brokers' settings.
pub fn check_may_alter(caller: &Caller) -> Result<()> {
    access::authorize(caller, Operation::AlterConfigs, Resource::Cluster)
}

/// Validates all changes before it makes the first. Fails if the caller has no permission.
pub async fn alter(caller: &Caller, alter: AlterBrokerConfig) -> Result<()> {
    check_may_alter(caller)?;
    let AlterBrokerConfig { set_defaults: set, unset_defaults: unset, throttles, validate_only } = alter;
    let context = &caller.context;
    let changes_defaults = !set.is_empty() || !unset.is_empty();
    if changes_defaults {
        topics::decide_on_copy(
            context,
            Request::ChangeTopicDefaults { set: set.clone(), unset: unset.clone() },
        )?;
    }
    topics::decide_on_copy(context, Request::ChangeThrottles(throttles.clone()))?;
    if validate_only {
        return Ok(());
    }
    if changes_defaults {
        defaults::alter_topic_defaults(caller, set, unset).await?;
    }
    if !throttles.unset.is_empty() || !throttles.set.is_empty() {
        let broker = throttles.broker.map(|id| id.0);
        let set = throttles.set.clone();
        topics::propose(caller, Request::ChangeThrottles(throttles)).await?;
        tracing::info!(broker, ?set, by = caller.principal, "replication throttles changed");
    }
    Ok(())
}
