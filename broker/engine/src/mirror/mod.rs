//! Decides how a leader copies a partition of another cluster, and how it completes the log at a promotion.
//!
//! The log end is the only position that a leader inherits. The metadata add halts, accepted gaps, and the age of the backlog.

mod batches;
mod copy;
mod halts;
mod progress;
mod promoting;
pub mod promotion;
pub mod reconcile;
pub mod settings;
mod source_ends;
mod steps;
mod trim_gate;

pub use batches::SourceBatches;
pub use copy::PartitionCopy;
pub use halts::{SourceIdentity, find_mismatch};
pub use progress::CopyProgress;
pub use promoting::{PromotedLog, next_promotion_step};
pub use steps::{
    CopyContext, CopyStep, CopyWrite, SourceAnswer, SourceBounds, SourceLog, SourceQuery, WriteContent,
};

#[cfg(test)]
mod tests;
