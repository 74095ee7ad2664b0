//! The connections between brokers, and the work on partitions that needs them: replication, coordinators and producer ids.
#![forbid(unsafe_code)]

pub mod certificates;
pub mod coordinator;
pub mod peers;
pub mod producer_ids;
pub mod replication;
pub mod usage;
