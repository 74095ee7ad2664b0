//! Watches the in-sync replicas during a repetition. With `acks=all` a broker waits only for those, so a missing replica makes the
//! figures look better than those of the cluster that the report names.

use std::sync::Arc;
use std::time::Duration;

use quire_command::failure::Failure;
use tokio::time::{sleep, timeout};

use super::broker::Endpoint;
use super::load::layout::Topics;
use super::load::produce::DRAIN_TIME;
use super::run::Bench;

/// During the load, one topic is described in each interval, so that the watch adds no load worth measuring.
const INTERVAL: Duration = Duration::from_secs(1);

struct ReplicaWatch<'a> {
    bench: &'a Bench<'a>,
    native: Option<quire_client::Client>,
    kafka: Option<quire_kafka::Client>,
    in_sync_min: Option<u32>,
}

impl Bench<'_> {
    /// Runs `load`. Also returns the fewest in-sync replicas that a partition had before, during or after it.
    pub(crate) async fn watch_replicas<T>(
        &self,
        topics: &Topics,
        load: impl Future<Output = Result<T, Failure>>,
    ) -> Result<(T, Option<u32>), Failure> {
        if self.plan.settings.replicas == 1 {
            return Ok((load.await?, None));
        }

        let mut watch = ReplicaWatch { bench: self, native: None, kafka: None, in_sync_min: None };
        watch.check(&topics.names).await;
        let measured = tokio::select! {
            measured = load => measured?,
            () = watch.check_in_turn(&topics.names) => unreachable!("a benchmark has a topic"),
        };
        watch.check(&topics.names).await;

        if let Some(client) = watch.native {
            client.close().await;
        }
        Ok((measured, watch.in_sync_min))
    }
}

impl ReplicaWatch<'_> {
    async fn check_in_turn(&mut self, names: &[Arc<str>]) {
        for name in names.chunks(1).cycle() {
            sleep(INTERVAL).await;
            self.check(name).await;
        }
    }

    /// Ignores errors, because brokers that do not respond fail the load itself.
    async fn check(&mut self, names: &[Arc<str>]) {
        let _ = timeout(DRAIN_TIME, self.describe(names)).await;
    }

    async fn describe(&mut self, names: &[Arc<str>]) -> Option<()> {
        match &self.bench.target.endpoint {
            Endpoint::Native(profile) => {
                if self.native.is_none() {
                    self.native = self.bench.connect(profile).await.ok();
                }
                let admin = self.native.as_ref()?.admin();
                for name in names {
                    let topic = admin.describe_topic_metadata(name).await.ok()?;
                    self.record(topic.partitions.iter().map(|partition| partition.in_sync_replicas.len()));
                }
            }
            Endpoint::Kafka(cluster) => {
                let counts = cluster.count_in_sync(&mut self.kafka, names).await.ok()?;
                self.record(counts.into_iter());
            }
        }
        Some(())
    }

    fn record(&mut self, counts: impl Iterator<Item = usize>) {
        self.in_sync_min = counts.map(|count| count as u32).chain(self.in_sync_min).min();
    }
}
