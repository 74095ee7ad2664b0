//! The parts that the broker's crates and the command line share: threads, memory budgets, files that a user names, and
//! connections to outside services. This crate depends on neither the engine nor the storage.
//!
//! It is internal to Quire, and any release may change it.
#![forbid(unsafe_code)]

pub mod budget;
pub mod cgroup;
pub mod hex;
pub mod home;
pub mod http;
pub mod log_queue;
pub mod log_throttle;
pub mod offload;
pub mod random;
#[cfg(target_os = "linux")]
pub mod socket_owner;
pub mod spare_thread;
pub mod tasks;
pub mod tcp;
pub mod threads;
pub mod tls;
pub mod whole_file;

pub use quire_transport::names;

/// The log target of lines that end a warning or an error. `quire dev` shows them, although it hides other INFO lines.
pub const RESOLVED_TARGET: &str = "quire_broker::findings";
