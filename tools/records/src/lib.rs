//! The subcommands of `quire` that handle each record, such as `produce` and `consume`. Each has its own module.
#![forbid(unsafe_code)]

pub mod audit;
pub mod consume;
pub mod get;
pub(crate) mod input_source;
pub mod log;
pub(crate) mod obstacles;
pub mod produce;
pub mod record_input;
pub mod replay;
pub(crate) mod stdout_buffer;
