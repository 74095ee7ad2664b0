//! Selects, reads and formats records.

pub mod filter;
