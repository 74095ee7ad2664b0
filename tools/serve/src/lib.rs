//! The subcommands of `quire` that run a broker or the console, or work on a broker's host. Each has its own module.
#![forbid(unsafe_code)]

pub mod bench_broker;
pub mod broker;
pub mod cluster;
pub mod console;
pub mod demo;
pub mod dev;
pub mod embedded;
pub(crate) mod flights;
pub mod health;
pub mod kubernetes;
pub(crate) mod ownership;
pub(crate) mod recover;
pub(crate) mod secret_file;
pub(crate) mod systemd;
