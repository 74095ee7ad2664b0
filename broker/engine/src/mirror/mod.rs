//! Decides how a leader copies a partition of another cluster.

mod progress;

pub use progress::CopyProgress;
