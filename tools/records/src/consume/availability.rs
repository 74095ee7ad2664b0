//! Reports outages while a consumer waits, because they look like a topic without new records.

use std::convert::Infallible;
use std::time::Duration;

use quire_client::{Client, Error, ErrorCode, TopicDescription};
use quire_command::output::{self, counted};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Brokers that do not respond in this time are reported as unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The topic's availability as last reported to the user.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Availability {
    #[default]
    Fine,
    /// No broker responds.
    Unreachable,
    /// The number of leaderless partitions.
    Leaderless(u64),
}

/// Reports the outages of a topic for as long as it is polled.
pub(super) async fn report_outages(client: Client, topic: String) -> Infallible {
    let mut availability = Availability::default();
    loop {
        availability.check_after_interval(&client, &topic).await;
    }
}

impl Availability {
    /// Waits for the poll interval, fetches the topic's metadata, and prints a note if the availability has changed.
    pub(super) async fn check_after_interval(
        &mut self,
        client: &Client,
        topic: &str,
    ) -> Option<TopicDescription> {
        sleep(POLL_INTERVAL).await;
        let described = match timeout(RESPONSE_TIMEOUT, client.admin().describe_topic_metadata(topic)).await {
            Ok(described) => described.map_err(Some),
            Err(_) => Err(None),
        };
        if let Some(text) = self.update(topic, &described) {
            output::note(&text);
        }
        described.ok()
    }

    /// Returns a message if the availability has changed.
    fn update(&mut self, topic: &str, described: &Result<TopicDescription, Option<Error>>) -> Option<String> {
        let now = match described {
            Ok(topic) => match topic.partitions.iter().filter(|partition| partition.leader.is_none()).count()
            {
                0 => Availability::Fine,
                leaderless => Availability::Leaderless(leaderless as u64),
            },
            // The consumer reports this error itself.
            Err(Some(error)) if error.code() == Some(ErrorCode::UnknownTopic) => return None,
            Err(_) => Availability::Unreachable,
        };
        if now == *self {
            return None;
        }
        let text = match (&now, described) {
            (Availability::Fine, _) => "brokers answer again: reading goes on".to_owned(),
            (Availability::Unreachable, Err(Some(error))) => format!("waiting: {error}"),
            (Availability::Unreachable, _) => "waiting: no broker answers".to_owned(),
            (Availability::Leaderless(partitions), _) => {
                format!("waiting: {} of {topic} without a leader", counted(*partitions, "partition"))
            }
        };
        *self = now;
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quire_client::{BrokerId, PartitionDescription};
    use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, TopicId};

    use super::*;

    fn topic_with_leaders(leaders: [Option<BrokerId>; 2]) -> TopicDescription {
        let partitions = (0..).zip(leaders).map(|(index, leader)| PartitionDescription {
            partition: PartitionIndex(index),
            leader,
            leader_epoch: LeaderEpoch(0),
            replicas: vec![BrokerId(1)],
            in_sync_replicas: Vec::from_iter(leader),
            eligible_leader_replicas: Vec::new(),
            partition_epoch: 0,
            adding_replicas: Vec::new(),
            removing_replicas: Vec::new(),
            is_recovering: false,
            log_start: Offset(0),
            high_watermark: Offset(0),
            log_end: Offset(0),
            size_bytes: 0,
            error: None,
            logs: Vec::new(),
        });
        TopicDescription {
            name: "t".into(),
            id: TopicId([7; 16]),
            replicas: 1,
            partitions: partitions.collect(),
            overrides: BTreeMap::new(),
            config: BTreeMap::new(),
        }
    }

    #[test]
    fn availability_change_is_reported_once() {
        let mut reported = Availability::default();
        let gone =
            || Err(Some(Error::Unreachable { address: "a:1".into(), why: "nothing listens there".into() }));
        let text = reported.update("t", &gone()).expect("a change");
        assert!(text.starts_with("waiting: ") && text.contains("a:1"), "{text}");
        assert_eq!(reported.update("t", &gone()), None);
        assert_eq!(reported.update("t", &Err(None)), None, "it is the same to the user");
        let there = topic_with_leaders([Some(BrokerId(1)), None]);
        let text = reported.update("t", &Ok(there)).expect("a change");
        assert_eq!(text, "waiting: 1 partition of t without a leader");
    }
}
