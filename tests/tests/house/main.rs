//! Checks the repository's conventions.

mod circles;
mod commands;
mod dependencies;
mod early_returns;
mod floors;
mod generated;
mod links;
mod metrics;
mod reference;
mod tidy;
