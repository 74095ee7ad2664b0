//! What the benches share: paired measurements, the bare limits that Quire's figures stand beside, and the processes
//! they run in. Load, histograms, medians and warm memory are those of `quire bench`; brokers are those of `quire drill`.
//!
//! A figure alone says little on a noisy machine. Every bar is measured in turn with the bare operation under it,
//! A B A B …, and judged by the median over the pairs. README.md beside this crate says how to run them and what each
//! compares.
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
