//! Share partitions: which member of a share group holds which record.
//!
//! ```text
//! available ──fetch──▶ acquired ──accept──────────────────────────────────▶ finished
//!     ▲                 │    └──reject, or the delivery limit──▶ rejected ──dead letter──▲
//!     └─────────────────┘ release, lock expiry, end of the session
//! ```
//!
//! The partition's leader runs a [`SharePartition`]. The group's coordinator stores its [`ShareState`].

mod acknowledge;
mod acquire;
mod last_deliveries;
mod partition;
mod runs;
mod state;
mod status;

pub use acknowledge::{AcknowledgeError, AcknowledgeKind, Acknowledgement};
pub use acquire::{Acquired, BatchKind, LogBatch, RecordLimit};
pub use last_deliveries::{Claim, LastDeliveries};
pub use partition::{DueLetters, Revision, SharePartition};
pub use state::{MalformedState, RecordState, RejectCause, SPAN_MAX, ShareState, StateRun};
pub use status::{OldestRecord, ShareStatus};
