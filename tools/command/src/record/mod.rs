//! Selects, reads and formats records.

pub mod field;
pub mod filter;
mod time;
