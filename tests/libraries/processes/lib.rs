//! Support for end-to-end tests: broker processes, fault injection and repository checks.
#![deny(unsafe_code)]

pub mod chaos;
pub mod load;
pub mod power_loss;
pub mod process;
#[path = "../repository.rs"]
pub mod repository;

/// Runs the Rust examples of README.md as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
pub struct ReadmeDoctests;

/// Runs the examples of docs/event-sourcing.md as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/event-sourcing.md")]
pub struct EventSourcingDoctests;

/// Runs the examples of docs/rust.md as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/rust.md")]
pub struct RustGuideDoctests;

/// Runs the examples of docs/queues.md as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/queues.md")]
pub struct QueuesPage;

/// Runs the examples of docs/transactions.md as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/transactions.md")]
pub struct TransactionsPage;
