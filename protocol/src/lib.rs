//! The bytes Quire keeps and sends, and what they mean.
//!
//! Pure code: no files, no sockets, no clocks. [`batch`] is Kafka's record batch, [`frame`] what is
//! stored and replicated around it, [`stream`] what travels on QUIC streams, [`replicate`] on those
//! between brokers, [`rpc`] the control messages. Every byte is drawn in `FORMAT.md`.
#![forbid(unsafe_code)]

pub mod batch;
pub mod contents;
pub mod error_code;
pub mod frame;
pub mod group_name;
pub mod ids;
pub mod limits;
pub mod nearest;
pub mod quantity;
pub mod replicate;
pub mod rng;
pub mod rpc;
pub mod stream;
pub mod topic_config;
pub mod window;

/// The internal topic that groups and their offsets are kept in.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The name of every certificate authority that a cluster makes begins with this.
pub const AUTHORITY_NAME: &str = "Quire authority";

/// Whether only brokers write to the topic of this name. Other names may begin with two underscores as well: programs that were
/// written for Kafka have such topics.
pub fn is_internal_topic(name: &str) -> bool {
    // The second has no use yet, and is kept free.
    matches!(name, OFFSETS_TOPIC | "__transaction_state")
}

pub use error_code::ErrorCode;
pub use ids::{
    BrokerId, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId,
    TopicPartition,
};
