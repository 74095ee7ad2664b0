//! Logs the outages that the metadata shows. Every broker does, so that each broker's log has both the start
//! and the end of an outage, even if the controller changes.

use std::collections::BTreeSet;

use quire_engine::controller::Image;
use quire_engine::controller::image::{Partition, Topic};
use quire_protocol::CollectBTree;

use crate::findings::{Finding, Findings, HealthCheck};

/// The most partitions that a log line names.
const LOGGED_PARTITIONS_MAX: usize = 5;

#[derive(Default)]
pub(super) struct Outages {
    /// Separate from the broker's findings, because `quire cluster status` derives outages from the metadata.
    logged: Findings,
    seen: BTreeSet<String>,
}

impl Outages {
    /// Logs an outage once two checks in a row find it. A failover or a quick restart needs no operator.
    pub(super) fn check(&mut self, image: &Image) {
        let mut found = find_outages(image);
        let before =
            std::mem::replace(&mut self.seen, found.iter().map(|it| it.summary.clone()).collect_set());
        found.retain(|finding| before.contains(&finding.summary));
        self.logged.report(HealthCheck::Outages, found);
    }
}

fn find_outages(image: &Image) -> Vec<Finding> {
    let down = image.brokers().filter(|broker| !broker.is_active()).map(|broker| Finding {
        summary: format!("broker {} is down or cut off", broker.id),
        detail: "start it, or remove it if it is gone for good; see 'quire cluster status'".to_owned(),
        needs_action: true,
    });
    let offline = outage_finding(image, "partitions have no leader", |_, it| it.leader.is_none());
    let short =
        outage_finding(image, "partitions have too few in-sync replicas to accept records", |topic, it| {
            it.leader.is_some() && it.in_sync.len() < topic.config.min_insync_replicas as usize
        });
    down.chain(offline).chain(short).collect()
}

fn outage_finding(
    image: &Image,
    summary: &str,
    is_affected: fn(&Topic, &Partition) -> bool,
) -> Option<Finding> {
    let all = image.topics().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    let mut affected = all.filter(|(topic, it)| is_affected(topic, it));
    let named = affected.by_ref().take(LOGGED_PARTITIONS_MAX);
    let mut names: Vec<_> = named.map(|(topic, it)| format!("{}-{}", topic.name, it.index)).collect();
    if let more @ 1.. = affected.count() {
        names.push(format!("and {more} more"));
    }
    (!names.is_empty()).then(|| Finding {
        summary: summary.to_owned(),
        detail: format!(
            "{}; 'quire cluster status' shows the brokers that are down and the replicas that are suspect",
            names.join(", ")
        ),
        needs_action: true,
    })
}
