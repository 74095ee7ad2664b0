//! Support for the benchmarks: paired measurements, bare baselines, and child processes. Load, histograms and
//! memory warm-up come from `quire bench`, and brokers from `quire drill`.
//!
//! An absolute figure means little on a noisy machine. Each benchmark alternates with the bare operation that
//! bounds it, A B A B …, and the median over the pairs is compared with a performance goal, its *bar*.
//! README.md explains how to run them.
#![forbid(unsafe_code)]

pub mod bar;
pub mod bare_disk;
pub mod bare_quic;
pub mod broker;
pub mod child;
pub mod latency;
pub mod load;
pub mod page_cache;
pub mod runner;

// Only the benchmark `batch` uses it. Cargo.toml says why it is no dev-dependency.
#[cfg(feature = "criterion")]
use criterion as _;

/// Returns `len` incompressible bytes, which are the same in every run.
pub fn incompressible_bytes(len: usize, seed: u64) -> bytes::Bytes {
    quire::random::incompressible(len, seed).into()
}
