//! The features that need a running cluster, each in its own module, and the broker's metrics.
#![forbid(unsafe_code)]

pub mod archive;
pub mod audit;
pub mod elections;
pub mod key_layouts;
pub mod metrics;
pub mod mirror;
pub mod rebuild;
pub mod restore_point;
pub mod share;
pub mod transactions;
