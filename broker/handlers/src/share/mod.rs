//! Share groups: their members, their sessions at partition leaders, and their start offsets.

pub(crate) mod creation;
mod fetch;
mod last_delivery;
pub(super) mod letter_topic;
mod members;
pub mod offsets;
pub mod refused_copies;
mod session;
mod starts;
pub(super) mod unchecked_copies;

pub use fetch::{FetchLimits, Fetched, FetchedPartition};
pub use members::{MemberSettings, heartbeat, native_heartbeat, new_heartbeat, session_timeout};
pub use session::{PendingCommit, ShareError, ShareSession, check_group, open_session};
