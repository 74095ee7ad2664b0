//! The admin client: creates, describes, alters and deletes topics.

/// Sends a request to any broker, and unwraps the matching response.
macro_rules! ask {
    ($admin:expr, $what:expr, $kind:ident, $request:expr) => {{
        let connection = $admin.client.brokers().any_connection().await?;
        match connection.rpc($what, request::Body::$kind($request)).await? {
            response::Body::$kind(answer) => (answer, connection),
            _ => return Err(unexpected_response(&connection, $what)),
        }
    }};
}

mod acls;
mod ages;
mod all_groups;
pub(crate) mod archive;
pub(crate) mod checkpoint;
mod cluster;
mod defaults;
mod deleted_topics;
mod each_broker;
mod elections;
mod group_config;
mod group_losses;
mod groups;
mod logs;
pub(crate) mod mirrors;
mod open_transactions;
pub(crate) mod principals;
mod quota_usage;
mod quotas;
mod reports;
pub(crate) mod restore;
mod running_groups;
mod sent_letters;
mod share_groups;
mod transactions;
mod trim;
mod user_key;
mod users;

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::topic_config::{KEY_INDEX, find_noted};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

pub use acls::{AclCheck, Permissions};
pub use all_groups::{GroupReports, RecordAges};
pub use cluster::{
    Acl, AclOperation, BrokerState, BrokerStatus, ClusterReport, ClusterStatus, PartitionMove,
    SuspectReplica, UnwritableBroker, WrongClock,
};
pub use group_config::GroupSetting;
pub use open_transactions::OpenTransaction;
pub use quota_usage::{QuotaMeter, QuotaUsage};
pub use quotas::{AppliedQuota, AppliedQuotas, QuotaEntry};
pub use reports::{
    BrokerDetails, BrokerLoad, FeatureLevel, Finding, InSyncCheck, KafkaAddress, RebalancePlan, Severity,
};
pub use running_groups::{GroupChange, GroupPause, LastReset, LiveReset, PendingGroupChange, PreviousOffset};
pub use share_groups::{HeldRecord, ShareGroupReport, ShareProgress};

pub use transactions::{
    MissingMarkers, TransactionDescription, TransactionFilter, TransactionState, Transactions,
};
pub use users::{Authority, User};

pub use defaults::TopicDefaults;
pub use deleted_topics::{DeletedTopic, DeletedTopics, PurgePreview, PurgeRemains, UndeletedTopic};
pub use elections::{ElectionCandidate, ElectionPlan};
pub use group_losses::{GroupLoss, LossCause};
pub use groups::{
    GroupDescription, GroupMember, GroupOffset, GroupProgress, GroupReport, GroupState, GroupSummary, Groups,
    MemberDetails, MemberPartition, PendingOffset, ProgressLog, RemovedMember, RewoundOffset,
};

use crate::client::Client;
use crate::connection::{Connection, broker_error};
use crate::error::Error;
use crate::lookup::offsets::{self, PartitionOffset};
use crate::lookup::position::Position;

/// A topic to be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewTopic {
    name: String,
    /// `None` takes the cluster's default.
    partitions: Option<u32>,
    replicas: Option<u32>,
    config: BTreeMap<String, String>,
    validate_only: bool,
}

impl NewTopic {
    /// Returns a topic of this name with one partition and the broker's default replicas and configuration.
    /// [`NewTopic::with_defaults`] takes the partition count from the cluster too.
    pub fn new(name: impl Into<String>) -> NewTopic {
        NewTopic::with_defaults(name).partitions(1)
    }

    /// Returns a topic of this name with the cluster's default partition count, replicas and configuration
    /// ([`Admin::topic_defaults`]).
    pub fn with_defaults(name: impl Into<String>) -> NewTopic {
        NewTopic {
            name: name.into(),
            partitions: None,
            replicas: None,
            config: BTreeMap::new(),
            validate_only: false,
        }
    }

    /// How many partitions; it can grow later but not shrink.
    #[must_use]
    pub fn partitions(mut self, partitions: u32) -> NewTopic {
        self.partitions = Some(partitions);
        self
    }

    /// How many replicas each partition has; the broker's default unless set.
    #[must_use]
    pub fn replicas(mut self, replicas: u32) -> NewTopic {
        self.replicas = Some(replicas);
        self
    }

    /// Sets a configuration key, e.g. `retention.ms`.
    #[must_use]
    pub fn config(mut self, key: impl Into<String>, value: impl Into<String>) -> NewTopic {
        self.config.insert(key.into(), value.into());
        self
    }

    /// Only checks whether the topic could be created.
    #[must_use]
    pub fn validate_only(mut self, validate_only: bool) -> NewTopic {
        self.validate_only = validate_only;
        self
    }
}

/// Changes to a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicAlteration {
    name: String,
    partitions: Option<u32>,
    set: BTreeMap<String, String>,
    unset: Vec<String>,
}

impl TopicAlteration {
    /// Creates an empty alteration of the named topic.
    pub fn new(name: impl Into<String>) -> TopicAlteration {
        TopicAlteration { name: name.into(), partitions: None, set: BTreeMap::new(), unset: Vec::new() }
    }

    /// Grows the topic to this many partitions.
    #[must_use]
    pub fn partitions(mut self, partitions: u32) -> TopicAlteration {
        self.partitions = Some(partitions);
        self
    }

    /// Sets a configuration key.
    #[must_use]
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> TopicAlteration {
        self.set.insert(key.into(), value.into());
        self
    }

    /// Returns a configuration key to its default.
    #[must_use]
    pub fn unset(mut self, key: impl Into<String>) -> TopicAlteration {
        self.unset.push(key.into());
        self
    }
}

/// A topic in a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSummary {
    /// The topic's name.
    pub name: String,
    /// Its id; a topic created again under the same name has another.
    pub id: TopicId,
    /// The number of partitions of the topic.
    pub partitions: u32,
    /// How many replicas each partition has.
    pub replicas: u32,
}

/// A topic with its configuration and the state of its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicDescription {
    /// The topic's name.
    pub name: String,
    /// Its id; a topic created again under the same name has another.
    pub id: TopicId,
    /// How many replicas each partition has.
    pub replicas: u32,
    /// The topic's partitions, in the order of their numbers.
    pub partitions: Vec<PartitionDescription>,
    /// The configuration keys that were set on this topic. Inherited values are only in `config`.
    pub overrides: BTreeMap<String, String>,
    /// Every configuration key with its effective value. If a Kafka client set a value outside the key's range, that value is under
    /// `KEY.requested`.
    pub config: BTreeMap<String, String>,
}

/// A partition's leadership and the state of its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionDescription {
    /// The partition's number.
    pub partition: PartitionIndex,
    /// The broker that leads the partition, if one does.
    pub leader: Option<BrokerId>,
    /// The partition's leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The brokers that hold the partition.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas (ISR).
    pub in_sync_replicas: Vec<BrokerId>,
    /// Replicas outside the ISR that may still be elected.
    pub eligible_leader_replicas: Vec<BrokerId>,
    /// Counts every change of the partition's leader and replicas.
    pub partition_epoch: u32,
    /// Replicas that a reassignment adds.
    pub adding_replicas: Vec<BrokerId>,
    /// Replicas that a reassignment removes once the new ones are in sync.
    pub removing_replicas: Vec<BrokerId>,
    /// Whether its leader may lack acknowledged records and has no follower yet.
    pub is_recovering: bool,
    /// The log start offset.
    pub log_start: Offset,
    /// The high watermark: the first uncommitted offset.
    pub high_watermark: Offset,
    /// The next offset to be written.
    pub log_end: Offset,
    /// The partition's size on the leader's disk (bytes).
    pub size_bytes: u64,
    /// The error that keeps the partition from being fully available, if any.
    pub error: Option<Error>,
    /// The log state of each replica whose broker responded, including the leader.
    pub logs: Vec<ReplicaLog>,
}

/// The log state of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaLog {
    /// The broker that holds the replica.
    pub broker: BrokerId,
    /// The log start offset.
    pub log_start: Offset,
    /// The replica's own high watermark.
    pub high_watermark: Offset,
    /// The next offset to be written.
    pub log_end: Offset,
    /// The replica's size on disk (bytes).
    pub size_bytes: u64,
    /// The error that keeps the replica from being fully available, if any.
    pub error: Option<Error>,
}

impl PartitionDescription {
    /// Returns a replica's lag behind the leader, in records; `None` if either did not respond.
    pub fn behind(&self, replica: BrokerId) -> Option<u64> {
        let end = |broker| self.logs.iter().find(|log| log.broker == broker).map(|log| log.log_end);
        Some(end(self.leader?)?.0.saturating_sub(end(replica)?.0))
    }
}

/// A broker of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    /// The broker's id.
    pub id: BrokerId,
    /// The host that clients reach the broker at.
    pub host: String,
    /// The port that native clients reach the broker at, over TCP or UDP.
    pub port: u16,
    /// The broker's rack, if one is configured.
    pub rack: Option<String>,
}

/// The cluster's id and brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterDescription {
    /// The cluster's id.
    pub cluster_id: String,
    /// The active controller; `None` if there is none, or the responding broker does not know it.
    pub controller: Option<BrokerId>,
    /// The cluster's brokers.
    pub brokers: Vec<Broker>,
}

/// Manages topics. Created by [`Client::admin`].
#[derive(Debug, Clone)]
pub struct Admin {
    client: Client,
}

impl Client {
    /// Returns an admin client for topics, groups and the cluster.
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }
}

impl Admin {
    pub(crate) fn new(client: Client) -> Admin {
        Admin { client }
    }

    /// Creates a topic. With `validate_only`, returns the id that it would have had.
    ///
    /// The broker waits up to 5 s for the in-sync replicas to open the partitions. The call succeeds even if they take longer.
    ///
    /// # Errors
    /// If the name is taken or not allowed, a number or a configuration key is out of range, or the request fails.
    pub async fn create_topic(&self, topic: NewTopic) -> Result<TopicDescription, Error> {
        let name = topic.name.clone();
        let partitions = match topic.partitions {
            Some(partitions) => partitions,
            None => self.default_partitions().await?,
        };
        let request = control::CreateTopicRequest {
            name: topic.name,
            partitions,
            replicas: topic.replicas.unwrap_or(0),
            config: topic.config.into_iter().collect_map(),
            validate_only: topic.validate_only,
        };
        let (answer, connection) = ask!(self, "create topic", CreateTopic, request);
        self.client.metadata().forget(&name);
        decode_topic(&connection, answer.topic)
    }

    /// Lists all topics, ordered by name.
    ///
    /// # Errors
    /// If no broker is reachable, or the broker rejects the request.
    pub async fn list_topics(&self) -> Result<Vec<TopicSummary>, Error> {
        let (answer, connection) = ask!(self, "list topics", ListTopics, control::ListTopicsRequest {});
        let mut topics = answer
            .topics
            .into_iter()
            .map(|topic| {
                Ok(TopicSummary {
                    id: decode_topic_id(&connection, &topic.id)?,
                    name: topic.name,
                    partitions: topic.partitions,
                    replicas: topic.replicas,
                })
            })
            .collect::<Result<Vec<_>, Error>>()?;
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// Returns a topic's configuration and the log state of every replica. Omits brokers that do not respond
    /// within two seconds (400 ms if fenced), and sets an error on the partitions that they lead.
    ///
    /// # Errors
    /// If there is no such topic, with the nearest name there is, or the request fails.
    pub async fn describe_topic(&self, name: &str) -> Result<TopicDescription, Error> {
        let (topic, connection) = self.client.metadata().describe(name).await?;
        let mut description = decode_topic(&connection, Some(topic))?;
        logs::fetch_log_states(self.client.metadata(), &mut description, |partition| &partition.replicas)
            .await;
        Ok(description)
    }

    /// As [`Admin::describe_topic`], but asks only brokers that lead one of its partitions, so that a follower delays nothing.
    ///
    /// # Errors
    /// As [`Admin::describe_topic`].
    pub async fn describe_topic_at_leaders(&self, name: &str) -> Result<TopicDescription, Error> {
        let mut description = self.describe_topic_metadata(name).await?;
        logs::fetch_log_states(self.client.metadata(), &mut description, |partition| {
            partition.leader.as_slice()
        })
        .await;
        Ok(description)
    }

    /// A topic with its configuration and its partitions, without the state of their logs: one request, whatever its size.
    ///
    /// # Errors
    /// As [`Admin::describe_topic`].
    pub async fn describe_topic_metadata(&self, name: &str) -> Result<TopicDescription, Error> {
        let (topic, connection) = self.client.metadata().describe(name).await?;
        decode_topic(&connection, Some(topic))
    }

    /// Returns when a topic was created. It is unknown for a topic that is or was a mirror.
    ///
    /// # Errors
    /// As [`Admin::describe_topic`].
    pub async fn topic_created_at(&self, name: &str) -> Result<Option<Timestamp>, Error> {
        Ok(self.client.metadata().describe(name).await?.0.created_at_ms.map(Timestamp))
    }

    /// Returns the ids of the clusters that have mirrored a topic. Only those clusters know how far they have copied it.
    ///
    /// # Errors
    /// As [`Admin::describe_topic`].
    #[doc(hidden)]
    pub async fn topic_standbys(&self, name: &str) -> Result<Vec<String>, Error> {
        Ok(self.client.metadata().describe(name).await?.0.standbys)
    }

    /// Creates a token that lets one broker join the cluster within `age`.
    ///
    /// # Errors
    /// If the broker is in no cluster, the client is not an administrator, or the request fails.
    pub async fn create_join_token(&self, age: Duration) -> Result<String, Error> {
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let request = control::CreateJoinTokenRequest { age_ms };
        Ok(ask!(self, "create join token", CreateJoinToken, request).0.token)
    }

    /// Changes a topic, and returns it as it is then.
    ///
    /// # Errors
    /// If there is no such topic, a number or a configuration key is out of range, or the request fails.
    pub async fn alter_topic(&self, alteration: TopicAlteration) -> Result<TopicDescription, Error> {
        let name = alteration.name.clone();
        let request = control::AlterTopicRequest {
            name: alteration.name,
            partitions: alteration.partitions.unwrap_or(0),
            set_config: alteration.set.into_iter().collect_map(),
            unset_config: alteration.unset,
        };
        let (answer, connection) = ask!(self, "alter topic", AlterTopic, request);
        self.client.metadata().forget(&name);
        decode_topic(&connection, answer.topic)
    }

    /// Deletes a topic with all its records. [`Admin::undelete_topic`] brings it back, by default for a day.
    ///
    /// # Errors
    /// If there is no such topic, or the request fails.
    pub async fn delete_topic(&self, name: &str) -> Result<(), Error> {
        ask!(self, "delete topic", DeleteTopic, control::DeleteTopicRequest { name: name.to_owned() });
        self.client.metadata().forget(name);
        Ok(())
    }

    /// Resolves positions to offsets, in the order given. The end is the high watermark, also while a transaction is open.
    ///
    /// # Errors
    /// If the topic or a partition does not exist, an offset is out of range, or the request fails.
    pub async fn list_offsets(
        &self,
        topic: &str,
        positions: impl IntoIterator<Item = (PartitionIndex, Position)>,
    ) -> Result<Vec<PartitionOffset>, Error> {
        self.list_offsets_with(topic, positions, IsolationLevel::ReadUncommitted).await
    }

    /// As [`Admin::list_offsets`], as a consumer with this isolation level resolves positions. For committed reads the end is the
    /// last stable offset.
    ///
    /// # Errors
    /// As [`Admin::list_offsets`].
    pub async fn list_offsets_with(
        &self,
        topic: &str,
        positions: impl IntoIterator<Item = (PartitionIndex, Position)>,
        isolation: IsolationLevel,
    ) -> Result<Vec<PartitionOffset>, Error> {
        let positions: Vec<_> = positions.into_iter().collect();
        let (topic, answers) =
            offsets::list_when_confirmed(&self.client, topic, &positions, isolation).await?;
        let public = |answer: Result<offsets::FoundOffset, offsets::OffsetError>| {
            answer.map(PartitionOffset::from).map_err(|refused| refused.into_error(&topic))
        };
        answers.into_iter().map(public).collect()
    }

    /// Returns, for each of these partitions, the offsets between which a consumer finds the records of a time range.
    ///
    /// # Errors
    /// As [`Admin::list_offsets`].
    pub async fn list_time_range(
        &self,
        topic: &str,
        partitions: impl IntoIterator<Item = PartitionIndex>,
        times: quire_protocol::TimeRange,
        isolation: IsolationLevel,
    ) -> Result<Vec<offsets::TimeRangeOffsets>, Error> {
        // The leader confirms its end only for a lookup of another position than the beginning.
        let position = times.from.map_or(Position::End, Position::Timestamp);
        let lookup = offsets::Lookup { times: Some(times), ..position.into() };
        let lookups = Vec::from_iter(partitions.into_iter().map(|partition| (partition, lookup)));
        let (topic, answers) = offsets::list_when_confirmed(&self.client, topic, &lookups, isolation).await?;

        let public = |answer: Result<offsets::FoundOffset, offsets::OffsetError>| {
            let found = answer.map_err(|refused| refused.into_error(&topic))?;
            let start = if times.from.is_some() { found.offset } else { found.log_start };
            Ok(offsets::TimeRangeOffsets {
                partition: found.partition,
                offsets: start..found.times_end().max(start),
                has_deleted_records: found.details.has_deleted_times,
            })
        };
        answers.into_iter().map(public).collect()
    }

    /// Returns the cluster's id and brokers.
    ///
    /// # Errors
    /// If no broker is reachable, or the broker rejects the request.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, Error> {
        let cluster = self.client.metadata().describe_cluster().await?;
        let brokers: Vec<_> = cluster.brokers.into_iter().map(decode_broker).collect();
        // An id that matches no broker means that there is no controller.
        let controller = brokers.iter().map(|broker| broker.id).find(|id| id.0 == cluster.controller_id);
        Ok(ClusterDescription { cluster_id: cluster.cluster_id, controller, brokers })
    }
}

fn decode_topic(connection: &Connection, topic: Option<control::Topic>) -> Result<TopicDescription, Error> {
    let topic = topic.ok_or_else(|| connection.protocol_error("its answer lacks the topic"))?;
    // A broker sends the noted settings only among the effective values, and only if the topic stores them.
    let noted = topic.config.iter().filter(|(name, _)| find_noted(name).is_some());
    Ok(TopicDescription {
        id: decode_topic_id(connection, &topic.id)?,
        name: topic.name,
        replicas: topic.replicas,
        partitions: topic.partitions.into_iter().map(decode_partition).collect(),
        overrides: topic
            .overrides
            .into_iter()
            .chain(topic.has_key_index.then(|| (KEY_INDEX.into(), "true".into())))
            .chain(noted.map(|(name, value)| (name.clone(), value.clone())))
            .filter(|(name, _)| !topic.inherited.contains(name))
            .collect_map(),
        config: topic.config.into_iter().collect_map(),
    })
}

fn decode_broker(broker: control::Broker) -> Broker {
    Broker {
        id: BrokerId(broker.id),
        host: broker.host,
        // An invalid port becomes 0 instead of wrapping.
        port: u16::try_from(broker.port).unwrap_or(0),
        rack: (!broker.rack.is_empty()).then_some(broker.rack),
    }
}

fn decode_partition(partition: control::Partition) -> PartitionDescription {
    let brokers = |ids: Vec<u32>| ids.into_iter().map(BrokerId).collect();
    PartitionDescription {
        partition: PartitionIndex(partition.index),
        leader: partition.leader.map(BrokerId),
        leader_epoch: LeaderEpoch(partition.leader_epoch),
        replicas: brokers(partition.replicas),
        in_sync_replicas: brokers(partition.in_sync_replicas),
        eligible_leader_replicas: brokers(partition.eligible_leader_replicas),
        partition_epoch: partition.partition_epoch,
        adding_replicas: brokers(partition.adding_replicas),
        removing_replicas: brokers(partition.removing_replicas),
        is_recovering: partition.is_recovering,
        log_start: Offset(partition.log_start_offset),
        high_watermark: Offset(partition.high_watermark),
        log_end: Offset(partition.log_end_offset),
        size_bytes: partition.size_bytes,
        error: partition.error.filter(|error| error.code != 0).map(|error| broker_error(&error, "")),
        logs: Vec::new(),
    }
}

fn decode_topic_id(connection: &Connection, bytes: &[u8]) -> Result<TopicId, Error> {
    TopicId::from_slice(bytes).ok_or_else(|| connection.protocol_error("a topic id does not have 16 bytes"))
}

fn unexpected_response(connection: &Connection, what: &str) -> Error {
    connection.protocol_error(format!("unexpected response to {what}"))
}
