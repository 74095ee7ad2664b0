//! Conditional appends: a batch is appended only if its partition or its key is still at the expected offset.
//!
//! ```text
//! Producer::send_if ─► Condition (partition) ─► pool (producer id) ─► machine (retries) ─► attempt (one stream each)
//! Producer::send_once ─► id_queue (partition) ─► id_sender (batches, retries) ─► id_search (other partitions) ─► attempt
//! ```
//! Conditional batches share neither producer ids nor streams with ordinary ones, so a conflict fails no other send.

mod attempt;
mod condition;
mod error;
mod id_queue;
mod id_search;
mod id_sender;
pub mod machine;
mod placement;
mod pool;
#[cfg(test)]
mod tests;

pub(super) use attempt::ConditionalBatch;
pub use condition::Condition;
pub use error::SendIfError;
pub(super) use id_queue::{IdCall, IdCallReply};
pub(super) use id_search::ID_HASH;
pub(super) use id_sender::IdLanes;
pub(super) use placement::{KeyPlacement, relied_on};
pub(super) use pool::ConditionalAppends;
