//! The house rules that a machine can check.

mod circles;
mod dependencies;
mod early_returns;
mod floors;
mod reference;
mod tidy;
