//! Runs the controller (`quire_engine::controller`) on a metadata log that [`raft`] replicates among the
//! brokers.

pub mod raft;
