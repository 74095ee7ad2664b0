//! Support for the benchmarks: paired measurements, bare baselines, and child processes. Load, histograms and
//! memory warm-up come from `quire bench`, and brokers from `quire drill`.
//!
//! An absolute figure means little on a noisy machine. Each benchmark alternates with the bare operation that
//! bounds it, A B A B …, and the median over the pairs is compared with a performance goal, its *bar*.
//! README.md explains how to run them.
#![forbid(unsafe_code)]

pub mod bare_disk;
pub mod bare_quic;
pub mod broker;
pub mod child;
pub mod latency;
pub mod load;
pub mod page_cache;
pub mod payload;
pub mod row;
pub mod runner;
pub mod series;
pub mod unit;
