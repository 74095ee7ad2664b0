//! Checks the repository's conventions.

mod advice;
mod commands;
mod cycles;
mod dependencies;
mod early_returns;
mod floors;
mod gate;
mod generated;
mod links;
mod metrics;
mod reference;
mod tidy;
