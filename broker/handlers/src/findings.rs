//! Collects the findings that this broker reports, for its status and its metrics. The controller adds those of the whole cluster.

use std::collections::BTreeSet;
use std::time::Instant;

use quire_engine::controller::image::events::Event;
use quire_engine::controller::{Image, Request};
use quire_node::findings::{Finding, PARTITION_LIST_START, list_first, list_partitions};
use quire_node::health_checks::Check;
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, command, is_internal_topic, sentence};
use quire_services::transactions::hanging;
use quire_shard::error::Result;

use super::access::{self, Operation, Resource};
use super::audit;
use super::caller::Caller;
use super::context::Context;
use super::share::unchecked_copies;

const REPLICAS_ADVISED: usize = 3;

/// Returns the conditions. Their texts name only the topics, and the groups in them, that are `visible`.
pub fn conditions(
    context: &Context,
    image: &Image,
    is_visible: impl Fn(&str, Option<&str>) -> bool,
) -> Vec<Finding> {
    let mut findings = context.cluster.findings.all();
    for finding in findings.iter_mut().filter(|finding| finding.check.names_partitions()) {
        if has_hidden_topics(image, &is_visible) {
            finding.summary = format!("broker {} reports {}", context.cluster.broker, finding.check.name());
            finding.detail = "an administrator's status names the partitions".into();
        }
    }
    findings.extend(hanging::findings(&context.features.transactions.hanging.borrow(), image, &is_visible));
    findings.extend(lock(&context.features.shares.letter_failures).findings(Instant::now(), &is_visible));
    if context.cluster.is_controller() {
        findings.extend(unchecked_copies::findings(image, &is_visible));
        findings.extend(find_single_replicas(image, |topic| is_visible(topic, None)));
        findings.extend(super::key_layouts::find_disagreements(image, |topic| is_visible(topic, None)));
        findings.extend(find_marked_brokers(image));
    }
    findings
}

/// Returns the events. Those that are not stored yet have the number 0.
pub fn events(
    context: &Context,
    image: &Image,
    is_visible: impl Fn(&str, Option<&str>) -> bool,
) -> Vec<Event> {
    let unstored = context.cluster.findings.unstored.borrow().clone();
    let stored = if context.cluster.is_controller() { image.events() } else { &[] };
    let stored = stored.iter().filter(|stored| !unstored.iter().any(|event| event.repeats(stored)));
    let mut events = Vec::from_iter(stored.cloned());
    events.extend(unstored);

    for event in &mut events {
        if event.topic.as_ref().is_some_and(|topic| !is_visible(topic, event.group.as_deref())) {
            event.summary = "a group may have skipped records".to_owned();
            event.detail = "an administrator's status names the group and the topic".to_owned();
        }
        if let Some(start) = event.detail.find(PARTITION_LIST_START)
            && has_hidden_topics(image, &is_visible)
        {
            event.detail.truncate(start);
        }
        if event.check == Check::UncleanElection.name()
            && let Some(named) = name_unclean_partitions(image, event.broker, |topic| is_visible(topic, None))
        {
            event.detail += &format!("; its partitions that have had an unclean election: {named}");
        }
    }
    events
}

/// Removes stored events.
pub async fn dismiss(caller: &Caller, numbers: BTreeSet<u64>) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    audit::propose(caller, Request::DismissEvents(numbers)).await?;
    Ok(())
}

/// The stored event names no partition, because each reader of the status may describe other topics.
fn name_unclean_partitions(
    image: &Image,
    broker: BrokerId,
    is_visible: impl Fn(&str) -> bool,
) -> Option<String> {
    let named = image.unclean_partitions(broker).map(|(topic, index)| (&*topic.name, index));
    let elected = Vec::from_iter(named.filter(|(topic, _)| is_visible(topic)));
    (!elected.is_empty()).then(|| list_partitions(elected))
}

fn has_hidden_topics(image: &Image, is_visible: impl Fn(&str, Option<&str>) -> bool) -> bool {
    image.topics().any(|topic| !is_internal_topic(&topic.name) && !is_visible(&topic.name, None))
}

/// Finds the topics that keep their one replica when brokers join.
fn find_single_replicas(image: &Image, is_visible: impl Fn(&str) -> bool) -> Option<Finding> {
    let replicas = image.remaining_brokers().min(REPLICAS_ADVISED);
    if replicas == 1 {
        return None;
    }
    let single = image.topics().filter(|topic| {
        topic.replicas == 1 && topic.pending_replicas().is_none() && !is_internal_topic(&topic.name)
    });
    let names = Vec::from_iter(single.map(|topic| topic.name.to_string()).filter(|name| is_visible(name)));
    let first = names.first()?;

    Some(Finding {
        summary: format!("topics have only one replica: {}", list_first(&names)),
        detail: sentence!(
            "their partitions are offline while one broker is down, and are lost with its disk; to add replicas: {}",
            command!("topic alter {} --replicas {}", first, replicas)
        ),
        check: Check::SingleReplica,
    })
}

fn find_marked_brokers(image: &Image) -> impl Iterator<Item = Finding> {
    let marks = image.marks();
    // A fenced broker has its own finding, and may be gone for good.
    marks.drained.union(&marks.emptied).filter(|broker| image.is_active(**broker)).map(|broker| {
        let state = match (marks.drained.contains(broker), marks.emptied.contains(broker)) {
            (true, true) => "stays drained, and gets no new replicas",
            (true, false) => "stays drained",
            (false, _) => "gets no new replicas",
        };
        Finding {
            summary: format!("broker {broker} {state}"),
            detail: sentence!("to return it to service: {}", command!("cluster drain {} --undo", broker)),
            check: Check::BrokerOutOfService,
        }
    })
}
