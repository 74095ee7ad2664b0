//! Share groups: their members, their sessions at partition leaders, and their start offsets.

pub(crate) mod creation;
mod fetch;
mod last_delivery;
pub(super) mod letter_topic;
mod members;
pub(crate) mod offsets;
pub(crate) mod refused_copies;
mod session;
mod starts;
pub(super) mod unchecked_copies;

pub(crate) use fetch::{FetchLimits, Fetched, FetchedPartition};
pub(crate) use members::{MemberSettings, heartbeat, native_heartbeat, new_heartbeat, session_timeout};
pub(crate) use session::{PendingCommit, ShareError, ShareSession, check_group, open_session};
