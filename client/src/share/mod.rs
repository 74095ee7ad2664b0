//! A member of a share group that runs a handler for each record.
//!
//! ```text
//!  coordinator ◄─ heartbeats ─ member ─ assignment ─► driver ─ jobs ─► workers (handler)
//!  leaders ◄─ fetches, acknowledgements ─ links ◄───────┤
//!                                                   scheduler, with the locked records
//! ```
//! Only the workers run on the program's runtime. Everything else runs on the [heartbeat thread](crate::client::background), so a
//! handler that blocks its thread keeps its lock.

mod builder;
mod decoder;
mod driver;
mod leaders;
mod link;
mod member;
mod scheduler;

pub use builder::{ShareGroupBuilder, ShareStart};
