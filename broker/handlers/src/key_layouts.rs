//! Prepares a topic for a client's first keyed record, and reports the topics whose producers disagree.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_node::findings::{Finding, list_first};
use quire_node::health_checks::Check;
use quire_protocol::key_hash::KeyHash;
use quire_protocol::{command, sentence};
use quire_shard::error::{RequestError, Result};
use tokio::time::timeout;

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::describe;

/// Shorter than a client's timeout for a request. A small topic is scanned within this time.
const SCAN_WAIT_MAX: Duration = Duration::from_secs(5);

/// Stores a producer's hash, and returns the topic. A producer's default counts only in a topic without keys.
pub async fn name_hash(caller: &Caller, name: &str, hash: KeyHash, is_default: bool) -> Result<Arc<Topic>> {
    access::authorize(caller, Operation::Write, Resource::Topic(name))?;
    let topic = find_visible(caller, name)?;
    if topic.key_layout().is_some_and(|layout| !(is_default && layout.has_keys)) {
        caller.context.features.key_layouts.name_hash(topic.id, hash).await;
    }
    find_visible(caller, name)
}

/// Returns the topic once its keys are known, or after some seconds.
pub async fn wait_for_layout(caller: &Caller, name: &str) -> Result<Arc<Topic>> {
    let topic = find_visible(caller, name)?;
    let _ = timeout(SCAN_WAIT_MAX, caller.context.features.key_layouts.wait_for_scan(topic.id)).await;
    find_visible(caller, name)
}

/// Finds the topics in which a producer has broken the hash of the others.
pub(super) fn find_disagreements(image: &Image, is_visible: impl Fn(&str) -> bool) -> Option<Finding> {
    let broken =
        image.topics().filter(|topic| topic.configured_key_hash().is_none() && is_visible(&topic.name));
    let broken = Vec::from_iter(
        broken.filter_map(|topic| Some((topic.name.to_string(), topic.keys.as_ref()?.broken?))),
    );
    let (first, hash) = broken.first()?;
    let names = Vec::from_iter(broken.iter().map(|(name, _)| name.clone()));

    Some(Finding {
        summary: format!("producers disagree on the partitions of keys: {}", list_first(&names)),
        detail: sentence!(
            "a key's records can now be in several partitions, and out of order; give all producers the same partitioner, then: {}",
            command!("topic alter {} --config key.partitioner={}", first, hash.name())
        ),
        check: Check::PartitionersDisagree,
    })
}

fn find_visible(caller: &Caller, name: &str) -> Result<Arc<Topic>> {
    let found = describe::find_topics(caller, &[name.to_owned()])?.pop();
    found.ok_or_else(|| RequestError::invalid("the request names no topic"))?.map_err(|failure| failure.error)
}
