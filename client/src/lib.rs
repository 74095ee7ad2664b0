//! The client of the Quire event log: produces records, consumes them from any offset or time, and manages topics.
//!
//! Connections use TLS 1.3 over TCP or QUIC ([`Transport`]), and are authenticated on both sides. A [`Profile`] holds the
//! cluster's address, its certificate authority and the client's certificate; `quire dev` writes one. [`Client::builder`] can
//! wait for a broker that is not up yet, and the crate `quire-testing` starts a broker for a test.
//!
//! # Produce
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use quire_client::{Client, Record};
//!
//! let client = Client::connect("quire://127.0.0.1:9440").await?;
//! let producer = client.producer().build();
//! let sent = producer.send("flights", Record::new("N14228", "departed")).await?;
//! println!("partition {} offset {}, on {} disks", sent.partition, sent.offset, sent.replicas_on_disk);
//! # Ok(())
//! # }
//! ```
//! [`Producer::send`] waits for the acknowledgement: by default, that the record is on disk. [`Producer::enqueue`]
//! waits only for room in the producer's memory, which is how to send many. A [`ProducerScope`] then waits for exactly its own records,
//! also if other tasks share the producer:
//! ```no_run
//! # async fn run(producer: quire_client::Producer) -> Result<(), Box<dyn std::error::Error>> {
//! # use quire_client::Record;
//! let mut scope = producer.scope();
//! for number in 0..1_000_000 {
//!     let record = Record::from_value(format!("event {number}")).with_header("source", "radar");
//!     scope.enqueue("flights", record).await?;
//! }
//! // Fails if one of these records has failed.
//! scope.flush().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Consume
//! A [`Consumer`] is a [`Stream`](futures_core::Stream) of records:
//! ```no_run
//! # async fn run(client: quire_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use quire_client::{Position, Timestamp};
//!
//! let mut consumer = client
//!     .consumer()
//!     .topic("flights")
//!     .from(Position::Timestamp(Timestamp(1_371_081_600_000)))
//!     .until(Position::Timestamp(Timestamp(1_371_168_000_000)))
//!     .merge_by_time(true)
//!     .build()
//!     .await?;
//! while let Some(record) = consumer.next().await {
//!     let record = record?;
//!     println!("{}:{} {:?}", record.partition, record.offset, record.value);
//! }
//! # Ok(())
//! # }
//! ```
//! Every frame is verified before a record of it is returned: its checksums, that it is the next one of its
//! partition, and the chain that links it to the frame before.
//!
//! # Consume in a group
//! A [`GroupConsumer`] reads what its group assigns to it, and commits its offsets. Every record is delivered
//! at least once; see [Delivery](GroupConsumer#delivery) for when it can be delivered twice.
//! ```no_run
//! # async fn run(client: quire_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let mut consumer = client.consumer().group("billing").topics(["flights"]).start().await?;
//! // Each call of `next` marks the previous record as processed.
//! loop {
//!     match consumer.next().await {
//!         Ok(record) => println!("{}:{} {:?}", record.partition, record.offset, record.value_str()),
//!         Err(error) if error.is_fatal() => return Err(error.into()),
//!         Err(error) => eprintln!("{error}"), // such as a retention gap; reading continues
//!     }
//! }
//! # }
//! ```
//!
//! A [`WorkerPool`] processes many records at once, in order for each key, with retries and dead letters.
//! [Stream adapters](GroupConsumer#stream-adapters) such as `for_each_concurrent` work too, without that order.
//!
//! # Job queues
//! [`Client::share_group`] runs the same handlers as a member of a share group. Its members share partitions, and each record is
//! acknowledged by itself, so it suits long jobs and more processes than partitions.
//!
//! # Replay
//! A [`Replay`] is a stream as well, of records that come when they are due: as recorded, faster or slower.
//! ```no_run
//! # async fn run(client: quire_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! use quire_client::{Position, Speed, Timestamp};
//!
//! let mut replay = client
//!     .replay()
//!     .topic("flights")
//!     .from(Position::Timestamp(Timestamp(1_371_081_600_000)))
//!     .until(Position::Timestamp(Timestamp(1_371_168_000_000)))
//!     .speed(Speed::Times(3600.0)) // a day in 24 s
//!     .max_gap(Duration::from_secs(2))
//!     .build()
//!     .await?;
//! let control = replay.control(); // pauses, resumes, steps, from any task
//! while let Some(record) = replay.next().await {
//!     println!("{:?} {:?}", control.position().timestamp, record?.value);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Transactions
//! A [`TransactionalProducer`] writes to several partitions atomically. [`TransactionalProducer::transform`] processes a topic into
//! others exactly once.
//!
//! # One key
//! [`Client::latest`] and [`Client::history`] read one key. [`Producer::send_if`] appends only if a key or a partition has not changed.
//!
//! # JSON
//! With the feature `json`, `Record::json` serializes a value through serde, and `ConsumedRecord::json` deserializes it.
//!
//! # Metrics and traces
//! [`Producer::stats`], [`Consumer::monitor`] and [`GroupConsumer::monitor`] give counters for a service's own metrics.
//! [`ProducerBuilder::traced`] and [`ConsumedRecord::receive_span`] carry a trace from a producer to its consumers.
//!
//! # Errors
//! Every error says whether a retry can help ([`Error::is_retriable`]) and what to do ([`Error::advice`]). The client
//! itself retries what can be retried: a producer until its delivery timeout, a consumer until its retry timeout. Meanwhile
//! [`Producer::obstacles`] reports what delays records. A connection, producer or consumer that has waited for two
//! seconds logs the reason as a `tracing` warning.
//!
//! # Metadata
//! Topics are created and changed with [`Client::admin`].
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod admin;
#[doc(hidden)]
pub mod advice;
mod client;
mod config;
mod connection;
mod consumer;
mod error;
#[cfg(test)]
mod fixtures;
mod group;
mod keys;
mod lookup;
mod metadata;
mod pool;
mod producer;
mod profile;
mod replay;
mod retry;
mod share;
mod telemetry;
mod time;
mod transaction;

// Cargo would report these two as unused. Cargo.toml says why the client depends on them.
#[cfg(feature = "shared-test-build")]
use {anyhow as _, itertools as _};

/// Descriptions of principals, join tokens, and previews of changes to users and permissions.
pub mod access {
    pub use crate::admin::principals::{
        AccessChanges, AccessPreview, JoinToken, OpenConnections, Principal, RemainingGrant, UserAction,
    };
}

/// Access control entries in Kafka's model, for [`Admin::add_acl_bindings`].
pub mod acl {
    pub use quire_protocol::acl::{AclBinding, Operation, PatternType, PermissionType, ResourceType};
}

/// Topics' history in object storage, for [`Admin::describe_archive`].
pub mod archive {
    pub use crate::admin::archive::{ArchiveStatus, ArchivedPartition, ArchivedTopic};
    pub use crate::admin::checkpoint::ArchiveCheckpoint;
    pub use crate::admin::restore::{RestoreOptions, RestoreReport};
}

/// Topics that follow another cluster, for [`Admin::start_mirrors`], [`Admin::describe_mirrors`] and [`Admin::promote_mirrors`].
pub mod mirror {
    pub use crate::admin::mirrors::{
        MirrorHalt, MirrorRestorePoint, MirrorState, MirroredPartition, MirroredTopic, PromotionProgress,
        ReturningPartition, StartOptions, StartedMirror, TopicSelection,
    };
}

/// Client quotas, for [`Admin::alter_quota`], [`Admin::list_quotas`], [`Admin::applied_quotas`] and [`Admin::quota_usage`].
pub mod quota {
    pub use quire_protocol::quota::{
        QuotaChange, QuotaEntity, QuotaKind, QuotaName, QuotaValue, QuotaValues,
    };

    pub use crate::admin::{AppliedQuota, AppliedQuotas, QuotaEntry, QuotaMeter, QuotaUsage};
}

pub use admin::{
    Acl, AclCheck, AclOperation, Admin, Authority, Broker, BrokerDetails, BrokerLoad, BrokerState,
    BrokerStatus, ClusterDescription, ClusterReport, ClusterStatus, ElectionCandidate, ElectionPlan,
    FeatureLevel, Finding, GroupDescription, GroupLoss, GroupMember, GroupOffset, GroupProgress, GroupReport,
    GroupReports, GroupSetting, GroupState, GroupSummary, Groups, InSyncCheck, KafkaAddress, LossCause,
    MemberDetails, MemberPartition, MissingMarkers, NewTopic, OpenTransaction, PartitionDescription,
    PartitionMove, PendingOffset, Permissions, ProgressLog, RebalancePlan, RecordAges, RemovedMember,
    ReplicaLog, RewoundOffset, Severity, SuspectReplica, TopicAlteration, TopicDefaults, TopicDescription,
    TopicSummary, TransactionDescription, TransactionFilter, TransactionState, Transactions,
    UnwritableBroker, User, WrongClock,
};
pub use admin::{
    DeletedTopic, DeletedTopics, HeldRecord, PurgePreview, PurgeRemains, ShareGroupReport, ShareProgress,
    UndeletedTopic,
};
pub use admin::{GroupChange, GroupPause, LastReset, LiveReset, PendingGroupChange, PreviousOffset};
pub use client::{Client, ClientBuilder};
pub use config::{Address, Cipher, ClientConfig, DEFAULT_PORT, Transport};
#[cfg(feature = "json")]
pub use consumer::JsonError;
pub use consumer::{
    ConsumeError, ConsumedRecord, Consumer, ConsumerBuilder, ConsumerMonitor, ConsumerStats, PartitionChain,
    PartitionLag, RecordPosition,
};
pub use error::{Error, ProfileError};
pub use group::{Assignor, GroupConsumer, GroupConsumerBuilder, GroupLag, GroupPartition, RecordAcks};
pub use keys::KeyReader;
pub use lookup::offsets::{PartitionOffset, TimeRangeOffsets};
pub use lookup::position::{InvalidPosition, Position};
pub use metadata::TopicPartitioner;
pub use pool::{
    Attempt, DeadLetter, HandlerError, PoolError, PoolHandle, PoolStats, WorkerPool, WorkerPoolBuilder,
};
#[doc(hidden)]
pub use producer::simulated as simulation;
pub use producer::{
    Condition, Delivery, Obstacle, OnceDelivery, PartitionFunction, Partitioner, Producer, ProducerBuilder,
    ProducerScope, ProducerStats, RecordMetadata, SendError, SendIfError, SentOnce,
};
pub use profile::{PROFILE_VARIABLE, Profile};
pub use replay::{
    Extent, InvalidSpeed, Rehearsal, Replay, ReplayBuilder, ReplayControl, ReplayPosition, Speed,
};
pub use retry::Backoff;
pub use share::{ShareGroupBuilder, ShareStart};
pub use time::clock::now;
pub use time::moment;
pub use transaction::{
    Transaction, TransactionError, TransactionalProducer, TransactionalProducerBuilder, TransformError,
};

pub use bytes::Bytes;
pub use quire_protocol::batch::{Compression, Header, Record};
pub use quire_protocol::frame::Chain;
pub use quire_protocol::key_hash::KeyHash;
pub use quire_protocol::stream::Acks;
pub use quire_protocol::transaction::IsolationLevel;
pub use quire_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TimeRange, Timestamp, TopicId, TopicPartition,
};
