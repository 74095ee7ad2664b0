//! The subcommands of `quire` that handle each record, such as `produce` and `consume`. Each has its own module.
#![forbid(unsafe_code)]

pub mod audit;
pub mod consume;
pub mod get;
pub mod log;
pub(crate) mod obstacles;
pub mod produce;
pub mod replay;
pub(crate) mod stdout_buffer;
