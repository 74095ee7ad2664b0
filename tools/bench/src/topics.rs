//! Creates and removes a repetition's topics, and asks the brokers about their disks and quotas, over either protocol.

use std::collections::BTreeMap;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use quire_client::{Client, NewTopic, Profile};
use quire_command::failure::Failure;
use quire_command::flags::parse_bytes;
use quire_command::{output, scratch};
use quire_protocol::limits;
use quire_protocol::quota::QuotaKind;

use super::broker::{CLIENT_NAME, Endpoint};
use super::load::layout::Topics;
use super::measure::BatchTotals;
use super::run::Bench;
use super::space::{self, DiskSpace};

const DESCRIPTIONS_IN_FLIGHT_MAX: usize = 16;

impl Bench<'_> {
    /// Returns the topics of a repetition whose names start with `prefix`.
    pub fn topics(&self, prefix: &str) -> Topics {
        Topics::new(prefix, self.plan.settings.topics, self.plan.settings.partitions)
    }

    /// Creates the topics. Sets `to_purge` once they may exist.
    pub(crate) async fn create_topics(
        &self,
        topics: &Topics,
        to_purge: &mut Option<Topics>,
    ) -> Result<(), Failure> {
        let settings = &self.plan.settings;
        let mut config = BTreeMap::clone(&settings.topic_config);
        let needed = (settings.batch_bytes as usize).max(self.contents.value_len_max() + 64 * 1024);
        let message_bytes = needed.clamp(limits::MESSAGE_BYTES_DEFAULT, limits::BATCH_BYTES_MAX);
        config.insert("max.message.bytes".to_owned(), message_bytes.to_string());

        let profile = match &self.target.endpoint {
            Endpoint::Native(profile) => profile,
            Endpoint::Kafka(cluster) => {
                *to_purge = Some(topics.clone());
                return Ok(cluster.create_topics(topics, settings.replicas, &Vec::from_iter(config)).await?);
            }
        };
        let client = self.connect(profile).await?;
        *to_purge = Some(topics.clone());
        let created = async {
            for name in topics.names.iter() {
                let topic =
                    NewTopic::new(&**name).partitions(settings.partitions).replicas(settings.replicas);
                let topic = config.iter().fold(topic, |topic, (key, value)| topic.config(key, value));
                client.admin().create_topic(topic.config("sync", &settings.sync)).await?;
            }
            Ok(())
        };
        let created = created.await;
        client.close().await;
        created
    }

    /// Deletes the groups, and then purges the topics. A failure is only a warning.
    pub async fn purge_topics(&self, topics: &Topics) {
        let profile = match &self.target.endpoint {
            Endpoint::Native(profile) => profile,
            Endpoint::Kafka(cluster) => {
                if let Err(error) = cluster.delete_topics(topics).await {
                    output::note(&format!(
                        "warning: the topics whose names begin with quire-bench- may remain: {error}"
                    ));
                }
                return;
            }
        };
        let client = match self.connect(profile).await {
            Ok(client) => client,
            Err(error) => return scratch::warn_of_remaining(&topics.names, &error),
        };
        scratch::delete_groups(&client, &self.group_names(topics)).await;
        scratch::purge_topics(&client, &topics.names).await;
        client.close().await;
    }

    pub(crate) fn group_names(&self, topics: &Topics) -> Vec<String> {
        (0..self.plan.settings.groups).map(|number| format!("{}-group-{number}", topics.names[0])).collect()
    }

    /// Returns how many records the next repetition may write after its prefill.
    pub(crate) async fn records_allowed(&self) -> Result<u64, Failure> {
        let settings = &self.plan.settings;
        let bytes = match settings.store_max_bytes {
            Some(bytes) => bytes,
            // Brokers may share a disk.
            None => space::bytes_allowed(self.disks().await?.as_deref(), settings.replicas)?,
        };

        // The benchmark's own brokers free the space of old records at once.
        let retained = settings.topic_config.get("retention.bytes").and_then(|bytes| parse_bytes(bytes).ok());
        let partitions = u64::from(settings.topics) * u64::from(settings.partitions);
        if self.target.is_embedded()
            && retained.is_some_and(|retained| retained.saturating_mul(partitions) <= bytes)
        {
            return Ok(u64::MAX);
        }
        space::records_after_prefill(bytes, settings.record_size_mean, self.plan.prefill)
    }

    /// Returns `None` if the user may not see the disks.
    async fn disks(&self) -> Result<Option<Vec<DiskSpace>>, Failure> {
        let client = match &self.target.endpoint {
            Endpoint::Native(profile) => self.connect(profile).await?,
            Endpoint::Kafka(cluster) => return Ok(cluster.disks().await),
        };
        let report = client.admin().cluster_report().await;
        client.close().await;
        Ok(report.ok().map(|report| {
            let known = report.details.iter().filter(|broker| broker.disk_size_bytes > 0);
            known
                .map(|broker| DiskSpace {
                    size_bytes: broker.disk_size_bytes,
                    free_bytes: broker.disk_free_bytes,
                })
                .collect()
        }))
    }

    /// Returns the totals of the leaders' logs; `None` if a broker does not describe them.
    pub(crate) async fn stored_batches(&self, profile: &Profile, topics: &Topics) -> Option<BatchTotals> {
        let client = self.connect(profile).await.ok()?;
        let admin = client.admin();
        let described = stream::iter(topics.names.iter()).map(|name| admin.describe_topic_at_leaders(name));
        let described: Result<Vec<_>, _> = described.buffered(DESCRIPTIONS_IN_FLIGHT_MAX).try_collect().await;
        client.close().await;

        let logs = described.ok()?.into_iter().flat_map(|topic| topic.partitions);
        Some(
            logs.map(|log| BatchTotals {
                records: log.log_end.0.saturating_sub(log.log_start.0),
                bytes: log.size_bytes,
            })
            .sum(),
        )
    }

    /// Describes the quota that has throttled the load which has just ended, if one has.
    pub(crate) async fn throttling_quota(&self) -> Option<String> {
        match &self.target.endpoint {
            _ if self.target.is_embedded() => None,
            Endpoint::Kafka(cluster) => {
                cluster.take_throttling().then(|| "a quota throttled the load".to_owned())
            }
            Endpoint::Native(profile) => {
                let client = self.connect(profile).await.ok()?;
                let quota = self.native_quota(&client).await;
                client.close().await;
                quota
            }
        }
    }

    async fn native_quota(&self, client: &Client) -> Option<String> {
        let applied = client.admin().applied_quotas(None, CLIENT_NAME).await.ok()?;
        let kinds = [
            (QuotaKind::ProduceBytes, "produce", true),
            (QuotaKind::ConsumeBytes, "consume", self.plan.settings.consumers > 0),
        ];
        for (kind, name, is_used) in kinds {
            let Some(quota) = applied.quotas.get(&kind).filter(|_| is_used) else { continue };
            let described = format!("the {name} quota of {}/s on each broker", output::bytes(quota.limit));

            // Only a user who may list quotas sees the brokers' meters.
            let Ok(usage) = client.admin().quota_usage().await else {
                return Some(format!("{described} may have throttled the load"));
            };
            let mut throttled = usage.meters.iter().filter(|meter| meter.kind == kind && meter.is_throttled);
            if throttled.any(|meter| {
                meter.user.as_ref().is_none_or(|user| *user == applied.user)
                    && meter.client_id.as_ref().is_none_or(|id| id == CLIENT_NAME)
            }) {
                return Some(format!("{described} throttled the load"));
            }
        }
        None
    }
}
