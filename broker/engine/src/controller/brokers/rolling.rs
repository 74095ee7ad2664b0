//! Checks, from the metadata alone, whether the next broker of a rolling restart may stop.
//!
//! An [`RestartBlocker`] ends when brokers return and catch up. A topic with too few replicas is never safe, so it
//! causes only a warning: waiting for it would never end.

use std::collections::BTreeMap;

use quire_protocol::{BrokerId, command, limits};

use crate::controller::image::{Broker, BrokerState, Image, Partition, Topic};
use crate::controller::partitions::maintenance;

const WARNING_TOPICS_MAX: usize = 5;

/// The broker of each node that votes in the metadata log.
pub type Voters = BTreeMap<u64, BrokerId>;

/// Why no broker may stop yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestartBlocker {
    /// A broker that holds replicas or votes is fenced.
    #[error("broker {0} is down, cut off or still starting")]
    Fenced(BrokerId),
    /// Partitions have no leader.
    #[error("{} no leader", format_partitions(first, *more))]
    Offline {
        /// The name of one partition without a leader.
        first: String,
        /// How many more partitions have no leader.
        more: usize,
    },
    /// Partitions lack in-sync replicas.
    #[error("{} replicas that are not in sync", format_partitions(first, *more))]
    Behind {
        /// The name of one partition that lacks in-sync replicas.
        first: String,
        /// How many more partitions lack in-sync replicas.
        more: usize,
    },
    /// A broker has left the in-sync replicas because it is slow.
    #[error(
        "broker {0} is slow, so its replicas are not in sync; see: {command}",
        command = command!("cluster status")
    )]
    Slow(BrokerId),
    /// A broker has left the in-sync replicas because of another fault.
    #[error(
        "broker {0} cannot write, cannot be reached or has a wrong clock, and its replicas are not in sync; see: {command}",
        command = command!("cluster status")
    )]
    Relieved(BrokerId),
    /// The controller is about to add replicas to a topic that was created in a smaller cluster.
    #[error("a topic is still getting its replicas")]
    GrowingTopic,
    /// The controller is about to add or replace a voter.
    #[error("broker {0} does not vote in the metadata log yet")]
    Learner(BrokerId),
}

/// The first reason to wait, if there is one.
pub fn find_restart_blocker(image: &Image, voters: &Voters) -> Option<RestartBlocker> {
    let is_needed = |id: BrokerId| {
        voters.values().any(|voter| *voter == id)
            || all_partitions(image)
                .any(|(_, partition)| partition.target_replicas().any(|replica| replica == id))
    };
    if let Some(broker) = image.brokers().find(|broker| !broker.is_active() && is_needed(broker.id)) {
        return Some(RestartBlocker::Fenced(broker.id));
    }
    if let Some((first, more)) = find_affected(image, |_, partition| partition.leader.is_none()) {
        return Some(RestartBlocker::Offline { first, more });
    }
    let mut relieved = image.brokers().filter(|broker| relief_of(broker).is_some());
    if let Some(blocker) = relieved.find_map(|broker| find_lag(image, broker.id)) {
        return Some(blocker);
    }
    if let Some((first, more)) =
        find_affected(image, |topic, partition| lagging_replicas(topic, partition).next().is_some())
    {
        return Some(RestartBlocker::Behind { first, more });
    }
    if maintenance::lacks_replicas(image) {
        return Some(RestartBlocker::GrowingTopic);
    }
    missing_voter(image, voters).map(RestartBlocker::Learner)
}

/// The reason to wait for the replicas of one broker, if there is one.
pub fn find_lag(image: &Image, broker: BrokerId) -> Option<RestartBlocker> {
    let (first, more) =
        find_affected(image, |topic, partition| lagging_replicas(topic, partition).any(|id| id == broker))?;
    Some(image.broker(broker).and_then(relief_of).unwrap_or(RestartBlocker::Behind { first, more }))
}

/// Warnings about the service that a stop interrupts even though every replica is in sync.
pub fn restart_warnings(image: &Image, voters: &Voters) -> Vec<String> {
    let is_fragile = |topic: &Topic| {
        topic.partitions.iter().any(|it| it.target_replicas().count() <= required_isr_size(topic))
    };
    let mut fragile: Vec<_> = image.topics().filter(|topic| is_fragile(topic)).map(|it| &*it.name).collect();
    fragile.sort_unstable();
    let (named, others) = fragile.split_at(fragile.len().min(WARNING_TOPICS_MAX));
    let mut warnings = Vec::new();
    if !named.is_empty() {
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        warnings.push(format!(
            "these topics have no spare replica, and take no records while a broker that holds them is down: {}{more}",
            named.join(", ")
        ));
    }
    if voters.len() < limits::CONTROLLERS_MAX && image.brokers().len() > 1 {
        warnings
            .push("with fewer than three voters, the cluster has no controller while one is down".to_owned());
    }
    warnings
}

/// Why the controller has relieved a broker, if it has.
fn relief_of(broker: &Broker) -> Option<RestartBlocker> {
    if broker.is_slow {
        return Some(RestartBlocker::Slow(broker.id));
    }
    (broker.state == BrokerState::Relieved).then_some(RestartBlocker::Relieved(broker.id))
}

/// The copies of a reassignment may take hours, and matter only if the partition has no spare replica without them.
fn lagging_replicas(topic: &Topic, partition: &Partition) -> impl Iterator<Item = BrokerId> {
    let has_spare = partition.in_sync.len() > required_isr_size(topic);
    let is_awaited = move |id: &BrokerId| !(has_spare && partition.adding.contains(id));
    partition.target_replicas().filter(is_awaited).filter(|id| !partition.in_sync.contains(id))
}

/// How many in-sync replicas a partition needs to accept records.
fn required_isr_size(topic: &Topic) -> usize {
    topic.config.min_insync_replicas.max(1) as usize
}

/// Returns a broker about to become a voter: it is back as a new Raft node, or voters are too few.
fn missing_voter(image: &Image, voters: &Voters) -> Option<BrokerId> {
    let is_voter = |id: BrokerId| voters.values().any(|voter| *voter == id);
    let is_due = |id, state| {
        is_voter(id)
            || (voters.len() < limits::CONTROLLERS_MAX
                && matches!(state, BrokerState::Unfenced | BrokerState::Relieved))
    };
    let mut learners = image.brokers().filter(|broker| !voters.contains_key(&broker.node));
    learners.find(|broker| image.brokers().len() > 1 && is_due(broker.id, broker.state)).map(|it| it.id)
}

fn all_partitions(image: &Image) -> impl Iterator<Item = (&Topic, &Partition)> {
    image.topics().flat_map(|topic| topic.partitions.iter().map(move |partition| (&**topic, &**partition)))
}

/// The name of the first affected partition, and the number of the others.
fn find_affected(image: &Image, is_affected: impl Fn(&Topic, &Partition) -> bool) -> Option<(String, usize)> {
    let mut affected = all_partitions(image).filter(|(topic, partition)| is_affected(topic, partition));
    let (topic, partition) = affected.next()?;
    Some((format!("{}-{}", topic.name, partition.index), affected.count()))
}

fn format_partitions(first: &str, more: usize) -> String {
    match more {
        0 => format!("partition {first} has"),
        _ => format!("partition {first} and {more} more have"),
    }
}
