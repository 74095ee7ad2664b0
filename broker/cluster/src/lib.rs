//! The metadata log and a broker's membership in its cluster, also in the data directory of a stopped broker.
#![forbid(unsafe_code)]

pub mod catalog;
pub mod cluster;
pub mod raft;
pub mod recovery;
pub mod status;
