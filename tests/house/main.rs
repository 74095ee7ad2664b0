//! Checks the repository's conventions.

mod advice;
mod commands;
mod cycles;
mod dependencies;
mod early_returns;
mod floors;
mod gate;
mod generated;
mod layering;
mod links;
mod metrics;
mod program_build;
mod reference;
mod shard_floors;
mod tidy;
