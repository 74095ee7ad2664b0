//! The format of a [`history`] of clients' operations, and the [`checks`] that judge it.
//!
//! `quire drill` and the tests' fault harnesses all record this format. The crate does no I/O of its own.
#![forbid(unsafe_code)]

pub mod checks;
pub mod history;
