//! Finds the outages that the metadata shows.

use quire_engine::controller::Image;
use quire_engine::controller::image::{Partition, Topic};
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::{command, sentence};

/// The most partitions that a finding names.
const NAMED_PARTITIONS_MAX: usize = 5;

pub fn find_outages(image: &Image) -> Vec<Finding> {
    let down = image.brokers().filter(|broker| !broker.is_active()).map(|broker| Finding {
        summary: format!("broker {} is down or cut off", broker.id),
        detail: sentence!(
            "start it, or remove it if it is gone for good; see '{}'",
            command!("cluster status")
        ),
        check: Check::BrokerDown,
    });
    let offline = list_partitions(image, |_| true, |_, it| it.leader.is_none()).map(|names| Finding {
        summary: "partitions have no leader".to_owned(),
        detail: sentence!(
            "{names}; '{}' shows the brokers that are down and the replicas that are suspect",
            command!("cluster status")
        ),
        check: Check::PartitionsOffline,
    });
    down.chain(offline).chain(find_below_minimum(image, |_| true)).collect()
}

/// Reports the partitions that refuse records for lack of in-sync replicas. The finding names only `visible` topics.
pub(super) fn find_below_minimum(image: &Image, is_visible: impl Fn(&str) -> bool) -> Option<Finding> {
    let names = list_partitions(image, is_visible, |topic, it| {
        it.leader.is_some() && it.in_sync.len() < topic.config.min_insync_replicas as usize
    })?;
    Some(Finding {
        summary: "partitions have too few in-sync replicas to accept records".to_owned(),
        detail: sentence!(
            "{names}; start or repair the brokers of their other replicas, or lower min.insync.replicas"
        ),
        check: Check::PartitionsBelowMinimum,
    })
}

fn list_partitions(
    image: &Image,
    is_visible: impl Fn(&str) -> bool,
    is_affected: fn(&Topic, &Partition) -> bool,
) -> Option<String> {
    let all = image.topics().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    let affected = Vec::from_iter(all.filter(|(topic, it)| is_affected(topic, it)));
    let named = affected.iter().filter(|(topic, _)| is_visible(&topic.name)).take(NAMED_PARTITIONS_MAX);
    let names = Vec::from_iter(named.map(|(topic, it)| format!("{}-{}", topic.name, it.index)));
    match (names.len(), affected.len() - names.len()) {
        (0, 0) => None,
        (0, hidden) => Some(format!("{hidden} of topics that you may not describe")),
        (_, 0) => Some(names.join(", ")),
        (_, more) => Some(format!("{}, and {more} more", names.join(", "))),
    }
}
