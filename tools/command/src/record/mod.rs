//! Selects, reads and formats records.

mod decimal;
pub mod field;
pub mod filter;
mod time;
