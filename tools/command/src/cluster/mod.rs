//! Verdicts and plans about a cluster, shared by `quire cluster` and the console.

pub mod brokers;
pub mod leaders;
pub mod quotas;
pub mod rebalance;
pub mod users;
pub mod verdict;
