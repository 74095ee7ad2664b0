//! Runs the controller (`quire_engine::controller`) on a metadata log that [`raft`] replicates among brokers.

pub mod raft;
