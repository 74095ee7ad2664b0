//! Quire's decision logic, as pure, synchronous state machines.
//!
//! They use no clock, thread, file, socket, OS randomness or randomly ordered map. The caller passes in what
//! they need, so a seed replays a run exactly.
//!
//! - [`machine`]: the two traits that the machines implement.
//! - [`replication`]: a partition's leader and followers.
//! - [`producer`]: a partition's state for idempotent producers.
//! - [`condition`]: whether a batch with a condition is appended.
//! - [`controller`]: the cluster's metadata.
//! - [`group`]: consumer groups and their offsets.
//! - [`share`]: which member of a share group holds which record.
//! - [`transaction`]: transactional ids and their transactions.
//! - [`group_config`]: the settings of groups.
//! - [`coordination`]: runs a machine on a partition.
//! - [`shared_map`]: the map that makes versions of the metadata cheap to keep and to compare.
//! - [`token_bucket`]: how long a client with a quota waits.
//! - [`wall_clock`]: whether a broker can trust its own clock.
#![forbid(unsafe_code)]

pub mod archive;
pub mod condition;
pub mod controller;
pub mod coordination;
pub mod group;
pub mod group_config;
pub mod machine;
pub mod mirror;
pub mod mutant;
pub mod producer;
pub mod replication;
pub mod restore_point;
pub mod share;
pub mod shared_map;
pub mod time;
pub mod token_bucket;
pub mod transaction;
pub mod wall_clock;

pub use quire_protocol::rng::{self, Random, SplitMix64};
pub use time::Time;
