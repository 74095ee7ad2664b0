//! Shards: event loops that own partitions exclusively.
//!
//! In each round a shard applies all ready events, writes each partition's batches with one call, hands
//! blocking disk work to the flushers, and sends the replies that are due. Producers on one partition thus
//! share a write and a sync, and one lock guards a whole shard.
//!
//! The crate's README has a picture of the loop, and lists the floors of its modules. The crate is internal to the broker, and any
//! release may change it.
#![forbid(unsafe_code)]

pub mod error;
// This is no feature, because tests that turn one on would compile the broker again.
pub mod testing;

mod assigner;
mod assignment;
mod disk;
mod disk_health;
mod event;
mod event_loop;
mod fair_queue;
mod follower;
mod handle;
mod leader;
mod link;
mod lookup;
mod maintenance;
mod metrics;
mod partition;
mod replica;
mod request;
mod shard;
mod store;
mod task;
#[cfg(test)]
mod tests;

pub use crate::assigner::{may_remove_replica, remove_topic};
pub use crate::assignment::Assignment;
pub use crate::disk_health::{DiskHealth, SlowDisk, WriteBlocker};
pub use crate::event::refill::{RefillData, RefillRequest};
pub use crate::event::router::Router;
pub use crate::event::{Closed, Event, FetchedFrames, Outcome, Outgoing, SlotProgress};
pub use crate::event_loop::pool::{Shards, ShardsOptions};
pub use crate::handle::repair::{Holes, RepairFrames};
pub use crate::handle::{
    PartitionHandle, PartitionRole, PartitionState, SharedPartition, Watermarks, not_leader_error,
};
pub use crate::leader::feed;
pub use crate::leader::refill::fetch_refill;
pub use crate::link::{Downlink, ForFollower, SlotMessage, Uplink};
pub use crate::lookup::{LatePartitions, Partitions};
pub use crate::maintenance::scrubbing::ScrubOptions;
pub use crate::metrics::ShardMetrics;
pub use crate::replica::limits::Limits;
pub use crate::request::reply::{OnceReply, ProduceReply, Reply, ReplyCollector};
pub use crate::request::{CopyContent, CopyReply, CopyRequest, Permit, ProduceRequest};
pub use crate::shard::Shard;
pub use crate::store::Store;
pub use crate::task::{OpenedLog, SalvageEnd, ScrubDone, ScrubStep, Task, TaskDone};
