//! Consumes without a group. When following, also reports added partitions and broker outages.

use std::collections::BTreeSet;

use quire_client::{Client, ConsumeError, ConsumedRecord, Consumer, PartitionIndex};
use quire_command::output::{self, counted};
use tokio::task::JoinSet;

use super::availability::Availability;

pub(super) struct RecordSource {
    consumer: Consumer,
    /// The task that prints notes about a followed topic.
    reporter: JoinSet<()>,
}

impl RecordSource {
    pub(super) fn new(consumer: Consumer) -> RecordSource {
        RecordSource { consumer, reporter: JoinSet::new() }
    }

    /// Reports outages until the source is dropped, and added partitions unless some were `chosen`.
    pub(super) fn report_changes(&mut self, client: &Client, topic: &str, chosen: &BTreeSet<PartitionIndex>) {
        let (client, topic) = (client.clone(), topic.to_owned());
        let reads_all = chosen.is_empty();
        let mut partitions = self.consumer.positions().len();
        self.reporter.spawn(async move {
            let mut reported = Availability::default();
            loop {
                let Some(described) = reported.check_after_interval(&client, &topic).await else { continue };
                if reads_all && described.partitions.len() > partitions {
                    let added = counted((described.partitions.len() - partitions) as u64, "partition");
                    output::note(&format!("{added} added to {topic}: read from the beginning"));
                    partitions = described.partitions.len();
                }
            }
        });
    }

    pub(super) fn is_following(&self) -> bool {
        !self.reporter.is_empty()
    }

    /// Returns whether every partition is being fetched from a broker and has no lag.
    pub(super) fn is_at_end(&self) -> bool {
        let is_fetched = self.consumer.sources().iter().all(|(_, broker)| broker.is_some());
        is_fetched && self.consumer.lag().iter().all(|lag| lag.records == 0)
    }

    /// Returns the next record, or `None` at the end. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Result<ConsumedRecord, ConsumeError>> {
        self.consumer.next().await
    }
}
