//! Logs one message for all partitions whose files are missing. After a restore, that can be all of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_protocol::command;

use crate::handle::SharedPartition;
use crate::lookup::Partitions;

/// Maximum topics named in one message.
const LOGGED_TOPICS_MAX: usize = 5;

/// Waits until each of these logs is open or failed to open, and reports those that are missing.
pub(crate) async fn report_missing_logs(partitions: Partitions, opened: Vec<Arc<SharedPartition>>) {
    for shared in &opened {
        partitions.wait_open_attempt(shared.id).await;
    }
    let missing = |is_replicated: bool| {
        let missing = opened.iter().filter(|shared| shared.was_missing());
        let topics = Vec::from_iter(
            missing
                .filter(|shared| shared.is_replicated() == is_replicated)
                .map(|shared| shared.topic_name()),
        );
        count_by_topic(topics.iter().map(|topic| &**topic))
    };
    if let Some(topics) = missing(true) {
        tracing::error!(
            "logs are missing on this broker's disk, and are fetched from their leaders: {topics}"
        );
    }
    if let Some(topics) = missing(false) {
        tracing::error!(
            "logs without another replica are missing on this broker's disk: {topics}. To serve them again, stop the broker and \
             restore them from a backup. Or delete the topics, or accept the loss of each partition's records: {}",
            command!("topic elect TOPIC --unclean PARTITION")
        );
    }
}

/// Formats `3 partitions (2 of orders, 1 of payments)` from each partition's topic. `None` if there are none.
fn count_by_topic<'a>(topics: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    topics.for_each(|topic| *counts.entry(topic).or_default() += 1);
    let partitions: usize = counts.values().sum();
    let mut named: Vec<_> =
        counts.iter().take(LOGGED_TOPICS_MAX).map(|(topic, count)| format!("{count} of {topic}")).collect();
    if counts.len() > LOGGED_TOPICS_MAX {
        named.push(format!("and {} more topics", counts.len() - LOGGED_TOPICS_MAX));
    }
    let noun = if partitions == 1 { "partition" } else { "partitions" };
    (partitions > 0).then(|| format!("{partitions} {noun} ({})", named.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_logs_are_counted_by_topic() {
        let text = |topics: &[&str]| count_by_topic(topics.iter().copied());
        assert_eq!(text(&[]), None);
        assert_eq!(text(&["orders"]).as_deref(), Some("1 partition (1 of orders)"));
        assert_eq!(text(&["b", "a", "b"]).as_deref(), Some("3 partitions (1 of a, 2 of b)"));
        let many = text(&["a", "b", "c", "d", "e", "f", "g"]).expect("there are some");
        assert_eq!(many, "7 partitions (1 of a, 1 of b, 1 of c, 1 of d, 1 of e, and 2 more topics)");
    }
}
