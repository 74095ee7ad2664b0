//! A deterministic simulation of a cluster: one thread, virtual time, one seed per run.
//!
//! Shards, logs, replication, controllers, coordinators and producer pipelines are the real code. The
//! network, Raft, the disk and the tasks between them are models. [`world`] runs the event loop, `invariants`
//! has the checks, and [`mutants`] disables one safety rule at a time to test them. `tests/sim.rs` and
//! `bin/sweep.rs` run it.
#![forbid(unsafe_code)]

mod broker;
mod classic_member;
mod committed_view;
mod conditions;
mod coordinator;
mod group_log;
mod invariants;
mod member;
pub mod mutants;
mod network;
mod quorum;
pub mod registrations;
mod rng;
mod schedule;
mod trace;
mod transactions;
pub mod world;
