//! Share partitions: which member of a share group holds which record.
//!
//! ```text
//! available ──fetch──▶ acquired ──accept──────────────────────────────────▶ finished
//!   ▲ ▲                 │  │ └──reject, or the delivery limit──▶ rejected ──dead letter──▲
//!   │ └─────────────────┘  │ release, lock expiry, end of the session
//!   └───── postponed ◀─────┘ release with a pause
//! ```
//!
//! A native member's locks are stored as postponements. The next leader therefore keeps those records from other members, and the
//! holder can [reclaim](SharePartition::reclaim) them.
//!
//! The partition's leader runs a [`SharePartition`]. The group's coordinator stores its [`ShareState`].

mod acknowledge;
mod acquire;
mod details;
mod last_deliveries;
mod partition;
mod reclaim;
mod runs;
mod state;
mod status;

pub use acknowledge::{AcknowledgeError, AcknowledgeKind, Acknowledgement};
pub use acquire::{Acquired, BatchKind, LogBatch, Portion, RecordLimit, ShareMember};
pub use last_deliveries::{Claim, LastDeliveries};
pub use partition::{DeletedRecords, DueLetters, Revision, SharePartition};
pub use reclaim::EarlierLock;
pub use state::{MalformedState, RecordState, RejectCause, RunDetails, ShareState, StateRun, UNFINISHED_MAX};
pub use status::{OldestRecord, ShareStatus};
