//! Decides the replicas, the leader and the ISR of each partition.
//!
//! - `placement` assigns replicas, and `leadership` updates a partition's leader and ISR after any change.
//! - On the active controller only: [`preferred`] (preferred leader election), [`maintenance`] (capped replica counts), [`handover`]
//!   (planned changes of leader).
//! - Operations: [`election`] (unclean elections), [`rebalance`], [`rebuild`], [`throttles`].

pub(super) mod balance;
pub mod election;
pub mod handover;
pub(super) mod in_sync;
pub(super) mod leadership;
pub mod maintenance;
pub(super) mod placement;
pub mod preferred;
pub(super) mod reassignment;
pub mod rebalance;
pub mod rebuild;
pub(super) mod successors;
pub mod throttles;
