//! Tests of the state machines: state and input in, actions out.

mod admission;
mod clocks;
mod cluster;
mod controller;
mod coordination;
mod encodings;
mod eviction;
mod fixtures;
mod groups;
mod leader;
mod liveness;
mod placement;
mod preferred;
mod producer;
mod proposals;
mod repair;
mod replication;
mod scale;
mod shared_map;
mod topic_maintenance;
mod transactions;
