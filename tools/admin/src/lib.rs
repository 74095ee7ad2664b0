//! The subcommands of `quire` that administer a cluster. Each has its own module.
//!
//! They are a crate of their own, because the release profile optimizes them for size. The crate `quire` cannot be optimized for size:
//! its optimization level also applies to the link-time optimization of the whole program.
#![forbid(unsafe_code)]

pub mod acl;
pub mod apply;
pub mod archive;
pub mod cluster;
pub mod group;
pub mod kafka;
pub mod mirror;
pub mod ping;
pub mod profile;
pub mod question;
pub mod quota;
pub mod topic;
pub mod transaction;
pub mod user;

mod election;
#[cfg(test)]
mod fixtures;
mod json;
mod preview;
mod retry;
mod secret;
mod waiting;
