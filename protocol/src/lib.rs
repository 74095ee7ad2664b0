//! Quire's wire and storage formats.
//!
//! Pure code: no files, sockets or clocks. [`batch`] is Kafka's record batch, [`frame`] the envelope in which
//! it is stored and replicated, [`stream`] the messages on clients' streams, [`replicate`] those between
//! brokers, and [`rpc`] the control messages. `FORMAT.md` specifies every byte.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod btree;

pub mod aborted;
pub mod acl;
pub mod advice;
pub mod archive;
pub mod archive_job;
pub mod audit_actions;
pub mod backoff;
pub mod batch;
pub mod condition;
pub mod contents;
pub mod cut;
pub mod dead_letter;
pub mod error_code;
pub mod frame;
pub mod group_name;
pub mod ids;
pub mod key_hash;
pub mod key_layout;
pub mod limits;
pub mod nearest;
pub mod pem;
pub mod quantity;
pub mod quota;
pub mod release;
pub mod replicate;
pub mod retry;
pub mod rng;
pub mod rpc;
pub mod sent_letters;
pub mod stream;
pub mod sync;
pub mod text;
pub mod time_range;
pub mod topic_config;
pub mod transaction;
pub mod window;

/// The internal topic that stores groups and their offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The internal topic that stores the audit log.
pub const AUDIT_TOPIC: &str = "__quire_audit";

/// The internal topic that stores the state of transactional ids.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// Joins a topic's name and a time in the name of a topic that an undeletion has set aside.
pub const SET_ASIDE_INFIX: &str = "-set-aside-";

/// The name prefix of every certificate authority that a cluster creates.
pub const AUTHORITY_NAME: &str = "Quire authority";

/// Returns whether only brokers may write to this topic. Other names may start with two underscores too,
/// because programs written for Kafka use such topics.
pub fn is_internal_topic(name: &str) -> bool {
    matches!(name, OFFSETS_TOPIC | AUDIT_TOPIC | TRANSACTIONS_TOPIC)
}

pub use btree::CollectBTree;
pub use error_code::ErrorCode;
pub use ids::{
    BrokerId, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId,
    TopicPartition,
};
pub use time_range::TimeRange;
